//! Pulls an image from its registry, and makes it durable.

use k8s_cri::v1::{Image, PodSandboxConfig};

use super::auth::Credential;
use super::context::Context;
use super::naming;
use super::records::Access;
use crate::containerd::unpack::sync_layers;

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
