//! A node's part in the images of the cluster. See `docs/development/design/images.md`.
//!
//! A ClusterImage says which digest a name stands for. The node keeps the blobs of each one under a lease of containerd,
//! and gives the name to those that it can run.

pub mod api;
pub mod blobs;
mod holding;
mod records;
pub mod standby;

use std::sync::{Arc, OnceLock};

use serde::Serialize;
use serde_json::Value;

use self::api::{Refusal, Request};
use super::context::Context;
use skiff_base::locks::Locks;
use skiff_client::Cache;

pub use holding::held_names;
pub use records::{ARRIVED, Start, current, follow, watch};

#[derive(Default)]
pub struct State {
    /// This cache has the ClusterImages, once the node watches them.
    records: OnceLock<Arc<Cache>>,
    /// A name is locked while the node changes what it stands for.
    names: Locks,
    standby_names: parking_lot::Mutex<Vec<String>>,
}

/// Carries out a request of a server. The documentation of [`Request`] has the type of each answer.
pub async fn answer(ctx: &Context, request: Request) -> Result<Value, Refusal> {
    ctx.snapshotter.as_ref().ok_or(Refusal::Unsupported)?;
    match request {
        Request::Find(digests) => to_value(blobs::find(ctx, &digests).await?),
        Request::CheckRoom { bytes } => to_value(holding::make_room(ctx, bytes).await?),
        Request::Cancel(upload) => {
            blobs::cancel(ctx, &upload).await;
            Ok(Value::Null)
        }
        Request::Prepare(image) => to_value(holding::prepare(ctx, &image).await?),
        Request::Discard(image) => to_value(blobs::unstage(ctx, &image.blobs).await?),
        Request::Converge { name } => to_value(records::converge(ctx, &name).await?),
        Request::Remove(image) => to_value(records::remove(ctx, &image).await?),
        Request::Inspect(images) => {
            let mut found = Vec::new();
            for image in &images {
                found.push(holding::presence(ctx, image).await?);
            }
            to_value(found)
        }
        Request::Lacking(names) => to_value(standby::lacking(ctx, &names).await?),
        Request::StandBy(names) => to_value(standby::keep(ctx, names).await?),
        Request::Export { name } => to_value(standby::export(ctx, &name).await?),
        Request::Adopt(copy) => to_value(standby::adopt(ctx, &copy).await?),
        Request::Pull { name } => to_value(standby::pull(ctx, &name).await?),
    }
}

fn to_value(answer: impl Serialize) -> Result<Value, Refusal> {
    serde_json::to_value(answer).map_err(Refusal::failed)
}
