//! A local copy of a volume as it was while its pods were frozen. restic reads it after the thaw, or it becomes a new volume.
//!
//! Live passes fill it, so that the frozen pass copies only what has changed since. For a backup, files and directory
//! trees that have not changed for a while can be *shared* instead: the copy has an empty placeholder, on which restic's
//! jail mounts the original. Such a copy is of one moment only if [`Staging::is_intact`] holds after restic has read it.

mod extent;
mod inode;
mod pass;
#[cfg(test)]
mod tests;

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Timespec, Timestamps, UTIME_NOW};

pub use self::extent::Extent;
use self::pass::{Fingerprint, Node, Outcome, Pass, Rules, Tree};
use super::{Draft, Room, Source};
use crate::disk::Size;
use crate::omissions::Omissions;
use crate::volume_dir::if_exists;
use skiff_base::beneath::Dir;

/// A write sets the ctime when it begins, and may still be under way.
pub(crate) const SETTLED_AFTER_SECONDS: i64 = 2;
const LIVE_PASSES_MAX: usize = 3;
/// The frozen pass copies this in a fraction of a second.
const SMALL_REST: Size = Size { bytes: 64 << 20, inodes: 1000 };
/// After a longer pass, much of what it has copied may have changed.
const SHORT_PASS: Duration = Duration::from_secs(5);
/// The name of the copy in its draft.
pub(crate) const COPY_DIR: &str = "data";
/// It sets no time when a page is written through a mapping.
pub(super) const TMPFS: u32 = 0x0102_1994;

pub struct Staging {
    /// Only root may enter it. The copy lies below, since that has the volume's owner and mode.
    draft: Dir,
    dir: Dir,
    rules: Rules,
    tree: Tree,
    /// How long the last live pass took, unless that was the first.
    pub(crate) repetition: Duration,
    pub(crate) omissions: Omissions,
    pub(crate) has_reflinks: bool,
}

enum Purpose {
    /// The copy gives way to everything else, and fails if it lacks something that restic would save.
    Backup(Room),
    /// The copy is whole, and names what it lacks. The old directories that `state` records give way to it.
    Volume { state: PathBuf },
}

impl Staging {
    /// Begins an empty copy in `draft`.
    pub fn new(draft: &Draft, room: Room, extent: Extent) -> io::Result<Self> {
        Self::begin(draft.dir(), Purpose::Backup(room), extent)
    }

    /// Begins the empty copy for a clone or a snapshot. `state` is the kubelet's directory.
    pub(crate) fn for_volume(draft: &Dir, state: &Path) -> io::Result<Self> {
        Self::begin(draft, Purpose::Volume { state: state.to_owned() }, Extent::WHOLE)
    }

    fn begin(draft: &Dir, purpose: Purpose, extent: Extent) -> io::Result<Self> {
        Ok(Self {
            draft: draft.enter("")?,
            dir: draft.create_dir(COPY_DIR)?,
            rules: Rules { purpose, copied_from: extent.copied_from, settled_before: i64::MIN },
            tree: Tree::default(),
            repetition: Duration::ZERO,
            omissions: Omissions::default(),
            has_reflinks: true,
        })
    }

    pub fn dir(&self) -> &Dir {
        &self.dir
    }

    /// Copies while the pods run, until little is left for the frozen pass or it gets no less.
    pub fn prepare(&mut self, source: &Source, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        let mut last_rest = Size { bytes: u64::MAX, inodes: u64::MAX };
        let mut last_time = Duration::MAX;
        for pass in 1..=LIVE_PASSES_MAX {
            self.settle(source)?;
            let began = Instant::now();
            let outcome = Pass::live(source, &self.dir, &self.rules, is_cancelled)?.run(&mut self.tree)?;
            let time = began.elapsed();
            let rest = self.note(&outcome);
            if pass > 1 {
                self.repetition = time;
            }

            let has_many_bytes = rest.bytes > SMALL_REST.bytes && rest.bytes < last_rest.bytes / 2;
            let has_many_files = rest.inodes > SMALL_REST.inodes && rest.inodes < last_rest.inodes / 2;
            let was_long = time > SHORT_PASS && time < last_time / 2;
            if !(has_many_bytes || has_many_files || was_long) || pass == LIVE_PASSES_MAX {
                break;
            }
            last_rest = rest;
            last_time = time;
            std::thread::sleep(Duration::from_secs(SETTLED_AFTER_SECONDS.unsigned_abs() + 1));
        }
        Ok(())
    }

    /// Makes the copy equal to the volume, to which nobody may write meanwhile.
    pub fn finish(&mut self, source: &Source, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        if self.now_seconds()? < self.rules.settled_before {
            return Err(io::Error::other("the clock was set back"));
        }
        let outcome = Pass::frozen(source, &self.dir, &self.rules, is_cancelled)?.run(&mut self.tree)?;
        self.note(&outcome);
        Ok(())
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

    /// Returns what the next pass has to copy again.
    fn note(&mut self, outcome: &Outcome) -> Size {
        self.omissions.merge(&outcome.omissions);
        self.has_reflinks &= outcome.has_reflinks;
        outcome.unsettled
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
    pub(crate) fn now_seconds(&self) -> io::Result<i64> {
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
