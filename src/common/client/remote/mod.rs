//! A remote API server as a backend, over TLS.
//!
//! The server authenticates users by client certificates, so each identity (a node, a proxy) has its own connections.
//! The calls of one share an HTTP/2 connection, which is replaced when it fails. Watches do not deliver previous states
//! of objects: the cache has them.

mod connect;
pub mod reply;
pub mod request;
mod unsent;

use std::collections::HashMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client as HttpClient;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::timeout;

use super::backend::{Backend, WatchStream};
use connect::Connector;
use reply::Lines;
use request::Wire;
use skiff_base::address;
use skiff_base::version;
use skiff_object::node_sync::SYNC;
use skiff_object::{Answer, Call, Reason, Status, Verb};
use skiff_transport::{self as transport, Route};
use unsent::{RequestBody, never_began};

pub use unsent::StreamBody;

/// Timeout of a response, and of each of its parts: a large list on a slow link takes longer. Watches have none.
const CALL_TIMEOUT: Duration = Duration::from_secs(70);
/// Detects an unresponsive server before its nodes are considered unreachable.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without new requests is reused for so long, or for two pings.
const POOL_IDLE_MIN: Duration = Duration::from_secs(90);
/// Flow-control window of a stream.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Flow-control window of a connection. It exceeds the windows of all streams together, so that an unread stream
/// does not stall the others.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Maximum size of a response. Larger lists have to be read in pages.
const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;

type Http = HttpClient<Connector, RequestBody>;

/// Address of a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// `host:port`, with brackets around an IPv6 address.
    pub fn authority(&self) -> String {
        address::join_host_port(&self.host, self.port)
    }

    pub fn connector(&self, route: Route) -> transport::Connector {
        transport::Connector { route, ..transport::Connector::new(&self.host, self.port) }
    }
}

/// A request without a response.
#[derive(Debug)]
pub struct Undelivered {
    pub status: Status,
    /// The server may have processed the request.
    pub was_sent: bool,
}

pub struct RemoteBackend {
    endpoint: Endpoint,
    identities: HashMap<String, Identity>,
    /// Added to each request.
    path_prefix: String,
    headers: HeaderMap,
}

/// The connections of one user.
struct Identity {
    connector: Connector,
    ping_interval: Duration,
    http: ArcSwap<Http>,
}

/// How one user connects.
#[derive(Clone)]
pub struct Login {
    pub user: String,
    pub tls: rustls::ClientConfig,
    /// After this time without data, the connection is checked.
    pub ping_interval: Duration,
}

impl RemoteBackend {
    /// `identities` are user names and their TLS configurations.
    pub fn new(endpoint: Endpoint, identities: impl IntoIterator<Item = (String, rustls::ClientConfig)>) -> Self {
        Self::by_route(endpoint, Route::Server, identities)
    }

    pub fn by_route(
        endpoint: Endpoint,
        route: Route,
        identities: impl IntoIterator<Item = (String, rustls::ClientConfig)>,
    ) -> Self {
        let logins = identities.into_iter().map(|(user, tls)| Login { user, tls, ping_interval: PING_INTERVAL });
        Self::of(endpoint, route, logins)
    }

    pub fn with_logins(endpoint: Endpoint, logins: impl IntoIterator<Item = Login>) -> Self {
        Self::of(endpoint, Route::Server, logins)
    }

    /// For the user of a kubeconfig, who may authenticate with headers, and whose server may be under a path.
    pub fn for_user(user: &str, server: transport::Connector, path_prefix: &str, headers: HeaderMap) -> Self {
        let endpoint = Endpoint { host: server.host.clone(), port: server.port };
        let identities = [(user.to_owned(), Identity::new(server, PING_INTERVAL))].into();
        Self { endpoint, identities, path_prefix: path_prefix.trim_end_matches('/').into(), headers }
    }

    fn of(endpoint: Endpoint, route: Route, logins: impl IntoIterator<Item = Login>) -> Self {
        let connect = |Login { user, tls, ping_interval }| {
            let server = transport::Connector { tls: Some(Arc::new(tls)), ..endpoint.connector(route.clone()) };
            (user, Identity::new(server, ping_interval))
        };
        let identities = logins.into_iter().map(connect).collect();
        Self { endpoint, identities, path_prefix: String::new(), headers: HeaderMap::new() }
    }

