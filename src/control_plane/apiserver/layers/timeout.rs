//! The timeout for requests that are not long-running.

use std::time::Duration;

use super::Next;
use super::metrics::terminated;
use crate::answer::Answer;
use crate::context::RequestState;
use crate::flow::Load;
use crate::pipeline::Api;
use crate::request::RequestLine;
use crate::route::{load_of, time_limit};
use skiff_object::Status;
use skiff_object::status::Details;
use skiff_object::{Reason, Verb};

/// Cancels a request at its timeout, which includes time spent queued.
pub async fn layer(api: &Api, progress: &RequestState, next: impl Next) -> Result<Answer, Status> {
    let line = &progress.line;
    if load_of(line) == Load::LongRunning {
        return Ok(next.await);
    }
    match tokio::time::timeout(limit_of(api, line)?, next).await {
        Ok(answer) => Ok(answer),
        Err(_) => {
            terminated(api, progress, "504");
            Err(timed_out(line.pipeline_verb().is_none_or(Verb::is_read)))
        }
    }
}

/// The requested timeout, capped at the server's limit.
pub fn limit_of(api: &Api, line: &RequestLine) -> Result<Duration, Status> {
    time_limit(line, api.settings.limits.request)
}

fn timed_out(is_read: bool) -> Status {
    let why =
        if is_read { "within the allotted timeout" } else { "within requested timeout - context deadline exceeded" };
    Status::new(Reason::Timeout, format!("Timeout: request did not complete {why}")).with_details(Details::default())
}
