//! Names images that did not arrive under their own name: from archives, other nodes and rewriting mirrors.

use std::time::Duration;

use k8s_cri::v1::{AuthConfig, Image, PodSandboxConfig};

use super::context::Context;
use super::reference::Reference;
use crate::containerd::oci::Descriptor;
use crate::containerd::store::{ImageError, Store};
use skiff_base::error::ErrorChain;
use skiff_base::fs::FileError;

/// CRI learns of new names from containerd's events.
const VISIBLE_LIMIT: Duration = Duration::from_secs(30);
const VISIBLE_PAUSE: Duration = Duration::from_millis(20);

/// As [`assign`], for an image that all pods may use.
pub async fn publish(ctx: &Context, store: &Store, name: &Reference, target: &Descriptor) -> Result<Image, ImageError> {
    let image = assign(ctx, store, name, target).await?;
    ctx.pull_records.open(&name.to_string(), &image, ctx.now()).map_err(unrecorded)?;
    Ok(image)
}

/// The disk is at fault, so another attempt may succeed.
pub fn unrecorded(error: FileError) -> ImageError {
    tonic::Status::unavailable(format!("cannot record who may use the image: {}", ErrorChain(&error))).into()
}

/// Gives `target` the names that a pull of `name` would, and waits until CRI knows them.
pub async fn assign(ctx: &Context, store: &Store, name: &Reference, target: &Descriptor) -> Result<Image, ImageError> {
    if name.digest().is_some_and(|digest| digest != target.digest) {
        return Err(ImageError::of(format!("{name} has the digest {}", target.digest)));
    }
    let (by_digest, name) = (name.with_digest(&target.digest).to_string(), name.to_string());
    store.tag(&by_digest, target).await?;
    store.tag(&name, target).await?;
    let visible = async {
        loop {
            match ctx.cri.image(&name).await {
                Ok(Some(image)) if image.repo_digests.contains(&by_digest) => return image,
                _ => tokio::time::sleep(VISIBLE_PAUSE).await,
            }
        }
    };
    let image = tokio::time::timeout(VISIBLE_LIMIT, visible).await;
    image.map_err(|_| ImageError::of(format!("containerd does not accept {name}; see its log")))
}

/// Pulls an image, first by its rewritten name if it has one, and returns its ID.
pub async fn pull(
    ctx: &Context,
    name: &str,
    auth: Option<AuthConfig>,
    sandbox: &PodSandboxConfig,
) -> Result<String, String> {
    let original = Reference::parse(name);
    let mut earlier = String::new();
    if let Some(alias) = ctx.sources.now().registries.rewrite(&original) {
        match ctx.cri.pull(&alias.to_string(), auth.clone(), Some(sandbox.clone())).await {
            Ok(id) => return rename(ctx, &alias, &original).await.map(|()| id).map_err(|error| error.to_string()),
            Err(error) => earlier = format!("; rewritten to {}: {}", alias.repository, error.message()),
        }
    }
    ctx.cri.pull(name, auth, Some(sandbox.clone())).await.map_err(|error| format!("{error}{earlier}"))
}

async fn rename(ctx: &Context, from: &Reference, to: &Reference) -> Result<(), ImageError> {
    let store = Store::new(ctx.cri.channel());
    let target = store.target(&from.to_string()).await?;
    let target = target.ok_or_else(|| ImageError::of(format!("{from} was not found after it was pulled")))?;
    // The name by ID keeps the image meanwhile.
    store.untag(&from.to_string()).await?;
    store.untag(&from.with_digest(&target.digest).to_string()).await?;
    assign(ctx, &store, to, &target).await.map(drop)
}
