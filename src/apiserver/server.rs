//! The listener: serves each TLS connection until the client closes it or the server drains.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tower::ServiceExt;

use super::answer::{Answer, LongRunningResponse};
use super::authz::is_node;
use super::body;
use super::coalescing_writer::CoalescingWriter;
use super::context::Peer;
use super::pipeline::Api;
use super::router;
use super::streams::{self, Streams};
use skiff_base::service::Scope;
use skiff_security::pki::SERVER_USER;

const CONNECTIONS_MAX: usize = 10_000;
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
const HEADERS_MAX: Duration = Duration::from_secs(32);
const HTTP2_STREAMS_MAX: u32 = 250;
/// The stream limit for a node, whose connection also carries its tunnel.
const NODE_STREAMS_MAX: u32 = 1_500;
/// A node's connection window. It exceeds the sum of its stream windows, so a slow log reader cannot block the node's
/// heartbeats.
const NODE_WINDOW_BYTES: u32 = 1 << 30;
/// Tokens with many groups are long. Larger headers get 431.
const HEADERS_BYTES_MAX: u32 = 256 * 1024;
/// The grace period for connections at shutdown. Requests still in flight then have until the request timeout.
const DRAIN_MAX: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Answers the requests of a peer.
///
/// It is not a generic service: the server and its handlers would then be compiled in the crate of the caller, which is
/// optimized for size.
#[derive(Clone)]
pub struct App(Arc<dyn Fn(Request<Body>, Arc<Peer>) -> BoxFuture<'static, Answer> + Send + Sync>);

impl App {
    pub fn new(
        answer: impl Fn(Request<Body>, Arc<Peer>) -> BoxFuture<'static, Answer> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(answer))
    }

    pub fn answer(&self, request: Request<Body>, peer: Arc<Peer>) -> BoxFuture<'static, Answer> {
        (self.0)(request, peer)
    }
}

/// Each request carries its [`Peer`] as an extension.
impl From<Router> for App {
    fn from(routes: Router) -> Self {
        Self::new(move |mut request, peer| {
            request.extensions_mut().insert(peer);
            routes.clone().oneshot(request).map(IntoResponse::into_response).boxed()
        })
    }
}

/// The kind of client on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    Other,
    Node,
    /// A server of the cluster. It is drained last, because other clients' requests may depend on its messages.
    Server,
}

/// The server that a listener serves.
pub trait RequestHandler: Send + Sync + 'static {
    fn app(self: Arc<Self>) -> App;
    /// Ends all watches once the listener has closed.
    fn end_watches(&self) {}
    /// The number of in-flight requests.
    fn in_flight(&self) -> i64 {
        0
    }
    /// The request timeout.
    fn time_limit(&self) -> Duration {
        Duration::ZERO
    }
    fn handshake_failed(&self) {}
    fn client_kind(&self, _certificates: &[CertificateDer<'static>]) -> ClientKind {
        ClientKind::Other
    }
}

impl RequestHandler for Api {
    fn app(self: Arc<Self>) -> App {
        router::app(self)
    }

    fn end_watches(&self) {
        self.store.end_watches();
    }

    fn in_flight(&self) -> i64 {
        self.flow.in_flight()
    }

    fn time_limit(&self) -> Duration {
        self.settings.limits.request
    }

