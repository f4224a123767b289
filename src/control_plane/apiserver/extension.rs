//! skiff-specific endpoints on the API port, which bypass user authentication.

use std::sync::Arc;

use axum::Router;
use axum::response::IntoResponse;
use bytes::Bytes;
use serde::Serialize;

use super::answer::{Answer, text, write};
use super::body;
use super::respond::EncodedResponse;
use skiff_object::Timestamp;

pub use super::costly::{party, too_many};
pub use super::layers::authentication::begin_audit;
pub use super::layers::revocation::Credential;
pub use super::router::for_users;

/// Endpoints whose handlers do their own authentication, and report its result to [`begin_audit`].
pub trait Extension: Send + Sync + 'static {
    /// Errors are Statuses.
    fn routes(self: Arc<Self>) -> Router;

    /// Additional text for `/metrics`.
    fn metrics(&self) -> String {
        String::new()
    }
}

/// The response of an extension endpoint.
pub enum Reply {
    Text(String),
    /// Text with the server's time. The HTTP library's own `Date` freezes after the clock is set back, until the clock
    /// catches up.
    TextAt(String, Timestamp),
    Json(Vec<u8>),
    Bytes(Bytes),
}

impl Reply {
    pub fn text(text: String) -> Self {
        Self::Text(text)
    }

    pub fn json(value: &impl Serialize) -> Self {
        Self::Json(serde_json::to_vec(value).unwrap_or_default())
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Answer {
        match self {
            Self::Text(content) => text(200, content),
            Self::TextAt(content, now) => {
                let mut answer = text(200, content);
                if let Ok(date) = now.rfc1123().replace("+0000", "GMT").parse() {
                    answer.headers_mut().insert(http::header::DATE, date);
                }
                answer
            }
            Self::Json(bytes) => write(EncodedResponse {
                code: 200,
                content_type: "application/json".into(),
                gzip: false,
                body: body::full(bytes),
            }),
            Self::Bytes(bytes) => write(EncodedResponse {
                code: 200,
                content_type: "application/octet-stream".into(),
                gzip: false,
                body: body::full(bytes),
            }),
        }
    }
}
