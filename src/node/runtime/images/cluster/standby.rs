//! Images of pods that may come to this node by fail-over, or with a volume.
//!
//! A copy brings its pull record along, so an image that needs a pull secret needs the same secret here.

use k8s_cri::v1::PodSandboxConfig;

use super::api::{Blob, Digest, Image, PodImage, Refusal, Visibility};
use super::{blobs, holding};
use crate::containerd::store::Store;
use crate::images::context::Context;
use crate::images::folder::{IMPORTED, pinned};
use crate::images::naming::{self, unrecorded};
use crate::images::progress::until_stalled;
use crate::images::pull::pull_giving_way;
use crate::images::records::{Access, Known};
use crate::images::reference::Reference;

/// The manifest of a copy has this label. Only such an image gives way to another copy.
const COPY_LABEL: &str = "skiff.io/copy";

/// The full names that garbage collection keeps until the disk is so full that pods would be evicted.
pub fn names(ctx: &Context) -> Vec<String> {
    ctx.cluster.standby_names.lock().clone()
}

pub(super) async fn keep(ctx: &Context, names: Vec<String>) -> Result<Vec<String>, Refusal> {
    ctx.cluster.standby_names.lock().clone_from(&names);
    lacking(ctx, &names).await
}

pub(super) async fn lacking(ctx: &Context, names: &[String]) -> Result<Vec<String>, Refusal> {
    let mut lacking = Vec::new();
    for name in names {
        if ctx.cri.image(name).await.map_err(Refusal::failed)?.is_none() {
            lacking.push(name.clone());
        }
    }
    Ok(lacking)
}

pub(super) async fn export(ctx: &Context, name: &str) -> Result<Option<PodImage>, Refusal> {
    let store = Store::new(ctx.cri.channel());
    let present = ctx.cri.image(name).await.map_err(Refusal::failed)?;
    let Some((present, target)) = present.zip(store.target(name).await?) else { return Ok(None) };
    let access = match ctx.pull_records.known(name, &present).map_err(unrecorded)? {
        Known::Preloaded => None,
        Known::Pulled(access) => Some(access),
    };

    let mut blobs = Vec::new();
    for blob in store.blobs(&target).await? {
        blobs.push(Blob { digest: blob.digest.try_into().map_err(Refusal::failed)?, size: blob.size.unsigned_abs() });
    }
    let image = Image {
        name: name.into(),
        digest: Digest::try_from(target.digest).map_err(Refusal::failed)?,
        media_type: target.media_type,
        architectures: vec![skiff_base::platform::arch().into()],
        blobs,
    };
    Ok(Some(PodImage { image, access }))
}

pub(super) async fn adopt(ctx: &Context, copy: &PodImage) -> Result<(), Refusal> {
    let PodImage { image, access } = copy;
    if !image.is_native() {
        return Err(Refusal::failed("the pod's node has another architecture"));
    }
    let store = Store::new(ctx.cri.channel());
    if !may_replace(ctx, &store, image).await? {
        return add_secrets(ctx, copy).await;
    }
    holding::gather(ctx, image, Visibility::Private).await?;
    holding::unpack(ctx, image).await?;

    let _changing = ctx.cluster.names.lock(&image.name).await;
    if may_replace(ctx, &store, image).await? {
        store.label(image.digest.as_str(), [(COPY_LABEL.to_owned(), "true".to_owned())].into()).await?;
        let name = Reference::parse(&image.name);
        if let Some(access) = access {
            let _running = ctx.pull_records.begin(&image.name, None).map_err(unrecorded)?;
            let present = naming::assign(ctx, &store, &name, &image.target()).await?;
            ctx.pull_records.end(&image.name, Some((&present, access)), ctx.now()).map_err(unrecorded)?;
        } else {
            naming::publish(ctx, &store, &name, &image.target()).await?;
        }
        tracing::info!(image = image.name, "stored the image of a pod that may come to this node");
        IMPORTED.notify_one();
    }
    blobs::unstage(ctx, &image.blobs).await
}

/// Whether the name is free, or stands for the copy of another build. What the node has got by itself stays.
async fn may_replace(ctx: &Context, store: &Store, image: &Image) -> Result<bool, Refusal> {
    let Some(present) = store.target(&image.name).await? else { return Ok(true) };
    let is_own = pinned(ctx).contains(&image.name) || holding::held_names(ctx).await?.contains(&image.name);
    Ok(present.digest != image.digest.as_str()
        && !is_own
        && blobs::has_label(store, &present.digest, COPY_LABEL).await?)
}

/// More pods may have proven their secrets since the node got the same build.
async fn add_secrets(ctx: &Context, PodImage { image, access }: &PodImage) -> Result<(), Refusal> {
    let Some((access, present)) = access.as_ref().zip(holding::named(ctx, image).await?) else { return Ok(()) };
    if ctx.pull_records.known(&image.name, &present).map_err(unrecorded)? == Known::Preloaded {
        return Ok(());
    }
    let secrets = Access { node_pods_accessible: false, ..access.clone() };
    Ok(ctx.pull_records.add(&image.name, &present.id, &secrets, ctx.now()).map_err(unrecorded)?)
}

pub(super) async fn pull(ctx: &Context, name: &str) -> Result<(), Refusal> {
    let sandbox = PodSandboxConfig::default();
    let pulled = tokio::select! {
        pulled = Box::pin(pull_giving_way(ctx, name, &[], &sandbox)) => pulled,
        why = Box::pin(until_stalled(ctx, ())) => Ok(Err(why)),
    };
    pulled.map_err(Refusal::failed)?.map_err(Refusal::Failed)?;
    IMPORTED.notify_one();
    Ok(())
}
