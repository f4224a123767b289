//! The drafts of backups and restores, with the methods of releases. [`skiff_volumes::backup`] describes them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skiff_base::beneath::Dir;
use skiff_volumes::backup::{self, Extent, Room, Source};
use skiff_volumes::copies::Copies;

pub struct Draft(backup::Draft);

impl Draft {
    /// Like [`Self::for_backup`]; `None` if the file system has no reflinks.
    pub fn for_reflinks(path: &str, state: &Path, copies: &Arc<Copies>) -> io::Result<Option<Self>> {
        let draft = Self::for_backup(path, state, copies)?;
        if draft.has_reflinks()? { Ok(Some(draft)) } else { draft.erase().map(|()| None) }
    }

    pub fn is_committed(path: &str, limit_bytes: u64, state: &Path) -> io::Result<bool> {
        backup::Draft::is_committed(path, limit_bytes, state)
    }

    pub fn for_restore(path: &str, content_bytes: u64, state: &Path, copies: &Arc<Copies>) -> io::Result<Self> {
        backup::Draft::for_restore(path, content_bytes, state, copies).map(Self)
    }

    pub fn for_backup(path: &str, state: &Path, copies: &Arc<Copies>) -> io::Result<Self> {
        backup::Draft::for_backup(path, state, copies).map(Self)
    }

    pub fn has_reflinks(&self) -> io::Result<bool> {
        self.0.has_reflinks()
    }

    pub fn dir(&self) -> &Dir {
        self.0.dir()
    }

    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        self.0.check_space(bytes)
    }

    pub fn reflink(&self, source: &Source, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        self.0.reflink(source, is_cancelled)
    }

    pub fn commit(&self, limit_bytes: u64) -> io::Result<()> {
        self.0.commit(limit_bytes)
    }

    pub fn erase(&self) -> io::Result<()> {
        self.0.erase()
    }
}

/// Takes the [`Draft`] of this module.
pub struct Staging(backup::Staging);

impl Staging {
    pub fn new(draft: &Draft, room: Room, extent: Extent) -> io::Result<Self> {
        backup::Staging::new(&draft.0, room, extent).map(Self)
    }

    pub fn dir(&self) -> &Dir {
        self.0.dir()
    }

    pub fn prepare(&mut self, source: &Source, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        self.0.prepare(source, is_cancelled)
    }

    pub fn finish(&mut self, source: &Source, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        self.0.finish(source, is_cancelled)
    }

    pub fn shared(&self) -> Vec<(PathBuf, u64)> {
        self.0.shared()
    }

    pub fn is_intact(&self, source: &Source) -> io::Result<bool> {
        self.0.is_intact(source)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use skiff_base::test_mounts::with_own_mounts;

    #[test]
    fn looking_for_reflinks_in_vain_leaves_no_draft() {
        with_own_mounts(|root| {
            fs::create_dir_all(root.join("base/volume")).unwrap();
            let volume = format!("{}/base/volume", root.display());

            assert!(Draft::for_reflinks(&volume, root, &Arc::default()).unwrap().is_none());
            assert_eq!(fs::read_dir(root.join("base")).unwrap().count(), 1);
        });
    }
}
