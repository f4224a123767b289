//! Receives blobs into containerd's content store, and keeps them until an image refers to them.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use tokio::sync::Semaphore;

use super::api::{Blob, Digest, Refusal, Upload, Visibility};
use crate::containerd::store::{Chunks, ImageError, Store};
use crate::images::context::Context;
use crate::images::unpacking::Unpacking;
use skiff_base::rand::{self, SystemRand};
use skiff_base::room;

/// The IDs of the leases of incomplete uploads, and of blobs that no image has yet, begin with these.
const UPLOAD_PREFIX: &str = "skiff-upload-";
const STAGE_PREFIX: &str = "skiff-upload-blob-";
/// containerd allows 76 characters in an ID.
const LEASE_DIGITS: usize = 48;
/// An import that is repeated within this time need not send its complete blobs again.
const STAGE_TIME: Duration = Duration::from_secs(24 * 3600);
/// The label of a blob with [`Visibility::Shared`].
pub(super) const SHARED_LABEL: &str = "skiff.io/shared";
const STALL_LIMIT: Duration = Duration::from_secs(60);
/// The free space is checked again after so many bytes.
const ROOM_CHECK_BYTES: u64 = 4 << 20;

/// Further uploads wait. Each has about 2 MiB in memory.
static UPLOADS: Semaphore = Semaphore::const_new(8);

impl Upload {
    /// Describes an upload of one part.
    pub fn whole(digest: &Digest, visibility: Visibility) -> Self {
        Self { id: Self::new_id(), offset: None, digest: Some(digest.clone()), visibility }
    }

    pub fn new_id() -> String {
        rand::uuid(&*SystemRand::shared())
    }
}

/// Stores a part of a blob, and returns the size so far. A part that fails takes the earlier ones with it.
pub async fn receive(ctx: &Context, upload: &Upload, chunks: &mut Chunks<'_>) -> Result<u64, Refusal> {
    let _turn = UPLOADS.acquire().await;
    let unpacking = Unpacking::begin(ctx).await;
    let lease = format!("{UPLOAD_PREFIX}{}", upload.id);
    let store =
        Store::with_lease(ctx.bulk_channel().await?, &lease, HashMap::new(), Some((ctx.now(), STAGE_TIME))).await?;

    let written = unpacking.run(write(ctx, &store, upload, chunks)).await;
    let written = written.unwrap_or_else(|shortage| Err(Refusal::failed(shortage)));
    match &written {
        Ok(_) if upload.digest.is_some() => store.release().await,
        Ok(_) | Err(Refusal::OtherOffset(_)) => (),
        Err(_) => store.release_and_collect().await,
    }
    written
}

async fn write(ctx: &Context, store: &Store, upload: &Upload, chunks: &mut Chunks<'_>) -> Result<u64, Refusal> {
    let mut writer = store.writer().await?;
    let offset = writer.size();
    if upload.offset.is_some_and(|expected| expected != offset) {
        writer.close().await?;
        return Err(Refusal::OtherOffset(offset));
    }

    let found = writer.append(Box::pin(guarded(ctx, chunks, offset))).await?;
    let size = writer.size();
    let Some(digest) = &upload.digest else {
        writer.close().await?;
        return Ok(size);
    };
    if found != digest.as_str() {
        return Err(Refusal::Damaged(format!("the content of the blob {digest} does not match that digest")));
    }

    // The lease comes first, because a blob that exists already may lose its other references at any time.
    stage(ctx, digest).await?;
    writer.commit().await?;
    if upload.visibility == Visibility::Shared {
        share(store, digest).await?;
    }
    Ok(size)
}

/// Ends `chunks` with an error if they stall, or if the disk could not also take them unpacked.
fn guarded<'a>(
    ctx: &'a Context,
    chunks: &'a mut (impl Stream<Item = Result<Bytes, ImageError>> + Unpin + Send),
    offset: u64,
) -> impl Stream<Item = Result<Bytes, Refusal>> + Send {
    stream::try_unfold((chunks, offset), move |(chunks, before)| async move {
        let next = tokio::time::timeout(STALL_LIMIT, chunks.next()).await;
        let next = next.map_err(|_| Refusal::failed("the upload has stalled"))?.transpose();
        let Some(chunk) = next.map_err(|error| Refusal::failed(format!("the upload broke off: {error}")))? else {
            return Ok(None);
        };

        let size = before + chunk.len() as u64;
        if size / ROOM_CHECK_BYTES != before / ROOM_CHECK_BYTES && spare_bytes(ctx)? < size {
            return Err(Refusal::NoRoom(format!("a layer of more than {} MiB could not be unpacked", size >> 20)));
        }
        Ok(Some((chunk, (chunks, size))))
    })
}

