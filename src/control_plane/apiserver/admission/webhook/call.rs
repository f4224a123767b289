//! The webhook client: JSON over HTTPS, with a timeout.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;

use crate::dialer::Dialer;
use crate::outgoing;
use crate::outgoing::pool::{Dial, Peer, Pool};
use skiff_base::error::ErrorChain;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{GroupResource, Key};
use skiff_security::tls;
use skiff_store::{KeyRange, State, Store};

/// Maximum response size.
const ANSWER_BYTES_MAX: usize = 3 * 1024 * 1024;
/// How often a call is repeated for a webhook that asks for it with `Retry-After`.
const RETRIES_MAX: usize = 10;

/// Calls webhooks of every kind.
pub struct WebhookClient {
    store: Store,
    pool: Pool,
    rand: RandRef,
}

/// The endpoint of a `clientConfig`.
#[derive(Debug, PartialEq)]
pub struct WebhookEndpoint {
    /// For error messages.
    pub url: String,
    /// The TLS server name.
    pub host: String,
    pub port: u16,
    /// The `Host` header: the Service's name and port, or the URL's authority.
    authority: String,
    path: String,
    /// Namespace and name, for services.
    service: Option<(String, String)>,
}

impl WebhookEndpoint {
    /// Reads `url` or `service` of a client config.
    pub fn of(config: &Tree) -> Option<Self> {
        if config.has("service") {
            let (namespace, name) = (config.text("service.namespace"), config.text("service.name"));
            let port = config.int("service.port").and_then(|port| u16::try_from(port).ok()).unwrap_or(443);
            let path = format!("/{}", config.text("service.path").trim_start_matches('/'));
            let host = format!("{name}.{namespace}.svc");
            let authority = format!("{host}:{port}");
            let url = format!("https://{authority}{path}");
            return Some(Self { url, host, port, authority, path, service: Some((namespace.into(), name.into())) });
        }
        let url = config.text("url");
        let uri = url.parse::<http::Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"))?;
        let host = uri.host()?.trim_matches(['[', ']']).to_owned();
        let port = uri.port_u16().unwrap_or(443);
        let authority = uri.authority()?.as_str().into();
        Some(Self { url: url.into(), host, port, authority, path: uri.path().into(), service: None })
    }
}

/// An endpoint of a Service.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Backend {
    pub address: String,
    pub port: u16,
    /// The endpoint's node, if known.
    pub node: String,
}

/// Why a call failed.
#[derive(Debug)]
pub struct CallError {
    pub why: String,
    /// The response's status code, or the code for an unavailable Service.
    pub code: u16,
}

impl From<String> for CallError {
    fn from(why: String) -> Self {
        Self { why, code: 503 }
    }
}

impl WebhookClient {
    pub fn new(store: Store, dialer: Arc<dyn Dialer>, scope: Scope, rand: RandRef) -> Self {
        let tls = |ca_bundle: &str| {
            tls::client_config(&authorities(ca_bundle)?, None).map_err(|error| ErrorChain(&error).to_string())
        };
        Self { store, pool: Pool::new(scope, by_dialer(dialer), Box::new(tls)), rand }
    }

    /// Posts `body` to the endpoint in `config`.
    pub async fn post(&self, config: &Tree, body: &Tree, timeout: Duration) -> Result<Tree, CallError> {
        let place = WebhookEndpoint::of(config);
        let place = place.ok_or_else(|| "the client config has neither a valid url nor a service".to_owned())?;
        let url = format!("{}?timeout={}s", place.url, timeout.as_secs().max(1));
        let failed = |error: CallError| CallError { why: format!("Post {url:?}: {}", error.why), ..error };
        match tokio::time::timeout(timeout, self.context(&place, config.text("caBundle"), body, timeout)).await {
            Ok(answer) => answer.map_err(failed),
            Err(_) => Err(failed("context deadline exceeded".to_owned().into())),
        }
    }

