//! Response bodies: buffered, spliced from stored objects, or streamed.
//!
//! A list is never buffered whole. Chunks are built from the stored bytes as the connection needs them, so a 30 MB list
//! uses little memory even with a slow client.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::{Frame, SizeHint};

pub use axum::BoxError;
pub use axum::body::Body;

const CHUNK_BYTES: usize = 128 * 1024;

/// Responses of at least this size are compressed if the client accepts gzip.
pub const GZIP_BYTES_MIN: u64 = 128 * 1024;

pub fn full(bytes: impl Into<Bytes>) -> Body {
    Body::from(bytes.into())
}

/// Keeps `held` alive until the body ends.
pub fn holding(body: Body, held: impl Send + Unpin + 'static) -> Body {
    if http_body::Body::size_hint(&body).exact().is_some_and(|bytes| bytes < GZIP_BYTES_MIN) {
        return body; // treated as sent
    }
    holding_always(body, held)
}

/// As [`holding`], also for a small body: a client that reads nothing keeps that in memory too.
pub fn holding_always(body: Body, held: impl Send + Unpin + 'static) -> Body {
    Body::new(GuardedBody { body, _held: held })
}

struct GuardedBody<H> {
    body: Body,
    _held: H,
}

impl<H: Unpin> http_body::Body for GuardedBody<H> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A lazily produced sequence of byte slices.
pub trait Parts: Send + Unpin + 'static {
    /// Appends the next part to `chunk`; false when there is none.
    fn next(&mut self, chunk: &mut BytesMut) -> bool;
}

/// Joins parts into chunks, optionally compressed.
pub struct Spliced<P> {
    parts: P,
    len: Option<u64>,
    gzip: Option<GzEncoder<Vec<u8>>>,
    done: bool,
}

/// A body of `parts` with a total length of `len` bytes.
pub fn spliced(parts: impl Parts, len: u64, gzip: bool) -> Body {
    let gzip = gzip.then(|| GzEncoder::new(Vec::new(), Compression::new(1)));
    let len = gzip.is_none().then_some(len);
    Body::new(Spliced { parts, len, gzip, done: false })
}

/// Like [`spliced`], for an unknown length.
pub fn unsized_splice(parts: impl Parts, gzip: bool) -> Body {
    let gzip = gzip.then(|| GzEncoder::new(Vec::new(), Compression::new(1)));
    Body::new(Spliced { parts, len: None, gzip, done: false })
}

impl<P: Parts> Spliced<P> {
    fn chunk(&mut self) -> Result<Option<Bytes>, std::io::Error> {
        loop {
            if self.done {
                return Ok(None);
            }
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
            while chunk.len() < CHUNK_BYTES {
                if !self.parts.next(&mut chunk) {
                    self.done = true;
                    break;
                }
            }
            let Some(gzip) = &mut self.gzip else {
                return Ok((!chunk.is_empty()).then(|| chunk.freeze()));
            };
            gzip.write_all(&chunk)?;
            if self.done {
                gzip.try_finish()?;
            }
            let packed = std::mem::take(gzip.get_mut());
            if !packed.is_empty() {
                return Ok(Some(packed.into()));
            }
        }
    }
}

impl<P: Parts> http_body::Body for Spliced<P> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let chunk = self.get_mut().chunk().transpose();
        Poll::Ready(chunk.map(|chunk| chunk.map(Frame::data).map_err(BoxError::from)))
    }

    fn size_hint(&self) -> SizeHint {
        match self.len {
            Some(len) if !self.done => SizeHint::with_exact(len),
            _ => SizeHint::default(),
        }
    }
}

/// A body whose parts come from an iterator.
pub struct Generated<I>(pub I);

impl<I: Iterator<Item = Vec<u8>> + Send + Unpin + 'static> Parts for Generated<I> {
    fn next(&mut self, chunk: &mut BytesMut) -> bool {
        self.0.next().inspect(|part| chunk.extend_from_slice(part)).is_some()
    }
}

/// A body with a single part.
pub struct Whole(pub Option<Bytes>);

impl Parts for Whole {
    fn next(&mut self, chunk: &mut BytesMut) -> bool {
        match self.0.take() {
            Some(bytes) => {
                chunk.extend_from_slice(&bytes);
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use std::io::Read as _;

    struct Numbers(u32);

    impl Parts for Numbers {
        fn next(&mut self, chunk: &mut BytesMut) -> bool {
            self.0 += 1;
            chunk.extend_from_slice(format!("{},", self.0).as_bytes());
            self.0 < 50_000
        }
    }

    #[tokio::test]
    async fn chunked_bodies_are_complete_with_and_without_gzip() {
        let plain = spliced(Numbers(0), 288_894, false).collect().await.unwrap().to_bytes();
        let packed = spliced(Numbers(0), 288_894, true).collect().await.unwrap().to_bytes();
        let mut unpacked = Vec::new();
        flate2::read::GzDecoder::new(&*packed).read_to_end(&mut unpacked).unwrap();
        assert_eq!(plain, unpacked);
        assert!(packed.len() < plain.len() / 2);
        assert!(plain.starts_with(b"1,2,3,") && plain.ends_with(b",50000,"));
    }
}
