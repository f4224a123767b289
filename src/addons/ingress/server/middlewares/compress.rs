//! The middleware `compress`. It uses gzip, which every client understands.

use std::io::Write;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use http_body::{Body, Frame};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::rule::HeaderEdit;
use crate::server::body::{Download, Polled};
use crate::settings::list;
use crate::traefik::middleware::Compress;

/// An encoder takes about 300 KiB. Further responses are sent as they are.
pub const ENCODERS_MAX: usize = 16;
/// These types are compressed already, or are streams that would keep an encoder for hours.
const SKIPPED_TYPES: [&str; 9] = [
    "application/grpc",
    "application/gzip",
    "application/zip",
    "audio/",
    "image/jpeg",
    "image/png",
    "image/webp",
    "text/event-stream",
    "video/",
];

pub struct Gzip {
    /// It is `None` after the end of the data.
    encoder: Option<GzEncoder<Vec<u8>>>,
    has_unflushed: bool,
    trailers: Option<Frame<Bytes>>,
    _permit: OwnedSemaphorePermit,
}

/// Returns the middleware if the response to this request may be compressed.
pub fn negotiate(wanted: &Arc<Compress>, head: &Parts, edits: &mut Vec<HeaderEdit>) -> Option<Arc<Compress>> {
    edits.push(HeaderEdit::Add(VARY, HeaderValue::from_static("Accept-Encoding")));
    (head.method != Method::HEAD && accepts_gzip(&head.headers)).then(|| wanted.clone())
}

fn accepts_gzip(request: &HeaderMap) -> bool {
    let values = request.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(list).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, ""));
        let is_refused = weight.trim().strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
        coding.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

impl Gzip {
    /// Changes the headers, if the response is worth compressing and an encoder is free.
    pub fn start(wanted: &Compress, response: &mut Response<Download>, encoders: &Arc<Semaphore>) -> Option<Box<Self>> {
        let headers = response.headers();
        let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let media_type = media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        let is_wanted = (wanted.included.is_empty() || wanted.included.contains(&media_type))
            && !wanted.excluded.contains(&media_type)
            && !SKIPPED_TYPES.iter().any(|start| media_type.starts_with(start));
        let is_whole = !headers.contains_key(CONTENT_ENCODING) && !headers.contains_key(CONTENT_RANGE);
        let is_large = response.body().size_hint().exact().is_none_or(|bytes| bytes >= wanted.bytes_min.max(1));
        if !is_wanted || !is_whole || !is_large || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }

        let _permit = encoders.clone().try_acquire_owned().ok()?;
        let headers = response.headers_mut();
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        let encoder = Some(GzEncoder::new(Vec::new(), Compression::fast()));
        Some(Box::new(Self { encoder, has_unflushed: false, trailers: None, _permit }))
    }

    pub fn poll_frame(&mut self, body: &mut Download, cx: &mut Context<'_>) -> Polled {
        const IN_MEMORY: &str = "a Vec takes all bytes";
        let data = |bytes: Vec<u8>| Poll::Ready(Some(Ok(Frame::data(bytes.into()))));

        while let Some(encoder) = &mut self.encoder {
            match Pin::new(&mut *body).poll_frame(cx)? {
                Poll::Ready(Some(frame)) if frame.is_data() => {
                    encoder.write_all(frame.data_ref().map_or(&[][..], |bytes| bytes)).expect(IN_MEMORY);
                    self.has_unflushed = true;
                }
                Poll::Ready(trailers) => {
                    self.trailers = trailers;
                    encoder.try_finish().expect(IN_MEMORY);
                    let rest = std::mem::take(encoder.get_mut());
                    self.encoder = None;
                    return data(rest);
                }
                // The client may be waiting for what the backend has sent so far.
                Poll::Pending if std::mem::take(&mut self.has_unflushed) => encoder.flush().expect(IN_MEMORY),
                Poll::Pending => return Poll::Pending,
            }
            if !encoder.get_ref().is_empty() {
                return data(std::mem::take(encoder.get_mut()));
            }
        }
        Poll::Ready(self.trailers.take().map(Ok))
    }
}
