//! What a receiver's answer means for the lines that were sent. Pure.

use std::time::Duration;

use http::response::Parts;
use http::{HeaderMap, header};
use prost::Message;

use skiff_object::Timestamp;

/// A mistaken `Retry-After` must not stop forwarding for days.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
const MESSAGE_BYTES_MAX: usize = 1_000;

#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// The receiver has taken all but `rejected` lines, which OTLP forbids to send again. A message without rejected
    /// lines is a warning.
    Accepted { rejected: usize, message: String },
    /// Fewer lines at once may be accepted.
    TooLarge { message: String },
    /// A retry would not help.
    Rejected { message: String },
    /// To be retried, but not before `retry_after`.
    Failed { message: String, retry_after: Duration },
}

impl Reply {
    pub(crate) const ACCEPTED: Self = Self::Accepted { rejected: 0, message: String::new() };
}

#[derive(Message)]
struct ExportLogsServiceResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected_log_records: i64,
    #[prost(string, tag = "2")]
    error_message: String,
}

pub fn of_otlp(head: &Parts, body: &[u8], now: Timestamp) -> Reply {
    if head.status.is_success() {
        return partial_success(body).map_or(Reply::ACCEPTED, |partial| Reply::Accepted {
            rejected: usize::try_from(partial.rejected_log_records).unwrap_or(0),
            message: shorten(&partial.error_message).into(),
        });
    }

    let message = format!("{}: {:?}", head.status, shorten(&String::from_utf8_lossy(body)));
    match head.status.as_u16() {
        413 => Reply::TooLarge { message },
        400 | 422 => Reply::Rejected { message },
        // OTLP would drop the lines on most of these, but an operator can fix a wrong password or path.
        _ => Reply::Failed { message, retry_after: retry_after(&head.headers, now).unwrap_or(Duration::ZERO) },
    }
}

/// `None` also for a body that is not OTLP's, such as `OK`.
fn partial_success(body: &[u8]) -> Option<PartialSuccess> {
    // Some receivers answer in JSON whatever the request was.
    let Ok(response) = serde_json::from_slice::<serde_json::Value>(body) else {
        return ExportLogsServiceResponse::decode(body).ok()?.partial_success;
    };
    let partial = response.get("partialSuccess")?;
    // Protobuf's JSON allows a 64-bit integer as a number and as a string.
    let count = &partial["rejectedLogRecords"];
    Some(PartialSuccess {
        rejected_log_records: count.as_i64().or_else(|| count.as_str()?.parse().ok()).unwrap_or(0),
        error_message: partial["errorMessage"].as_str().unwrap_or_default().into(),
    })
}

/// The header has seconds or a date.
fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok().map(str::trim);
    let value = text(header::RETRY_AFTER)?;
    let delay = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            // The receiver's clock may differ from this node's.
            let now = text(header::DATE).and_then(Timestamp::parse_rfc1123).unwrap_or(now);
            Timestamp::parse_rfc1123(value)?.since(now)
        }
    };
    Some(delay.min(RETRY_AFTER_MAX))
}

fn shorten(text: &str) -> &str {
    text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].trim()
}
