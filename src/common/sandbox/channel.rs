//! The messages between a parent and a child, on a Unix socket.
//!
//! A frame is the lengths of its message and its payload, as two 32-bit big-endian numbers, the message in JSON, and the
//! payload. This format and the messages `Socket`, `Hello` and `Drain` must never change: a parent uses them to replace
//! children of any other version. Unknown messages are ignored.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::net::UnixStream;

use super::Endpoint;

const LENGTHS_BYTES: usize = 8;
const MESSAGE_BYTES_MAX: usize = 4096;
/// The metrics of 20,000 routes take half of it.
const PAYLOAD_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 16 << 10;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Comes with a file descriptor. The parent passes one to serve, and a child shows a new parent those that it has.
    Socket(Endpoint),
    /// The child has shown all its sockets.
    Hello,
    /// The child closes its sockets, finishes its connections, and ends.
    Drain,

    Close(Endpoint),
    /// The payload is the entry.
    Put {
        key: String,
        revision: u64,
    },
    Delete {
        key: String,
    },
    /// Applies the puts and deletes since the last commit. If they are complete, all other entries are gone.
    Commit {
        is_complete: bool,
    },
    /// The child sends it back when it has applied everything before it.
    Ping,
    /// Asks for metrics, or has them in its payload.
    Metrics,
    /// Asks for a file, or has it in its payload.
    File {
        path: String,
    },
    /// The payload is for the parent's [`super::Owner`].
    Report,
}

pub struct Frame {
    pub message: Message,
    pub payload: Bytes,
    pub socket: Option<Arc<OwnedFd>>,
}

pub struct Sender(Arc<UnixStream>);

pub struct Receiver {
    stream: Arc<UnixStream>,
    buffer: BytesMut,
    /// A descriptor arrives with the first byte of its frame.
    sockets: VecDeque<OwnedFd>,
}

pub fn split(stream: UnixStream) -> (Sender, Receiver) {
    let stream = Arc::new(stream);
    (Sender(stream.clone()), Receiver { stream, buffer: BytesMut::new(), sockets: VecDeque::new() })
}

impl Frame {
    pub fn new(message: Message, payload: impl Into<Bytes>) -> Self {
        Self { message, payload: payload.into(), socket: None }
    }

    pub fn socket(endpoint: Endpoint, socket: &Arc<OwnedFd>) -> Self {
        Self { socket: Some(socket.clone()), ..Message::Socket(endpoint).into() }
    }
}

impl From<Message> for Frame {
    fn from(message: Message) -> Self {
        Self::new(message, Bytes::new())
    }
}

