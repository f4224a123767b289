//! The layers that a request passes on its way to a handler, one per file, and their order.
//!
//! They are composed by hand instead of being tower layers: each of those clones the service below it, boxes
//! a future and moves the request, for every request.

mod audit;
pub mod authentication;
mod authorization;
mod errors;
mod lifecycle;
pub mod metrics;
mod priority;
mod quorum;
pub mod request_id;
pub mod revocation;
mod skew;
pub mod timeout;

use std::pin::pin;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::IntoResponse;
use http::HeaderValue;

use crate::answer::Answer;
use crate::audit::Record;
use crate::context::RequestState;
use crate::pipeline::Api;
use skiff_object::Status;

/// The inner layers and the handler. It is pinned by the caller: a future that is passed by value doubles in size.
pub trait Next: Future<Output = Answer> + Unpin {}

impl<F: Future<Output = Answer> + Unpin> Next for F {}

/// The layers of every request, with what they need of it after the handler has taken it.
pub struct Observer<'a> {
    api: &'a Api,
    progress: &'a RequestState,
    id: HeaderValue,
    record: Option<Arc<Record>>,
    errors: errors::Encoder,
}

impl<'a> Observer<'a> {
    pub fn new(api: &'a Api, progress: &'a RequestState, request: &mut Request) -> Self {
        let id = request_id::assign(api, request.headers_mut());
        let record = audit::record(api, progress, request);
        Self { api, progress, id, record, errors: errors::Encoder::new(request.headers()) }
    }

    pub async fn observe(self, next: impl Future<Output = Result<Answer, Status>> + Unpin) -> Answer {
        let Self { api, progress, id, record, errors } = self;
        let encoded = pin!(errors.layer(progress, next));
        let mut answer = audit::layer(record, progress, encoded).await;

        metrics::count(api, progress, &answer, api.clock.elapsed().saturating_sub(progress.received));
        request_id::add_to(&mut answer, id);
        answer
    }
}

/// The layers of requests with the credentials of a user.
pub async fn guard<F: Future<Output = Answer>>(
    api: &Arc<Api>,
    progress: &RequestState,
    mut request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Result<Answer, Status> {
    if let Some(rejection) = lifecycle::rejection(api, progress, request.headers()) {
        return Ok(rejection);
    }
    authentication::layer(api, progress, request.headers_mut()).await?;
    let watching_node = skew::check(api, progress, request.headers())?;

    // Innermost first. Authorization may call a webhook, so it needs a seat and counts against the timeout.
    let authorized = pin!(async {
        match authorization::layer(api, progress).await {
            Ok(()) => handler(request).await,
            Err(status) => status.into_response(),
        }
    });
    // Outside authorization, whose refusals may be stale too.
    let current = pin!(async {
        match api.store.has_quorum() {
            true => authorized.await,
            false => Box::pin(quorum::layer(api, progress, authorized)).await,
        }
    });
    let seated = pin!(priority::layer(api, progress, current));
    let answer = revocation::layer(progress, timeout::layer(api, progress, seated).await?);
    Ok(match watching_node {
        Some(node) => skew::end_when_refused(api, node, answer),
        None => answer,
    })
}
