//! Logs over WebSocket: frames the kubelet's stream as messages.

use std::future::ready;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::answer::Answer;
use crate::body;
use crate::context::Upgrade;
use crate::flow::Seat;
use crate::pipeline::Api;
use crate::watch_socket::send_all;
use skiff_object::Status;
use skiff_transport::websocket;

const BINARY: &str = "binary.k8s.io";
const BASE64_TEXT: &str = "base64.binary.k8s.io";

/// Completes the handshake, then sends each chunk of the body of `response` as a message.
pub fn send(
    api: &Arc<Api>,
    asked: &HeaderMap,
    response: Response<Incoming>,
    client: Upgrade,
    seat: Option<Seat>,
) -> Result<Answer, Status> {
    let protocol = websocket::select_protocol(asked, &[BINARY, BASE64_TEXT]);
    if protocol.is_none() && !websocket::offered_protocols(asked).is_empty() {
        return Err(Status::bad_request("none of the offered WebSocket protocols is known"));
    }
    let headers = websocket::accept(asked, protocol);
    let headers = headers.ok_or_else(|| Status::bad_request("Sec-WebSocket-Key is missing"))?;
    let Upgrade { connection: client, revoked } = client;
    let (scope, record) = (api.scope.clone(), crate::audit::current());
    #[expect(clippy::disallowed_methods, reason = "one stream")]
    api.scope.spawn("messages", async move {
        let _held = (seat, record);
        let work = async {
            let Ok(client) = client.await else { return };
            let client = WebSocketStream::from_raw_socket(TokioIo::new(client), Role::Server, None).await;
            send_all(client, messages_of(response.into_body(), protocol)).await;
        };
        tokio::select! {
            () = work => (),
            () = revoked => (),
            () = scope.stopping() => (),
        }
    });
    let mut answer = Response::new(body::full(Bytes::new()));
    *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *answer.headers_mut() = headers;
    Ok(answer)
}

/// A message for each chunk of `source`, until it ends or fails.
fn messages_of(source: Incoming, protocol: Option<&str>) -> BoxStream<'static, Message> {
    let is_text = protocol == Some(BASE64_TEXT);
    let message = move |bytes: Bytes| match is_text {
        true => Message::text(BASE64.encode(bytes)),
        false => Message::binary(bytes),
    };
    let chunks = source.into_data_stream().scan((), |_, chunk| ready(chunk.ok()));

    // An empty message tells the client that the stream has begun, however long its first line takes.
    stream::iter([Bytes::new()]).chain(chunks).map(message).boxed()
}
