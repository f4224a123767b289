//! All volumes of a pod: those of `skiff_volumes`, and image volumes, which need the container runtime.

pub mod image;

use crate::context::Context;
use skiff_volumes::{VolumeError, blocking, mounts, remove};

/// Removes all volumes and the directory of a pod.
pub(crate) async fn tear_down(ctx: &Context, uid: &str) -> Result<(), VolumeError> {
    unmount(ctx, uid).await?;
    blocking(&ctx.paths.pod(uid), mounts::remove_all).await
}

/// Unmounts and removes the volumes of a terminated pod, but keeps its directory.
pub async fn unmount(ctx: &Context, uid: &str) -> Result<(), VolumeError> {
    image::release(ctx, uid).await.map_err(|source| VolumeError::Io { path: ctx.paths.pod(uid), source })?;
    remove(&ctx.volumes, uid).await
}
