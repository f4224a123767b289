//! Connections to an etcd endpoint, with or without TLS.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint as Settings};

use super::error::{CERTIFICATE_ALERTS, EtcdErrorKind};
use skiff_base::address;
use skiff_transport::{Connector, tls_error};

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
        Arc::new(config)
    });
    let etcd = Connector { tls, timeout: CONNECT_TIMEOUT, ..Connector::new(&endpoint.host, endpoint.port) };
    let connector = tower::service_fn(move |_: http::Uri| {
        let connecting = etcd.clone().connect();
        async { connecting.await.map(TokioIo::new).map_err(classify) }
    });
    // The connector does TLS, so the channel only sees plain connections. The name is not resolved.
    Settings::from_static("http://etcd")
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .http2_adaptive_window(true)
        .connect_with_connector_lazy(connector)
}

fn classify(error: io::Error) -> ConnectError {
    let kind = match tls_error(&error) {
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => EtcdErrorKind::Untrusted,
        Some(rustls::Error::AlertReceived(alert)) if CERTIFICATE_ALERTS.contains(alert) => EtcdErrorKind::Certificate,
        Some(_) => EtcdErrorKind::Tls,
        // An etcd without TLS hangs up during the handshake.
        None if matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
        ) =>
        {
            EtcdErrorKind::Tls
        }
        None => EtcdErrorKind::Unreachable,
    };
    ConnectError { kind, why: error.to_string() }
}
