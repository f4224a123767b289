//! `/logSearch`: this node's part of a log search. The API server has limited the query to what its user may read.

use std::time::{Duration, Instant};

use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use tokio::sync::Semaphore;

use super::answer::{Answer, Failure, bytes};
use crate::context::Context;
use crate::logs::search::search;
use skiff_base::service::Scope;
use skiff_object::log_search::Query;

const BODY_BYTES_MAX: usize = 64 << 10;
/// Includes the wait for other searches.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the memory and CPU that searches take from pods.
static SEARCHES: Semaphore = Semaphore::const_new(2);

pub async fn serve(ctx: &Context, request: Request<Incoming>) -> Result<Answer, Failure> {
    if request.method() != Method::POST {
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "expected POST"));
    }
    if ctx.config.logging.is_none() {
        return Err(Failure::bad_request("log search is disabled by --disable logging"));
    }
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| Failure::bad_request(error.to_string()))?.to_bytes();
    let query: Query = serde_json::from_slice(&body).map_err(|error| Failure::bad_request(error.to_string()))?;
    let deadline = Instant::now() + TIMEOUT;
    let permit = SEARCHES.acquire().await;
    let (files, node) = (ctx.log_history.files.clone(), ctx.config.node_name.clone());
    let page = Scope::blocking(move || {
        let _permit = permit;
        serde_json::to_vec(&search(&files, &node, &query, deadline)).unwrap_or_default()
    });
    Ok(bytes(StatusCode::OK, "application/json", page.await.into()))
}
