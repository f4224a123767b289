//! REST requests as the administrator, with the kubeconfig that a server writes or those of `$KUBECONFIG`.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use http::Method;
use http_body_util::Full;

use skiff_base::service::Scope;
use skiff_client::remote::{RemoteBackend, read};
use skiff_object::Status;
use skiff_security::kubeconfig::{Kubeconfig, Stdin};
use skiff_transport::Route;

/// The user name in the administrator's certificate.
pub const USER: &str = "system:admin";

/// A client for the current context of the kubeconfig at `path`.
pub async fn connect(path: &Path) -> Result<RemoteBackend> {
    client(&login(path).await?).with_context(|| unusable(path))
}

/// The context of `--context`, or else the current one, in the kubeconfig at `path`. That may be a list of files, as in `$KUBECONFIG`.
pub async fn read_kubeconfig(path: &Path) -> Result<Kubeconfig> {
    let path = path.to_owned();
    Scope::blocking(move || crate::context::read(&path).with_context(|| unusable(&path))).await
}

/// As [`read_kubeconfig`], with the credentials of its exec plugin or token file.
pub async fn login(path: &Path) -> Result<Kubeconfig> {
    let kubeconfig = read_kubeconfig(path).await?;
    crate::expiry::warn_once(&kubeconfig);
    Scope::blocking(move || kubeconfig.login(Stdin::Free)).await.with_context(|| unusable(path))
}

fn unusable(path: &Path) -> String {
    format!("cannot use the kubeconfig {}", path.display())
}

pub fn client(kubeconfig: &Kubeconfig) -> Result<RemoteBackend> {
    let server: http::Uri = kubeconfig.server.parse().context("its server is not a URL")?;
    Ok(RemoteBackend::for_user(USER, kubeconfig.connector(Route::Server)?, server.path(), kubeconfig.headers()?))
}

/// Sends a request and returns the body of the response. Any status but success is an error.
pub async fn send(kubeconfig: &Path, method: Method, path: &str, body: Bytes) -> Result<Bytes> {
    exchange(kubeconfig, method, path, body).await?.map_err(|status| anyhow!("{}", status.message))
}

/// As [`send`], but tells a server's refusal, the inner error, from a server that did not answer.
pub async fn exchange(kubeconfig: &Path, method: Method, path: &str, body: Bytes) -> Result<Result<Bytes, Status>> {
    let remote = connect(kubeconfig).await?;
    let request = http::Request::builder().method(method).uri(path);
    let response = remote.send(USER, request.body(Full::new(body))?).await;
    let response = response.map_err(|status| anyhow!("{}", status.message))?;
    let code = response.status();
    let bytes = read(response.into_body()).await.map_err(|status| anyhow!("{}", status.message))?;
    Ok(if code.is_success() { Ok(bytes) } else { Err(Status::from_wire(code.as_u16(), &bytes)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_list_of_kubeconfigs_is_merged() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("more")).unwrap();
        let second = "{current-context: other, users: [{name: u, user: {token: second}}],
            contexts: [{name: c, context: {cluster: k, user: u}}],
            clusters: [{name: k, cluster: {server: 'https://k', certificate-authority: ca}}]}";
        for (name, text) in [
            ("empty", ""),
            ("first", "{current-context: c, users: [{name: u, user: {token: first}}]}"),
            ("more/second", second),
            ("more/ca", "CA"),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }

        let files = ["missing", "empty", "first", "more/second"].map(|name| dir.path().join(name));
        let merged = read_kubeconfig(Path::new(&std::env::join_paths(files).unwrap())).await.unwrap();
        assert_eq!(merged.server, "https://k");
        assert_eq!((merged.authorities.as_deref(), merged.token.as_deref()), (Some("CA"), Some("first")));
    }
}
