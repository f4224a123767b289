//! Makes the node's images follow the ClusterImages.
//!
//! The watch only says when to look. A name changes under its lock, by the object that a server returns at that moment,
//! so that a late event cannot bring an earlier build back.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_cri::v1::ImageSpec;
use tokio::sync::Notify;

use super::api::{CLUSTER_IMAGE, Image, Refusal, object_name};
use super::holding;
use crate::containerd::store::Store;
use crate::images::context::Context;
use crate::images::folder::{IMPORTED, LOOK_AGAIN, pinned};
use crate::images::naming::unrecorded;
use crate::images::reference::Reference;
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_client::WatchSelector;
use skiff_object::Revision;

/// After this time, the node goes by the last object that it has seen.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(600));

/// Tells the kubelet that the node has followed a change of the ClusterImages.
pub static ARRIVED: Notify = Notify::const_new();

/// Tells whether a container has run before in its pod.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The container waits for the current build.
    First,
    /// The container takes the build that the node has, since the next one may never arrive over a broken link.
    Again,
}

/// Starts to watch the ClusterImages. They have a cache of their own, so that an earlier server holds up no other watch.
pub fn watch(ctx: &Context, scope: &Scope) {
    if ctx.snapshotter.is_some() {
        ctx.cluster.records.get_or_init(|| ctx.cache.start_another(scope, vec![WatchSelector::all(&CLUSTER_IMAGE)]));
    }
}

/// Runs until it is cancelled.
pub async fn follow(ctx: &Context) {
    let Some(cache) = ctx.cluster.records.get() else { return };
    let mut changes = cache.subscribe(&[&CLUSTER_IMAGE]);
    cache.synced().await;

    // Objects may have been deleted while the node was away. If this fails, their images stay until the next start.
    let mut due: BTreeSet<String> = holding::held_names(ctx).await.unwrap_or_default();
    let mut failures = 0;
    loop {
        for name in std::mem::take(&mut due) {
            if let Err(refusal) = converge(ctx, &name).await {
                // The leader reports a lasting failure, after it has tried to help.
                tracing::debug!(image = name, %refusal, "cannot store an image of the cluster yet");
                due.insert(name);
            } else {
                ARRIVED.notify_one();
            }
        }

        failures = if due.is_empty() { 0 } else { failures + 1 };
        tokio::select! {
            changed = changes.next() => {
                due.extend(changed.iter().filter_map(|(_, change)| Some(Image::read(change.latest()?)?.name)));
            }
            () = tokio::time::sleep(RETRY.delay(failures)), if failures > 0 => (),
        }
    }
}

/// Returns the build from which a container with this image must start, or `None` if that is no image of the cluster.
pub async fn current(ctx: &Context, image: &str, start: Start) -> Result<Option<k8s_cri::v1::Image>, Refusal> {
    let Some(cache) = ctx.cluster.records.get() else { return Ok(None) };
    let name = Reference::parse(image).to_string();
    let is_listed = cache.snapshot().has_reached(&CLUSTER_IMAGE.resource(), Revision(1));
    if is_listed && cached(ctx, &name).is_none() {
        return Ok(None);
    }

    // A node that has just come back may learn of a pod before it learns of the new build.
    let Some(wanted) = read(ctx, &name).await.ok().flatten() else { return Ok(None) };
    if !wanted.is_native() {
        // Otherwise the node would run an earlier build, or whatever a public registry has under this name.
        let why = format!("it is built only for {}", wanted.architectures.join(", "));
        return if start == Start::First { Err(Refusal::Failed(why)) } else { Ok(None) };
    }
    let usable = match start {
        Start::First => holding::named(ctx, &wanted).await?,
        Start::Again => ctx.cri.image(&name).await.map_err(Refusal::failed)?,
    };
    if let Some(present) = usable
        && ctx.pull_records.is_public(&Reference::parse(&name), &present)
    {
        return Ok(Some(present));
    }

    converge(ctx, &name).await?;
    let present = holding::named(ctx, &wanted).await?.ok_or_else(|| Refusal::failed("it has just been replaced"))?;
    ctx.pull_records.open(&name, &present, ctx.now()).map_err(unrecorded)?;
    Ok(Some(present))
}

/// Without an object, the image is only left to garbage collection: the cluster may have been restored to an earlier state.
pub(super) async fn converge(ctx: &Context, name: &str) -> Result<(), Refusal> {
    let _changing = ctx.cluster.names.lock(name).await;
    match read(ctx, name).await? {
        Some(image) => holding::hold(ctx, &image).await,
        None => holding::release_except(ctx, name, None).await,
    }
}

pub(super) async fn remove(ctx: &Context, image: &Image) -> Result<(), Refusal> {
    let _changing = ctx.cluster.names.lock(&image.name).await;
    if read(ctx, &image.name).await?.is_some() {
        return Ok(());
    }
    holding::release_except(ctx, &image.name, None).await?;
    holding::erase_builds_of(ctx, &image.name).await?;
    let Some(present) = holding::named(ctx, image).await? else { return Ok(()) };

    let name = Reference::parse(&image.name);
    let has_other_names = present.repo_tags.iter().any(|tag| *tag != image.name)
        || !present.repo_digests.iter().all(|other| name.shares_repository(other));
    if has_other_names {
        Store::new(ctx.cri.channel()).untag(&image.name).await?;
    } else {
        let by_id = ImageSpec { image: present.id, ..ImageSpec::default() };
        ctx.cri.remove_image(by_id).await.map_err(Refusal::failed)?;
    }
    IMPORTED.notify_one();

    // An archive in the node's image directory gets the name back, for its own build.
    if pinned(ctx).contains(&image.name) {
        LOOK_AGAIN.notify_one();
    }
    Ok(())
}

/// Only a server's answer shows that there is no object.
async fn read(ctx: &Context, name: &str) -> Result<Option<Image>, Refusal> {
    let object = object_name(name);
    if !ctx.client.is_offline()
        && let Ok(Ok(found)) = tokio::time::timeout(READ_TIMEOUT, ctx.client.find(&CLUSTER_IMAGE, "", &object)).await
    {
        return Ok(found.as_ref().and_then(Image::read));
    }
    cached(ctx, name).map(Some).ok_or_else(|| Refusal::failed("no server tells which build the name stands for"))
}

fn cached(ctx: &Context, name: &str) -> Option<Image> {
    Image::read(ctx.cluster.records.get()?.snapshot().object(&CLUSTER_IMAGE.key("", &object_name(name)))?)
}
