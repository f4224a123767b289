//! Proxies port-forwards over SPDY and filters errors of reset connections.
//!
//! kubectl ends the port-forward if any error stream contains data. containerd 1.6 reports reset connections there, so
//! these messages are removed.

use std::collections::HashSet;
use std::io;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, split};

use skiff_transport::relay::{self, Side, Writer};
use skiff_transport::spdy::{self, Frame};

const READ_BYTES: usize = 32 << 10;
/// Prefix of containerd's connection errors.
const FAILED: &[u8] = b"error forwarding port ";
/// Suffixes of errors for connections that were reset or closed.
const RESETS: [&[u8]; 2] = [b"connection reset by peer", b"broken pipe"];

/// Proxies between the SPDY connections of client and runtime until both are closed.
pub async fn relay<C, R>(client: C, runtime: R) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite,
    R: AsyncRead + AsyncWrite,
{
    let ((from_client, to_client), (from_runtime, to_runtime)) = (split(client), split(runtime));
    let streams = Mutex::new(Streams::default());
    let lock = || streams.lock();
    let up = frames(from_client).map_ok(|(raw, frame)| {
        lock().sent(&frame);
        raw
    });
    let down = frames(from_runtime).map_ok(|(raw, frame)| lock().received(raw, &frame));
    relay::run(Side { source: up, sink: Writer(to_client) }, Side { source: down, sink: Writer(to_runtime) }).await
}

/// Each frame with its bytes.
pub(super) fn frames(from: impl AsyncRead + Unpin) -> impl Stream<Item = io::Result<(Bytes, Frame)>> {
    stream::try_unfold((from, BytesMut::new()), |(mut from, mut buffer)| async move {
        loop {
            if let Some(frame) = spdy::read_raw(&mut buffer)? {
                return Ok(Some((frame, (from, buffer))));
            }
            buffer.reserve(READ_BYTES);
            if from.read_buf(&mut buffer).await? == 0 {
                return Ok(None);
            }
        }
    })
}

/// Open streams.
#[derive(Default)]
struct Streams {
    /// Streams with data from the client.
    used: HashSet<u32>,
    /// Streams that the client closed without data: error streams.
    silent: HashSet<u32>,
}

impl Streams {
    fn sent(&mut self, frame: &Frame) {
        match frame {
            Frame::Data { stream, data, is_last } => {
                if !data.is_empty() && !is_last {
                    self.used.insert(*stream);
                } else if *is_last && !self.used.remove(stream) && data.is_empty() {
                    self.silent.insert(*stream);
                }
            }
            Frame::Reset { stream } => self.forget(*stream),
            _ => (),
        }
    }

    fn received(&mut self, raw: Bytes, frame: &Frame) -> Bytes {
        match frame {
            Frame::Data { stream, data, is_last } => {
                let is_error = self.silent.contains(stream);
                if *is_last {
                    self.forget(*stream);
                }
                if is_error && is_reset(data) { spdy::data(*stream, b"", *is_last) } else { raw }
            }
            Frame::Reset { stream } => {
                self.forget(*stream);
                raw
            }
            _ => raw,
        }
    }

    fn forget(&mut self, stream: u32) {
        self.used.remove(&stream);
        self.silent.remove(&stream);
    }
}

fn is_reset(message: &[u8]) -> bool {
    message.starts_with(FAILED) && RESETS.iter().any(|end| message.ends_with(end))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    const RESET: &[u8] =
        b"error forwarding port 80 to pod 1, uid : read tcp4 [::1]:1->[::1]:80: read: connection reset by peer";
    const REFUSED: &[u8] = b"error forwarding port 80 to pod 1, uid : dial tcp4 [::1]:80: connect: connection refused";

    /// What the client receives on streams 1 (error) and 3 (data).
    async fn relayed(sent: &[Bytes]) -> Vec<Frame> {
        let (client, near) = tokio::io::duplex(READ_BYTES);
        let (far, runtime) = tokio::io::duplex(READ_BYTES);
        let (mut client, mut runtime) = (client, runtime);
        let talk = async {
            client.write_all(&[spdy::data(1, b"", true), spdy::data(3, b"hi", false)].concat()).await.unwrap();
            runtime.read_exact(&mut [0; 18]).await.unwrap();
            runtime.write_all(&sent.concat()).await.unwrap();
            runtime.shutdown().await.unwrap();
            client.shutdown().await.unwrap();
            let mut read = Vec::new();
            client.read_to_end(&mut read).await.unwrap();
            let mut buffer = BytesMut::from(&read[..]);
            std::iter::from_fn(|| spdy::read(&mut buffer).unwrap()).collect()
        };
        tokio::join!(relay(near, far), talk).1
    }

    fn data(stream: u32, data: &'static [u8], is_last: bool) -> Frame {
        Frame::Data { stream, data: Bytes::from_static(data), is_last }
    }

    #[tokio::test]
    async fn a_connection_reset_does_not_fail_the_port_forward() {
        let sent = [spdy::data(1, RESET, false), spdy::data(3, b"", true), spdy::data(1, b"", true)];
        assert_eq!(relayed(&sent).await, [data(1, b"", false), data(3, b"", true), data(1, b"", true)]);
    }

    #[tokio::test]
    async fn other_errors_and_data_arrive_as_they_are() {
        let sent = [spdy::data(3, RESET, false), spdy::data(1, REFUSED, false)];
        assert_eq!(relayed(&sent).await, [data(3, RESET, false), data(1, REFUSED, false)]);
    }
}
