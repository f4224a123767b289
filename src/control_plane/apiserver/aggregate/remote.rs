//! Connections to aggregated API servers, with the front-proxy certificate and user headers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};

use super::Remote;
use crate::admission::webhook::{Backend, authorities, by_dialer};
use crate::dialer::Dialer;
use crate::outgoing::pool::{Peer, Pool};
use crate::pipeline::Api;
use skiff_base::error::ErrorChain;
use skiff_base::escape::encode_header_name;
use skiff_base::service::Scope;
use skiff_object::tree::Tree;
use skiff_object::{Reason, Status, User};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::tls;

/// Maximum size of a discovery document.
const DOCUMENT_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Response size limit and timeout for in-process clients.
const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;
const ANSWER_MAX: Duration = Duration::from_secs(10);
const SPOKEN_FOR: &str = "x-remote-";

/// Skips TLS verification. No base64 CA bundle has this value.
const SKIP_VERIFY: &str = "*";

/// A connection pool with `identity` as client certificate. The pool reloads it every few minutes and replaces older
/// connections.
pub fn pool(identity: Option<Arc<DynamicCertificate>>, dialer: Arc<dyn Dialer>, scope: Scope) -> Pool {
    let tls = move |trust: &str| {
        let identity = identity.as_ref().map(|current| current.identity());
        let config = match trust {
            SKIP_VERIFY => tls::unverified_client_config(identity.as_ref()),
            ca_bundle => tls::client_config(&authorities(ca_bundle)?, identity.as_ref()),
        };
        config.map_err(|error| ErrorChain(&error).to_string())
    };
    Pool::new(scope, by_dialer(dialer), Box::new(tls))
}

/// Picks an endpoint of `remote`.
pub(crate) fn peer(api: &Api, remote: &Remote) -> Result<Peer, String> {
    let Backend { address, port, node } = api.caller.backend(&remote.namespace, &remote.service, remote.port)?;
    let trust = if remote.insecure { SKIP_VERIFY } else { &remote.ca_bundle };
    let name = format!("{}.{}.svc", remote.service, remote.namespace);
    Ok(Peer { address, port, node, name, trust: trust.into() })
}

/// Sets `Host` to the destination address, as upstream does.
pub fn name(headers: &mut HeaderMap, peer: &Peer) {
    if let Ok(host) = HeaderValue::from_str(&peer.authority()) {
        headers.insert(header::HOST, host);
    }
}

/// Sets the user headers. Those from the client were removed after authentication.
pub fn set_user_headers(headers: &mut HeaderMap, user: &User) {
    let mut add = |name: &str, value: &str| {
        let name = HeaderName::try_from(format!("{SPOKEN_FOR}{name}"));
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
            headers.append(name, value);
        }
    };
    add("user", &user.name);
    if !user.uid.is_empty() {
        add("uid", &user.uid);
    }
    user.groups.iter().for_each(|group| add("group", group));
    for (key, values) in &user.extra {
        values.iter().for_each(|value| add(&format!("extra-{}", encode_header_name(key)), value));
    }
}

/// Sends an idempotent request as `user`.
pub async fn ask(
    api: &Api,
    remote: &Remote,
    user: &User,
    (method, path, body): (Method, &str, Bytes),
) -> Result<Tree, Status> {
    let unavailable = |why: String| Status::new(Reason::ServiceUnavailable, why);
    if !remote.is_available {
        return Err(unavailable("service unavailable".into()));
    }
    let asked = async {
        let peer = peer(api, remote)?;
        let mut request = request(&peer, path, user)?;
        *request.method_mut() = method;
        if !body.is_empty() {
            request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            *request.body_mut() = body;
        }
        let response = api.aggregator.pool.send(&peer, request).await.map_err(|error| error.to_string())?;
        let code = response.status();
        let read = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
        Ok::<_, String>((code, read.map_err(|error| error.to_string())?.to_bytes()))
    };
    let asked = tokio::time::timeout(ANSWER_MAX, asked).await.unwrap_or_else(|_| Err("request timed out".into()));
    let (code, bytes) = asked.map_err(|why| unavailable(format!("error trying to reach service: {why}")))?;
    match code.is_success() {
        true => serde_json::from_slice(&bytes).map_err(Status::internal),
        false => Err(Status::from_wire(code.as_u16(), &bytes)),
    }
}

fn request(peer: &Peer, path: &str, user: &User) -> Result<Request<Bytes>, String> {
    let mut request = Request::new(Bytes::new());
    *request.method_mut() = Method::GET;
    *request.uri_mut() = path.parse().map_err(|error| format!("{error}"))?;
    let headers = request.headers_mut();
    headers.insert("accept", HeaderValue::from_static("application/json"));
    headers.insert("user-agent", HeaderValue::from_static("kube-aggregator"));
    name(headers, peer);
    set_user_headers(headers, user);
    Ok(request)
}

/// Fetches the server's discovery document with a timeout. The error is the message for the `Available` condition.
pub(crate) async fn document(api: &Api, remote: &Remote, within: Duration) -> Result<Tree, String> {
    let peer = peer(api, remote)?;
    let place = format!("https://{}{}", peer.authority(), remote.root());
    let asked = tokio::time::timeout(within, fetch(api, remote, &peer, &place)).await;
    let late =
        || Err(format!("Get {place:?}: context deadline exceeded (Client.Timeout exceeded while awaiting headers)"));
    asked.unwrap_or_else(|_| late()).map_err(|why| format!("failing or missing response from {place}: {why}"))
}

async fn fetch(api: &Api, remote: &Remote, peer: &Peer, place: &str) -> Result<Tree, String> {
    let user = User::named("system:kube-aggregator", &["system:masters"]);
    let request = request(peer, &remote.root(), &user)?;
    let response = api.aggregator.pool.send(peer, request).await.map_err(|error| format!("Get {place:?}: {error}"))?;
    let code = response.status();
    if !code.is_success() {
        return Err(format!("bad status from {place}: {}", code.as_u16()));
    }
    let read = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
    let bytes = read.map_err(|error| error.to_string())?.to_bytes();
    Ok(serde_json::from_slice(&bytes).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_headers_carry_user_groups_and_extra_fields() {
        let mut headers = HeaderMap::new();
        let mut user = User { name: "jane".into(), groups: vec!["a".into(), "b".into()], ..User::default() };
        user.extra.insert("example.com/Key".into(), vec!["v".into()]);
        set_user_headers(&mut headers, &user);
        assert_eq!(headers["x-remote-user"], "jane");
        assert_eq!(headers.get_all("x-remote-group").iter().count(), 2);
        assert_eq!(headers["x-remote-extra-example.com%2f%4bey"], "v");
    }

    #[test]
    fn a_user_whose_name_is_not_ascii_reaches_an_extension_server() {
        let mut headers = HeaderMap::new();
        set_user_headers(&mut headers, &User::named("Zoë", &["Büro"]));
        assert_eq!(
            ["user", "group"].map(|name| headers[format!("{SPOKEN_FOR}{name}")].as_bytes()),
            ["Zoë".as_bytes(), "Büro".as_bytes()]
        );
    }
}