    /// Each call picks an endpoint anew, so that a retry can reach another one.
    async fn send(
        &self,
        place: &WebhookEndpoint,
        ca_bundle: &str,
        body: &Tree,
        timeout: Duration,
    ) -> Result<Response<Incoming>, String> {
        let Backend { address, port, node } = match &place.service {
            Some((namespace, name)) => self.backend(namespace, name, place.port)?,
            None => Backend { address: place.host.clone(), port: place.port, node: String::new() },
        };
        let peer = Peer { address, port, node, name: place.host.clone(), trust: ca_bundle.into() };
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("{}?timeout={}s", place.path, timeout.as_secs().max(1)))
            .header(header::HOST, &place.authority)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .header(header::USER_AGENT, "kube-apiserver-admission")
            .body(Bytes::from(body.to_string()))
            .map_err(text)?;
        self.pool.send(&peer, request).await.map_err(text)
    }

    async fn context(
        &self,
        place: &WebhookEndpoint,
        ca_bundle: &str,
        body: &Tree,
        timeout: Duration,
    ) -> Result<Tree, CallError> {
        let mut retries = 0..RETRIES_MAX;
        let response = loop {
            let response = self.send(place, ca_bundle, body, timeout).await?;
            let Some(wait) = outgoing::retry_after(&response, timeout).filter(|_| retries.next().is_some()) else {
                break response;
            };
            drop(response);
            tokio::time::sleep(wait).await;
        };

        let code = response.status();
        let bytes = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await.map_err(text)?.to_bytes();
        if !code.is_success() {
            let why = match code.as_u16() {
                404 => "the server could not find the requested resource".into(),
                code => format!(
                    "an error on the server ({:?}) has prevented the request from succeeding (code {code})",
                    shown(&bytes)
                ),
            };
            return Err(CallError { why, code: code.as_u16() });
        }
        let answer = serde_json::from_slice(&bytes);
        Ok(answer.map_err(|error| format!("couldn't get version/kind; json parse error: {error}"))?)
    }

    /// Picks an endpoint of a Service.
    pub(crate) fn backend(&self, namespace: &str, name: &str, port: u16) -> Result<Backend, String> {
        let state = self.store.state();
        let found = backends(&state, namespace, name, port)?;
        let pick = (self.rand.next_u64() % found.len().max(1) as u64) as usize;
        found.into_iter().nth(pick).ok_or_else(|| format!("no endpoints available for service {name:?}"))
    }
}

/// Dials addresses in the cluster.
pub(crate) fn by_dialer(dialer: Arc<dyn Dialer>) -> Dial {
    Box::new(move |peer| {
        let (dialer, node, address, port) = (dialer.clone(), peer.node.clone(), peer.address.clone(), peer.port);
        Box::pin(async move { dialer.address(&node, &address, port, false).await })
    })
}

/// The ready endpoints of a Service port.
fn backends(state: &State, namespace: &str, name: &str, port: u16) -> Result<Vec<Backend>, String> {
    let service = state.get(&Key::of("services", namespace, name));
    let service = service.ok_or_else(|| format!("service {name:?} not found"))?.tree();
    let ports = service.items("spec.ports");
    let wanted = ports.iter().find(|one| one.int("port") == Some(port.into()));
    let wanted = wanted.ok_or_else(|| format!("no service port {port} found for service {name:?}"))?;
    let slices = GroupResource::new("discovery.k8s.io", "endpointslices");
    let mut found = Vec::new();
    for slice in state.range(&KeyRange::namespace(&slices, namespace)) {
        if slice.meta().label("kubernetes.io/service-name") != Some(name) {
            continue;
        }
        let slice = slice.tree();
        let port = slice.items("ports").iter().find(|port| port.text("name") == wanted.text("name"));
        let Some(port) = port.and_then(|port| u16::try_from(port.int("port")?).ok()) else { continue };
        for endpoint in slice.items("endpoints").iter().filter(|one| one.flag("conditions.ready") != Some(false)) {
            let node = endpoint.text("nodeName");
            let addresses = endpoint.items("addresses").iter().filter_map(Tree::as_str);
            found.extend(addresses.map(|address| Backend { address: address.into(), port, node: node.into() }));
        }
    }
    Ok(found)
}

/// The certificates to trust, in PEM.
pub(crate) fn authorities(ca_bundle: &str) -> Result<String, String> {
    if ca_bundle.is_empty() {
        return outgoing::system_roots();
    }
    let pem = BASE64_STANDARD.decode(ca_bundle).map_err(|error| format!("bad caBundle: {error}"))?;
    String::from_utf8(pem).map_err(|error| format!("bad caBundle: {error}"))
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(512)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn endpoints_are_parsed_from_services_and_urls() {
        let place =
            WebhookEndpoint::of(&json!({"service": {"namespace": "ns", "name": "hook", "path": "/check"}})).unwrap();
        assert_eq!((place.url.as_str(), place.host.as_str()), ("https://hook.ns.svc:443/check", "hook.ns.svc"));
        let place = WebhookEndpoint::of(&json!({"url": "https://h.example.com:8443/x"})).unwrap();
        assert_eq!((place.host.as_str(), place.port, place.path.as_str()), ("h.example.com", 8443, "/x"));
        let place = WebhookEndpoint::of(&json!({"url": "https://[2001:db8::1]/x"})).unwrap();
        assert_eq!((place.host.as_str(), place.port, place.authority.as_str()), ("2001:db8::1", 443, "[2001:db8::1]"));
        assert_eq!(WebhookEndpoint::of(&json!({"url": "nonsense"})), None);
    }
}
