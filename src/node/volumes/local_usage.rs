//! Measures a claim whose volume is a directory on a disk with other files. That takes a walk through its files.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::context::Context;
use crate::disk::{Disk, Size, size_of};
use skiff_base::service::Scope;
use skiff_object::TreePath;
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::quantity::Quantity;

/// A walk is repeated after this time, or after a hundred times its duration.
const WALK_PERIOD: Duration = Duration::from_secs(60);
const PAUSE_FACTOR: u32 = 100;
/// While the use of its disk changes by less, a volume is not walked again. An idle disk may then sleep.
const CHANGE_BYTES_MIN: u64 = 256 << 10;
/// A volume that has grown within this time still has a writer at work.
const GROWS_FOR: Duration = Duration::from_secs(120);
/// A volume with less than this part of its disk's growth is not the cause.
const GROWTH_DIVISOR: u64 = 10;
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

/// Names the directory of a claim. Clones share what is known of it.
#[derive(Clone, Debug)]
pub struct LocalClaim {
    pub namespace: String,
    pub name: String,
    pub path: PathBuf,
    /// The thread that walks holds this, so that a hung disk blocks only one.
    walker: Arc<tokio::sync::Mutex<()>>,
    known: Arc<Mutex<Option<Usage>>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub size: Size,
    /// The claim has this size.
    pub capacity_bytes: Option<u64>,
    pub device: u64,
    grown_at: Option<Instant>,
    /// So much of the whole disk was in use at the walk.
    disk_used_bytes: u64,
    due_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    Routine,
    /// The disk is short, and the node has to know the cause now.
    Shortage,
}

impl Usage {
    pub fn excess_bytes(&self) -> u64 {
        self.capacity_bytes.map_or(0, |capacity| self.size.bytes.saturating_sub(capacity))
    }

    /// Returns whether the volume has lately had a real share in the growth of its disk.
    pub fn is_growing(&self) -> bool {
        self.grown_at.is_some_and(|at| at.elapsed() < GROWS_FOR)
    }

    /// Describes the volume as if it were a file system of its own, which has no more room than `disk`.
    pub(crate) fn as_disk(&self, disk: Disk) -> Disk {
        let capacity_bytes = self.capacity_bytes.unwrap_or(disk.capacity_bytes);
        Disk {
            capacity_bytes,
            used_bytes: self.size.bytes,
            available_bytes: capacity_bytes.saturating_sub(self.size.bytes).min(disk.available_bytes),
            inodes: disk.inodes_free + self.size.inodes,
            inodes_free: disk.inodes_free,
        }
    }
}

impl LocalClaim {
    pub(crate) fn new(namespace: &str, name: &str, path: &Path) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
            path: path.into(),
            walker: Arc::default(),
            known: Arc::default(),
        }
    }

    /// Returns the result of the last walk. A volume with a quota or a file system of its own has none.
    pub fn usage(&self) -> Option<Usage> {
        *self.known.lock()
    }

    /// Walks through the files if that is due, and returns whether it was.
    pub async fn walk(&self, urgency: Urgency) -> bool {
        let walker = self.walker.clone().lock_owned().await;
        let before = self.usage();
        if urgency == Urgency::Routine && before.is_some_and(|it| Instant::now() < it.due_at) {
            return false;
        }
        // The result is kept even if the caller gives up.
        let claim = self.clone();
        Scope::blocking(move || {
            *claim.known.lock() = walk(&claim.path, before);
            drop(walker);
        })
        .await;
        true
    }

    /// Walks through a mounted claim if that is due, and reads the claim's size.
    pub async fn measure(&self, ctx: &Context, urgency: Urgency) {
        let before = self.usage();
        if !self.walk(urgency).await {
            return;
        }

        // Nothing tells a node that a claim was expanded.
        let Some(now) = self.usage() else { return };
        let has_changed = before.is_none_or(|before| before.size != now.size || before.capacity_bytes.is_none());
        if (has_changed || now.excess_bytes() > 0)
            && let Some(capacity_bytes) = self.read_capacity(ctx).await
            && let Some(known) = &mut *self.known.lock()
        {
            known.capacity_bytes = Some(capacity_bytes);
        }
    }

    async fn read_capacity(&self, ctx: &Context) -> Option<u64> {
        let reading = ctx.client.get(&PERSISTENT_VOLUME_CLAIM, &self.namespace, &self.name);
        let claim = tokio::time::timeout(CLAIM_TIMEOUT, reading).await.ok()?.ok()?.tree();
        u64::try_from(Quantity::parse(claim.text("status.capacity.storage")).ok()?.value()).ok()
    }
}

/// Blocks.
fn walk(path: &Path, before: Option<Usage>) -> Option<Usage> {
    let began = Instant::now();
    let path = path.canonicalize().ok()?;
    let disk = Disk::of(&path)?;
    if disk.capacity_bytes != Disk::of(path.parent()?)?.capacity_bytes {
        return None;
    }
    if let Some(before) = before.filter(|it| it.disk_used_bytes.abs_diff(disk.used_bytes) < CHANGE_BYTES_MIN) {
        return Some(Usage { due_at: began + WALK_PERIOD, ..before });
    }

    let size = size_of(&path);
    let grown_at = before.and_then(|before| {
        let own = size.bytes.saturating_sub(before.size.bytes);
        match disk.used_bytes.saturating_sub(before.disk_used_bytes) {
            0 => before.grown_at,
            of_disk => (own >= of_disk / GROWTH_DIVISOR).then_some(began),
        }
    });
    Some(Usage {
        size,
        capacity_bytes: before.and_then(|before| before.capacity_bytes),
        device: path.metadata().ok()?.dev(),
        grown_at,
        disk_used_bytes: disk.used_bytes,
        due_at: began + WALK_PERIOD.max(began.elapsed() * PAUSE_FACTOR),
    })
}
