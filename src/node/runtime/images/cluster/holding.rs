//! Gets, unpacks, names and keeps the build of an image.
//!
//! A lease without an end holds the index or manifest, whose labels hold all other blobs and the unpacked layers. So the
//! node can name the image again without a network, whoever has removed the name.

use std::collections::BTreeSet;

use k8s_cri::v1::ImageSpec;

use super::api::{Digest, Image, Presence, Refusal, Upload, Visibility};
use super::blobs;
use crate::containerd::store::{ImageError, Store};
use crate::images::context::Context;
use crate::images::folder::{IMPORTED, pinned};
use crate::images::reference::Reference;
use crate::images::unpacking::Unpacking;
use crate::images::{naming, peers};
use skiff_object::StringMap;

const LEASE_PREFIX: &str = "skiff-image-";
const LEASE_DIGITS: usize = 48;
/// The label of a lease with the image's full name.
const NAME_LABEL: &str = "skiff.io/image";

/// The full names of the cluster's images on this node, which garbage collection must keep.
pub async fn held_names(ctx: &Context) -> Result<BTreeSet<String>, ImageError> {
    if ctx.snapshotter.is_none() {
        return Ok(BTreeSet::new());
    }
    let leases = Store::new(ctx.cri.channel()).leases(LEASE_PREFIX).await?;
    Ok(leases.into_iter().filter_map(|mut lease| lease.labels.remove(NAME_LABEL)).collect())
}

/// Writes nothing, so that it can be asked regularly.
pub(super) async fn presence(ctx: &Context, image: &Image) -> Result<Presence, Refusal> {
    let store = Store::new(ctx.cri.channel());
    if leases_of(&store, &image.name).await? != [lease_id(image)] {
        return Ok(Presence::Missing);
    }
    for blob in &image.blobs {
        if !store.has(blob.digest.as_str()).await? {
            return Ok(Presence::Missing);
        }
    }
    if !image.is_native() {
        return Ok(Presence::Stored);
    }
    Ok(if named(ctx, image).await?.is_some() { Presence::Runnable } else { Presence::Missing })
}

/// Returns the runtime's image, if the name stands for this build.
pub(super) async fn named(ctx: &Context, image: &Image) -> Result<Option<k8s_cri::v1::Image>, Refusal> {
    let by_digest = Reference::parse(&image.name).with_digest(image.digest.as_str()).to_string();
    let found = ctx.cri.image(&image.name).await.map_err(Refusal::failed)?;
    Ok(found.filter(|found| found.repo_digests.contains(&by_digest)))
}

/// Gets and unpacks a build, and changes no name.
pub(super) async fn prepare(ctx: &Context, image: &Image) -> Result<(), Refusal> {
    gather(ctx, image, Visibility::Shared).await?;
    unpack(ctx, image).await
}

/// Makes this build the one that the node keeps under its name. The caller has locked the name.
pub(super) async fn hold(ctx: &Context, image: &Image) -> Result<(), Refusal> {
    if presence(ctx, image).await? != Presence::Missing {
        // The same build may have been pushed again.
        return blobs::unstage(ctx, &image.blobs).await;
    }
    prepare(ctx, image).await?;

    let lease = lease_id(image);
    let labels = [(NAME_LABEL.to_owned(), image.name.clone())].into();
    let store = Store::with_lease(ctx.cri.channel(), &lease, labels, None).await?;
    store.retain(image.digest.as_str()).await?;
    if image.is_native() {
        naming::publish(ctx, &Store::new(ctx.cri.channel()), &Reference::parse(&image.name), &image.target()).await?;
        IMPORTED.notify_one();
    }

    release_except(ctx, &image.name, Some(&lease)).await?;
    tracing::info!(image = image.name, digest = %image.digest, "stored an image of the cluster");
    blobs::unstage(ctx, &image.blobs).await
}

/// Leaves the builds of this name to garbage collection, except the one with the lease `kept`.
pub(super) async fn release_except(ctx: &Context, name: &str, kept: Option<&str>) -> Result<(), Refusal> {
    for lease in leases_of(&Store::new(ctx.cri.channel()), name).await? {
        if Some(lease.as_str()) != kept {
            Store::of_lease(ctx.cri.channel(), &lease).release().await;
        }
    }
    Ok(())
}

/// Fails unless layers of this size fit. Garbage collection would erase earlier builds only on a much fuller disk.
pub(super) async fn make_room(ctx: &Context, bytes: u64) -> Result<(), Refusal> {
    if blobs::check_room(ctx, bytes).is_err() {
        let held = held_names(ctx).await?;
        erase_earlier_builds(ctx, |builds| builds.iter().all(|build| is_in_repository_of(build, &held))).await?;
    }
    blobs::check_room(ctx, bytes)
}

/// Erases the earlier builds of a removed image. A build has only its repository's name left, so it stays while another
/// tag of that repository does.
pub(super) async fn erase_builds_of(ctx: &Context, name: &str) -> Result<(), Refusal> {
    let held = held_names(ctx).await?;
    let is_orphan = |builds: &[Reference]| {
        builds.iter().any(|build| build.shares_repository(name))
            && !builds.iter().any(|build| is_in_repository_of(build, &held))
    };
    erase_earlier_builds(ctx, is_orphan).await
}

