//! The certificates and the join token of a server.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail};

use crate::settings::MemberSettings;
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_security::join::JoinToken;
use skiff_security::pki::Pki;

pub async fn open_identities(
    config: &MemberSettings,
    server_dir: &Path,
    clock: ClockRef,
) -> Result<(Arc<Pki>, JoinToken)> {
    let now = Timestamp::from_nanos(clock.wall_nanos()).as_secs();
    let (folder, sans) = (server_dir.join("tls"), sans(config));
    let pki = Scope::blocking(move || Pki::open(&folder, sans, now)).await.context("cannot open the certificates")?;
    let mut given = config.token.as_ref().map(|token| token.0.as_str());
    if let Some(given) = given.map(JoinToken::parse)
        && server_dir.join("token").exists()
        && !given.accepts_authority(pki.server_ca.pem())
        && !given.is_of_former_authority(pki.folder())?
    {
        bail!(
            "--token does not match the cluster in {}: omit it, or choose an empty --data-dir to join the token's cluster",
            server_dir.display()
        );
    }
    if let Some(token) = given.map(JoinToken::parse)
        && server_dir.join("token").exists()
        && crate::join::retired::contains(server_dir, token.secret())?
    {
        tracing::info!("--token was rotated, and is ignored: set it to what `skiff token` prints");
        given = None;
    }

    let token = JoinToken::ensure(&server_dir.join("token"), given, pki.server_ca.pem());
    Ok((Arc::new(pki), token.context("cannot save the join token")?))
}

/// Names and addresses in the server's certificate.
pub fn sans(config: &MemberSettings) -> Vec<String> {
    sans_with(config, &config.virtual_ips)
}

/// As [`sans`], with the virtual IPs that the cluster has now.
pub fn sans_with(config: &MemberSettings, virtual_ips: &[IpAddr]) -> Vec<String> {
    let network = &config.network;
    let names = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "localhost"].map(str::to_owned);
    let mut sans: Vec<String> = names.into();
    sans.push(format!("kubernetes.default.svc.{}", network.cluster_domain));
    sans.push(config.name.clone());
    sans.extend(["127.0.0.1".to_owned(), "::1".to_owned(), network.api_service_ip().to_string()]);
    sans.extend(config.own_sans.iter().cloned());
    sans.extend(virtual_ips.iter().map(ToString::to_string));
    sans
}
