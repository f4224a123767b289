//! `skiff ui`: opens the dashboard in a browser as the user of a kubeconfig.

use std::fs::{self, OpenOptions};
use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::Method;

use skiff_admin as admin;
use skiff_base::rand::{SystemRand, uuid};
use skiff_dashboard as dashboard;
use skiff_dashboard::SESSION;

/// How long a browser may take to read the file that redirects it to the dashboard.
const BROWSER_STARTS: Duration = Duration::from_secs(10);

/// Opens the dashboard in a browser, or prints the sign-in URL if there is no browser or `prints_url` is set.
pub async fn open(kubeconfig: Option<&Path>, prints_url: bool) -> Result<()> {
    let path = kubeconfig.map_or_else(default_kubeconfig, Path::to_owned);
    let kubeconfig = admin::login(&path).await?;
    let token = match kubeconfig.token {
        Some(token) => token,
        None => String::from_utf8(admin::send(&path, Method::POST, SESSION, Bytes::new()).await?.to_vec())?,
    };
    let page = format!("{}{}", kubeconfig.server.trim_end_matches('/'), dashboard::PATH);
    let url = format!("{page}#token={token}");
    if !prints_url && has_screen() && open_browser(&url).await.is_ok() {
        println!("Opened {page} in a browser.");
    } else {
        println!("{url}");
        // Scripts with --print-url get the URL alone.
        if kubeconfig.server.starts_with("https://127.0.0.1:")
            && (!prints_url || std::io::stderr().is_terminal())
            && let Some(address) = advertised_address(&path).await
        {
            eprintln!("\nFrom another machine, open https://{address}{}#token={token}", dashboard::PATH);
            eprintln!("The browser warns of the certificate, which the cluster's own CA has signed.");
        }
    }
    Ok(())
}

/// Where other machines reach the server of `kubeconfig`.
pub(crate) async fn advertised_address(kubeconfig: &Path) -> Option<SocketAddr> {
    let versions = admin::send(kubeconfig, Method::GET, "/api", Bytes::new()).await.ok()?;
    let versions: serde_json::Value = serde_json::from_slice(&versions).ok()?;
    let address: SocketAddr = versions["serverAddressByClientCIDRs"][0]["serverAddress"].as_str()?.parse().ok()?;
    (!address.ip().is_loopback()).then_some(address)
}

/// The kubeconfig of kubectl, or the one that a server writes.
fn default_kubeconfig() -> PathBuf {
    let own = skiff_base::home::directory().map(|home| home.join(".kube/config")).filter(|path| path.exists());
    own.unwrap_or_else(|| skiff_config::KUBECONFIG_FILE.into())
}

fn has_screen() -> bool {
    ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

/// Redirects the browser through a file that only this user can read: other users can see process arguments.
async fn open_browser(url: &str) -> Result<()> {
    let file = std::env::temp_dir().join(format!("skiff-ui-{}.html", uuid(&*SystemRand::shared())));
    let mut made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&file)?;
    write!(made, "<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={}\">", escape(url))?;
    let mut browser = Command::new("xdg-open");
    browser.arg(&file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let started = browser.status().context("cannot start a browser");
    if started.is_ok() {
        tokio::time::sleep(BROWSER_STARTS).await;
    }
    fs::remove_file(&file)?;
    started.map(drop)
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod mounted_tests;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::Router;

    use super::*;
    use skiff_apiserver::server::{App, RequestHandler, serve};
    use skiff_transport::listener::{Limits, PER_SOURCE_DEFAULT};

    /// Advertises this address.
    struct Advertising(&'static str);

    impl RequestHandler for Advertising {
        fn app(self: Arc<Self>) -> App {
            let versions = format!(r#"{{"serverAddressByClientCIDRs": [{{"serverAddress": "{}"}}]}}"#, self.0);
            Router::new().route("/api", axum::routing::get(move || std::future::ready(versions.clone()))).into()
        }
    }

    #[tokio::test]
    async fn no_loopback_address_is_offered_for_other_machines() {
        let folder = tempfile::tempdir().unwrap();
        let scope = skiff_base::service::Scope::root("test");
        let pki = skiff_security::pki::Pki::open(folder.path(), Vec::new(), skiff_apiserver::testing::NOW).unwrap();

        for (address, is_offered) in [("192.0.2.1:6443", true), ("127.0.0.1:6443", false), ("[::1]:6443", false)] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let kubeconfig = folder.path().join("kubeconfig");
            let text = format!(
                "{{current-context: c, contexts: [{{name: c, context: {{cluster: k, user: u}}}}], users: [{{name: u, user: {{token: t}}}}], \
                 clusters: [{{name: k, cluster: {{server: 'https://{}', insecure-skip-tls-verify: true}}}}]}}",
                listener.local_addr().unwrap()
            );
            fs::write(&kubeconfig, text).unwrap();
            let config = skiff_security::tls::server_config(pki.serving.current().clone(), &[]).unwrap();
            serve(Arc::new(Advertising(address)), listener, config, Limits::authenticating(PER_SOURCE_DEFAULT), &scope);

            assert_eq!(advertised_address(&kubeconfig).await, is_offered.then(|| address.parse().unwrap()));
        }
        scope.cancel();
    }
}
