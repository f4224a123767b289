//! Proxies exec, attach and port-forward to the container runtime.
//!
//! The runtime's streaming server uses SPDY. SPDY clients are connected directly; WebSocket is translated.

use std::sync::Arc;

use http::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::answer::{Answer, Failure, empty};
use super::credential::Credential;
use super::forward;
use super::websocket::{self, Wanted};
use skiff_base::service::Scope;
use skiff_runtime::containerd::exec::Command;
use skiff_runtime::containerd::sessions;
use skiff_transport::http1;
use skiff_transport::resolver;
use skiff_transport::websocket as handshake;

const STREAM_PROTOCOL: &str = "X-Stream-Protocol-Version";
/// Streaming protocol for WebSocket clients.
const RUNTIME_PROTOCOL: &str = "v4.channel.k8s.io";

/// Buffer size between WebSocket client and runtime.
const TUNNEL_BYTES: usize = 64 << 10;

/// Headers of upgrade requests that are forwarded.
const PASSED_ON: [&str; 6] =
    ["Upgrade", "Connection", STREAM_PROTOCOL, "Sec-WebSocket-Protocol", "Sec-WebSocket-Key", "Sec-WebSocket-Version"];

/// Proxies an exec or attach request to the streaming `url`.
pub async fn exec(
    scope: &Scope,
    credential: Arc<Credential>,
    request: Request<Incoming>,
    url: &str,
    wanted: Wanted,
) -> Result<Answer, Failure> {
    match chosen(request.headers(), &websocket::PROTOCOLS) {
        Some(protocol) => {
            let (runtime, _) = upgrade(scope, url, spdy_headers(RUNTIME_PROTOCOL)).await?;
            translate(scope, credential, request, protocol, TokioIo::new(runtime), wanted)
        }
        None => join(scope, credential, request, url, Streams::Any).await,
    }
}

/// Returns whether [`exec_with_input`] speaks one of the client's protocols.
pub fn has_current_protocol(headers: &HeaderMap) -> bool {
    if handshake::is_upgrade(headers) {
        return chosen(headers, &websocket::PROTOCOLS).is_some();
    }
    let lists = headers.get_all(STREAM_PROTOCOL).into_iter().filter_map(|value| value.to_str().ok());
    headers.contains_key(UPGRADE) && lists.flat_map(|list| list.split(',')).any(|it| it.trim() == RUNTIME_PROTOCOL)
}

/// Runs `command` without the runtime's streaming server.
pub fn exec_with_input(
    scope: &Scope,
    credential: Arc<Credential>,
    mut request: Request<Incoming>,
    command: Command,
    wanted: Wanted,
) -> Result<Answer, Failure> {
    let (near, far) = tokio::io::duplex(TUNNEL_BYTES);
    // It outlives the client's connection and credential, to collect the command.
    #[expect(clippy::disallowed_methods, reason = "one command")]
    scope.spawn("exec", super::exec::serve(far, command, wanted));

    if let Some(protocol) = chosen(request.headers(), &websocket::PROTOCOLS) {
        return translate(scope, credential, request, protocol, near, wanted);
    }
    let client = hyper::upgrade::on(&mut request);
    let relay = async move {
        let Ok(client) = client.await else { return };
        let _ = skiff_transport::relay::bytes(TokioIo::new(client), near).await;
    };
    // This is no session, since it lasts as long as the command even if the client has left.
    #[expect(clippy::disallowed_methods, reason = "one stream")]
    scope.spawn("exec stream", async move { credential.limit(relay).await });
    let mut answer = empty(StatusCode::SWITCHING_PROTOCOLS);
    *answer.headers_mut() = spdy_headers(RUNTIME_PROTOCOL);
    Ok(answer)
}

/// Connects a WebSocket client with a `runtime` that speaks SPDY.
fn translate(
    scope: &Scope,
    credential: Arc<Credential>,
    request: Request<Incoming>,
    protocol: &'static str,
    runtime: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    wanted: Wanted,
) -> Result<Answer, Failure> {
    let (client, answer) = accept_websocket(request, protocol)?;
    spawn(scope, "exec stream", credential, async move {
        let Ok(client) = client.await else { return };
        if let Err(error) = websocket::translate(server_side(client).await, runtime, wanted).await {
            tracing::debug!(%error, "a stream ended");
        }
    });
    Ok(answer)
}

/// Proxies a port-forward to the streaming `url`.
pub async fn port_forward(
    scope: &Scope,
    credential: Arc<Credential>,
    request: Request<Incoming>,
    url: &str,
) -> Result<Answer, Failure> {
    let Some(protocol) = chosen(request.headers(), &[websocket::TUNNEL]) else {
        return join(scope, credential, request, url, Streams::PortForward).await;
    };
    let (runtime, _) = upgrade(scope, url, spdy_headers("portforward.k8s.io")).await?;
    let (client, answer) = accept_websocket(request, protocol)?;
    spawn(scope, "port-forward stream", credential, async move {
        let Ok(client) = client.await else { return };
        let client = server_side(client).await;
        let (near, far) = tokio::io::duplex(TUNNEL_BYTES);
        let tunnel = websocket::tunnel(client, near);
        if let (Err(error), _) = tokio::join!(tunnel, forward::relay(far, TokioIo::new(runtime))) {
            tracing::debug!(%error, "a tunnel ended");
        }
    });
    Ok(answer)
}