    /// Uses new connections, which authenticate with the current certificates, for later requests. Running requests
    /// finish on the old ones.
    pub fn reconnect(&self) {
        self.identities.values().for_each(Identity::reconnect);
    }

    /// As [`RemoteBackend::reconnect`], but the running requests and watches of the chosen users fail at once.
    pub fn disconnect(&self, is_chosen: impl Fn(&str) -> bool) {
        for (_, identity) in self.identities.iter().filter(|(user, _)| is_chosen(user)) {
            identity.connector.close_all();
            identity.reconnect();
        }
    }

    /// Sends a request as one of the identities.
    pub async fn send(&self, user: &str, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Status> {
        self.deliver(user, request).await.map_err(|failure| failure.status)
    }

    /// As [`RemoteBackend::send`], with an error that tells whether the server may have processed the request.
    pub async fn deliver(&self, user: &str, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Undelivered> {
        self.begin(user, request.map(RequestBody::Whole)).await
    }

    /// Sends a request with a streaming body, which may continue after the response starts.
    pub async fn stream(&self, user: &str, request: Request<StreamBody>) -> Result<Response<Incoming>, Undelivered> {
        self.begin(user, request.map(RequestBody::Stream)).await
    }

    async fn begin(&self, user: &str, mut request: Request<RequestBody>) -> Result<Response<Incoming>, Undelivered> {
        let identity = self.identities.get(user).ok_or_else(|| Undelivered {
            status: Status::new(Reason::Unauthorized, format!("no client certificate for user {user:?}")),
            was_sent: false,
        })?;
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let uri = format!("https://{}{}{path}", self.endpoint.authority(), self.path_prefix).parse();
        *request.uri_mut() = uri.map_err(|error| Undelivered {
            status: Status::bad_request(format!("invalid path {path:?}: {error}")),
            was_sent: false,
        })?;
        request.headers_mut().extend(self.headers.clone());
        let http = identity.http.load_full();
        http.request(request).await.map_err(|error| {
            let why = skiff_base::error::ErrorChain(&error).to_string();
            Undelivered {
                status: unavailable(format!("cannot reach server {}: {why}", self.endpoint.authority())),
                was_sent: !error.is_connect() && !never_began(&error),
            }
        })
    }

    async fn exchange(&self, call: &Call, wire: Wire) -> Result<Response<Incoming>, Undelivered> {
        let mut request = Request::builder()
            .method(wire.method)
            .uri(wire.path)
            .header(header::ACCEPT, "application/json")
            .header(version::HEADER, HeaderValue::from_static(version::VERSION));
        if !wire.content_type.is_empty() {
            request = request.header(header::CONTENT_TYPE, wire.content_type);
        }
        if call.verb == Verb::List && call.options.other(SYNC.0).is_some() {
            request = request.header(header::ACCEPT_ENCODING, "gzip");
        }
        if let Ok(agent) = HeaderValue::from_bytes(call.user_agent.as_bytes()) {
            request = request.header(header::USER_AGENT, agent);
        }
        let request = request.body(Full::new(wire.body));
        let request = request.map_err(|error| Undelivered { status: Status::internal(error), was_sent: false })?;
        self.deliver(&call.user.name, request).await
    }

    /// Sends a call and returns the server's response. The outer error means that there was no response.
    pub async fn ask(&self, call: &Call) -> Result<Result<Answer, Status>, Undelivered> {
        let wire = match Wire::of(call) {
            Ok(wire) => wire,
            Err(status) => return Ok(Err(status)),
        };
        let lost = |status| Undelivered { status, was_sent: true };
        let late = |_| lost(Status::new(Reason::Timeout, format!("no answer from {}", self.endpoint.authority())));
        let (head, body) = timeout(CALL_TIMEOUT, self.exchange(call, wire)).await.map_err(late)??.into_parts();
        let mut bytes = read_steadily(body).await.map_err(lost)?;
        if head.headers.contains_key(header::CONTENT_ENCODING) {
            bytes = gunzip(&bytes).map_err(lost)?;
        }

        if !head.status.is_success() {
            return Ok(Err(Status::from_wire(head.status.as_u16(), &bytes)));
        }
        let warnings = head.headers.get_all(header::WARNING).iter().filter_map(reply::warning).collect();
        Ok(reply::read(call, head.status.as_u16() == 201, bytes).map(|reply| Answer { reply, warnings }))
    }

    /// Like [`RemoteBackend::ask`], for a watch.
    pub async fn follow(&self, call: &Call) -> Result<Result<WatchStream, Status>, Undelivered> {
        let wire = match Wire::of(call) {
            Ok(wire) => wire,
            Err(status) => return Ok(Err(status)),
        };
        events_in(self.exchange(call, wire).await?, call).await
    }
}

impl Identity {
    fn new(server: transport::Connector, ping_interval: Duration) -> Self {
        let connector = Connector::new(server);
        Self { http: ArcSwap::from_pointee(http_client(connector.clone(), ping_interval)), connector, ping_interval }
    }

    fn reconnect(&self) {
        self.http.store(Arc::new(http_client(self.connector.clone(), self.ping_interval)));
    }
}

impl Backend for RemoteBackend {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(async move { self.ask(&call).await.unwrap_or_else(|failure| Err(failure.status)) })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(async move { self.follow(&call).await.unwrap_or_else(|failure| Err(failure.status)) })
    }
}

/// Reads the response to the watch `call`.
pub async fn events_in(response: Response<Incoming>, call: &Call) -> Result<Result<WatchStream, Status>, Undelivered> {
    let (head, body) = response.into_parts();
    if !head.status.is_success() {
        let bytes = read(body).await.map_err(|status| Undelivered { status, was_sent: true })?;
        return Ok(Err(Status::from_wire(head.status.as_u16(), &bytes)));
    }
    let lines = Lines::of(call.target.group_resource());
    let events = stream::unfold((body, lines, false), |(mut body, mut lines, ended)| async move {
        if ended {
            return None;
        }
        loop {
            if let Some(event) = lines.next_event() {
                let ended = event.is_err();
                return Some((event, (body, lines, ended)));
            }
            match body.frame().await? {
                Ok(frame) => lines.feed(frame.data_ref().map_or(&[][..], |bytes| &bytes[..])),
                Err(error) => {
                    let lost = unavailable(format!("the watch was interrupted: {error}"));
                    return Some((Err(lost), (body, lines, true)));
                }
            }
        }
    });
    Ok(Ok(events.boxed()))
}

/// Reads a whole body, up to [`ANSWER_BYTES_MAX`].
pub async fn read(body: Incoming) -> Result<Bytes, Status> {
    let collected = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
    collected.map(|body| body.to_bytes()).map_err(|error| unavailable(format!("the response was interrupted: {error}")))
}

/// As [`read`], but fails if the body stalls.
async fn read_steadily(body: Incoming) -> Result<Bytes, Status> {
    let mut body = Limited::new(body, ANSWER_BYTES_MAX);
    let mut bytes = Vec::new();
    let stalled = |_| Status::new(Reason::Timeout, "the response has stalled");
    while let Some(frame) = timeout(CALL_TIMEOUT, body.frame()).await.map_err(stalled)? {
        let frame = frame.map_err(|error| unavailable(format!("the response was interrupted: {error}")))?;
        bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
    }
    Ok(bytes.into_boxed_slice().into())
}

fn gunzip(compressed: &[u8]) -> Result<Bytes, Status> {
    let mut bytes = Vec::new();
    let read = flate2::read::MultiGzDecoder::new(compressed).take(ANSWER_BYTES_MAX as u64).read_to_end(&mut bytes);
    read.map(|_| bytes.into()).map_err(|error| Status::internal(format!("invalid response: {error}")))
}

fn http_client(connector: Connector, ping_interval: Duration) -> Http {
    HttpClient::builder(TokioExecutor::new())
        .timer(TokioTimer::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(POOL_IDLE_MIN.max(2 * ping_interval))
        .http2_keep_alive_interval(ping_interval)
        .http2_keep_alive_timeout(PING_TIMEOUT)
        .http2_initial_stream_window_size(STREAM_WINDOW_BYTES)
        .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .build(connector)
}

fn unavailable(message: String) -> Status {
    Status::new(Reason::ServiceUnavailable, message)
}

#[cfg(test)]
mod tests;
