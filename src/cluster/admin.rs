//! REST requests as the administrator, with the kubeconfig that a server writes or those of `$KUBECONFIG`.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use http::{Method, header};
use http_body_util::Full;
use serde_json::{Value, json};

use skiff_base::text;
use skiff_client::remote::{Endpoint, RemoteBackend, read};
use skiff_object::Status;
use skiff_security::kubeconfig::Kubeconfig;
use skiff_security::tls;

/// The user name in the administrator's certificate.
pub const USER: &str = "system:admin";

/// Fields that name a file, relative to the kubeconfig that has them.
const FILE_FIELDS: [&str; 3] = ["/cluster/certificate-authority", "/user/client-certificate", "/user/client-key"];

/// A client for the current context of the kubeconfig at `path`, which must have a client certificate.
pub async fn connect(path: &Path) -> Result<RemoteBackend> {
    let kubeconfig = Kubeconfig { token: None, ..read_kubeconfig(path).await? };
    client(&kubeconfig).with_context(|| format!("cannot use the kubeconfig {}", path.display()))
}

/// The current context of the kubeconfig at `path`. That may be a list of files, as in `$KUBECONFIG`.
pub async fn read_kubeconfig(path: &Path) -> Result<Kubeconfig> {
    let is_list = !path.exists() && std::env::split_paths(path).count() > 1;
    let text = if is_list { merge(path).await? } else { read_file(path).await? };
    let parsed = Kubeconfig::parse(&text, path.parent()).map_err(|why| anyhow!(why));
    parsed.with_context(|| format!("cannot use the kubeconfig {}", path.display()))
}

async fn read_file(path: &Path) -> Result<String> {
    let text = tokio::fs::read(path).await.and_then(|bytes| text::decode_file(&bytes));
    text.with_context(|| format!("cannot read the kubeconfig {}", path.display()))
}

/// The files of `list` as one. As in kubectl, missing files are skipped, and the first file to set something wins.
async fn merge(list: &Path) -> Result<String> {
    let mut merged = json!({"clusters": [], "users": [], "contexts": [], "current-context": ""});
    for path in std::env::split_paths(list).filter(|path| path.is_file()) {
        let path = std::path::absolute(path)?;
        let file: Value = serde_yaml::from_str(&read_file(&path).await?)
            .with_context(|| format!("cannot use the kubeconfig {}", path.display()))?;
        if merged["current-context"] == "" && file["current-context"].is_string() {
            merged["current-context"] = file["current-context"].clone();
        }

        for section in ["clusters", "users", "contexts"] {
            let mut entries = file[section].as_array().cloned().unwrap_or_default();
            entries.iter_mut().for_each(|entry| resolve_files(entry, &path));
            if let Some(all) = merged[section].as_array_mut() {
                all.append(&mut entries);
            }
        }
    }
    Ok(merged.to_string())
}

fn resolve_files(entry: &mut Value, kubeconfig: &Path) {
    for field in FILE_FIELDS {
        if let Some(Value::String(file)) = entry.pointer_mut(field)
            && !file.is_empty()
        {
            *file = kubeconfig.parent().unwrap_or(kubeconfig).join(&*file).to_string_lossy().into_owned();
        }
    }
}

fn client(kubeconfig: &Kubeconfig) -> Result<RemoteBackend> {
    let server: http::Uri = kubeconfig.server.parse().context("its server is not a URL")?;
    let endpoint = Endpoint {
        host: server.host().context("its server has no host")?.trim_matches(['[', ']']).to_owned(),
        port: server.port_u16().unwrap_or(443),
    };
    let authorities = kubeconfig.authorities.as_ref().context("its cluster has no certificate authority")?;
    ensure!(kubeconfig.identity.is_some() || kubeconfig.token.is_some(), "its user has no client certificate");
    let tls = tls::client_config(authorities, kubeconfig.identity.as_ref())?;
    Ok(RemoteBackend::new(endpoint, [(USER.to_owned(), tls)]))
}

/// Sends a request and returns the body of the response. Any status but success is an error.
pub async fn send(kubeconfig: &Path, method: Method, path: &str, body: Bytes) -> Result<Bytes> {
    match exchange(kubeconfig, method, path, body).await? {
        Ok(bytes) => Ok(bytes),
        Err(status) => bail!("{}", status.message),
    }
}

/// As [`send`], but tells a server's refusal, the inner error, from a server that did not answer.
pub async fn exchange(kubeconfig: &Path, method: Method, path: &str, body: Bytes) -> Result<Result<Bytes, Status>> {
    let config = read_kubeconfig(kubeconfig).await?;
    let remote = client(&config).with_context(|| format!("cannot use the kubeconfig {}", kubeconfig.display()))?;
    let mut request = http::Request::builder().method(method).uri(path);
    if let Some(token) = config.token.filter(|_| config.identity.is_none()) {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }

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