/// The content of a proxied connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Streams {
    Any,
    PortForward,
}

/// Forwards the upgrade request and connects both sides.
async fn join(
    scope: &Scope,
    credential: Arc<Credential>,
    mut request: Request<Incoming>,
    url: &str,
    streams: Streams,
) -> Result<Answer, Failure> {
    if !request.headers().contains_key(UPGRADE) {
        return Err(Failure::new(StatusCode::BAD_REQUEST, "you must request an upgrade to SPDY/3.1 or WebSocket"));
    }
    let client = hyper::upgrade::on(&mut request);
    let passed = PASSED_ON.iter().flat_map(|name| {
        let values = request.headers().get_all(*name).into_iter();
        values.map(|value| (http::HeaderName::from_bytes(name.as_bytes()), value.clone()))
    });
    let headers: HeaderMap = passed.filter_map(|(name, value)| Some((name.ok()?, value))).collect();
    let is_spdy = !handshake::is_upgrade(&headers);
    let (runtime, answered) = upgrade(scope, url, headers).await?;
    spawn(scope, "stream", credential, async move {
        let Ok(client) = client.await else { return };
        let (client, runtime) = (TokioIo::new(client), TokioIo::new(runtime));
        // Streams end when either side closes the connection.
        if streams == Streams::PortForward && is_spdy {
            let _ = forward::relay(client, runtime).await;
            return;
        }
        let _ = skiff_transport::relay::bytes(client, runtime).await;
    });
    let mut answer = empty(StatusCode::SWITCHING_PROTOCOLS);
    *answer.headers_mut() = answered;
    Ok(answer)
}

/// Runs a stream, which outlives the task of its connection, for as long as its credential is valid.
fn spawn(
    scope: &Scope,
    name: &'static str,
    credential: Arc<Credential>,
    stream: impl Future<Output = ()> + Send + 'static,
) {
    #[expect(clippy::disallowed_methods, reason = "one stream")]
    scope.spawn(name, async move { sessions::during(credential.limit(stream)).await });
}

/// Negotiates the WebSocket subprotocol.
fn chosen(headers: &HeaderMap, known: &[&'static str]) -> Option<&'static str> {
    handshake::is_upgrade(headers).then(|| handshake::select_protocol(headers, known)).flatten()
}

fn spdy_headers(protocol: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("SPDY/3.1"));
    headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
    headers
}

fn accept_websocket(mut request: Request<Incoming>, protocol: &'static str) -> Result<(OnUpgrade, Answer), Failure> {
    let headers = handshake::accept(request.headers(), Some(protocol));
    let headers = headers.ok_or_else(|| Failure::new(StatusCode::BAD_REQUEST, "Sec-WebSocket-Key is missing"))?;
    let mut answer = empty(StatusCode::SWITCHING_PROTOCOLS);
    *answer.headers_mut() = headers;
    Ok((hyper::upgrade::on(&mut request), answer))
}

async fn server_side(client: Upgraded) -> WebSocketStream<TokioIo<Upgraded>> {
    WebSocketStream::from_raw_socket(TokioIo::new(client), Role::Server, None).await
}

/// Upgrades a connection to the runtime's streaming server.
async fn upgrade(scope: &Scope, url: &str, headers: HeaderMap) -> Result<(Upgraded, HeaderMap), Failure> {
    let failed = |why: String| Failure::internal(format!("error upgrading connection: {why}"));
    let uri: Uri = url.parse().map_err(|error| failed(format!("bad address {url:?}: {error}")))?;
    let host = uri.authority().map(ToString::to_string).unwrap_or_default();
    let tcp = resolver::connect(uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80)).await;
    let tcp = tcp.map_err(|error| failed(error.to_string()))?;
    let mut sender = http1::client::<_, Empty<Bytes>>(scope, tcp).await.map_err(|error| failed(error.to_string()))?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let method = if handshake::is_upgrade(&headers) { http::Method::GET } else { http::Method::POST };
    let mut request = Request::builder().method(method).uri(path).header("Host", &host);
    if let Some(all) = request.headers_mut() {
        all.extend(headers);
    }
    let request = request.body(Empty::new()).map_err(|error| failed(error.to_string()))?;
    let response: Response<Incoming> = sender.send_request(request).await.map_err(|error| failed(error.to_string()))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let status = response.status();
        let body = response.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        return Err(Failure::new(status, String::from_utf8_lossy(&body).into_owned()));
    }
    let headers = response.headers().clone();
    let upgraded = hyper::upgrade::on(response).await.map_err(|error| failed(error.to_string()))?;
    Ok((upgraded, headers))
}
