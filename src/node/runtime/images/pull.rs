//! Pulls an image from its registry, and makes it durable.

use k8s_cri::v1::{Image, ImageSpec, PodSandboxConfig};

use super::auth::Credential;
use super::context::Context;
use super::naming;
use super::records::Access;
use super::unpacking::Unpacking;
use crate::containerd::unpack::sync_layers;
use skiff_base::room::Shortage;

/// The result of a pull that was not stopped.
pub type Pulled = Result<(Image, Access), String>;

/// As [`pull_with`], but stops when pods need the memory or the disk space.
pub async fn pull_giving_way(
    ctx: &Context,
    name: &str,
    credentials: &[Credential],
    sandbox: &PodSandboxConfig,
) -> Result<Pulled, Shortage> {
    let unpacking = Unpacking::begin(ctx).await;
    let before = ctx.cri.images().await;
    let pulled = unpacking.run(pull_with(ctx, name, credentials, sandbox)).await;

    // A pull that was complete when it was stopped has left an image. Only a new one is surely of no other use.
    if pulled.is_err()
        && let (Ok(before), Ok(Some(image))) = (before, ctx.cri.image(name).await)
        && before.iter().all(|old| old.id != image.id)
        && let Err(error) = ctx.cri.remove_image(ImageSpec { image: image.id, ..ImageSpec::default() }).await
    {
        tracing::warn!(image = name, %error, "cannot remove an image that has no room");
    }
    unpacking.end(ctx).await;
    pulled
}

/// Tries all credentials in order, or pulls anonymously if there are none.
pub async fn pull_with(
    ctx: &Context,
    name: &str,
    credentials: &[Credential],
    sandbox: &PodSandboxConfig,
) -> Result<(Image, Access), String> {
    let mut attempts: Vec<_> = credentials.iter().map(Some).collect();
    if attempts.is_empty() {
        attempts.push(None);
    }
    let mut last = String::new();
    let before = ctx.cri.image(name).await.ok().flatten().map(|image| image.id);
    for credential in attempts {
        match Box::pin(naming::pull(ctx, name, credential.map(|one| one.config.clone()), sandbox)).await {
            Ok(reference) => {
                let image = ctx.cri.image(&reference).await.map_err(|error| error.message())?;
                let image = image.ok_or_else(|| format!("{reference} was not found after it was pulled"))?;
                // Older and external runtimes do not sync what they pull.
                if before.as_ref() != Some(&image.id) {
                    sync_layers(&ctx.cri).await.map_err(|error| error.to_string())?;
                }
                return Ok((image, Access::of(credential.and_then(|one| one.secret.as_ref()))));
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}
