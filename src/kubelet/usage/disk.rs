//! Usage of file systems and directories.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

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
    let mut left = vec![dir.to_owned()];
    while let Some(dir) = left.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Ok(meta) = entry.metadata() else { continue };
            if meta.dev() != root.dev() {
                continue;
            }
            size.bytes += meta.blocks() * 512;
            size.inodes += 1;
            if meta.is_dir() {
                left.push(entry.path());
            }
        }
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
}
