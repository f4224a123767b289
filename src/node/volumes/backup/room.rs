//! The share of a disk that the temporary files of a backup may take: half of what is free above its reserve.
//!
//! The reserve keeps pods from being evicted, and old directories from being erased.

use std::io;
use std::path::Path;

use super::staging::TMPFS;
use crate::disk::{Disk, Size};
use crate::{copies, old_directories};
use skiff_base::beneath::Dir;
use skiff_base::room::{disk_floor, spare_memory_bytes};

/// This share is left free if possible on a disk for which no pod is evicted.
const SPARED_PERCENT: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    pub size: Size,
    /// What was free when the backup began.
    free: Size,
}

impl Room {
    /// `state` is the kubelet's directory, which has the records of the old directories.
    pub fn of(dir: &Dir, state: &Path) -> io::Result<Self> {
        let disk = disk_of(dir)?;
        let of_pods = reserve_of_pods(dir, &disk);
        let of_old = old_directories::reserve_on(state, &dir.handle(), &disk)?;
        Ok(Self::on(&disk, Size { bytes: of_pods.bytes.max(of_old.bytes), inodes: of_pods.inodes.max(of_old.inodes) }))
    }

    /// Fails unless one more file or `bytes` more fit. What others have written since counts too.
    pub fn check(&self, dir: &Dir, bytes: u64) -> io::Result<()> {
        self.verdict(self.admits(&disk_of(dir)?, bytes))
    }

    /// Fails if others need the space: they have taken half of what was left to them.
    pub fn check_unneeded(&self, dir: &Dir) -> io::Result<()> {
        self.verdict(self.is_unneeded(&disk_of(dir)?))
    }

    fn on(disk: &Disk, reserve: Size) -> Self {
        let free = free_on(disk);
        let size = Size {
            bytes: share(free.bytes, reserve.bytes, disk.capacity_bytes),
            inodes: share(free.inodes, reserve.inodes, disk.inodes),
        };
        Self { size, free }
    }

    fn admits(&self, disk: &Disk, bytes: u64) -> bool {
        let taken = self.taken_on(disk);
        taken.bytes.saturating_add(bytes) <= self.size.bytes && taken.inodes < self.size.inodes
    }

    fn is_unneeded(&self, disk: &Disk) -> bool {
        let taken = self.taken_on(disk);
        taken.bytes / 3 <= self.size.bytes / 2 && taken.inodes / 3 <= self.size.inodes / 2
    }

    fn taken_on(&self, disk: &Disk) -> Size {
        let free = free_on(disk);
        Size { bytes: self.free.bytes.saturating_sub(free.bytes), inodes: self.free.inodes.saturating_sub(free.inodes) }
    }

    fn verdict(&self, fits: bool) -> io::Result<()> {
        if fits {
            return Ok(());
        }
        let files =
            if self.free.inodes == u64::MAX { String::new() } else { format!(" in {} files", self.size.inodes) };
        let why =
            format!("the volume's disk has no room for the changes: it can spare {} MiB{files}", self.size.bytes >> 20);
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

fn disk_of(dir: &Dir) -> io::Result<Disk> {
    let disk = Disk::of(&dir.handle()).ok_or_else(|| io::Error::other("cannot measure the volume's disk"))?;
    if rustix::fs::fstatfs(dir)?.f_type as u32 != TMPFS {
        return Ok(disk);
    }

    // The files of a tmpfs are memory, whatever size it was mounted with.
    let available_bytes = disk.available_bytes.min(spare_memory_bytes());
    Ok(Disk { available_bytes, ..disk })
}

/// Btrfs does not count inodes.
fn free_on(disk: &Disk) -> Size {
    Size { bytes: disk.available_bytes, inodes: if disk.inodes == 0 { u64::MAX } else { disk.inodes_free } }
}

fn reserve_of_pods(dir: &Dir, disk: &Disk) -> Size {
    let dir = dir.handle();
    if disk_floor(&dir).is_some() { copies::reserve_on(&dir, disk) } else { Size::default() }
}

/// Without a reserve, a disk that is nearly full already still has room: nothing is lost there.
fn share(free: u64, reserve: u64, capacity: u64) -> u64 {
    match reserve {
        0 => free.checked_sub(capacity / 100 * SPARED_PERCENT).unwrap_or(free) / 2,
        _ => free.saturating_sub(reserve) / 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(available_bytes: u64, inodes_free: u64) -> Disk {
        Disk { capacity_bytes: 1000, available_bytes, inodes: 1000, inodes_free, ..Disk::default() }
    }

    #[test]
    fn half_of_the_space_above_the_eviction_threshold_is_used_and_given_up_before_that() {
        let room = Room::on(&disk(450, 250), Size { bytes: 50, inodes: 50 });
        assert_eq!(room.size, Size { bytes: 200, inodes: 100 });

        assert!(room.admits(&disk(300, 250), 50) && !room.admits(&disk(300, 250), 51));
        assert!(!room.admits(&disk(450, 150), 0));
        assert!(room.is_unneeded(&disk(150, 250)) && !room.is_unneeded(&disk(140, 250)));
    }

    #[test]
    fn a_nearly_full_disk_has_room_only_if_nothing_depends_on_it() {
        let full = Disk { inodes: 0, ..disk(40, 0) };
        let room = Room::on(&full, Size::default());
        assert!(room.admits(&full, 20) && !room.admits(&full, 21));
        assert!(!Room::on(&full, Size { bytes: 50, inodes: 0 }).admits(&full, 1));
    }
}
