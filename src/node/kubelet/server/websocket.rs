//! Translates WebSocket channels of exec and attach to SPDY streams.
//!
//! The first byte of a message is its channel: 0 stdin, 1 stdout, 2 stderr, 3 error, 4 resize. In v5, `255, n` closes
//! channel `n`.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, SplitSink, SplitStream};
use futures_util::{SinkExt, Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Error as WsError, Message};

use skiff_transport::relay::{self, Side, Writer};
use skiff_transport::spdy::{self, Frame};

/// Supported subprotocols in order of preference.
pub(crate) const PROTOCOLS: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
/// Subprotocol that tunnels SPDY.
pub(crate) const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";

const STDIN: u8 = 0;
const CLOSE: u8 = 255;
const READ_BYTES: usize = 32 << 10;
/// Behind input that the command does not read, the client's pings are stuck, and so is the end of its connection. A pong
/// after this time keeps kubectl waiting, or shows that it is gone.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Streams, indexed by channel.
const STREAMS: [&str; 5] = ["stdin", "stdout", "stderr", "error", "resize"];

/// Streams of an exec or attach request.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

impl Wanted {
    fn has(self, channel: usize) -> bool {
        [self.stdin, self.stdout, self.stderr && !self.tty, true, self.tty][channel]
    }

    /// The channels, in the order in which client-go opens their streams: the error stream is first.
    pub fn channels(self) -> impl Iterator<Item = usize> {
        [3, 0, 1, 2, 4].into_iter().filter(move |channel| self.has(*channel))
    }

    /// Stream IDs are odd and increase.
    fn streams(self) -> Vec<(usize, u32)> {
        self.channels().zip((1..).step_by(2)).collect()
    }
}

/// The client's side of the relay. An empty chunk is a sign of life.
struct ToClient<C>(SplitSink<WebSocketStream<C>, Message>);

/// The runtime's side of an exec or attach, as messages for the client.
struct Output<'a, R> {
    runtime: R,
    buffer: BytesMut,
    streams: &'a [(usize, u32)],
    /// The streams that may still bring output.
    open: Vec<u32>,
    pongs: mpsc::Sender<Bytes>,
}

/// Proxies between channels and streams until either side closes.
pub async fn translate<C, R>(client: WebSocketStream<C>, runtime: R, wanted: Wanted) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin,
    R: AsyncRead + AsyncWrite + Unpin,
{
    let streams = wanted.streams();
    let (from_runtime, mut to_runtime) = tokio::io::split(runtime);
    let mut writer = spdy::Writer::default();
    for (channel, stream) in &streams {
        to_runtime.write_all(&writer.open(*stream, &[("streamtype", STREAMS[*channel])])).await?;
    }

    // The answers to the runtime's pings queue with the input, so that the output never waits for them.
    let (pongs, due_pongs) = mpsc::channel(1);
    let (to_client, from_client) = client.split();
    let input = stream::try_unfold((from_client, due_pongs, &streams[..]), next_input);

    let open = streams.iter().filter(|(channel, _)| matches!(channel, 1..=3)).map(|(_, id)| *id).collect();
    let output = Output { runtime: from_runtime, buffer: BytesMut::new(), streams: &streams, open, pongs };
    let output = until_closed(stream::try_unfold(output, Output::next));

    relay::run(Side { source: input, sink: ToClient(to_client) }, Side { source: output, sink: Writer(to_runtime) })
        .await
        .or_else(unless_closed)
}

type Input<'a, C> = (SplitStream<WebSocketStream<C>>, mpsc::Receiver<Bytes>, &'a [(usize, u32)]);

async fn next_input<C>(input: Input<'_, C>) -> io::Result<Option<(Bytes, Input<'_, C>)>>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    let (mut client, mut pongs, streams) = input;
    let stream_of = |channel: u8| streams.iter().find(|(known, _)| *known == usize::from(channel)).map(|(_, id)| *id);
    loop {
        let frame = tokio::select! {
            Some(pong) = pongs.recv() => Some(pong),
            message = next_message(&mut client) => to_frame(&message?, stream_of),
        };
        if let Some(frame) = frame {
            return Ok(Some((frame, (client, pongs, streams))));
        }
    }
}

