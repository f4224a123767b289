//! A directory that a job fills: a restored volume before it has its name, or the temporary files of a backup.
//!
//! It has a record in [`operations`], whose sweep erases it once it is dropped, also after a crash.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::copies::{Copies, InUse};
use crate::disk::Disk;
use crate::old_directories::make_room;
use crate::operations;
use crate::provision::{checked, create_parent, set_quota};
use crate::volume_dir::VolumeDir;
use skiff_base::beneath::Dir;

pub struct Draft {
    /// The path that it will have, with its base marked.
    path: PathBuf,
    /// The kubelet's directory.
    state: PathBuf,
    volume: VolumeDir,
    dir: Dir,
    _in_use: InUse,
}

impl Draft {
    /// Returns whether a restore to `path` is complete. Does what a crash just after its commit may have left out.
    pub fn is_committed(path: &str, limit_bytes: u64, state: &Path) -> io::Result<bool> {
        checked(path, 2).map_err(io::Error::other)?;
        let Some(volume) = VolumeDir::find(Path::new(path))? else { return Ok(false) };
        if !volume.exists()? {
            return Ok(false);
        }
        volume.sync()?;
        set_quota(Path::new(path), limit_bytes, state);
        Ok(true)
    }

    /// An empty draft with room for `content_bytes`. What an earlier attempt has left is erased.
    pub fn for_restore(path: &str, content_bytes: u64, state: &Path, copies: &Arc<Copies>) -> io::Result<Self> {
        create_parent(path).map_err(io::Error::other)?;
        let draft = Self::new(path.into(), state, copies)?;
        draft.check_space(content_bytes)?;
        Ok(draft)
    }

    /// An empty draft beside the volume at `path`.
    pub fn for_backup(path: &str, state: &Path, copies: &Arc<Copies>) -> io::Result<Self> {
        Self::new(format!("{}.backup", path.trim_end_matches('/')).into(), state, copies)
    }

    /// Whether its file system has reflinks.
    pub fn has_reflinks(&self) -> io::Result<bool> {
        self.dir.create_file("original")?.set_len(1)?;
        let cloned = rustix::fs::ioctl_ficlone(self.dir.create_file("clone")?, self.dir.open_file("original")?);
        self.dir.remove("original")?;
        self.dir.remove("clone")?;
        Ok(cloned.is_ok())
    }

    pub fn dir(&self) -> &Dir {
        &self.dir
    }

    /// Fails if `bytes` more would leave so little space that pods are evicted.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        // For 0 bytes, it would not look at the disk.
        make_room(&self.state, &self.dir, bytes.max(1)).map_err(|error| {
            let Some(disk) = Disk::of(&self.dir.handle()).filter(|_| bytes > 0) else { return error };
            let (needed, free) = (bytes.div_ceil(1 << 20), disk.available_bytes >> 20);
            io::Error::new(error.kind(), format!("the files need {needed} MiB, and {free} MiB are free: {error}"))
        })
    }

    /// Gives it its name, durably, and its size limit.
    pub fn commit(&self, limit_bytes: u64) -> io::Result<()> {
        rustix::fs::syncfs(&self.dir)?;
        self.volume.commit(&self.dir)?;
        set_quota(&self.path, limit_bytes, &self.state);
        operations::end(&self.state, &self.path)
    }

    /// Never touches a directory that has its name.
    pub fn erase(&self) -> io::Result<()> {
        self.volume.erase_leftovers()?;
        operations::end(&self.state, &self.path)
    }

    fn new(path: PathBuf, state: &Path, copies: &Arc<Copies>) -> io::Result<Self> {
        let in_use = copies.protect(&path);
        let volume = VolumeDir::at(&path)?;
        operations::begin(state, &path)?;
        Ok(Self { dir: volume.new_draft()?, volume, path, state: state.to_owned(), _in_use: in_use })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_starts_over_until_it_is_committed() {
        let state = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        let path = format!("{}/base/./team/volume", root.path().display());
        let copies = Arc::<Copies>::default();
        assert!(Draft::for_restore(&path, u64::MAX, state.path(), &copies).is_err());

        let interrupted = Draft::new(path.clone().into(), state.path(), &copies).unwrap();
        interrupted.dir().create_file("half").unwrap();
        assert!(!copies.cancel(Path::new(&path)), "the sweep would erase it");
        drop(interrupted);
        assert!(!Draft::is_committed(&path, 0, state.path()).unwrap());

        let draft = Draft::new(path.clone().into(), state.path(), &copies).unwrap();
        draft.dir().create_file("whole").unwrap();
        draft.commit(0).unwrap();
        draft.erase().unwrap();

        assert!(Draft::is_committed(&path, 0, state.path()).unwrap());
        assert!(Path::new(&path).join("whole").exists() && !Path::new(&path).join("half").exists());
    }
}
