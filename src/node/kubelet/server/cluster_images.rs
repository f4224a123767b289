//! The servers' requests about the images of the cluster.

use futures_util::{StreamExt, TryStreamExt};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::Serialize;
use std::time::Duration;

use super::answer::{Answer, Failure, bytes};
use super::post;
use crate::context::ContextRef;
use skiff_base::service::Scope;
use skiff_runtime::containerd::store::ImageError;
use skiff_runtime::images::cluster::api::{Refusal, UPLOAD_HEADER, Upload};
use skiff_runtime::images::cluster::{self, blobs};

const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The rest of a refused upload is read for so long. A sender that is still writing sees only a broken pipe.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(30);

pub async fn answer(ctx: &ContextRef, scope: &Scope, request: Request<Incoming>) -> Result<Answer, Failure> {
    let body = post::body(request, REQUEST_BYTES_MAX).await?;
    let request = serde_json::from_slice(&body).map_err(|error| Failure::bad_request(error.to_string()))?;
    let ctx = ctx.clone();
    to_the_end(scope, async move { cluster::answer(&ctx.images, request).await }).await
}

pub async fn receive(ctx: &ContextRef, scope: &Scope, request: Request<Incoming>) -> Result<Answer, Failure> {
    let header = request.headers().get(UPLOAD_HEADER).map(|value| value.as_bytes()).unwrap_or_default();
    let upload: Upload = serde_json::from_slice(header).map_err(|error| Failure::bad_request(error.to_string()))?;
    let mut chunks = request.into_body().into_data_stream().map_err(ImageError::of).fuse().boxed();
    let ctx = ctx.clone();
    to_the_end(scope, async move {
        let received = blobs::receive(&ctx.images, &upload, &mut chunks).await;
        let discard = async { while let Some(Ok(_)) = chunks.next().await {} };
        let _ = tokio::time::timeout(DISCARD_TIME_MAX, discard).await;
        received
    })
    .await
}

/// The work outlives its connection, because it has to remove what it has begun.
async fn to_the_end<T: Serialize + Send + 'static>(
    scope: &Scope,
    work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
) -> Result<Answer, Failure> {
    let (sender, result) = tokio::sync::oneshot::channel();
    let own = scope.clone();
    let work = Box::pin(work);
    #[expect(clippy::disallowed_methods, reason = "one request")]
    scope.spawn("image request", async move {
        tokio::select! {
            done = work => drop(sender.send(done)),
            () = own.stopping() => (),
        }
    });

    let result = result.await.unwrap_or_else(|_| Err(Refusal::Unreachable("skiff is stopping there".into())));
    let json = serde_json::to_vec(&result).map_err(|error| Failure::internal(error.to_string()))?;
    Ok(bytes(StatusCode::OK, "application/json", json.into()))
}
