//! Makes the requests of Go's gRPC clients acceptable to h2.
//!
//! On a Unix socket, many of them send its path as `:authority`, and h2 resets such streams. So each block of headers is
//! decoded, and encoded again with only what the server reads. All other frames pass as they are.

use std::io;

use loona_hpack::{Decoder, Encoder};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PREFACE_BYTES: usize = 24;
/// HTTP/2's defaults, which the server does not change.
const FRAME_BYTES_MAX: usize = 16 << 10;
const TABLE_BYTES_MAX: usize = 4 << 10;

const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

/// Copies a client's side of a connection until it ends.
pub async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;

    let mut decoder = Decoder::new();
    decoder.set_max_allowed_table_size(TABLE_BYTES_MAX);
    let mut encoder = Encoder::new();
    loop {
        let mut frame = Frame::read(&mut from).await?;
        if frame.kind == HEADERS {
            let mut path = Vec::new();
            let block = header_block(&frame, &mut from).await?;
            let decoded = decoder.decode_with_cb(&block, |name, value| {
                if *name == *b":path" {
                    path = value.into_owned();
                }
            });
            decoded.map_err(|_| invalid())?;

            frame.payload = encoder.encode([(&b":method"[..], &b"POST"[..]), (b":scheme", b"http"), (b":path", &path)]);
            frame.flags = frame.flags & END_STREAM | END_HEADERS;
        }
        to.write_all(&frame.encode()).await?;
    }
}

/// That of `first`, and of the frames that continue it.
async fn header_block(first: &Frame, from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let is_padded = first.flags & PADDED != 0;
    let padding = first.payload.first().filter(|_| is_padded).map_or(0, |bytes| usize::from(*bytes));
    let start = usize::from(is_padded) + if first.flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
    let mut block = first.payload.get(start..first.payload.len().saturating_sub(padding)).ok_or_else(invalid)?.to_vec();

    let mut flags = first.flags;
    while flags & END_HEADERS == 0 {
        let next = Frame::read(from).await?;
        if next.kind != CONTINUATION || next.stream != first.stream || block.len() > FRAME_BYTES_MAX {
            return Err(invalid());
        }
        block.extend(next.payload);
        flags = next.flags;
    }
    Ok(block)
}

impl Frame {
    async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let length_and_kind = from.read_u32().await?;
        let length = (length_and_kind >> 8) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(invalid());
        }

        let flags = from.read_u8().await?;
        let stream = from.read_u32().await?;
        let mut payload = vec![0; length];
        from.read_exact(&mut payload).await?;
        Ok(Self { kind: length_and_kind as u8, flags, stream, payload })
    }

    fn encode(&self) -> Vec<u8> {
        let length_and_kind = (self.payload.len() as u32) << 8 | u32::from(self.kind);
        [&length_and_kind.to_be_bytes()[..], &[self.flags], &self.stream.to_be_bytes(), &self.payload].concat()
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid HTTP/2 frame")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn h2_accepts_a_request_for_the_path_of_a_socket() {
        let authority = &b"/var/lib/kubelet/device-plugins/kubelet.sock"[..];
        let block =
            Encoder::new().encode([(&b":method"[..], &b"POST"[..]), (b":authority", authority), (b":path", b"/a/B")]);
        let (start, end) = block.split_at(7);
        let frames = [
            Frame { kind: 0x4, flags: 0, stream: 0, payload: Vec::new() },
            Frame { kind: HEADERS, flags: PADDED | END_STREAM, stream: 1, payload: [&[2], start, &[0, 0]].concat() },
            Frame { kind: CONTINUATION, flags: END_HEADERS, stream: 1, payload: end.to_vec() },
        ];
        let sent = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frames.map(|frame| frame.encode()).concat()].concat();

        let (mut client, server) = tokio::io::duplex(1 << 16);
        copy(sent.as_slice(), &mut client).await.unwrap_err();
        let mut connection = h2::server::handshake(server).await.unwrap();
        let (request, _) = connection.accept().await.unwrap().unwrap();
        assert_eq!(request.uri().path(), "/a/B");
    }

    #[tokio::test]
    async fn an_invalid_frame_ends_the_connection_and_is_not_passed_on() {
        let frame =
            |kind, flags, stream, payload: &[u8]| Frame { kind, flags, stream, payload: payload.to_vec() }.encode();
        let unfinished = frame(HEADERS, 0, 1, &[]);
        let part = frame(CONTINUATION, 0, 1, &[0; FRAME_BYTES_MAX]);
        for (what, frames) in [
            ("too long", frame(0, 0, 1, &[0; FRAME_BYTES_MAX + 1])),
            ("more padding than payload", frame(HEADERS, PADDED | END_HEADERS, 1, &[9, 0])),
            ("an index beyond the table", frame(HEADERS, END_HEADERS, 1, &[0xfe])),
            ("data among headers", [&unfinished[..], &frame(0, 0, 1, &[])].concat()),
            ("another stream", [&unfinished[..], &frame(CONTINUATION, END_HEADERS, 3, &[])].concat()),
            ("endless headers", [&unfinished[..], &part, &part, &part].concat()),
        ] {
            let mut passed_on = Vec::new();
            let error = copy([&[0; PREFACE_BYTES][..], &frames].concat().as_slice(), &mut passed_on).await.unwrap_err();
            assert_eq!((error.kind(), passed_on.len()), (io::ErrorKind::InvalidData, PREFACE_BYTES), "{what}");
        }
    }
}