impl<R: AsyncRead + Unpin> Output<'_, R> {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        while !self.open.is_empty() {
            if let Some(frame) = spdy::read(&mut self.buffer)? {
                match self.message_for(frame) {
                    Some(message) => return Ok(Some((message, self))),
                    None => continue,
                }
            }

            self.buffer.reserve(READ_BYTES);
            match tokio::time::timeout(SILENCE_MAX, self.runtime.read_buf(&mut self.buffer)).await {
                Ok(Ok(0)) => break,
                Ok(read) => _ = read?,
                Err(_) => return Ok(Some((Bytes::new(), self))),
            }
        }
        Ok(None)
    }

    fn message_for(&mut self, frame: Frame) -> Option<Bytes> {
        match frame {
            Frame::Data { stream, data, is_last } => {
                self.open.retain(|id| !is_last || *id != stream);
                let (channel, _) = self.streams.iter().find(|(_, id)| *id == stream && !data.is_empty())?;
                return Some([&[*channel as u8], &data[..]].concat().into());
            }
            Frame::Reset { stream } => self.open.retain(|id| *id != stream),
            Frame::Ping { raw } => _ = self.pongs.try_send(raw),
            Frame::Open { .. } | Frame::GoAway | Frame::Other => (),
        }
        None
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> relay::Sink for ToClient<C> {
    async fn send(&mut self, chunk: Bytes) -> io::Result<()> {
        let message = if chunk.is_empty() { Message::Pong(chunk) } else { Message::Binary(chunk) };
        self.0.send(message).await.map_err(io::Error::other)
    }

    async fn close(&mut self) -> io::Result<()> {
        self.0.send(Message::Close(Some(normal_close()))).await.map_err(io::Error::other)
    }
}

/// kubectl reports any other close code as an error.
fn normal_close() -> CloseFrame {
    CloseFrame { code: CloseCode::Normal, reason: "".into() }
}

/// The next message. A WebSocket cannot be closed in one direction, so its end is an error. Cancel-safe.
async fn next_message(client: &mut (impl Stream<Item = Result<Message, WsError>> + Unpin)) -> io::Result<Bytes> {
    loop {
        match client.next().await.transpose().map_err(io::Error::other)? {
            Some(Message::Binary(bytes)) => return Ok(bytes),
            Some(Message::Text(text)) => return Ok(Bytes::from(text)),
            // The library answers pings.
            Some(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => (),
            Some(Message::Close(_)) | None => return Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

/// The end of the output closes the WebSocket, so the relay must not wait for the end of the input.
fn until_closed(output: impl Stream<Item = io::Result<Bytes>>) -> impl Stream<Item = io::Result<Bytes>> {
    output.chain(stream::iter([Err(io::ErrorKind::ConnectionAborted.into())]))
}

/// A side that has closed its connection has ended the session in order.
fn unless_closed(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::ConnectionAborted { Ok(()) } else { Err(error) }
}

/// Translates a message to SPDY.
fn to_frame(message: &[u8], stream_of: impl Fn(u8) -> Option<u32>) -> Option<Bytes> {
    match message {
        [CLOSE, channel, ..] => Some(spdy::data(stream_of(*channel)?, &[], true)),
        [channel, data @ ..] if matches!(*channel, STDIN | 4) && !data.is_empty() => {
            Some(spdy::data(stream_of(*channel)?, data, false))
        }
        _ => None,
    }
}

/// Tunnels a byte stream in binary messages.
pub async fn tunnel<C, R>(client: WebSocketStream<C>, runtime: R) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin,
    R: AsyncRead + AsyncWrite + Unpin,
{
    let (to_client, from_client) = client.split();
    let input = stream::try_unfold(from_client, |mut client| async move {
        next_message(&mut client).await.map(|message| Some((message, client)))
    });
    let Side { source, sink } = relay::plain(runtime);
    relay::run(Side { source: input, sink: ToClient(to_client) }, Side { source: until_closed(source), sink })
        .await
        .or_else(unless_closed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_has_no_stderr_and_can_be_resized() {
        let wanted = Wanted { stdin: true, stdout: true, stderr: true, tty: true };
        assert_eq!(wanted.streams(), [(3, 1), (0, 3), (1, 5), (4, 7)]);
    }

    #[test]
    fn clients_write_only_to_input_channels() {
        let stream_of = |channel: u8| (channel < 5).then_some(u32::from(channel) * 2 + 1);
        assert_eq!(to_frame(b"\x00hi", stream_of), Some(spdy::data(1, b"hi", false)));
        assert_eq!(to_frame(b"\xff\x00", stream_of), Some(spdy::data(1, b"", true)));
        assert_eq!(to_frame(b"\x01hi", stream_of), None);
    }
}
