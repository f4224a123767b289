//! Rejects requests while the server is joining its cluster or shutting down.

use std::sync::atomic::Ordering;

use axum::response::IntoResponse;
use http::header::{HeaderMap, USER_AGENT};

use crate::answer::{Answer, stopping};
use crate::context::RequestState;
use crate::pipeline::Api;
use crate::route::is_served_during_shutdown;
use skiff_object::{Reason, Status};

pub fn rejection(api: &Api, progress: &RequestState, headers: &HeaderMap) -> Option<Answer> {
    if api.is_closed.load(Ordering::Acquire) {
        let status = Status::new(Reason::ServiceUnavailable, "this server is joining its cluster");
        return Some(status.into_response());
    }
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    if api.scope.is_stopping() && !is_served_during_shutdown(&progress.line, agent) {
        return Some(stopping());
    }
    None
}
