//! The audit layer: records a request's arrival, response and completion.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use http_body_util::BodyExt;

use super::Next;
use super::request_id::AUDIT_ID;
use crate::answer::Answer;
use crate::audit;
use crate::context::RequestState;
use crate::pipeline::Api;
use crate::route::is_long;

/// Creates the request's record, if auditing is enabled.
pub fn record(api: &Api, progress: &RequestState, request: &Request) -> Option<Arc<audit::Record>> {
    let audit = api.audit.get()?;
    let id = request.headers().get(AUDIT_ID).and_then(|id| id.to_str().ok()).unwrap_or_default();
    Some(audit.arrived(id, request.uri(), request.headers(), progress.peer.address))
}

/// Makes the request's record current for inner layers and handlers.
pub async fn layer(record: Option<Arc<audit::Record>>, progress: &RequestState, next: impl Next) -> Answer {
    let Some(record) = record else { return next.await };
    let answer = audit::within(Some(record.clone()), next).await;
    record.answered(answer.status().as_u16());
    if is_long(&progress.line) {
        record.settle().await;
        // The record ends with the body.
        return answer.map(|body| Body::new(body.map_frame(move |frame| (&record, frame).1)));
    }
    record.complete();
    record.settle().await;
    answer
}
