//! Logs over WebSocket: frames the kubelet's stream as messages.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::answer::Answer;
use crate::body;
use crate::flow::Seat;
use crate::pipeline::Api;
use skiff_object::Status;
use skiff_transport::websocket;

const BINARY: &str = "binary.k8s.io";
const BASE64_TEXT: &str = "base64.binary.k8s.io";

/// Completes the handshake, then sends each chunk of the body of `response` as a message.
pub fn send(
    api: &Arc<Api>,
    asked: &HeaderMap,
    response: Response<Incoming>,
    client: OnUpgrade,
    seat: Option<Seat>,
) -> Result<Answer, Status> {
    let protocol = websocket::select_protocol(asked, &[BINARY, BASE64_TEXT]);
    if protocol.is_none() && !websocket::offered_protocols(asked).is_empty() {
        return Err(Status::bad_request("none of the offered WebSocket protocols is known"));
    }
    let headers = websocket::accept(asked, protocol);
    let headers = headers.ok_or_else(|| Status::bad_request("Sec-WebSocket-Key is missing"))?;
    let (scope, record) = (api.scope.clone(), crate::audit::current());
    #[expect(clippy::disallowed_methods, reason = "one stream")]
    api.scope.spawn("messages", async move {
        let _held = (seat, record);
        let work = async {
            let Ok(client) = client.await else { return };
            let client = WebSocketStream::from_raw_socket(TokioIo::new(client), Role::Server, None).await;
            copy(response.into_body(), client, protocol == Some(BASE64_TEXT)).await;
        };
        tokio::select! {
            () = work => (),
            () = scope.stopping() => (),
        }
    });
    let mut answer = Response::new(body::full(Bytes::new()));
    *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *answer.headers_mut() = headers;
    Ok(answer)
}

/// Sends `source` until it ends or the client disconnects.
async fn copy(mut source: Incoming, client: WebSocketStream<TokioIo<Upgraded>>, as_text: bool) {
    let (mut to_client, mut from_client) = client.split();
    let message = |bytes: Bytes| match as_text {
        true => Message::text(BASE64.encode(bytes)),
        false => Message::binary(bytes),
    };
    let sending = async {
        // Tells the client that the stream has begun, however long its first line takes.
        to_client.send(message(Bytes::new())).await?;
        while let Some(Ok(frame)) = source.frame().await {
            if let Ok(bytes) = frame.into_data() {
                to_client.send(message(bytes)).await?;
            }
        }
        to_client.close().await
    };
    // Read only to detect that the client closed the connection.
    let listening = async { while let Some(Ok(_)) = from_client.next().await {} };
    tokio::select! {
        done = sending => if let Err(error) = done {
            tracing::debug!(%error, "log client disconnected");
        },
        () = listening => (),
    }
}
