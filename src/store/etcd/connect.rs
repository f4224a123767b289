//! Connections to an etcd endpoint, with or without TLS.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint as Settings};

use super::error::EtcdErrorKind;
use skiff_base::address;
use skiff_transport::resolver;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// etcd closes connections that send keepalives more often than every 5 s.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Sufficient for a page of objects of maximum size and for the events of the largest command.
pub(super) const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// An address at which etcd listens for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub is_tls: bool,
    pub host: String,
    pub port: u16,
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scheme = if self.is_tls { "https" } else { "http" };
        write!(f, "{scheme}://{}", address::join_host_port(&self.host, self.port))
    }
}

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(super) struct ConnectError {
    pub kind: EtcdErrorKind,
    pub why: String,
}

/// A connection that is established when needed and re-established after errors.
pub(super) fn channel(endpoint: &Endpoint, tls: Option<&rustls::ClientConfig>) -> Channel {
    let tls = tls.filter(|_| endpoint.is_tls).map(|config| {
        let mut config = config.clone();
        config.alpn_protocols = vec![b"h2".to_vec()];
        TlsConnector::from(Arc::new(config))
    });
    let connector = Connector { endpoint: Arc::new(endpoint.clone()), tls };
    // The connector does TLS, so the channel only sees plain connections. The name is not resolved.
    Settings::from_static("http://etcd")
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .http2_adaptive_window(true)
        .connect_with_connector_lazy(connector)
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

#[derive(Clone)]
struct Connector {
    endpoint: Arc<Endpoint>,
    tls: Option<TlsConnector>,
}

impl Connector {
    async fn connect(self) -> Result<TokioIo<Box<dyn Stream>>, ConnectError> {
        let connecting = async {
            let unreachable =
                |why: std::io::Error| ConnectError { kind: EtcdErrorKind::Unreachable, why: why.to_string() };
            let plain = resolver::connect(&self.endpoint.host, self.endpoint.port).await.map_err(unreachable)?;
            plain.set_nodelay(true).map_err(unreachable)?;
            let Some(tls) = self.tls else { return Ok(TokioIo::new(Box::new(plain) as Box<dyn Stream>)) };
            let name = ServerName::try_from(self.endpoint.host.clone())
                .map_err(|error| ConnectError { kind: EtcdErrorKind::Tls, why: error.to_string() })?;
            let stream = tls.connect(name, plain).await.map_err(|error| handshake_error(&error))?;
            Ok(TokioIo::new(Box::new(stream) as Box<dyn Stream>))
        };
        let late = |_| {
            Err(ConnectError {
                kind: EtcdErrorKind::Unreachable,
                why: format!("no response within {CONNECT_TIMEOUT:?}"),
            })
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(late)
    }
}

/// Why a TLS handshake failed.
fn handshake_error(error: &std::io::Error) -> ConnectError {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let kind = match cause {
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => EtcdErrorKind::Untrusted,
        Some(rustls::Error::AlertReceived(_)) => EtcdErrorKind::Certificate,
        _ => EtcdErrorKind::Tls,
    };
    ConnectError { kind, why: error.to_string() }
}

impl tower_service::Service<http::Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, ConnectError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}
