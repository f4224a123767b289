//! The directory of a local volume or snapshot, and the names that it has while it is being copied or erased. Blocks.
//!
//! It has its own name only while it is complete. The other names follow from its path, so that whoever comes after an
//! interruption finds what is left.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::closed;
use skiff_base::beneath::Dir;
use skiff_base::hex::hex;
use skiff_client::volumes::local::BASE_END;

/// Each Btrfs subvolume in another takes two levels.
const ERASE_DEPTH_MAX: usize = 256;

/// It need not exist, but its parent does.
pub(super) struct VolumeDir {
    parent: Dir,
    /// The parent in its path, if `parent` is the [`closed`] subdirectory of that.
    links: Option<Dir>,
    name: PathBuf,
    draft: String,
    trash: String,
}

/// Equal for all spellings of a path, and short enough for a file name.
pub(super) fn id_of(path: &Path) -> String {
    let plain: PathBuf = path.components().collect();
    hex(&Sha256::digest(plain.as_os_str().as_encoded_bytes())[..8])
}

/// The configured directory that the path begins with, if the provisioner has marked it.
pub(super) fn base_of(path: &Path) -> Option<&Path> {
    path.to_str()?.rsplit_once(BASE_END).map(|(base, _)| Path::new(base))
}

/// Follows no link below the base: with a `pathPattern`, the path may lead through a volume that a pod writes.
pub(super) fn parent_of(path: &Path) -> io::Result<Dir> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let base = base_of(path).unwrap_or(parent);
    let mut below = parent.strip_prefix(base).map_err(io::Error::other)?.iter();
    below.try_fold(Dir::open(&base.canonicalize()?)?, |dir, step| closed::enter(&dir, step))
}

impl VolumeDir {
    pub fn at(path: &Path) -> io::Result<Self> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let id = id_of(path);
        let draft = format!(".copy-{id}");
        let trash = format!(".erase-{id}");
        let in_place = Self { parent: parent_of(path)?, links: None, name: name.into(), draft, trash };

        match closed::private_in(&in_place.parent)? {
            Some(private) if !in_place.stays_out_of(&private)? => {
                Ok(Self { parent: private, links: Some(in_place.parent), ..in_place })
            }
            _ => Ok(in_place),
        }
    }

    /// `None` if its parent does not exist.
    pub fn find(path: &Path) -> io::Result<Option<Self>> {
        if_exists(Self::at(path))
    }

    pub fn open(&self) -> io::Result<Dir> {
        self.parent.enter(&self.name)
    }

    pub fn exists(&self) -> io::Result<bool> {
        Ok(if_exists(self.open())?.is_some())
    }

    /// Creates it empty, unless it exists.
    pub fn create(&self) -> io::Result<Dir> {
        fs::DirBuilder::new().recursive(true).create(self.parent.at(&self.name)?)?;
        self.sync()?;
        self.open()
    }

    /// Where its files are while it is being erased.
    pub fn trash(&self) -> io::Result<PathBuf> {
        Ok(fs::read_link(self.parent.handle())?.join(&self.trash))
    }

    /// Fails unless `opened` still has this name, which proves that no erasure of it has begun.
    pub fn confirm(&self, opened: &Dir) -> io::Result<()> {
        confirm_same(&self.open()?, opened)
    }

    /// An empty directory to copy into.
    pub fn new_draft(&self) -> io::Result<Dir> {
        self.erase_leftovers()?;
        fs::DirBuilder::new().mode(0o700).create(self.parent.at(&self.draft)?)?;
        self.parent.enter(&self.draft)
    }

    /// Gives a complete draft its name.
    pub fn commit(&self, draft: &Dir) -> io::Result<()> {
        self.confirm_draft(draft)?;
        fs::rename(self.parent.at(&self.draft)?, self.parent.at(&self.name)?)?;
        self.sync()
    }

    /// Gives its name to the complete copy `below` the draft.
    pub fn commit_below(&self, draft: &Dir, below: &str) -> io::Result<()> {
        self.confirm_draft(draft)?;
        fs::rename(draft.at(below)?, self.parent.at(&self.name)?)?;
        self.sync()?;
        self.erase_leftovers()
    }

    /// Gives the directory another name beside its own.
    pub fn rename(&self, name: &OsStr) -> io::Result<()> {
        fs::rename(self.parent.at(&self.name)?, self.parent.at(name)?)?;
        self.sync()?;
        self.update_link(name)
    }

    /// Makes it durable that its path leads to it, or to nothing.
    pub fn sync(&self) -> io::Result<()> {
        self.parent.as_file().sync_all()?;
        self.update_link(self.name.as_ref())
    }

    /// Succeeds only when nothing is left under any of its names, also after a power cut.
    pub fn erase(&self) -> io::Result<()> {
        self.erase_leftovers()?;
        self.discard(self.name.as_ref())
    }

    /// Finishes an interrupted erasure, and undoes an interrupted copy.
    pub fn erase_leftovers(&self) -> io::Result<()> {
        erase_in_place(&self.parent, self.trash.as_ref(), 0)?;
        self.discard(self.draft.as_ref())
    }

    fn update_link(&self, name: &OsStr) -> io::Result<()> {
        self.links.as_ref().map_or(Ok(()), |links| closed::update_link(links, &self.parent, name))
    }

    /// Whether it has been at its path since before there was `private`, under any of its names.
    fn stays_out_of(&self, private: &Dir) -> io::Result<bool> {
        let has = |dir: &Dir, name: &Path| {
            let path = dir.at(name)?;
            Ok::<_, io::Error>(if_exists(fs::symlink_metadata(&path))?.is_some() && !closed::is_link(&path))
        };
        let has_leftovers = has(&self.parent, self.draft.as_ref())? || has(&self.parent, self.trash.as_ref())?;
        Ok(has(&self.parent, &self.name)? || (has_leftovers && !has(private, &self.name)?))
    }

    /// On a shared file system, another node may have started over.
    fn confirm_draft(&self, draft: &Dir) -> io::Result<()> {
        confirm_same(&self.parent.enter(&self.draft)?, draft)
    }

    fn discard(&self, name: &OsStr) -> io::Result<()> {
        if if_exists(fs::rename(self.parent.at(name)?, self.parent.at(&self.trash)?))?.is_some() {
            self.sync()?;
            erase_in_place(&self.parent, self.trash.as_ref(), 0)?;
        }
        self.sync()
    }
}

