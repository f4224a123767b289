//! What the copies of a volume on one node and between nodes have in common. Blocks.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{CWD, FileType, Mode, mknodat};

use skiff_base::beneath::Dir;

/// Each level takes four file descriptors and a stack frame.
pub(crate) const DEPTH_MAX: usize = 128;

/// Inode numbers repeat in each subvolume, and after a file was removed.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct FileId {
    device: u64,
    inode: u64,
    created: Option<SystemTime>,
}

/// Creates a pipe, a socket or a device, which nobody may use until it has its attributes.
pub(crate) fn create_node(dir: &Dir, name: impl AsRef<Path>, kind: FileType, device: u64) -> io::Result<()> {
    Ok(mknodat(CWD, dir.at(name)?, kind, Mode::empty(), device)?)
}

impl FileId {
    pub fn of(meta: &Metadata) -> Self {
        Self { device: meta.dev(), inode: meta.ino(), created: meta.created().ok() }
    }
}

/// `None` if the pod has removed or replaced the link.
pub(crate) fn link_text(dir: &Dir, name: &OsStr) -> io::Result<Option<PathBuf>> {
    match fs::read_link(dir.at(name)?) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => Ok(None),
        text => text.map(Some),
    }
}