/// Fails unless layers of this size can be stored and unpacked without an eviction.
pub(super) fn check_room(ctx: &Context, bytes: u64) -> Result<(), Refusal> {
    let needed = bytes.saturating_mul(2);
    let spare = spare_bytes(ctx)?;
    if needed <= spare {
        return Ok(());
    }
    Err(Refusal::NoRoom(format!(
        "{} MiB are needed to store and unpack the layers, and {} MiB are free above the eviction threshold",
        needed.div_ceil(1 << 20),
        spare >> 20
    )))
}

fn spare_bytes(ctx: &Context) -> Result<u64, Refusal> {
    // The directory of an external runtime may be out of sight.
    let dir = room::image_dir().filter(|dir| dir.exists()).unwrap_or_else(|| ctx.data_dir.clone());
    let disk = rustix::fs::statvfs(&dir).map_err(|error| Refusal::failed(format!("{}: {error}", dir.display())))?;
    let floor = room::disk_floor(&dir).map_or(0, |floor| floor.bytes);
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(floor))
}

pub(super) async fn cancel(ctx: &Context, upload: &str) {
    Store::of_lease(ctx.cri.channel(), &format!("{UPLOAD_PREFIX}{upload}")).release_and_collect().await;
}

/// The shared blobs among `digests`.
pub async fn find(ctx: &Context, digests: &[Digest]) -> Result<Vec<Blob>, Refusal> {
    let store = Store::new(ctx.cri.channel());
    let mut found = Vec::new();
    for digest in digests {
        let shared = store.info(digest.as_str()).await?.filter(|info| info.labels.contains_key(SHARED_LABEL));
        found.extend(shared.map(|info| Blob { digest: digest.clone(), size: info.size }));
    }
    Ok(found)
}

pub(super) async fn share(store: &Store, digest: &Digest) -> Result<(), Refusal> {
    if !has_label(store, digest.as_str(), SHARED_LABEL).await? {
        store.label(digest.as_str(), [(SHARED_LABEL.to_owned(), "true".to_owned())].into()).await?;
    }
    Ok(())
}

pub(super) async fn has_label(store: &Store, digest: &str, label: &str) -> Result<bool, Refusal> {
    Ok(store.info(digest).await?.is_some_and(|info| info.labels.contains_key(label)))
}

/// Keeps a blob, which need not exist yet, for [`STAGE_TIME`].
pub(super) async fn stage(ctx: &Context, digest: &Digest) -> Result<(), Refusal> {
    let lifetime = Some((ctx.now(), STAGE_TIME));
    let store = Store::with_lease(ctx.cri.channel(), &stage_lease(digest), HashMap::new(), lifetime).await?;
    store.retain(digest.as_str()).await?;
    Ok(())
}

/// Lets containerd remove those of `blobs` that no image has.
pub(super) async fn unstage(ctx: &Context, blobs: &[Blob]) -> Result<(), Refusal> {
    for lease in Store::new(ctx.cri.channel()).leases(STAGE_PREFIX).await? {
        if blobs.iter().any(|blob| stage_lease(&blob.digest) == lease.id) {
            Store::of_lease(ctx.cri.channel(), &lease.id).release().await;
        }
    }
    Ok(())
}

/// Frees the space of all imports that have not ended. One that is still running fails, and can be repeated.
pub async fn abandon_uploads(ctx: &Context) {
    // Another runtime has no leases.
    for lease in Store::new(ctx.cri.channel()).leases(UPLOAD_PREFIX).await.unwrap_or_default() {
        Store::of_lease(ctx.cri.channel(), &lease.id).release_and_collect().await;
    }
}

fn stage_lease(digest: &Digest) -> String {
    format!("{STAGE_PREFIX}{}", &digest.digits()[..LEASE_DIGITS])
}
