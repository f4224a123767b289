//! HTTP helpers: size-limited request bodies, and responses with their headers.

use std::collections::HashSet;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::BodyExt;

use skiff_object::{Reason, Status};

use super::body::{self, Body};
use super::encode;
use super::negotiate::Format;
use super::respond::EncodedResponse;

pub type Answer = Response<Body>;

/// A response extension that marks long-running, mostly idle responses.
#[derive(Clone, Copy)]
pub struct LongRunningResponse;

/// Maximum request body size.
pub const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;
/// If the warnings of a response are longer together, each is truncated, and those beyond this are dropped.
const WARNINGS_CHARS_MAX: usize = 4096;
const TRUNCATED_WARNING_CHARS: usize = 256;
/// The number of headers of a response, with those that the layers and the HTTP library add.
const USUAL_HEADERS: usize = 7;

/// Reads a whole body, if it is not too large.
pub async fn read_body(body: Body) -> Result<Bytes, Status> {
    read_body_up_to(body, BODY_BYTES_MAX).await
}

pub async fn read_body_up_to(body: Body, limit: usize) -> Result<Bytes, Status> {
    match http_body_util::Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Err(too_large(limit)),
        Err(error) => Err(Status::bad_request(format!("cannot read the body: {error}"))),
    }
}

pub(super) fn too_large(limit: usize) -> Status {
    Status::new(Reason::RequestEntityTooLarge, format!("Request entity too large: limit is {limit}"))
}

/// Writes a body with its headers.
pub fn write(written: EncodedResponse) -> Answer {
    let mut answer = Response::new(written.body);
    *answer.status_mut() = StatusCode::from_u16(written.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    answer.headers_mut().reserve(USUAL_HEADERS);
    if let Ok(value) = HeaderValue::try_from(written.content_type) {
        answer.headers_mut().insert(header::CONTENT_TYPE, value);
    }
    if answer.status() == StatusCode::PAYLOAD_TOO_LARGE {
        // The rest of the body may be unread, so the connection cannot be reused. HTTP/2 omits this header.
        answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    if written.gzip {
        answer.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        answer.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    answer
}

/// An error response with a Status.
pub fn failure(status: &Status, format: Format) -> Answer {
    let bytes = encode::status(&status.to_json(), format);
    let written = EncodedResponse {
        code: status.code(),
        content_type: format.content_type().into(),
        gzip: false,
        body: body::full(bytes),
    };
    let mut answer = write(written);
    if let Some(details) = status.details.as_ref().filter(|details| details.retry_after_seconds > 0) {
        answer.headers_mut().insert(header::RETRY_AFTER, details.retry_after_seconds.into());
    }
    answer
}

/// A plain text response.
pub fn text(code: u16, text: impl Into<Bytes>) -> Answer {
    let content_type = "text/plain; charset=utf-8".into();
    let mut answer = write(EncodedResponse { code, content_type, gzip: false, body: body::full(text) });
    answer.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// Redirects the client to `location`.
pub(crate) fn moved(location: &str) -> Answer {
    let mut answer = text(StatusCode::MOVED_PERMANENTLY.as_u16(), "");
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        answer.headers_mut().insert(header::LOCATION, location);
    }
    answer
}

/// Adds a `Warning` header for each distinct text without control characters, within upstream's limits.
pub fn warn(headers: &mut HeaderMap, warnings: &[String]) {
    if warnings.is_empty() {
        return;
    }
    let mut seen = HashSet::new();
    let texts: Vec<&String> =
        warnings.iter().filter(|text| !text.contains(char::is_control) && seen.insert(*text)).collect();
    let fits = texts.iter().map(|text| text.chars().count()).sum::<usize>() <= WARNINGS_CHARS_MAX;
    let chars_max = if fits { WARNINGS_CHARS_MAX } else { TRUNCATED_WARNING_CHARS };
    let mut written = 0;
    for warning in texts {
        if written >= WARNINGS_CHARS_MAX {
            break;
        }
        written += warning.chars().count().min(chars_max);
        let quoted: String = warning
            .chars()
            .take(chars_max)
            .flat_map(|c| matches!(c, '"' | '\\').then_some('\\').into_iter().chain([c]))
            .collect();
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            headers.append(header::WARNING, value);
        }
    }
}

/// The response during shutdown: the client should retry later or on another server.
pub(super) fn stopping() -> Answer {
    let mut answer = text(429, "The apiserver is shutting down, please try again later.\n");
    answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    answer.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("5"));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(warnings: &[String]) -> Vec<String> {
        let mut headers = HeaderMap::new();
        warn(&mut headers, warnings);
        headers.values().map(|value| value.to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn warnings_are_distinct_single_lines_of_limited_length() {
        assert_eq!(sent(&["a", "b\nc", "a"].map(String::from)), [r#"299 - "a""#]);
        let long: Vec<String> = (0..100).map(|n| format!("{n:<1000}")).collect();
        assert_eq!(sent(&long[..4])[3].len(), 1008);
        assert_eq!(sent(&long).iter().map(String::len).collect::<Vec<_>>(), [264; 16]);
    }
}
