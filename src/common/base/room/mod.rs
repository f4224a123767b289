//! The memory and the disk space that skiff's own work leaves to pods. See `docs/development/design/pressure.md`.
//!
//! The kubelet publishes its eviction thresholds here as [`Floors`], and all work that takes much room registers as a
//! [`Chore`]. Both belong to the process, since the parts of a server share one machine. Without a kubelet there is no floor.

mod chores;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

pub use self::chores::{
    Chore, Kind, Shortage, add_cache, changed, clear_disk, has_used_memory_within, is_idle, is_unpacking_on,
    memory_users, stop_for_memory, stop_on, stop_processes,
};

/// So much may be written to one pool between two readings of its free space.
const POOL_DRIFT_BYTES_MAX: u64 = 16 << 20;
/// Nothing tells when memory becomes free.
const MEMORY_POLL_PERIOD: Duration = Duration::from_millis(500);

static FLOORS: Mutex<Floors> = Mutex::new(Floors { memory_bytes: 0, disks: Vec::new(), image_dir: None });

/// With less free than these amounts, the node reports pressure and evicts pods.
#[derive(Clone, Debug, Default)]
pub struct Floors {
    /// The floor of `MemAvailable`, which is 0 if there is no threshold.
    pub memory_bytes: u64,
    /// Each disk is named by one of its directories.
    pub disks: Vec<(PathBuf, DiskFloor)>,
    /// Where the runtime unpacks images.
    pub image_dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFloor {
    pub bytes: u64,
    pub inodes: u64,
}

pub fn publish(floors: Floors) {
    *FLOORS.lock() = floors;
}

pub fn image_dir() -> Option<PathBuf> {
    FLOORS.lock().image_dir.clone()
}

/// The available memory above the floor; `u64::MAX` if no pod is evicted for memory.
pub fn spare_memory_bytes() -> u64 {
    let floor_bytes = FLOORS.lock().memory_bytes;
    if floor_bytes == 0 {
        return u64::MAX;
    }
    // Without a reading nothing is evicted either.
    let table = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = |line: &str| line.strip_prefix("MemAvailable:")?.split_whitespace().next()?.parse::<u64>().ok();
    table.lines().find_map(kib).map_or(u64::MAX, |kib| (kib << 10).saturating_sub(floor_bytes))
}

/// Returns whether `bytes` have become spare within `limit`.
pub async fn wait_for_memory(bytes: u64, limit: Duration) -> bool {
    let spare = async {
        while spare_memory_bytes() < bytes {
            tokio::time::sleep(MEMORY_POLL_PERIOD).await;
        }
    };
    tokio::time::timeout(limit, spare).await.is_ok()
}

/// Returns the floor of the disk of `dir`, or `None` if no pod is evicted for that disk.
pub fn disk_floor(dir: &Path) -> Option<DiskFloor> {
    let disks = FLOORS.lock().disks.clone();
    let floors = disks.into_iter().filter(|(watched, _)| share_space(watched, dir)).map(|(_, floor)| floor);
    floors.reduce(|one, other| DiskFloor { bytes: one.bytes.max(other.bytes), inodes: one.inodes.max(other.inodes) })
}

/// Whether the disk of `dir` is below its floor.
pub fn is_disk_short(dir: &Path) -> bool {
    let Some((floor, stat)) = disk_floor(dir).zip(rustix::fs::statvfs(dir).ok()) else { return false };
    // Btrfs counts no inodes.
    stat.f_bavail.saturating_mul(stat.f_frsize) < floor.bytes || (stat.f_files > 0 && stat.f_favail < floor.inodes)
}

/// Whether files in one directory take space from the other. A missing directory is on the disk of its parent.
fn share_space(one: &Path, other: &Path) -> bool {
    let read = |dir: &Path| {
        let (dir, meta) = dir.ancestors().find_map(|dir| Some((dir, dir.metadata().ok()?)))?;
        let stat = rustix::fs::statvfs(dir).ok()?;
        Some((meta.dev(), stat.f_bavail.saturating_mul(stat.f_frsize)))
    };
    let Some(((device, free_bytes), (other_device, other_free_bytes))) = read(one).zip(read(other)) else {
        return false;
    };

    // Subvolumes of Btrfs, datasets of ZFS and overlays have made-up device numbers, but fill the same pool.
    let is_made_up = rustix::fs::major(device) == 0 || rustix::fs::major(other_device) == 0;
    device == other_device || (is_made_up && free_bytes.abs_diff(other_free_bytes) <= POOL_DRIFT_BYTES_MAX)
}
