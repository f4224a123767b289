//! Opens outgoing connections: name resolution, TCP, proxy, TLS and the timeout.
//!
//! A proxy from the environment never costs a connection that works without it. If the preferred way fails or is slow,
//! the other one starts, and the first to finish its TLS handshake wins.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either as Winner, select};
use http::uri::Authority;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::locality::Locality;
use crate::proxy::{Proxy, ProxyError, Scheme};
use crate::resolver;
use skiff_base::address::join_host_port;

/// How long the preferred way is tried alone, and how long the choice waits for a name server.
const HEAD_START: Duration = Duration::from_secs(1);
/// What the kernel may queue for an API server beyond the data in flight. A node's heartbeats share their connection with
/// the output of `kubectl exec`, and cannot overtake what is queued there.
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// Plain on the left, with TLS on the right.
pub type Connection = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Whether a connection uses a proxy.
#[derive(Clone, Debug)]
pub enum Route {
    /// Never: probes, peers, kubelets, etcd.
    Direct,
    /// Always.
    Through(Proxy),
    /// To a service that may be outside the cluster: that of the environment, for public addresses.
    External(Scheme),
    /// To an API server: also for a private address that cannot be reached directly.
    Server,
}

/// A destination, and how to reach it.
#[derive(Clone, Debug)]
pub struct Connector {
    /// A name, or an address without brackets.
    pub host: String,
    pub port: u16,
    pub route: Route,
    pub tls: Option<Arc<ClientConfig>>,
    /// The name in the certificate, if it is not the host.
    pub server_name: Option<String>,
    /// For each way that is tried, with its TLS handshake.
    pub timeout: Duration,
    pub head_start: Duration,
}

impl Connector {
    /// Connects directly, without TLS or a timeout.
    pub fn new(host: &str, port: u16) -> Self {
        Self {
            host: host.trim_matches(['[', ']']).into(),
            port,
            route: Route::Direct,
            tls: None,
            server_name: None,
            timeout: Duration::MAX,
            head_start: HEAD_START,
        }
    }

    /// Connects to a web service that may be outside the cluster.
    pub fn external(address: &Authority, tls: Option<Arc<ClientConfig>>) -> Self {
        let (scheme, default_port) = if tls.is_some() { (Scheme::Https, 443) } else { (Scheme::Http, 80) };
        let direct = Self::new(address.host(), address.port_u16().unwrap_or(default_port));
        Self { route: Route::External(scheme), tls, ..direct }
    }

    /// `host:port`, with brackets around an IPv6 address.
    pub fn authority(&self) -> String {
        join_host_port(&self.host, self.port)
    }

    pub fn connect(self) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(async move {
            let scheme = match &self.route {
                Route::Direct => return self.attempt(None).await,
                Route::Through(proxy) => return self.attempt(Some(proxy)).await,
                Route::External(scheme) => *scheme,
                Route::Server => Scheme::Https,
            };
            let Some(proxy) = Proxy::from_environment(scheme, &self.host, self.port) else {
                return self.attempt(None).await;
            };
            let locality = Locality::of_host(&self.host, self.head_start).await;
            Box::pin(self.either_way(proxy, locality)).await
        })
    }

    async fn either_way(&self, proxy: Result<Proxy, ProxyError>, locality: Locality) -> io::Result<Connection> {
        static WARNED: Once = Once::new();
        let direct = self.attempt(None);
        let proxied = async { self.attempt(Some(&proxy.map_err(io::Error::other)?)).await };

        match (locality, &self.route) {
            (Locality::Public, _) => {
                let warn = |error: &io::Error| {
                    WARNED.call_once(|| tracing::warn!(self.host, %error, "trying without the proxy; see NO_PROXY"));
                };
                race(async { proxied.await.inspect_err(warn) }, direct, self.head_start).await
            }
            (Locality::Private, Route::Server) => race(direct, proxied, self.head_start).await,
            _ => direct.await,
        }
    }

    async fn attempt(&self, proxy: Option<&Proxy>) -> io::Result<Connection> {
        let connecting = async {
            let stream = match proxy {
                Some(proxy) => proxy.tunnel(&self.authority()).await?,
                None => resolver::connect(&self.host, self.port).await?,
            };
            if matches!(self.route, Route::Server) {
                // Without it, only heartbeats on a slow link suffer.
                let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
            }

            let Some(config) = self.tls.clone() else { return Ok(Either::Left(stream)) };
            let name = self.server_name.as_ref().unwrap_or(&self.host);
            Ok(Either::Right(Box::new(secure(config, name, stream).await?)))
        };
        timeout(self.timeout, connecting).await.unwrap_or_else(|_| {
            let way = proxy.map(|proxy| format!("{proxy}: ")).unwrap_or_default();
            Err(io::Error::new(io::ErrorKind::TimedOut, way + "i/o timeout"))
        })
    }
}

/// A direct connection that sends small writes at once.
pub async fn tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Starts TLS with the server `name` on an open connection, such as one through a node's tunnel.
pub async fn secure<S>(config: Arc<ClientConfig>, name: &str, stream: S) -> io::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, stream).await
}

/// Why the TLS handshake failed, if that is the error.
pub fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// The first success. `fallback` starts when `preferred` has failed or has used up its head start.
async fn race<T>(
    preferred: impl Future<Output = io::Result<T>>,
    fallback: impl Future<Output = io::Result<T>>,
    head_start: Duration,
) -> io::Result<T> {
    let mut preferred = pin!(preferred);
    let fallback = pin!(fallback);
    let (first, second) = match timeout(head_start, &mut preferred).await {
        Ok(Ok(connected)) => return Ok(connected),
        Ok(Err(error)) => (error, fallback.await),
        Err(_) => match select(preferred, fallback).await {
            Winner::Left((Ok(connected), _)) | Winner::Right((Ok(connected), _)) => return Ok(connected),
            Winner::Left((Err(error), other)) => (error, other.await),
            Winner::Right((Err(error), other)) => (error, other.await),
        },
    };

    // A way that got as far as the certificate has the error that matters.
    second.map_err(|second| match (tls_error(&first), tls_error(&second)) {
        (Some(_), _) => first,
        (_, Some(_)) => second,
        _ => io::Error::other(format!("{first}; then {second}")),
    })
}

#[cfg(test)]
#[path = "connector_tests.rs"]
mod tests;