impl Sender {
    /// Not cancel-safe: afterwards the connection is unusable.
    pub async fn send(&mut self, Frame { message, payload, mut socket }: Frame) -> io::Result<()> {
        let message = serde_json::to_vec(&message)?;
        let lengths = [message.len(), payload.len()].map(|len| u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
        let mut parts = [lengths.as_flattened(), &message, &payload].map(IoSlice::new);

        let mut unsent = &mut parts[..];
        while !unsent.is_empty() {
            let write = || {
                let descriptors = Vec::from_iter(socket.as_ref().map(AsFd::as_fd));
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                if !descriptors.is_empty() {
                    control.push(SendAncillaryMessage::ScmRights(&descriptors));
                }
                Ok(sendmsg(&*self.0, unsent, &mut control, SendFlags::NOSIGNAL)?)
            };
            let sent = self.0.async_io(Interest::WRITABLE, write).await?;
            socket = None;
            IoSlice::advance_slices(&mut unsent, sent);
        }
        Ok(())
    }
}

impl Receiver {
    /// Fails with `InvalidData` if the other side breaks the format or its limits. Cancel-safe.
    pub async fn receive(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.parse()? {
                return Ok(frame);
            }
            // All complete frames are taken, so only the descriptor of the next can be left.
            if self.sockets.len() > 1 {
                return Err(invalid("file descriptors without a message"));
            }

            let Self { stream, buffer, sockets } = self;
            let read = || {
                let mut chunk = [0; READ_BYTES];
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = RecvAncillaryBuffer::new(&mut space);
                let got =
                    recvmsg(&**stream, &mut [IoSliceMut::new(&mut chunk)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
                for message in control.drain() {
                    if let RecvAncillaryMessage::ScmRights(received) = message {
                        sockets.extend(received);
                    }
                }
                buffer.extend_from_slice(&chunk[..got.bytes]);
                Ok(got.bytes)
            };
            if stream.async_io(Interest::READABLE, read).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn parse(&mut self) -> io::Result<Option<Frame>> {
        while let Some(mut lengths) = self.buffer.get(..LENGTHS_BYTES) {
            let message_len = lengths.get_u32() as usize;
            let payload_len = lengths.get_u32() as usize;
            if message_len > MESSAGE_BYTES_MAX || payload_len > PAYLOAD_BYTES_MAX {
                return Err(invalid("a message is too large"));
            }
            let frame_len = LENGTHS_BYTES + message_len + payload_len;
            let Some(frame) = self.buffer.get(LENGTHS_BYTES..frame_len) else { break };

            // Copied, so that a small entry does not keep a large buffer.
            let (message, payload) = frame.split_at(message_len);
            let message = serde_json::from_slice(message);
            let payload = Bytes::copy_from_slice(payload);
            self.buffer.advance(frame_len);
            if self.buffer.is_empty() {
                self.buffer = BytesMut::new();
            }

            let Ok(message) = message else { continue };
            let socket = match message {
                Message::Socket(_) => Some(self.sockets.pop_front().ok_or_else(|| invalid("a socket is missing"))?),
                _ => None,
            };
            return Ok(Some(Frame { message, payload, socket: socket.map(Arc::new) }));
        }
        Ok(None)
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::Protocol;

    fn raw(message: &str) -> Vec<u8> {
        [&(message.len() as u32).to_be_bytes(), &[0; 4], message.as_bytes()].concat()
    }

    #[tokio::test]
    async fn sockets_and_large_payloads_arrive_in_order() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut sender = split(ours).0;
        let mut receiver = split(theirs).1;
        let endpoint = Endpoint { protocol: Protocol::Udp, address: "127.0.0.1:0".parse().unwrap() };
        let sockets = [(); 2].map(|()| Arc::new(endpoint.bind().unwrap()));

        let send = async {
            for socket in &sockets {
                sender.send(Frame::new(Message::Report, vec![7; 1 << 20])).await.unwrap();
                sender.send(Frame::socket(endpoint, socket)).await.unwrap();
            }
        };
        let receive = async {
            for socket in &sockets {
                assert_eq!(receiver.receive().await.unwrap().payload, vec![7; 1 << 20]);
                let received = receiver.receive().await.unwrap().socket.unwrap();
                assert_eq!(rustix::net::getsockname(received), rustix::net::getsockname(socket));
            }
        };
        tokio::join!(send, receive);
    }

    #[tokio::test]
    async fn other_versions_are_understood_and_nonsense_is_refused() {
        let receive = async |bytes: &[u8]| {
            let (mut ours, theirs) = UnixStream::pair().unwrap();
            ours.write_all(bytes).await.unwrap();
            split(theirs).1.receive().await.map(|frame| frame.message).map_err(|error| error.to_string())
        };
        assert_eq!(receive(&[raw(r#""Later""#), raw(r#""Hello""#)].concat()).await, Ok(Message::Hello));
        assert_eq!(receive(&raw(r#""Drain""#)).await, Ok(Message::Drain));

        let socket = raw(r#"{"Socket":{"protocol":"Tcp","address":"[::]:80"}}"#);
        assert_eq!(receive(&socket).await, Err("a socket is missing".into()));
        assert_eq!(receive(&[0xff; 8]).await, Err("a message is too large".into()));
    }
}
