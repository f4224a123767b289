//! Requests to servers outside the cluster, with time and size limits.

mod connection;
pub mod pool;

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use rustls::ClientConfig;

use crate::dialer::BoxWire;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_security::tls;
use skiff_transport::{Connector, Route, Scheme};

use pool::{Dial, Peer, Pool};

const NOT_HTTPS: &str = "URL scheme must be https";

/// An HTTPS client that trusts given CAs. Clones share connections.
#[derive(Clone)]
pub(crate) struct Outgoing {
    pool: Pool,
    server_name: Option<String>,
    timeout: Duration,
    answer_bytes_max: usize,
}

impl Outgoing {
    pub fn new(tls: ClientConfig, scope: Scope, timeout: Duration, answer_bytes_max: usize) -> Self {
        let like = Connector { route: Route::External(Scheme::Https), tls: Some(tls.into()), ..Connector::new("", 0) };
        Self::like(like, scope, timeout, answer_bytes_max)
    }

    /// With the route and the TLS settings of `connector`. Each request names its own host.
    pub(crate) fn like(connector: Connector, scope: Scope, timeout: Duration, answer_bytes_max: usize) -> Self {
        let Connector { route, tls, server_name, .. } = connector;
        let dial: Dial = Box::new(move |peer| {
            let connector = Connector { route: route.clone(), ..Connector::new(&peer.address, peer.port) };
            Box::pin(async move { Ok(Box::new(connector.connect().await?) as BoxWire) })
        });
        let pool = Pool::new(scope, dial, Box::new(move |_| Ok(tls.as_deref().ok_or(NOT_HTTPS)?.clone())));
        Self { pool, server_name, timeout, answer_bytes_max }
    }

    /// Sends an idempotent request to an absolute `https` URL.
    pub async fn send(&self, request: Request<Bytes>) -> Result<(StatusCode, Bytes), TransportError> {
        self.exchange(request).await.map(|response| (response.status(), response.into_body()))
    }

    /// As [`Outgoing::send`], with the headers of the response.
    pub(crate) async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, TransportError> {
        let url = request.uri().to_string();
        let answer = tokio::time::timeout(self.timeout, self.round_trip(request)).await;
        answer.unwrap_or(Err(TransportError::TimedOut)).map_err(|why| why.about(&url))
    }

    async fn round_trip(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, TransportError> {
        let uri = request.uri().clone();
        if uri.scheme_str() != Some("https") {
            return Err(NOT_HTTPS.to_owned().into());
        }
        let authority = uri.authority().ok_or_else(|| "the URL has no host".to_owned())?.clone();
        let (host, port) = (authority.host().trim_matches(['[', ']']), authority.port_u16().unwrap_or(443));
        let name = self.server_name.as_deref().unwrap_or(host).into();
        let peer = Peer { address: host.into(), port, node: String::new(), name, trust: String::new() };
        let host = HeaderValue::from_str(authority.as_str()).map_err(|error| error.to_string())?;
        request.headers_mut().insert(header::HOST, host);
        let (head, body) = self.pool.send(&peer, request).await?.into_parts();
        let body = Limited::new(body, self.answer_bytes_max).collect().await;
        Ok(Response::from_parts(head, body.map_err(|error| error.to_string())?.to_bytes()))
    }
}

/// A transport error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    #[error("context deadline exceeded")]
    TimedOut,
    /// The peer closed the connection. A retry may succeed.
    #[error("{0}")]
    Reset(String),
    #[error("{0}")]
    Other(String),
}

impl TransportError {
    fn about(self, url: &str) -> Self {
        match self {
            Self::TimedOut => Self::TimedOut,
            Self::Reset(why) => Self::Reset(format!("{url}: {why}")),
            Self::Other(why) => Self::Other(format!("{url}: {why}")),
        }
    }
}

impl From<String> for TransportError {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

/// How long a busy or failing server asks its client to wait before the same request, if that is less than `limit`.
pub(crate) fn retry_after<B>(response: &Response<B>, limit: Duration) -> Option<Duration> {
    let code = response.status();
    if !code.is_server_error() && code != StatusCode::TOO_MANY_REQUESTS {
        return None;
    }
    let secs: u64 = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(secs)).filter(|wait| *wait < limit)
}

/// The system's root certificates, in PEM.
pub fn system_roots() -> Result<String, String> {
    tls::system_roots().map_err(|error| error.to_string())
}

/// A TLS configuration that trusts `authorities_pem`, or the system roots if `None`.
pub(crate) fn trusting(authorities_pem: Option<&str>) -> Result<ClientConfig, String> {
    let pem = authorities_pem.map_or_else(system_roots, |pem| Ok(pem.to_owned()))?;
    tls::client_config(&pem, None).map_err(|error| ErrorChain(&error).to_string())
}
