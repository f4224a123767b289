//! The error layer: encodes a Status in a format that the client accepts.
//!
//! Inner layers and handlers return a [`Status`] as their error. It travels in the extensions of an empty response,
//! because only this layer knows what the client accepts.

use std::panic::AssertUnwindSafe;

use axum::response::IntoResponse;
use futures_util::FutureExt;
use http::header::{ACCEPT, CONTENT_LENGTH, HeaderMap, HeaderValue, USER_AGENT};

use crate::answer::{Answer, failure, warn};
use crate::audit;
use crate::context::RequestState;
use crate::negotiate::{self, Format};
use skiff_object::Status;
use skiff_object::failure::Failure;

/// The request headers that select the format of an error.
pub struct Encoder {
    accept: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
}

impl Encoder {
    pub fn new(headers: &HeaderMap) -> Self {
        Self { accept: headers.get(ACCEPT).cloned(), user_agent: headers.get(USER_AGENT).cloned() }
    }

    /// Encodes errors and converts panics to responses.
    pub async fn layer(
        self,
        progress: &RequestState,
        next: impl Future<Output = Result<Answer, Status>> + Unpin,
    ) -> Answer {
        let Ok(answered) = AssertUnwindSafe(next).catch_unwind().await else {
            tracing::error!(path = progress.line.path, "a request handler panicked; this is a bug worth reporting");
            let status = Status::internal("this request caused apiserver to panic. Look in the logs for details");
            audit::current().iter().for_each(|record| record.panicked(&status));
            return failure(&status, Format::JSON);
        };

        let mut answer = answered.into_response();
        match answer.extensions_mut().remove() {
            Some(Failure(status)) => self.encode(progress, &status, std::mem::take(answer.headers_mut())),
            None => answer,
        }
    }

    /// `headers` are those that inner layers have added.
    fn encode(&self, progress: &RequestState, status: &Status, mut headers: HeaderMap) -> Answer {
        audit::current().iter().for_each(|record| record.failed(status));
        let is_pretty = negotiate::is_pretty(&progress.line, text(&self.user_agent));
        let mut answer = failure(status, negotiate::accept_for_errors(text(&self.accept), is_pretty));

        warn(answer.headers_mut(), &status.warnings);
        headers.remove(CONTENT_LENGTH);
        answer.headers_mut().extend(headers);
        answer
    }
}

fn text(value: &Option<HeaderValue>) -> &str {
    value.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default()
}
