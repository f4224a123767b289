//! A local copy of a volume as it was while its pods were frozen, which restic reads after the thaw.
//!
//! Live passes fill it, so that the frozen pass copies only what has changed since. Files and directory trees that have
//! not changed for a while can be *shared* instead: the copy has an empty placeholder, on which restic's jail mounts the
//! original. Such a copy is of one moment only if [`Staging::is_intact`] holds after restic has read it.

mod extent;
mod inode;
mod pass;
#[cfg(test)]
mod tests;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Timespec, Timestamps, UTIME_NOW};

pub use self::extent::Extent;
use self::pass::{Fingerprint, Node, Pass, Rules, Tree};
use super::{Draft, Room, Source};
use crate::disk::Size;
use crate::volume_dir::if_exists;
use skiff_base::beneath::Dir;

/// A write sets the ctime when it begins, and may still be under way.
const SETTLED_AFTER_SECONDS: i64 = 2;
const LIVE_PASSES_MAX: usize = 3;
/// The frozen pass copies this in a fraction of a second.
const SMALL_REST: Size = Size { bytes: 64 << 20, inodes: 1000 };
/// It sets no time when a page is written through a mapping.
pub(super) const TMPFS: u32 = 0x0102_1994;

pub struct Staging {
    /// Only root may enter it. The copy lies below, since that has the volume's owner and mode.
    draft: Dir,
    dir: Dir,
    rules: Rules,
    tree: Tree,
}

impl Staging {
    /// Begins an empty copy in `draft`.
    pub fn new(draft: &Draft, room: Room, extent: Extent) -> io::Result<Self> {
        let rules = Rules { room, copied_from: extent.copied_from, settled_before: i64::MIN };
        Ok(Self { draft: draft.dir().enter("")?, dir: draft.dir().create_dir("data")?, rules, tree: Tree::default() })
    }

    pub fn dir(&self) -> &Dir {
        &self.dir
    }

    /// Copies while the pods run, until little is left for the frozen pass or it gets no less.
    pub fn prepare(&mut self, source: &Source, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        let mut last_rest = Size { bytes: u64::MAX, inodes: u64::MAX };
        for pass in 1..=LIVE_PASSES_MAX {
            self.settle(source)?;
            let rest = Pass::live(source, &self.dir, self.rules, is_cancelled)?.run(&mut self.tree)?;

            let has_many_bytes = rest.bytes > SMALL_REST.bytes && rest.bytes < last_rest.bytes / 2;
            let has_many_files = rest.inodes > SMALL_REST.inodes && rest.inodes < last_rest.inodes / 2;
            if !(has_many_bytes || has_many_files) || pass == LIVE_PASSES_MAX {
                break;
            }
            last_rest = rest;
            std::thread::sleep(Duration::from_secs(SETTLED_AFTER_SECONDS.unsigned_abs() + 1));
        }
        Ok(())
    }

    /// Makes the copy equal to the volume, to which nobody may write meanwhile.
    pub fn finish(&mut self, source: &Source, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        if self.now_seconds()? < self.rules.settled_before {
            return Err(io::Error::other("the clock was set back"));
        }
        Pass::frozen(source, &self.dir, self.rules, is_cancelled)?.run(&mut self.tree).map(drop)
    }

    /// The paths of the placeholders, each with the inode of its original.
    pub fn shared(&self) -> Vec<(PathBuf, u64)> {
        let mut shared = Vec::new();
        self.tree.for_each_shared(Path::new(""), &mut |path, fingerprint| shared.push((path, fingerprint.inode)));
        shared
    }

    /// Whether all that is shared is as it was in the frozen pass.
    pub fn is_intact(&self, source: &Source) -> io::Result<bool> {
        is_intact(&self.tree, Some(source.dir()))
    }

    /// Finds the time before which a ctime proves that a file is not being written, and that the next write changes it.
    fn settle(&mut self, source: &Source) -> io::Result<()> {
        if rustix::fs::fstatfs(source.dir())?.f_type as u32 != TMPFS {
            self.rules.settled_before = self.now_seconds()? - SETTLED_AFTER_SECONDS;
            source.sync()?;
        }
        self.rules.copied_from = self.rules.copied_from.min(self.rules.settled_before);
        Ok(())
    }

    /// By the clock of the file system, and rounded as that does it.
    fn now_seconds(&self) -> io::Result<i64> {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        rustix::fs::futimens(&self.draft, &Timestamps { last_access: now, last_modification: now })?;
        Ok(self.draft.as_file().metadata()?.ctime())
    }
}

/// `dir` is `None` if the directory is gone, which matters only if something in it is shared.
fn is_intact(tree: &Tree, dir: Option<&Dir>) -> io::Result<bool> {
    for (name, node) in &tree.nodes {
        let holds = match (node, dir) {
            (Node::Copied(_), _) => true,
            (Node::Directory(below), _) => is_intact(below, dir.and_then(|dir| dir.enter(name).ok()).as_ref())?,
            (Node::Shared(_), None) => false,
            (Node::Shared(expected), Some(dir)) => {
                let found = dir.pin(name).and_then(|it| Fingerprint::of(dir, name, &it.metadata()?, i64::MAX));
                if_exists(found)?.flatten() == Some(*expected)
            }
        };
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}
