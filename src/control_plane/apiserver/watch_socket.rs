//! Watches over WebSocket, as browsers and some client libraries ask for them: one message for each event.

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{SinkExt, StreamExt};
use http::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::answer::Answer;
use crate::body;
use crate::context::Upgrade;
use crate::pipeline::Api;
use skiff_object::{Encoding, Status};
use skiff_transport::websocket;

/// Limit of a message from the client, which has nothing to send but pings.
const RECEIVED_BYTES_MAX: usize = 4096;

/// The encoded events of a watch.
pub struct Messages {
    pub events: BoxStream<'static, Vec<u8>>,
    pub encoding: Encoding,
}

/// Completes the handshake, then sends the events.
pub fn accept(api: &Api, asked: &HeaderMap, client: Upgrade, messages: Messages) -> Result<Answer, Status> {
    let answer = handshake(asked)?;
    let Upgrade { connection: client, revoked } = client;
    let scope = api.scope.clone();
    let record = crate::audit::current();
    #[expect(clippy::disallowed_methods, reason = "one stream")]
    api.scope.spawn("watch", async move {
        let _held = record;
        let work = async {
            if let Ok(client) = client.await {
                send(TokioIo::new(client), messages).await;
            }
        };
        tokio::select! {
            () = work => (),
            () = revoked => (),
            () = scope.stopping() => (),
        }
    });
    Ok(answer)
}

fn handshake(asked: &HeaderMap) -> Result<Answer, Status> {
    let mut headers =
        websocket::accept(asked, None).ok_or_else(|| Status::bad_request("Sec-WebSocket-Key is missing"))?;
    // A watch has no subprotocols. But a browser must offer one beside its token, and fails unless it is selected.
    let offered = websocket::offered_protocols(asked);
    if let Some(protocol) = offered.first().and_then(|protocol| HeaderValue::from_str(protocol).ok()) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, protocol);
    }

    let mut answer = Response::new(body::full(Bytes::new()));
    *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *answer.headers_mut() = headers;
    Ok(answer)
}

/// Sends events until the watch ends or the client disconnects.
async fn send(connection: impl AsyncRead + AsyncWrite + Unpin, messages: Messages) {
    let Messages { events, encoding } = messages;
    let config = WebSocketConfig::default()
        .read_buffer_size(RECEIVED_BYTES_MAX)
        .max_message_size(Some(RECEIVED_BYTES_MAX))
        .max_frame_size(Some(RECEIVED_BYTES_MAX));
    let client = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
    let messages = events.map(move |event| message(event, encoding)).boxed();
    send_all(client, messages).await;
}

/// Sends `messages` until they end or the client disconnects.
pub async fn send_all(
    client: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    mut messages: BoxStream<'static, Message>,
) {
    let (mut to_client, mut from_client) = client.split();
    let sending = async {
        while let Some(message) = messages.next().await {
            to_client.send(message).await?;
        }
        to_client.close().await
    };
    // Reading answers pings, and detects that the client has closed the connection.
    let listening = async { while let Some(Ok(_)) = from_client.next().await {} };
    tokio::select! {
        done = sending => if let Err(error) = done {
            tracing::debug!(%error, "WebSocket client disconnected");
        },
        () = listening => (),
    }
}

fn message(event: Vec<u8>, encoding: Encoding) -> Message {
    /// Over HTTP each protobuf event follows its length. A message has its own.
    const LENGTH_BYTES: usize = 4;
    if matches!(encoding, Encoding::Protobuf) {
        return Message::binary(event.get(LENGTH_BYTES..).unwrap_or_default().to_vec());
    }
    match String::from_utf8(event) {
        Ok(text) => Message::text(text),
        Err(error) => Message::binary(error.into_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::SEC_WEBSOCKET_KEY;

    #[test]
    fn the_offered_protocol_is_selected() {
        let mut asked = HeaderMap::new();
        asked.insert(SEC_WEBSOCKET_KEY, HeaderValue::from_static("a2V5"));
        asked.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("any"));

        let answer = handshake(&asked).unwrap();
        assert_eq!(answer.status(), StatusCode::SWITCHING_PROTOCOLS);
        assert_eq!(answer.headers()[SEC_WEBSOCKET_PROTOCOL], "any");
    }

    #[tokio::test]
    async fn each_event_is_a_message_and_the_end_closes_the_socket() {
        let (server, client) = tokio::io::duplex(1024);
        let events = futures_util::stream::iter([b"{}".to_vec(), b"[]".to_vec()]).boxed();
        send(server, Messages { events, encoding: Encoding::Json }).await;

        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        for expected in [Message::text("{}"), Message::text("[]")] {
            assert_eq!(client.next().await.unwrap().unwrap(), expected);
        }
        assert!(client.next().await.unwrap().unwrap().is_close());
    }
}
