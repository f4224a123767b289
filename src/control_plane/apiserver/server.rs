//! The listener: serves each TLS connection until the client closes it or the server drains.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tower::ServiceExt;

use super::answer::{Answer, LongRunningResponse, text};
use super::authz::is_node;
use super::body;
use super::coalescing_writer::CoalescingWriter;
use super::context::Peer;
use super::flow::give_way;
use super::pipeline::Api;
use super::router;
use super::streams::{self, Streams};
use skiff_base::service::Scope;
use skiff_object::User;
use skiff_security::pki::{PROXY_USER, SERVER_USER};
use skiff_transport::listener::{Backlog, Budget, Limits, Metered, Place, rarely};

const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Connections that are accepted before other work gets its turn.
const ACCEPT_BATCH: usize = 8;
const HEADERS_MAX: Duration = Duration::from_secs(32);
/// How long an idle connection gets to close in order.
const CLOSE_MAX: Duration = Duration::from_secs(5);
/// What a request holds besides its head, for the budget of anonymous clients.
const REQUEST_BYTES: usize = 16 * 1024;
const HEADER_OVERHEAD_BYTES: usize = 128;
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
/// How long a new connection may take to send its first request at shutdown. Its client has no warning, and could not
/// tell whether a write that was cut off has been applied.
const FIRST_REQUEST_MAX: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Agents check their connections themselves, as often as their link allows. These pings only free dead ones.
const NODE_PING_INTERVAL: Duration = Duration::from_secs(150);
const PROXY_PING_INTERVAL: Duration = Duration::from_secs(900);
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
    /// The user of a client certificate.
    fn user_of(&self, _certificates: &[CertificateDer<'static>]) -> Option<Arc<User>> {
        None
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

    fn user_of(&self, certificates: &[CertificateDer<'static>]) -> Option<Arc<User>> {
        self.authn.authenticate(&HeaderMap::new(), certificates, "").ok()
    }

    fn handshake_failed(&self) {
        self.metrics.handshake_errors.with(&[]).add(1);
    }
}

/// Serves `api` on `listener` until the scope stops. It then stops accepting, ends watches so that clients reconnect
/// elsewhere, finishes in-flight requests, and closes peer connections last.
pub fn serve(api: Arc<dyn RequestHandler>, socket: TcpListener, tls: Arc<ServerConfig>, limits: Limits, scope: &Scope) {
    let listener = Arc::new(Listener {
        app: api.clone().app(),
        api,
        acceptor: TlsAcceptor::from(tls),
        budget: Budget::new("api", limits),
        clients: Scope::root("connections"),
        peers: Scope::root("peers"),
    });
    scope.supervise_to_end("api listener", (listener, Some(socket), scope.clone()), |(listener, socket, scope)| {
        Box::pin(async move {
            if let Some(socket) = socket {
                listener.accept_until_stopped(socket, scope).await;
            }
            *socket = None;
            listener.drain().await;
        })
    });
}

struct Listener {
    api: Arc<dyn RequestHandler>,
    app: App,
    acceptor: TlsAcceptor,
    budget: Arc<Budget>,
    clients: Scope,
    /// The connections of other servers. They end last, because other clients' requests may depend on their messages.
    peers: Scope,
}

impl Listener {
    async fn accept_until_stopped(self: &Arc<Self>, socket: &TcpListener, scope: &Scope) {
        let mut backlog = Backlog::new(self.budget.clone());
        loop {
            for _ in 0..ACCEPT_BATCH {
                let (stream, address, place) = tokio::select! {
                    accepted = backlog.accept(socket) => accepted,
                    () = scope.stopping() => return,
                };
                #[expect(clippy::disallowed_methods, reason = "one connection")]
                self.clients.spawn("handshake", self.clone().handshake(stream, address, place));
            }
            // Accepting is far cheaper than a handshake. After a restart, thousands of those would be ahead of every
            // request. In the backlog they delay only other new connections.
            give_way().await;
        }
    }

    async fn drain(&self) {
        self.api.end_watches();
        if !self.clients.stop(DRAIN_MAX).await {
            let answered = async {
                while self.api.in_flight() > 0 {
                    tokio::time::sleep(LOOK_EVERY).await;
                }
            };
            let left = self.api.time_limit().saturating_sub(DRAIN_MAX);
            if timeout(left, answered).await.is_err() {
                tracing::warn!("the server stopped with requests in flight");
            }
        }
        self.peers.stop(DRAIN_MAX).await;
    }

    /// Identifies the client and serves the connection in the scope for its kind.
    async fn handshake(self: Arc<Self>, stream: TcpStream, address: SocketAddr, place: Arc<Place>) {
        let _ = stream.set_nodelay(true);
        let is_too_late = async {
            self.clients.stopping().await;
            tokio::time::sleep(FIRST_REQUEST_MAX).await;
        };
        let accepted = tokio::select! {
            accepted = timeout(HANDSHAKE_MAX, self.acceptor.accept(place.meter(stream))) => accepted,
            () = place.closed() => return,
            () = is_too_late => return,
        };
        let stream = match accepted {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                self.api.handshake_failed();
                return tracing::debug!(%address, %error, "TLS handshake failed");
            }
            Err(_) => return tracing::debug!(%address, "TLS handshake timed out"),
        };

        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let certificates: Vec<_> = certificates.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let user = self.api.user_of(&certificates);
        let peer = Arc::new(Peer { address, certificates, place: Some(place.clone()) });
        user.iter().for_each(|user| peer.identify(user));

        let scope =
            if user.as_ref().is_some_and(|user| user.name == SERVER_USER) { &self.peers } else { &self.clients };
        let is_of_node = user.as_ref().is_some_and(|user| is_node(user));
        let ping_interval = match user {
            _ if is_of_node => NODE_PING_INTERVAL,
            Some(user) if user.name == PROXY_USER => PROXY_PING_INTERVAL,
            _ => PING_INTERVAL,
        };
        let connection =
            Connection { app: self.app.clone(), peer, place, is_of_node, ping_interval, scope: scope.clone() };
        #[expect(clippy::disallowed_methods, reason = "one connection")]
        scope.spawn("connection", connection.serve(CoalescingWriter::new(stream)));
    }
}

struct Connection {
    app: App,
    peer: Arc<Peer>,
    place: Arc<Place>,
    is_of_node: bool,
    ping_interval: Duration,
    scope: Scope,
}

impl Connection {
    async fn serve(self, writer: CoalescingWriter<TlsStream<Metered<TcpStream>>>) {
        // Each in-flight request and unfinished response holds a reference. Long-running streams hold none: they write
        // from the connection's task.
        let under_way = Arc::new(());
        let has_others = || Arc::strong_count(&under_way) > 1;
        let requested = Notify::new();
        let service = service_fn(|request| {
            requested.notify_one();
            self.answer(request, under_way.clone())
        });

        let streams = Streams::new(self.scope.clone());
        let builder = self.builder(streams.clone());
        // Each future is pinned here: one that is passed by value doubles in size, for each of 10,000 connections.
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(writer.clone()), service));
        let served = pin!(async {
            let is_unwanted = async {
                tokio::select! {
                    () = self.scope.stopping() => drop(timeout(FIRST_REQUEST_MAX, requested.notified()).await),
                    () = self.place.idle() => (),
                }
            };
            tokio::select! {
                biased;
                ended = connection.as_mut() => return ended,
                () = rarely(is_unwanted) => connection.as_mut().graceful_shutdown(),
            }
            tokio::select! {
                ended = connection => ended,
                () = self.place.unused_for(CLOSE_MAX) => Ok(()),
            }
        });
        let with_streams = pin!(streams.run(served));

        tokio::select! {
            biased;
            ended = writer.drive(with_streams, has_others) => if let Err(error) = ended {
                tracing::debug!(address = %self.peer.address, %error, "connection ended");
            },
            () = rarely(self.place.closed()) => (),
        }
    }

    fn builder(&self, streams: Streams) -> auto::Builder<Streams> {
        let mut builder = auto::Builder::new(streams);
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADERS_MAX);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(HTTP2_STREAMS_MAX)
            .max_header_list_size(HEADERS_BYTES_MAX)
            .keep_alive_interval(self.ping_interval);
        if self.is_of_node {
            builder.http2().max_concurrent_streams(NODE_STREAMS_MAX).initial_connection_window_size(NODE_WINDOW_BYTES);
        }
        builder
    }

    fn answer(
        &self,
        request: Request<Incoming>,
        under_way: Arc<()>,
    ) -> impl Future<Output = Result<Answer, !>> + use<> {
        let is_anonymous = self.place.is_anonymous();
        // With header compression, the head in memory can be far larger than what was received.
        let header_bytes = |value: &HeaderValue| value.len() + HEADER_OVERHEAD_BYTES;
        let head_bytes: usize = if is_anonymous { request.headers().values().map(header_bytes).sum() } else { 0 };
        let started = self.place.begin_request(REQUEST_BYTES + head_bytes);
        let started = started.map(|in_flight| (in_flight, self.app.answer(request.map(Body::new), self.peer.clone())));

        async move {
            let Some((in_flight, answering)) = started else { return Ok(text(429, "Too many requests\n")) };
            let mut answer = answering.await;
            if answer.extensions_mut().remove::<LongRunningResponse>().is_some() {
                streams::last();
                return Ok(answer.map(|body| body::holding_always(body, in_flight)));
            }
            let hold = if is_anonymous { body::holding_always } else { body::holding };
            Ok(answer.map(|body| hold(body, (in_flight, under_way))))
        }
    }
}

#[cfg(test)]
mod tests;
