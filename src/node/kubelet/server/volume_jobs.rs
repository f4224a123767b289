//! `/volumeJobs`: backs up and restores local volumes. Requires the permission to run commands in every container of
//! the node.

use std::sync::Arc;

use http::Request;
use hyper::body::Incoming;

use super::answer::{Answer, Failure, json};
use super::post;
use crate::volume_jobs::Jobs;
use skiff_object::tree::to_tree;

const BODY_BYTES_MAX: usize = 64 * 1024;

pub async fn serve(jobs: &Arc<Jobs>, request: Request<Incoming>) -> Result<Answer, Failure> {
    let body = post::body(request, BODY_BYTES_MAX).await?;
    let job = serde_json::from_slice(&body).map_err(|error| Failure::bad_request(error.to_string()))?;

    Ok(json(&to_tree(&jobs.advance(job).await)))
}