fn is_in_repository_of(build: &Reference, names: &BTreeSet<String>) -> bool {
    names.iter().any(|name| build.shares_repository(name))
}

/// Erases the builds of the cluster that have lost their tag, unless a container or an archive has them. `is_chosen` gets
/// the names of a build by its digest.
async fn erase_earlier_builds(ctx: &Context, is_chosen: impl Fn(&[Reference]) -> bool) -> Result<(), Refusal> {
    let store = Store::new(ctx.cri.channel());
    let containers = ctx.cri.containers(&StringMap::new()).await.map_err(Refusal::failed)?;
    let mut kept = pinned(ctx);
    kept.extend(containers.into_iter().flat_map(|container| [container.image_id, container.image_ref]));

    for image in ctx.cri.images().await.map_err(Refusal::failed)? {
        let is_kept =
            !image.repo_tags.is_empty() || image.repo_digests.iter().chain([&image.id]).any(|it| kept.contains(it));
        let builds = Vec::from_iter(image.repo_digests.iter().map(|name| Reference::parse(name)));
        let mut is_earlier_build = !is_kept && !builds.is_empty() && is_chosen(&builds);
        for build in &builds {
            is_earlier_build = is_earlier_build
                && blobs::has_label(&store, build.digest().unwrap_or_default(), blobs::SHARED_LABEL).await?;
        }
        if is_earlier_build {
            tracing::info!(image = image.repo_digests[0], "removing an earlier build of an image of the cluster");
            ctx.cri
                .remove_image(ImageSpec { image: image.id, ..ImageSpec::default() })
                .await
                .map_err(Refusal::failed)?;
        }
    }
    Ok(())
}

/// Stages all blobs of the image. Shared blobs that are missing come from other nodes.
pub(super) async fn gather(ctx: &Context, image: &Image, visibility: Visibility) -> Result<(), Refusal> {
    let store = Store::new(ctx.cri.channel());
    blobs::stage(ctx, &image.digest).await?;

    let mut missing = Vec::new();
    for blob in &image.blobs {
        if !store.has(blob.digest.as_str()).await? {
            missing.push(blob.clone());
        }
    }
    make_room(ctx, missing.iter().fold(0, |sum, blob| sum.saturating_add(blob.size))).await?;

    for (at, blob) in missing.iter().enumerate() {
        if visibility == Visibility::Private || !fetch(ctx, &blob.digest).await? {
            return Err(Refusal::Lacks(missing[at..].to_vec()));
        }
    }

    let links = image.blobs.iter().enumerate().skip(1);
    let links = links.map(|(at, blob)| (format!("containerd.io/gc.ref.content.skiff.{at}"), blob.digest.to_string()));
    store.label(image.digest.as_str(), links.collect()).await?;
    if visibility == Visibility::Shared {
        for blob in &image.blobs {
            blobs::share(&store, &blob.digest).await?;
        }
    }
    Ok(())
}

/// Returns `false` if no other node delivers the blob.
async fn fetch(ctx: &Context, digest: &Digest) -> Result<bool, Refusal> {
    let Some(mut chunks) = peers::shared_blob(ctx, digest).await else { return Ok(false) };
    match blobs::receive(ctx, &Upload::whole(digest, Visibility::Shared), &mut chunks).await {
        Ok(_) => Ok(true),
        Err(refusal @ Refusal::NoRoom(_)) => Err(refusal),
        Err(refusal) => {
            tracing::warn!(%digest, %refusal, "cannot copy a blob from another node");
            Ok(false)
        }
    }
}

pub(super) async fn unpack(ctx: &Context, image: &Image) -> Result<(), Refusal> {
    if !image.is_native() {
        return Ok(());
    }
    let snapshotter = ctx.snapshotter.as_deref().ok_or(Refusal::Unsupported)?;
    let unpacking = Unpacking::begin(ctx).await;
    let store = Store::leased(ctx.cri.channel(), ctx.now()).await?;
    let unpacked = unpacking.step(store.unpack(&ctx.cri, &image.target(), snapshotter)).await;
    store.release().await;
    unpacking.end(ctx).await;

    if unpacked? { Ok(()) } else { Err(Refusal::Damaged("its index names the wrong platform for a manifest".into())) }
}

async fn leases_of(store: &Store, name: &str) -> Result<Vec<String>, ImageError> {
    let leases = store.leases(LEASE_PREFIX).await?.into_iter();
    Ok(leases.filter(|lease| lease.labels.get(NAME_LABEL).is_some_and(|it| it == name)).map(|it| it.id).collect())
}

fn lease_id(image: &Image) -> String {
    let hash = Digest::of(format!("{}@{}", image.name, image.digest).as_bytes());
    format!("{LEASE_PREFIX}{}", &hash.digits()[..LEASE_DIGITS])
}
