//! Escapes the bytes in HTTP/1 request targets that nginx and Traefik take and hyper refuses, as in `/?q={"a":1}`.
//!
//! Only hyper decides how long a body is, and announces it. Where that does not tell where the next request starts,
//! as after a chunked body or an upgrade, the rest of the connection is left as it is.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::UPGRADE;
use http::{Request, Version};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::Stream;

/// No request since the length was last taken.
const NONE: u64 = u64::MAX;
const UNKNOWN: u64 = u64::MAX - 1;

pub struct Escaping {
    stream: Stream,
    scanner: Scanner,
    /// Escaped bytes that have not been read yet.
    pending: Bytes,
}

/// The length of the body that follows the last head.
pub struct BodyLength(AtomicU64);

struct Scanner {
    place: Place,
    body_length: Arc<BodyLength>,
}

/// Where in a request the next byte is.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Method,
    Path,
    Query,
    /// In a line of the head that is not empty.
    Line,
    LineStart,
    /// This many bytes after the head, whose body is not announced yet.
    AfterHead(u64),
    /// This many bytes before the end of the body.
    Body(u64),
    Lost,
}

impl BodyLength {
    pub fn announce(&self, request: &Request<impl Body>) {
        let is_plain = request.version() < Version::HTTP_2 && !request.headers().contains_key(UPGRADE);
        let length = request.body().size_hint().exact().filter(|_| is_plain).map_or(UNKNOWN, |it| it.min(UNKNOWN));
        // A second head in the same bytes was not seen by the scanner.
        if self.0.swap(length, Ordering::Relaxed) != NONE {
            self.0.store(UNKNOWN, Ordering::Relaxed);
        }
    }

    fn take(&self) -> Option<u64> {
        Some(self.0.swap(NONE, Ordering::Relaxed)).filter(|length| *length < UNKNOWN)
    }
}

impl Escaping {
    /// Each request has to be announced as soon as its head is parsed.
    pub fn new(stream: Stream) -> (Self, Arc<BodyLength>) {
        let scanner = Scanner::new();
        let body_length = scanner.body_length.clone();
        (Self { stream, scanner, pending: Bytes::new() }, body_length)
    }
}

impl Scanner {
    fn new() -> Self {
        Self { place: Place::Method, body_length: Arc::new(BodyLength(AtomicU64::new(NONE))) }
    }

    /// Follows the next bytes of the connection. Returns their replacement if some have to be escaped.
    fn scan(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        if let Place::AfterHead(seen) = self.place {
            let left = self.body_length.take().and_then(|length| length.checked_sub(seen));
            self.place = left.map_or(Place::Lost, Place::Body);
        }

        let mut replacement: Option<Vec<u8>> = None;
        let mut rest = bytes;
        while !rest.is_empty() {
            let place = self.place;
            let (part, after) = rest.split_at(self.advance(rest));
            let is_odd = |byte: &u8| is_refused(*byte, place);
            if matches!(place, Place::Path | Place::Query) && (part.iter().any(is_odd) || str::from_utf8(part).is_err())
            {
                escape(part, place, replacement.get_or_insert_with(|| bytes[..bytes.len() - rest.len()].to_vec()));
            } else if let Some(replacement) = &mut replacement {
                replacement.extend_from_slice(part);
            }
            rest = after;
        }
        replacement
    }

    /// Returns how many of the bytes belong to the current place, and moves on to the next.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        let all = bytes.len();
        let through = |end: u8, next: Place| Some((bytes.iter().position(|byte| *byte == end)? + 1, next));
        let ended = match self.place {
            Place::Method => through(b' ', Place::Path),
            Place::Path => {
                let end = bytes.iter().position(|byte| matches!(byte, b'?' | b' '));
                end.map(|at| (at + 1, if bytes[at] == b'?' { Place::Query } else { Place::Line }))
            }
            Place::Query => through(b' ', Place::Line),
            Place::Line => through(b'\n', Place::LineStart),
            Place::LineStart => Some(match bytes[0] {
                b'\r' => (1, Place::LineStart),
                b'\n' => (1, Place::AfterHead(0)),
                _ => (1, Place::Line),
            }),
            Place::AfterHead(seen) => Some((all, Place::AfterHead(seen + all as u64))),
            Place::Body(left) if left > all as u64 => Some((all, Place::Body(left - all as u64))),
            Place::Body(left) => Some((left as usize, Place::Method)),
            Place::Lost => None,
        };
        let length;
        (length, self.place) = ended.unwrap_or((all, self.place));
        length
    }
}

fn is_refused(byte: u8, place: Place) -> bool {
    matches!((byte, place), (b'<' | b'>', _) | (b'`', Place::Path) | (b'"', Place::Query))
}

/// Also escapes what is not UTF-8, or only a part of a character.
fn escape(part: &[u8], place: Place, to: &mut Vec<u8>) {
    for chunk in part.utf8_chunks() {
        let valid = chunk.valid().bytes().map(|byte| (byte, is_refused(byte, place)));
        for (byte, needs_escape) in valid.chain(chunk.invalid().iter().map(|byte| (*byte, true))) {
            if needs_escape {
                to.extend_from_slice(skiff_base::escape::encode_byte(byte).as_bytes());
            } else {
                to.push(byte);
            }
        }
    }
}

impl AsyncRead for Escaping {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let start = buf.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            let Some(replacement) = self.scanner.scan(&buf.filled()[start..]) else { return Poll::Ready(Ok(())) };
            buf.set_filled(start);
            self.pending = replacement.into();
        }
        let length = self.pending.len().min(buf.remaining());
        buf.put_slice(&self.pending.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Escaping {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    fn announce(scanner: &Scanner, body: &'static str) {
        scanner.body_length.announce(&Request::new(Full::<Bytes>::from(body)));
    }

    #[test]
    fn only_targets_are_escaped_however_the_bytes_arrive() {
        let head = b"POST /<`\"?\"`>\xe9 HTTP/1.1\r\nX: \"<\r\n\r\n";
        let body = "GET /< \n\n";
        let expected = format!("POST /%3C%60\"?%22`%3E%E9 HTTP/1.1\r\nX: \"<\r\n\r\n{body}");
        let request = [head, body.as_bytes()].concat();

        for size in 1..=request.len() {
            let mut scanner = Scanner::new();
            for _ in 0..2 {
                let mut read = Vec::new();
                for (number, chunk) in request.chunks(size).enumerate() {
                    read.extend(scanner.scan(chunk).unwrap_or_else(|| chunk.to_vec()));
                    if number == (head.len() - 1) / size {
                        announce(&scanner, body);
                    }
                }
                assert_eq!(String::from_utf8(read).unwrap(), expected, "in reads of {size} bytes");
            }
        }
    }

    #[test]
    fn nothing_is_changed_once_the_next_request_cannot_be_found() {
        let first = "GET / HTTP/1.1\r\n\r\n";
        let second = "POST / HTTP/1.1\r\n\r\n";
        let long: &'static str = "x".repeat(second.len()).leak();
        for (bytes, bodies) in [(first.to_owned(), &[][..]), (format!("{first}{second}"), &["", long])] {
            let mut scanner = Scanner::new();
            scanner.scan(bytes.as_bytes());
            bodies.iter().for_each(|body| announce(&scanner, body));
            assert_eq!(scanner.scan(b"GET /< HTTP/1.1\r\n\r\n"), None);
        }
    }
}