/// Unlike with [`Dir::remove`], what is left after a failure keeps its name, and Btrfs subvolumes go too.
pub(super) fn erase_in_place(parent: &Dir, name: &OsStr, depth: usize) -> io::Result<()> {
    let Some(pinned) = if_exists(parent.pin(name))? else { return Ok(()) };
    if !pinned.metadata()?.is_dir() {
        return parent.remove(name);
    }
    let dir = parent.enter(name)?;
    if mount_id(&dir)? != mount_id(parent)? {
        return Err(io::ErrorKind::ResourceBusy.into());
    }

    match dir.entries()?.iter().try_for_each(|(entry, _)| dir.remove(entry)) {
        // `Dir::remove` moves directories upwards, but none can leave its Btrfs subvolume.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices && depth < ERASE_DEPTH_MAX => {
            dir.entries()?.iter().try_for_each(|(entry, _)| erase_in_place(&dir, entry, depth + 1))?;
        }
        other => other?,
    }
    fs::remove_dir(parent.at(name)?)
}

/// Tells a mount point from a Btrfs subvolume, which has its own device number too. `statx` has it only since Linux 5.8.
pub(super) fn mount_id(dir: &Dir) -> io::Result<u64> {
    use std::os::fd::AsRawFd;

    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_file().as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("/proc/self/fdinfo has no mnt_id"))
}

fn confirm_same(found: &Dir, expected: &Dir) -> io::Result<()> {
    let found = found.as_file().metadata()?;
    let expected = expected.as_file().metadata()?;
    let is_same = found.dev() == expected.dev() && found.ino() == expected.ino();
    if is_same { Ok(()) } else { Err(io::Error::other("the directory was replaced during the copy")) }
}

pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_followed_only_up_to_the_base() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for dir in ["disk/outer/inner", "host/inner"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        symlink(at("disk"), at("base")).unwrap();
        let volume = VolumeDir::at(&at("base/./outer/inner")).unwrap();

        fs::rename(at("disk/outer"), at("disk/moved")).unwrap();
        symlink(at("host"), at("disk/outer")).unwrap();
        volume.erase().unwrap();

        assert!(at("host/inner").exists() && !at("disk/moved/inner").exists());
        assert!(VolumeDir::find(&at("base/./outer/inner")).is_err());
    }

    #[test]
    fn a_draft_that_was_started_over_is_not_taken_for_the_complete_one() {
        let root = tempfile::tempdir().unwrap();
        let volume = VolumeDir::at(&root.path().join("v")).unwrap();
        let first = volume.new_draft().unwrap();
        let second = volume.new_draft().unwrap();

        assert!(volume.commit(&first).is_err() && !volume.exists().unwrap());
        volume.commit(&second).unwrap();
        volume.confirm(&second).unwrap();
        volume.erase().unwrap();
        assert!(volume.confirm(&second).is_err());
    }
}
