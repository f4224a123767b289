//! What a memory cgroup holds, and how much more it can take. It asks only the kernel, with cgroup v1 or v2.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::group::field;

/// The inode and the name of a file take about half of this. Too much only lets some cached inodes count as held.
const FILE_BYTES: u64 = 2 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryUse {
    /// The usage without inactive cached files, by which upstream ranks pods.
    pub working_set_bytes: u64,
    /// The usage that the kernel cannot drop. It includes the files of a tmpfs.
    pub held_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Room {
    pub limit_bytes: u64,
    /// What the cgroup can take before the kernel kills in it.
    pub available_bytes: u64,
}

/// The kernel counts the inodes of these volumes in memory as a cache, but cannot drop them.
pub(crate) fn pinned_bytes<'a>(volumes: impl IntoIterator<Item = &'a PathBuf>) -> u64 {
    let mounted = volumes.into_iter().filter_map(|dir| statfs(dir).ok());
    let in_memory = mounted.filter(|volume| volume.filesystem_type() == TMPFS_MAGIC);
    in_memory.map(|volume| volume.files().saturating_sub(volume.files_free()) * FILE_BYTES).sum()
}

/// `None` if `dir` is no memory cgroup.
pub(crate) fn use_of(dir: &Path, pinned_bytes: u64) -> Option<MemoryUse> {
    let stat = fs::read_to_string(dir.join("memory.stat")).ok()?;
    let (usage, [inactive, active], slab) = match number(dir, "memory.current") {
        Some(usage) => (usage, ["inactive_file", "active_file"], field(&stat, "slab_reclaimable")),
        // Cgroup v1 does not divide the kernel's memory, most of which is cached inodes.
        None => {
            let kernel = number(dir, "memory.kmem.usage_in_bytes").unwrap_or(0);
            (number(dir, "memory.usage_in_bytes")?, ["total_inactive_file", "total_active_file"], kernel)
        }
    };

    let working_set_bytes = usage.saturating_sub(field(&stat, inactive));
    let cached_bytes = field(&stat, active) + slab.saturating_sub(pinned_bytes);
    Some(MemoryUse { working_set_bytes, held_bytes: working_set_bytes.saturating_sub(cached_bytes) })
}

/// `None` for a cgroup v2 without a limit. Cgroup v1 shows a very large one instead.
pub(crate) fn room_in(dir: &Path, pinned_bytes: u64) -> Option<Room> {
    let limit_bytes = number(dir, "memory.max").or_else(|| number(dir, "memory.limit_in_bytes"))?;
    Some(Room { limit_bytes, available_bytes: limit_bytes.saturating_sub(use_of(dir, pinned_bytes)?.held_bytes) })
}

fn number(dir: &Path, file: &str) -> Option<u64> {
    fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cgroup(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
        dir
    }

    #[test]
    fn cached_files_and_inodes_take_no_room_but_a_tmpfs_does() {
        let v2 = cgroup(&[
            ("memory.stat", "anon 30\nfile 50\nshmem 10\ninactive_file 25\nactive_file 15\nslab_reclaimable 8\n"),
            ("memory.current", "90\n"),
            ("memory.max", "100\n"),
        ]);
        let v1 = cgroup(&[
            ("memory.stat", "inactive_file 0\ntotal_shmem 10\ntotal_inactive_file 25\ntotal_active_file 15\n"),
            ("memory.usage_in_bytes", "90\n"),
            ("memory.kmem.usage_in_bytes", "8\n"),
            ("memory.limit_in_bytes", "100\n"),
        ]);
        for dir in [v2.path(), v1.path()] {
            assert_eq!(use_of(dir, 0), Some(MemoryUse { working_set_bytes: 65, held_bytes: 42 }));
            assert_eq!(room_in(dir, 0), Some(Room { limit_bytes: 100, available_bytes: 58 }));
            assert_eq!([5, 900].map(|pinned| use_of(dir, pinned).unwrap().held_bytes), [47, 50]);
        }

        fs::write(v2.path().join("memory.max"), "max\n").unwrap();
        assert_eq!(room_in(v2.path(), 0), None);
    }
}
