//! `skiff kubeconfig`, and the parts of a kubeconfig for another computer that `skiff access grant` needs too.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::{Method, Uri};

use skiff_admin as admin;
use skiff_admin::output::print;
use skiff_cluster::certificate::administrator::{Credentials, PATH};
use skiff_config::remote::KubeconfigFlags;
use skiff_object::codec::yaml::to_yaml;
use skiff_object::tree::json;
use skiff_object::{Tree, TreePath};
use skiff_security::kubeconfig::Kubeconfig;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Every server's certificate has this name.
const SERVER_NAME: &str = "kubernetes";

pub async fn run(flags: KubeconfigFlags) -> Result<()> {
    flags.api_url.as_deref().map(check_url).transpose()?;
    let own = admin::read_kubeconfig(&flags.api.kubeconfig).await?;
    let credentials: Credentials =
        match admin::exchange(&flags.api.kubeconfig, Method::POST, PATH, Default::default()).await? {
            Ok(answer) => serde_json::from_slice(&answer).context("unexpected response from the server")?,
            Err(status) if status.code() == 404 => bail!("{} issues no kubeconfigs: upgrade it", own.server),
            Err(status) => bail!("{}", status.message),
        };
    let user = json!({
        "client-certificate-data": BASE64_STANDARD.encode(&credentials.certificate),
        "client-key-data": BASE64_STANDARD.encode(&credentials.key),
    });

    let offered: Vec<String> = credentials.addresses.iter().map(|address| format!("https://{address}")).collect();
    let entry = |url: &str| {
        let mut cluster = cluster(url, Some(&credentials.authorities));
        // The certificate cannot know the address of a tunnel or a forwarded port.
        if !offered.iter().any(|known| host_of(known) == host_of(url)) {
            cluster.set("tls-server-name", SERVER_NAME);
        }
        cluster
    };
    let mut chosen = match &flags.api_url {
        Some(url) => entry(url),
        None if is_loopback(&own.server) && !own.context.has("cluster.tls-server-name") => {
            entry(first_answering(&offered, &credentials.authorities, &user).await?)
        }
        // A computer that renews its kubeconfig keeps the way that works for it.
        None => entry(&own.server),
    };
    if let Some(proxy) = own.context.at("cluster.proxy-url").filter(|_| chosen.text("server") == own.server) {
        chosen.set("proxy-url", proxy.clone());
    }

    let name = flags.name.as_deref().unwrap_or(&credentials.site);
    let end = admin::expiry::end_of(&credentials.certificate).context("the server has sent an invalid certificate")?;
    eprintln!("This kubeconfig gives full control of {name} at {} until {end}.", chosen.text("server"));
    print(to_yaml(&document(name, chosen, user, None)))
}

/// A virtual IP that nobody holds, or a name that leads elsewhere, would make the kubeconfig useless.
async fn first_answering<'a>(urls: &'a [String], authorities: &str, user: &Tree) -> Result<&'a str> {
    for url in urls.iter().filter(|url| !is_loopback(url)) {
        match tokio::time::timeout(PROBE_TIMEOUT, probe(&cluster(url, Some(authorities)), user)).await {
            Ok(Ok(())) => return Ok(url),
            Ok(Err(error)) => eprintln!("Passing over {url}, which fails from here: {error:#}"),
            Err(_) => eprintln!("Passing over {url}, which does not answer from here."),
        }
    }
    bail!("the server has no address that is known to work for other computers: give --api-url")
}

async fn probe(cluster: &Tree, user: &Tree) -> Result<()> {
    let client = admin::client(&Kubeconfig::of(cluster, user)?)?;
    let response = client.send(admin::USER, http::Request::get("/version").body(Default::default())?).await?;
    ensure!(response.status().is_success(), "it answers with {}", response.status());
    Ok(())
}

fn host_of(url: &str) -> Option<String> {
    url.parse::<Uri>().ok()?.host().map(str::to_ascii_lowercase)
}

pub(crate) fn is_loopback(url: &str) -> bool {
    matches!(host_of(url).as_deref(), Some("127.0.0.1" | "[::1]" | "localhost"))
}

pub(crate) fn check_url(url: &str) -> Result<()> {
    ensure!(url.starts_with("https://") && host_of(url).is_some(), "--api-url must be an https URL");
    Ok(())
}

/// The entry `cluster` of a kubeconfig.
pub(crate) fn cluster(url: &str, authorities_pem: Option<&str>) -> Tree {
    let mut cluster = json!({"server": url});
    if let Some(pem) = authorities_pem {
        cluster.set("certificate-authority-data", BASE64_STANDARD.encode(pem));
    }
    cluster
}

/// A kubeconfig whose three entries have one name. A name of its own lets the holder merge the file with others.
pub(crate) fn document(name: &str, cluster: Tree, user: Tree, namespace: Option<&str>) -> Tree {
    let mut context = json!({"cluster": name, "user": name});
    if let Some(namespace) = namespace {
        context.set("namespace", namespace);
    }
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": name, "user": user}],
        "contexts": [{"name": name, "context": context}],
        "current-context": name,
    })
}
