//! The directory that a backup reads, and what has changed in it.

use std::fs::{FileTimes, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::copies::{Copies, InUse};
use crate::provision::checked;
use crate::volume_dir::{VolumeDir, mount_id};
use skiff_base::beneath::{Dir, Visit};
use skiff_base::mounts;
use skiff_object::Timestamp;

/// An open volume, whose erasure waits until this is dropped.
pub struct Source {
    volume: VolumeDir,
    dir: Dir,
    _in_use: InUse,
}

/// The state of a tree, as its inodes tell it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// Differs after a change, unless that is in the same tick of the clock as the one before.
    pub digest: u64,
    pub bytes: u64,
    /// The number and size of the entries that have changed recently.
    pub recent_entries: u64,
    pub recent_bytes: u64,
}

impl Source {
    /// Fails if the directory is missing.
    pub fn open(path: &str, copies: &Arc<Copies>) -> io::Result<Self> {
        checked(path, 2).map_err(io::Error::other)?;
        let in_use = copies.protect(Path::new(path));
        let volume = VolumeDir::at(Path::new(path))?;
        Ok(Self { dir: volume.open()?, volume, _in_use: in_use })
    }

    pub fn dir(&self) -> &Dir {
        &self.dir
    }

    /// Fails if the directory was removed or replaced, which to a reader looks like a pod that removes its files.
    pub fn confirm(&self) -> io::Result<()> {
        self.volume.confirm(&self.dir)
    }

    /// Makes the next write through a mapping change the times of its file. One to a dirty page does not.
    pub fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.dir)?)
    }

    /// Where something is mounted in the volume, relative to it.
    pub(super) fn mount_points(&self) -> io::Result<Vec<PathBuf>> {
        let root = std::fs::read_link(self.dir.handle())?;
        let table = mounts::read()?;
        let below = mounts::parse(&table).filter_map(|mount| Some(mount.point.strip_prefix(&root).ok()?.to_owned()));
        Ok(below.filter(|path| !path.as_os_str().is_empty()).collect())
    }

    pub fn survey(&self, recent_from: Timestamp) -> io::Result<Survey> {
        let mut survey = Survey::default();
        survey.add(&self.dir.as_file().metadata()?, recent_from);
        self.dir.walk(&mut |dir, entry| {
            let meta = entry.metadata()?;
            survey.add(&meta, recent_from);
            visit_of(dir, entry, &meta)
        })?;
        Ok(survey)
    }

    /// Makes restic's next pass read the files that have changed since `time`.
    ///
    /// It skips a file whose ctime is as in the parent snapshot. But a write after restic's look leaves the ctime as it
    /// is if it falls into the same tick of the clock, or goes to a dirty page of a mapping.
    pub fn mark_changed_since(&self, time: Timestamp) -> io::Result<()> {
        self.dir.walk(&mut |dir, entry| {
            let meta = entry.metadata()?;
            if meta.is_file() && meta.ctime() >= time.as_secs() {
                let file = match dir.open_file(entry.file_name()) {
                    // The pod has replaced it with something else.
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(Visit::Done),
                    file => file?,
                };
                file.sync_data()?;
                // Of all changes to an inode, this one cannot undo one that the pod makes.
                file.set_times(FileTimes::new().set_accessed(meta.accessed()?))?;
            }
            visit_of(dir, entry, &meta)
        })
    }
}

impl Survey {
    fn add(&mut self, meta: &Metadata, recent_from: Timestamp) {
        self.digest = self.digest.wrapping_add(stamp_of(meta));

        let bytes = if meta.is_file() { meta.len() } else { 0 };
        self.bytes = self.bytes.saturating_add(bytes);
        if meta.ctime() >= recent_from.as_secs() {
            self.recent_entries += 1;
            self.recent_bytes = self.recent_bytes.saturating_add(bytes);
        }
    }
}

/// Differs after a change of the inode, unless that is in the same tick of the clock as the one before.
pub(super) fn stamp_of(meta: &Metadata) -> u64 {
    let mut hasher = DefaultHasher::new();
    [meta.dev(), meta.ino(), meta.ctime() as u64, meta.ctime_nsec() as u64, meta.len()].hash(&mut hasher);
    hasher.finish()
}

/// Enters Btrfs subvolumes, but no other file system.
pub(super) fn visit_of(dir: &Dir, entry: &std::fs::DirEntry, meta: &Metadata) -> io::Result<Visit> {
    let descends = meta.is_dir()
        && (meta.dev() == dir.as_file().metadata()?.dev()
            || mount_id(&dir.enter(entry.file_name())?)? == mount_id(dir)?);
    Ok(if descends { Visit::Descend } else { Visit::Done })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_volume_is_not_erased_under_a_backup_unnoticed() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("./volume");
        let copies = Arc::<Copies>::default();
        assert!(Source::open(path.to_str().unwrap(), &copies).is_err());

        fs::create_dir(&path).unwrap();
        let source = Source::open(path.to_str().unwrap(), &copies).unwrap();
        assert!(!copies.release(&path).unwrap() && source.confirm().is_ok());

        fs::remove_dir(&path).unwrap();
        assert!(source.confirm().is_err());
        drop(source);
        assert!(copies.release(&path).unwrap());
    }

    #[test]
    fn a_survey_sees_a_change_below_but_not_behind_a_link() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("volume");
        fs::create_dir_all(path.join("below")).unwrap();
        fs::write(path.join("below/file"), "a").unwrap();
        std::os::unix::fs::symlink(base.path(), path.join("link")).unwrap();
        let source = Source::open(path.to_str().unwrap(), &Arc::default()).unwrap();
        let ever = Timestamp::from_secs(0);
        let before = source.survey(ever).unwrap();

        fs::write(base.path().join("outside"), "a").unwrap();
        assert_eq!(source.survey(ever).unwrap(), before);

        fs::write(path.join("below/file"), "ab").unwrap();
        let modified = || path.join("below/file").metadata().unwrap().modified().unwrap();
        let written_at = modified();
        source.mark_changed_since(ever).unwrap();
        let after = source.survey(ever).unwrap();
        assert!(after.digest != before.digest && after.recent_bytes == 2 && modified() == written_at);
    }
}
