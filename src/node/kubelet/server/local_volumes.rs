//! `/localVolumes`: creates, copies, resizes, removes and lists local volume directories. Requires the permission to run
//! commands in every container of the node.

use std::path::PathBuf;
use std::time::Duration;

use http::{Request, StatusCode};
use hyper::body::Incoming;

use super::answer::{Answer, Failure, json};
use super::post;
use crate::context::Context;
use skiff_base::service::Scope;
use skiff_client::volumes::local::LIST_PATH;
use skiff_object::local_volume::{Action, Done, LocalVolume};
use skiff_object::tree::to_tree;
use skiff_volumes::operations;
use skiff_volumes::provision::{self, ProvisionError};

const BODY_BYTES_MAX: usize = 64 * 1024;
/// An erasure that takes longer goes on without its request.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

pub async fn serve(ctx: &Context, request: Request<Incoming>) -> Result<Answer, Failure> {
    let is_list = request.uri().path().trim_end_matches('/') == LIST_PATH;
    let body = post::body(request, BODY_BYTES_MAX).await?;
    let invalid = |error: serde_json::Error| Failure::bad_request(error.to_string());

    let answer = if is_list {
        let dirs: Vec<PathBuf> = serde_json::from_slice(&body).map_err(invalid)?;
        Scope::blocking(move || provision::list(&dirs)).await.map(|paths| to_tree(&paths))
    } else {
        execute(ctx, serde_json::from_slice(&body).map_err(invalid)?).await.map(|done| to_tree(&done))
    };
    Ok(json(&answer.map_err(|error| Failure::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string()))?))
}

async fn execute(ctx: &Context, volume: LocalVolume) -> Result<Done, ProvisionError> {
    let action = volume.action;
    let state = ctx.paths.kubelet.clone();
    let copies = ctx.volumes.volume_copies.clone();
    let work = async {
        let lock = operations::lock(&ctx.volumes, volume.path.as_ref()).await;
        Scope::blocking(move || {
            let _alone = lock;
            provision::execute(&volume, &state, &copies)
        })
        .await
    };

    if action != Action::Delete {
        return work.await;
    }
    let in_progress = Done { is_in_progress: true, ..Done::default() };
    tokio::time::timeout(ANSWER_WITHIN, work).await.unwrap_or(Ok(in_progress))
}
