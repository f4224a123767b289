//! Serves images to other nodes. An image that was pulled with a pod's credentials is never served.

use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::answer::{Answer, Failure, empty, json};
use super::route::Query;
use crate::context::Context;
use skiff_object::tree::to_tree;
use skiff_runtime::containerd::store::{ImageError, Store};
use skiff_runtime::images::cluster::api::Digest;
use skiff_runtime::images::cluster::blobs;
use skiff_runtime::images::reference::Reference;

/// Maximum number of blobs that are sent at once.
static TRANSFERS: Semaphore = Semaphore::const_new(8);

pub async fn serve(ctx: &Context, query: &Query) -> Result<Answer, Failure> {
    let not_found = || Failure::new(StatusCode::NOT_FOUND, "this node does not share the image");
    if let Some(digest) = query.get("blob") {
        let digest = Digest::try_from(digest.to_owned()).map_err(|error| Failure::bad_request(error.to_string()))?;
        let shared = blobs::find(&ctx.images, std::slice::from_ref(&digest)).await;
        shared.map_err(|refusal| Failure::internal(refusal.to_string()))?.first().ok_or_else(not_found)?;
        return if query.flag("probe") { Ok(empty(StatusCode::OK)) } else { blob(ctx, digest.as_str()).await };
    }

    let name = Reference::parse(query.get("name").unwrap_or_default());
    if !ctx.config.images.shares(&name.registry) || !is_public(ctx, &name).await {
        return Err(not_found());
    }
    let store = Store::new(ctx.cri.channel());
    let target = store.target(&name.to_string()).await.map_err(failed)?.ok_or_else(not_found)?;
    let blobs = store.blobs(&target).await.map_err(failed)?;
    let Some(digest) = query.get("digest").filter(|digest| !digest.is_empty()) else {
        return Ok(json(&to_tree(&blobs)));
    };
    if !blobs.iter().any(|blob| blob.digest == digest) {
        return Err(not_found());
    }
    blob(ctx, digest).await
}

/// Sends any blob. The caller has checked that the client may read it.
pub async fn blob(ctx: &Context, digest: &str) -> Result<Answer, Failure> {
    let permit = TRANSFERS.acquire().await;
    let channel = ctx.images.bulk_channel().await.map_err(failed)?;
    let chunks = Store::new(channel).read(digest).await.map_err(failed)?;
    // The mutex only makes the body `Sync`.
    let transfer = Mutex::new((chunks, permit));
    let chunks = stream::poll_fn(move |cx| transfer.lock().0.poll_next_unpin(cx));
    Ok(Answer::new(BodyExt::boxed(StreamBody::new(chunks.map_ok(Frame::data).map_err(std::io::Error::other)))))
}

fn failed(error: ImageError) -> Failure {
    Failure::internal(error.to_string())
}

/// Whether the image is present, and every pod on this node may use it.
async fn is_public(ctx: &Context, name: &Reference) -> bool {
    let Ok(Some(image)) = ctx.cri.image(&name.to_string()).await else { return false };
    ctx.images.pull_records.is_public(name, &image)
}
