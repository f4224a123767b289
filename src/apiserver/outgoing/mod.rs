//! Requests to servers outside the cluster, with time and size limits.

mod connection;
pub mod pool;

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use rustls::ClientConfig;

use crate::subresources::connect::BoxWire;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_security::tls;
use skiff_transport::resolver;

use pool::{Dial, Peer, Pool};

/// An HTTPS client that trusts given CAs. Clones share connections.
#[derive(Clone)]
pub struct Outgoing {
    pool: Pool,
    timeout: Duration,
    answer_bytes_max: usize,
}

impl Outgoing {
    pub fn new(tls: ClientConfig, scope: Scope, timeout: Duration, answer_bytes_max: usize) -> Self {
        let dial: Dial = Box::new(|peer| {
            let (host, port) = (peer.address.clone(), peer.port);
            Box::pin(async move {
                let stream = resolver::connect(&host, port).await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream) as BoxWire)
            })
        });
        Self { pool: Pool::new(scope, dial, Box::new(move |_| Ok(tls.clone()))), timeout, answer_bytes_max }
    }

    /// Sends an idempotent request to an absolute `https` URL.
    pub async fn send(&self, request: Request<Bytes>) -> Result<(StatusCode, Bytes), TransportError> {
        let url = request.uri().to_string();
        let answer = tokio::time::timeout(self.timeout, self.round_trip(request)).await;
        answer.unwrap_or(Err(TransportError::TimedOut)).map_err(|why| why.about(&url))
    }

    async fn round_trip(&self, mut request: Request<Bytes>) -> Result<(StatusCode, Bytes), TransportError> {
        let uri = request.uri().clone();
        if uri.scheme_str() != Some("https") {
            return Err("URL scheme must be https".to_owned().into());
        }
        let authority = uri.authority().ok_or_else(|| "the URL has no host".to_owned())?.clone();
        let (host, port) = (authority.host().trim_matches(['[', ']']), authority.port_u16().unwrap_or(443));
        let (node, trust) = (String::new(), String::new());
        let peer = Peer { address: host.into(), port, node, name: host.into(), trust };
        let host = HeaderValue::from_str(authority.as_str()).map_err(|error| error.to_string())?;
        request.headers_mut().insert(header::HOST, host);
        let response = self.pool.send(&peer, request).await?;
        let code = response.status();
        let body = Limited::new(response.into_body(), self.answer_bytes_max).collect().await;
        Ok((code, body.map_err(|error| error.to_string())?.to_bytes()))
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

/// The system's root certificates, in PEM.
pub fn system_roots() -> Result<String, String> {
    tls::system_roots().map_err(|error| error.to_string())
}

/// A TLS configuration that trusts `authorities_pem`, or the system roots if `None`.
pub fn trusting(authorities_pem: Option<&str>) -> Result<ClientConfig, String> {
    let system;
    let pem = match authorities_pem {
        Some(pem) => pem,
        None => {
            system = system_roots()?;
            &system
        }
    };
    tls::client_config(pem, None).map_err(|error| ErrorChain(&error).to_string())
}
