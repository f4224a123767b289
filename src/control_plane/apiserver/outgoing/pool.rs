//! Pooled HTTPS clients, one for each destination.
//!
//! It uses HTTP/1.1, as upstream does for admission webhooks: one HTTP/2 connection would send all requests to the same
//! pod of a Service. Connections are keyed by destination and trust settings, so they are not reused after either
//! changes. If the peer has closed a pooled connection, the request is sent on a new one.

use std::collections::HashMap;
use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::TokioExecutor;
use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;
use tokio::time::timeout;

use super::TransportError;
use super::connection::{self, PooledConnection};
use crate::body::{self, Body};
use crate::dialer::BoxWire;
use skiff_base::address;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_transport::secure;

/// Connections that were idle for longer are not reused.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The same for non-idempotent requests. Servers' idle timeouts are longer, so they cannot race with the request.
const IDLE_BEFORE_WRITE_MAX: Duration = Duration::from_secs(1);
/// After this, connections are closed, so that names are resolved, CAs loaded and certificates verified again.
const AGE_MAX: Duration = Duration::from_secs(300);
/// A connection attempt goes on in the background if its request finds an idle connection meanwhile.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);
const IDLE_PER_PEER_MAX: usize = 25;
/// Connections to further peers are not reused.
const PEERS_MAX: usize = 256;

/// A destination and its expected identity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    pub address: String,
    pub port: u16,
    /// The node that has the address; empty outside of the cluster.
    pub node: String,
    /// The TLS server name.
    pub name: String,
    /// The input for the pool's TLS configuration.
    pub trust: String,
}

impl Peer {
    /// Address and port, in URL format.
    pub fn authority(&self) -> String {
        address::join_host_port(&self.address, self.port)
    }
}

/// Opens a connection to a peer.
pub type Dial = Box<dyn Fn(&Peer) -> BoxFuture<'static, io::Result<BoxWire>> + Send + Sync>;
/// Builds the TLS configuration for a peer's `trust`.
pub type Tls = Box<dyn Fn(&str) -> Result<ClientConfig, String> + Send + Sync>;

/// Clones share the connections.
#[derive(Clone)]
pub struct Pool(Arc<Shared>);

struct Shared {
    scope: Scope,
    dial: Arc<Dial>,
    tls: Tls,
    peers: Mutex<HashMap<Peer, Arc<Clients>>>,
}

struct Clients {
    idempotent: Client<Connector, Body>,
    once: Client<Connector, Body>,
}

/// Connects to its peer, whatever host the URI contains.
#[derive(Clone)]
struct Connector {
    peer: Arc<Peer>,
    dial: Arc<Dial>,
    tls: Arc<ClientConfig>,
}

impl Pool {
    /// Connections close when `scope` stops, after their in-flight requests finish.
    pub fn new(scope: Scope, dial: Dial, tls: Tls) -> Self {
        Self(Arc::new(Shared { scope, dial: Arc::new(dial), tls, peers: Mutex::default() }))
    }

    /// Sends an idempotent request.
    pub async fn send(&self, peer: &Peer, request: Request<Bytes>) -> Result<Response<Incoming>, TransportError> {
        let (clients, request) = (self.clients(peer)?, absolute(request)?);
        let mut retries = 0..IDLE_PER_PEER_MAX;
        loop {
            match clients.idempotent.request(request.clone().map(body::full)).await {
                Ok(mut response) => {
                    connection::mark_used(response.extensions_mut());
                    return Ok(response);
                }
                Err(error) => {
                    let was_used = error.connect_info().is_some_and(connection::was_used);
                    match transport_error(&error) {
                        TransportError::Reset(_) if was_used && retries.next().is_some() => (),
                        error => return Err(error),
                    }
                }
            }
        }
    }

    /// Sends a request at most once.
    pub(crate) async fn send_once(
        &self,
        peer: &Peer,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, TransportError> {
        self.clients(peer)?.once.request(absolute(request)?).await.map_err(|error| transport_error(&error))
    }

    fn clients(&self, peer: &Peer) -> Result<Arc<Clients>, String> {
        let mut peers = self.peers();
        if let Some(clients) = peers.get(peer) {
            return Ok(clients.clone());
        }
        let mut tls = (self.0.tls)(&peer.trust)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let connector = Connector { peer: Arc::new(peer.clone()), dial: self.0.dial.clone(), tls: Arc::new(tls) };
        let [idempotent, once] = [IDLE_MAX, IDLE_BEFORE_WRITE_MAX].map(|idle_max| {
            Client::builder(TokioExecutor::new())
                .set_host(false)
                .pool_idle_timeout(idle_max)
                .pool_max_idle_per_host(IDLE_PER_PEER_MAX)
                .build(connector.clone())
        });
        let clients = Arc::new(Clients { idempotent, once });
        if peers.len() < PEERS_MAX {
            peers.insert(peer.clone(), clients.clone());
            let pool = self.clone();
            #[expect(clippy::disallowed_methods, reason = "one connection")]
            self.0.scope.spawn("outgoing", async move {
                let _ = timeout(AGE_MAX, pool.0.scope.stopping()).await;
                pool.peers().remove(&*connector.peer);
            });
        }
        Ok(clients)
    }

    fn peers(&self) -> MutexGuard<'_, HashMap<Peer, Arc<Clients>>> {
        self.0.peers.lock()
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = PooledConnection;
    type Error = String;
    type Future = BoxFuture<'static, Result<PooledConnection, String>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { peer, dial, tls } = self.clone();
        let connect = async move {
            let wire = dial(&peer).await.map_err(|error| format!("dial tcp {}: {error}", peer.authority()))?;
            secure(tls, &peer.name, wire).await.map(PooledConnection::new).map_err(|error| format!("tls: {error}"))
        };
        Box::pin(async move { timeout(CONNECT_TIMEOUT, connect).await.unwrap_or_else(|_| Err("i/o timeout".into())) })
    }
}

/// hyper-util requires an absolute URI, although it sends only the path.
fn absolute<B>(mut request: Request<B>) -> Result<Request<B>, String> {
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let uri = Uri::builder().scheme("https").authority("peer").path_and_query(path).build();
    *request.uri_mut() = uri.map_err(|error| error.to_string())?;
    Ok(request)
}

/// Whether the other side closed the connection before it answered.
fn is_hung_up(error: &hyper::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let of_io = |io: &io::Error| matches!(io.kind(), BrokenPipe | ConnectionReset | UnexpectedEof);
    let mut source = error.source();
    while let Some(cause) = source {
        if cause.downcast_ref().is_some_and(of_io) {
            return true;
        }
        source = cause.source();
    }
    error.is_incomplete_message() || error.is_canceled()
}

fn transport_error(error: &Error) -> TransportError {
    let cause = error.source().unwrap_or(error);
    let Some(error) = cause.downcast_ref::<hyper::Error>() else { return TransportError::Other(cause.to_string()) };
    match is_hung_up(error) {
        true if error.is_incomplete_message() => TransportError::Reset("EOF".into()),
        true => TransportError::Reset(ErrorChain(error).to_string()),
        false => TransportError::Other(ErrorChain(error).to_string()),
    }
}

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used)]
#[path = "test_webhook.rs"]
pub mod test_webhook;
#[cfg(test)]
#[path = "tests.rs"]
mod tests;
