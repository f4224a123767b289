//! Lets a server or agent start on a full disk: only a running one serves reads, evicts pods and removes images.
//!
//! A file in the data directory reserves some space, which a start on a full disk releases for the store's log and for
//! containerd. A pod may take that space first, so the writes of a start must also be able to wait.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::fcntl::{FallocateFlags, fallocate};

use skiff_base::fs::{self, Space};
use skiff_base::service::Scope;

const RESERVE: &str = "reserve";
/// The reserve takes this much, or a 32nd of a smaller disk.
const RESERVE_BYTES_MAX: u64 = 8 << 20;
const RETRY: Duration = Duration::from_secs(5);

/// Releases the reserve if the disk is full, and creates it as soon as there is room.
pub fn manage_reserve(scope: &Scope, data_dir: &Path) {
    let path = data_dir.join(RESERVE);
    let Some(space) = fs::space(data_dir) else { return };
    if space.free_bytes < reserve_bytes(space) && std::fs::remove_file(&path).is_ok() {
        tracing::warn!(path = %path.display(), "disk full: released the reserved space");
    }

    let data_dir = data_dir.to_owned();
    let reserved = write_when_possible(scope, "the disk reserve", move || Ok(reserve(&data_dir)?));
    if let Err(error) = reserved {
        tracing::debug!(%error, "cannot reserve disk space");
    }
}

/// Runs `write`. If the disk is full, repeats it in the background until it succeeds.
pub fn write_when_possible(
    scope: &Scope,
    what: &'static str,
    write: impl Fn() -> Result<()> + Clone + Send + Sync + 'static,
) -> Result<()> {
    match write() {
        Err(error) if fs::is_disk_full(&*error) => tracing::warn!("no space for {what}: retrying in the background"),
        written => return written,
    }

    scope.supervise_with("delayed write", (what, write), |(what, write)| {
        Box::pin(async move {
            loop {
                tokio::time::sleep(RETRY).await;
                match Scope::blocking(write.clone()).await {
                    Ok(()) => return tracing::info!("wrote {what}"),
                    Err(error) if fs::is_disk_full(&*error) => (),
                    Err(error) => return tracing::error!("cannot write {what}: {error:#}"),
                }
            }
        })
    });
    Ok(())
}

fn reserve_bytes(space: Space) -> u64 {
    (space.capacity_bytes / 32).min(RESERVE_BYTES_MAX)
}

fn reserve(data_dir: &Path) -> io::Result<()> {
    let path = data_dir.join(RESERVE);
    let space = fs::space(data_dir).ok_or(io::ErrorKind::Unsupported)?;
    let bytes = reserve_bytes(space);
    if path.metadata().is_ok_and(|meta| meta.blocks() * 512 >= bytes) {
        return Ok(());
    }
    // The reserve must not be what fills the disk.
    if space.free_bytes < 4 * bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }

    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
    let len = bytes.try_into().map_err(io::Error::other)?;
    let allocated = fallocate(&file, FallocateFlags::empty(), 0, len);
    Ok(allocated.inspect_err(|_| drop(std::fs::remove_file(&path)))?)
}
