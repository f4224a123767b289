//! Response bodies: buffered, spliced from stored objects, or streamed.
//!
//! A list is never buffered whole. Chunks are built from the stored bytes as the connection needs them, so a 30 MB list
//! uses little memory even with a slow client.

use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::{Frame, SizeHint};

pub use axum::BoxError;
pub use axum::body::Body;

const CHUNK_BYTES: usize = 128 * 1024;
/// Most bodies are smaller than a chunk.
const FIRST_CHUNK_BYTES: usize = 4 * 1024;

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
    fn next(&mut self, chunk: &mut Vec<u8>) -> bool;
}

/// Joins parts into chunks, optionally compressed.
pub struct Spliced<P> {
    /// `None` after the last part.
    parts: Option<P>,
    /// A chunk that was made in advance.
    first: Option<Vec<u8>>,
    len: Option<usize>,
    gzip: Option<GzEncoder<Vec<u8>>>,
}

/// A body of `parts`, and whether it is compressed. `len` is their total length, if that is known.
pub fn spliced(mut parts: impl Parts, len: Option<usize>, accepts_gzip: bool) -> (Body, bool) {
    // Only the first chunk can tell whether the body is large.
    let mut first = Vec::with_capacity(len.unwrap_or(FIRST_CHUNK_BYTES).min(CHUNK_BYTES));
    let has_more = fill(&mut first, &mut parts);
    let is_packed = accepts_gzip && first.len() as u64 >= GZIP_BYTES_MIN;
    if !has_more && !is_packed {
        return (full(first), false);
    }

    let (len, gzip) = if is_packed { (None, Some(encoder())) } else { (len, None) };
    (Body::new(Spliced { parts: has_more.then_some(parts), first: Some(first), len, gzip }), is_packed)
}

/// A body of `parts` that is compressed or not, whatever its length.
pub fn unsized_splice(parts: impl Parts, gzip: bool) -> Body {
    Body::new(Spliced { parts: Some(parts), first: None, len: None, gzip: gzip.then(encoder) })
}

fn encoder() -> GzEncoder<Vec<u8>> {
    GzEncoder::new(Vec::new(), Compression::new(1))
}

/// Returns whether more parts may follow.
fn fill(chunk: &mut Vec<u8>, parts: &mut impl Parts) -> bool {
    while chunk.len() < CHUNK_BYTES {
        if !parts.next(chunk) {
            return false;
        }
    }
    true
}

impl<P: Parts> Spliced<P> {
    fn chunk(&mut self) -> Result<Option<Bytes>, std::io::Error> {
        while let Some(mut chunk) = self.plain_chunk() {
            if let Some(gzip) = &mut self.gzip {
                gzip.write_all(&chunk)?;
                if self.parts.is_none() {
                    gzip.try_finish()?;
                }
                chunk = std::mem::take(gzip.get_mut());
            }
            if !chunk.is_empty() {
                return Ok(Some(chunk.into()));
            }
        }
        Ok(None)
    }

    fn plain_chunk(&mut self) -> Option<Vec<u8>> {
        self.first.take().or_else(|| {
            let parts = self.parts.as_mut()?;
            let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
            if !fill(&mut chunk, parts) {
                self.parts = None;
            }
            Some(chunk)
        })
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
            Some(len) if self.first.is_some() => SizeHint::with_exact(len as u64),
            _ => SizeHint::default(),
        }
    }
}

/// A body whose parts come from an iterator.
pub struct Generated<I>(pub I);

impl<I: Iterator<Item: AsRef<[u8]>> + Send + Unpin + 'static> Parts for Generated<I> {
    fn next(&mut self, chunk: &mut Vec<u8>) -> bool {
        self.0.next().inspect(|part| chunk.extend_from_slice(part.as_ref())).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use std::io::Read as _;

    struct Numbers(u32);

    impl Parts for Numbers {
        fn next(&mut self, chunk: &mut Vec<u8>) -> bool {
            self.0 += 1;
            chunk.extend_from_slice(format!("{},", self.0).as_bytes());
            self.0 < 50_000
        }
    }

    #[tokio::test]
    async fn chunked_bodies_are_complete_with_and_without_gzip() {
        let plain = spliced(Numbers(0), Some(288_894), false).0.collect().await.unwrap().to_bytes();
        let packed = spliced(Numbers(0), None, true).0.collect().await.unwrap().to_bytes();
        let mut unpacked = Vec::new();
        flate2::read::GzDecoder::new(&*packed).read_to_end(&mut unpacked).unwrap();
        assert_eq!(plain, unpacked);
        assert!(packed.len() < plain.len() / 2);
        assert!(plain.starts_with(b"1,2,3,") && plain.ends_with(b",50000,"));
    }
}