    fn client_kind(&self, certificates: &[CertificateDer<'static>]) -> ClientKind {
        match self.authn.authenticate(&HeaderMap::new(), certificates, "") {
            Ok(user) if user.name == SERVER_USER => ClientKind::Server,
            Ok(user) if is_node(&user) => ClientKind::Node,
            _ => ClientKind::Other,
        }
    }

    fn handshake_failed(&self) {
        self.metrics.handshake_errors.with(&[]).add(1);
    }
}

/// Serves `api` on `listener` until the scope stops. It then stops accepting, ends watches so that clients reconnect
/// elsewhere, finishes in-flight requests, and closes peer connections last.
pub fn serve(api: Arc<dyn RequestHandler>, listener: TcpListener, tls: Arc<ServerConfig>, scope: &Scope) {
    // Separate root scopes, so that they can be stopped in order.
    let (connections, peers) = (Scope::root("connections"), Scope::root("peers"));
    let scope = scope.clone();
    scope.clone().spawn("listener", async move {
        let (acceptor, app) = (TlsAcceptor::from(tls), api.clone().app());
        let seats = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let Ok(seat) = seats.clone().acquire_owned().await else { break };
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = scope.stopping() => break,
            };
            match accepted {
                Ok((stream, address)) => {
                    let (api, app, acceptor) = (api.clone(), app.clone(), acceptor.clone());
                    let scopes = (connections.clone(), peers.clone());
                    connections.spawn("handshake", async move {
                        accept(&*api, app, acceptor, stream, address, scopes, seat).await;
                    });
                }
                Err(error) => {
                    // Probably out of file descriptors: wait for some to be closed.
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        drop(listener);
        api.end_watches();
        if !connections.stop(DRAIN_MAX).await {
            let answered = async {
                while api.in_flight() > 0 {
                    tokio::time::sleep(LOOK_EVERY).await;
                }
            };
            let left = api.time_limit().saturating_sub(DRAIN_MAX);
            if tokio::time::timeout(left, answered).await.is_err() {
                tracing::warn!("the server stopped with requests in flight");
            }
        }
        peers.stop(DRAIN_MAX).await;
    });
}

/// Identifies the client and serves the connection in the scope for its kind.
async fn accept(
    api: &dyn RequestHandler,
    app: App,
    acceptor: TlsAcceptor,
    stream: TcpStream,
    address: SocketAddr,
    (clients, peers): (Scope, Scope),
    seat: OwnedSemaphorePermit,
) {
    let _ = stream.set_nodelay(true);
    let accepted = tokio::select! {
        accepted = tokio::time::timeout(HANDSHAKE_MAX, acceptor.accept(stream)) => accepted,
        () = clients.stopping() => return, // no request yet
    };
    let stream = match accepted {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            api.handshake_failed();
            return tracing::debug!(%address, %error, "TLS handshake failed");
        }
        Err(_) => return tracing::debug!(%address, "TLS handshake timed out"),
    };
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificates: Vec<_> = certificates.iter().map(|certificate| certificate.clone().into_owned()).collect();
    let kind = api.client_kind(&certificates);
    let scope = if kind == ClientKind::Server { peers } else { clients };
    let peer = Arc::new(Peer { address, certificates });
    scope.clone().spawn("connection", async move {
        serve_connection(app, stream, peer, kind, scope).await;
        drop(seat);
    });
}

async fn serve_connection(app: App, stream: TlsStream<TcpStream>, peer: Arc<Peer>, kind: ClientKind, scope: Scope) {
    let address = peer.address;
    // Each in-flight request and unfinished response holds a reference. Long-running streams hold none: they write from
    // the connection's task.
    let under_way = Arc::new(());
    let one_more = under_way.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let answering = app.answer(request.map(Body::new), peer.clone());
        let one_more = one_more.clone();
        async move {
            let mut answer = answering.await;
            if answer.extensions_mut().remove::<LongRunningResponse>().is_some() {
                streams::last();
                return Ok(answer);
            }
            Ok::<_, Infallible>(answer.map(|body| body::holding(body, one_more)))
        }
    });
    let streams = Streams::new(scope.clone());
    let has_others = || Arc::strong_count(&under_way) > 2;
    let mut builder = auto::Builder::new(streams.clone());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADERS_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(HTTP2_STREAMS_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .keep_alive_interval(Duration::from_secs(30));
    if kind == ClientKind::Node {
        builder.http2().max_concurrent_streams(NODE_STREAMS_MAX).initial_connection_window_size(NODE_WINDOW_BYTES);
    }
    let writer = CoalescingWriter::new(stream);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(writer.clone()), service);
    let served = async {
        let mut connection = std::pin::pin!(connection);
        tokio::select! {
            ended = connection.as_mut() => ended,
            () = scope.stopping() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    };
    if let Err(error) = writer.drive(streams.run(served), has_others).await {
        tracing::debug!(%address, %error, "connection ended");
    }
}

#[cfg(test)]
mod tests;
