//! The server's side of `skiff kubeconfig`: a new certificate for an administrator, and the ways to the site.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::routing::post;
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterServer;
use skiff_apiserver::context::RequestContext;
use skiff_apiserver::extension::Reply;
use skiff_base::address::join_host_port;
use skiff_base::service::Scope;
use skiff_object::{Reason, Status};
use skiff_security::ca::Subject;
use skiff_security::pki::Pki;
use skiff_security::{rotation, tls};

pub const PATH: &str = "/v1-skiff/kubeconfig";

/// Returns what the settings say now.
pub type CurrentSite = Arc<dyn Fn() -> Site + Send + Sync>;

/// What the settings say about this site.
pub struct Site {
    pub name: String,
    pub virtual_ips: Vec<IpAddr>,
    pub tls_sans: Vec<String>,
    pub port: u16,
}

/// The parts of a kubeconfig. Certificates and the key are in PEM.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Credentials {
    pub site: String,
    /// Each is `host:port` and is in the server's certificate. Those that outlast a server come first.
    pub addresses: Vec<String>,
    pub authorities: String,
    pub certificate: String,
    pub key: String,
}

pub fn routes(server: Arc<ClusterServer>, site: CurrentSite) -> Router {
    let routes = Router::new().route(PATH, post(issue)).with_state((server.clone(), site));
    server.for_administrators(routes)
}

async fn issue(
    State((server, site)): State<(Arc<ClusterServer>, CurrentSite)>,
    context: RequestContext,
) -> Result<Reply, Status> {
    let pki = server.pki.clone();
    let now_secs = server.api.now().as_secs();
    let caller = context.peer.certificates.first().map(|der| der.to_vec()).unwrap_or_default();
    let issuing = Scope::blocking(move || {
        refuse_during_rotation(&pki, &caller)?;
        pki.client_ca.issue(&Subject::client("system:admin", "system:masters"), now_secs).map_err(Status::internal)
    });
    let identity = issuing.await?;

    let site = site();
    let hosts = site.virtual_ips.iter().map(ToString::to_string).chain(site.tls_sans);
    let own = server.peer_client.own().map(|own| own.address);
    Ok(Reply::json(&Credentials {
        site: site.name,
        addresses: hosts.map(|host| join_host_port(&host, site.port)).chain(own).collect(),
        authorities: server.pki.server_ca.pem().to_owned(),
        certificate: identity.certificate,
        key: identity.key,
    }))
}

/// A rotation is meant to lock out the old certificates, so none of them may be exchanged for one of the new CA.
/// `caller` is a certificate in DER.
fn refuse_during_rotation(pki: &Pki, caller: &[u8]) -> Result<(), Status> {
    let why = if rotation::is_unfinished(pki) {
        let own = tls::certificates(&pki.admin.current().identity().certificate).map_err(Status::internal)?;
        if own.first().is_some_and(|own| own.as_ref() == caller) {
            return Ok(());
        }
        "the CAs are being rotated: until that is finished, run this command on a server, with its own kubeconfig"
    } else if rotation::staged(pki.folder()).map_err(Status::internal)?.is_some() {
        "this server gets new CAs at its next start, and the kubeconfig would end with the old ones: restart it first"
    } else {
        return Ok(());
    };
    Err(Status::new(Reason::Conflict, why))
}
