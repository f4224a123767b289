//! Usage of file systems and directories.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use skiff_base::beneath::{Dir, Visit};

/// With less, a disk counts as full.
pub const FREE_BYTES_MIN: u64 = 16 << 20;
const FREE_INODES_MIN: u64 = 100;

/// One file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub capacity_bytes: u64,
    pub available_bytes: u64,
    pub used_bytes: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

impl Disk {
    /// The file system of `path`; `None` if statvfs fails.
    pub fn of(path: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(path).ok()?;
        let unit = stat.f_frsize;
        Some(Self {
            capacity_bytes: stat.f_blocks * unit,
            available_bytes: stat.f_bavail * unit,
            used_bytes: stat.f_blocks.saturating_sub(stat.f_bfree) * unit,
            inodes: stat.f_files,
            inodes_free: stat.f_favail,
        })
    }

    /// Btrfs counts no inodes.
    pub fn lacks_inodes(&self) -> bool {
        self.inodes > 0 && self.inodes_free < FREE_INODES_MIN
    }

    pub fn is_full(&self) -> bool {
        (self.capacity_bytes > 0 && self.available_bytes < FREE_BYTES_MIN) || self.lacks_inodes()
    }

    /// Usage in percent, as in `df`.
    pub fn used_percent(&self) -> u64 {
        self.used_bytes * 100 / (self.used_bytes + self.available_bytes).max(1)
    }
}

/// Size of a directory tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub bytes: u64,
    pub inodes: u64,
}

/// The size of `dir`, without other file systems. Files that are deleted meanwhile are ignored.
pub fn size_of(dir: &Path) -> Size {
    let Ok(root) = fs::symlink_metadata(dir) else { return Size::default() };
    let mut size = Size { bytes: root.blocks() * 512, inodes: 1 };
    let mut linked = HashSet::new();

    let walked = Dir::open(dir).and_then(|dir| {
        dir.walk(&mut |_, entry| {
            let meta = entry.metadata()?;
            let has_other_names = !meta.is_dir() && meta.nlink() > 1;
            if meta.dev() != root.dev() || (has_other_names && !linked.insert(meta.ino())) {
                return Ok(Visit::Done);
            }
            size.bytes += meta.blocks() * 512;
            size.inodes += 1;
            Ok(if meta.is_dir() { Visit::Descend } else { Visit::Done })
        })
    });
    // What was counted is a lower bound, by which no pod is evicted wrongly.
    if let Err(error) = walked {
        tracing::debug!(dir = %dir.display(), %error, "cannot measure all of a directory");
    }
    size
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_below_counts_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/b"), vec![1; 100_000]).unwrap();
        std::os::unix::fs::symlink("/usr", dir.path().join("link")).unwrap();
        let size = size_of(dir.path());
        assert_eq!(size.inodes, 4);
        assert!((100_000..200_000).contains(&size.bytes), "{size:?}");
    }

    #[test]
    fn blocks_reserved_for_root_are_not_counted() {
        let disk = Disk { capacity_bytes: 100, available_bytes: 40, used_bytes: 40, ..Disk::default() };
        assert_eq!(disk.used_percent(), 50);
    }

    #[test]
    fn a_file_counts_once_however_long_and_many_its_paths() {
        let dir = tempfile::tempdir().unwrap();
        let mut deep = Dir::open(dir.path()).unwrap();
        for _ in 0..20 {
            deep = deep.create_dir("d".repeat(250)).unwrap();
        }
        deep.create_file("file").unwrap();
        fs::hard_link(deep.at("file").unwrap(), deep.at("same").unwrap()).unwrap();

        assert_eq!(size_of(dir.path()).inodes, 22);
    }
}
