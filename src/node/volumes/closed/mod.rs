//! Keeps the node's other users from volumes. Blocks.
//!
//! A pod with any UID may use its volume, and may change its mode. So only a directory above the volume can protect it.
//! A parent that holds nothing but volumes is closed. Any other parent gets the closed subdirectory [`PRIVATE`] for the
//! volumes, and a link to each in its place, so that the paths in objects and snapshots stay valid.

pub(crate) mod renamed;
pub(crate) mod sweep;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::volume_dir::if_exists;
use skiff_base::beneath::Dir;

const PRIVATE: &str = ".skiff-volumes";
/// The mode bits of the group and of others. The former are also the mask of an ACL.
const OF_OTHERS: u32 = 0o077;
const STICKY: u32 = 0o1000;
/// Drafts, and what is being erased. Nobody looks for them by a path.
const TEMPORARY: [&str; 2] = [".copy-", ".erase-"];

/// Makes sure that what [`VolumeDir`](crate::volume_dir::VolumeDir) creates for `parent` from now on is out of reach.
///
/// `volume` is an entry that is known to be a volume, whatever its name.
pub(crate) fn prepare(parent: &Dir, volume: Option<&OsStr>) -> io::Result<()> {
    if close_if_own(parent, volume)? {
        return Ok(());
    }

    match fs::DirBuilder::new().mode(0o700).create(parent.at(PRIVATE)?) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (),
        created => created.and_then(|()| parent.as_file().sync_all())?,
    }
    let private = private_in(parent)?;
    if !private.map_or(Ok(false), |private| close(&private))? {
        // It goes only if it is empty.
        let _ = fs::remove_dir(parent.at(PRIVATE)?);
        return Err(io::Error::other(
            "its file system does not let root close a directory: mount it below one that only root may enter",
        ));
    }

    // Otherwise, whoever may write here could remove or replace the links.
    let mode = parent.as_file().metadata()?.mode();
    if mode & 0o022 != 0 && mode & STICKY == 0 {
        parent.as_file().set_permissions(Permissions::from_mode(mode | STICKY))?;
    }
    Ok(())
}

/// Closes a directory of root that holds nothing but volumes, such as a new disk. Returns whether it is closed.
pub(crate) fn close_if_own(dir: &Dir, volume: Option<&OsStr>) -> io::Result<bool> {
    if is_closed(dir)? {
        return Ok(true);
    }
    let is_own = |name: &OsStr| {
        is_volume(name) || Some(name) == volume || [PRIVATE, ".snapshots", "lost+found"].iter().any(|own| name == *own)
    };
    if !dir.entries()?.iter().all(|(name, _)| is_own(name)) {
        return Ok(false);
    }
    close(dir)
}

/// Returns the closed subdirectory of `parent`, unless it is missing or another user has made it.
pub(crate) fn private_in(parent: &Dir) -> io::Result<Option<Dir>> {
    let meta = if_exists(fs::symlink_metadata(parent.at(PRIVATE)?))?;
    if !meta.is_some_and(|meta| meta.is_dir()) {
        return Ok(None);
    }
    let private = parent.enter(PRIVATE)?;
    Ok(is_of_root(&private.as_file().metadata()?).then_some(private))
}

/// Like [`Dir::enter`] for one step, but also enters a directory that a link of ours stands for.
pub(crate) fn enter(parent: &Dir, name: &OsStr) -> io::Result<Dir> {
    match private_in(parent)? {
        Some(private) if is_link(&parent.at(name)?) => private.enter(name),
        _ => parent.enter(name),
    }
}

/// Whether `path` is the link that stands for a directory in [`PRIVATE`].
pub(crate) fn is_link(path: &Path) -> bool {
    path.file_name().is_some_and(|name| fs::read_link(path).is_ok_and(|text| text == link_text(name)))
}

/// Gives `parent` the link of this name exactly if `private` has the directory. Leaves anything else of that name.
pub(crate) fn update_link(parent: &Dir, private: &Dir, name: &OsStr) -> io::Result<()> {
    let link = parent.at(name)?;
    let is_wanted = if_exists(fs::symlink_metadata(private.at(name)?))?.is_some_and(|meta| meta.is_dir());
    if is_wanted && if_exists(fs::symlink_metadata(&link))?.is_none() {
        symlink(link_text(name), &link)?;
    } else if !is_wanted && is_link(&link) {
        fs::remove_file(&link)?;
    } else {
        return Ok(());
    }
    parent.as_file().sync_all()
}

/// Moves a directory into `private`. The pods that have it mounted keep it.
fn hide(parent: &Dir, private: &Dir, name: &OsStr) -> io::Result<()> {
    // An interrupted attempt may have left it.
    let target = private.at(name)?;
    if !is_link(&target) {
        symlink(link_text(name), &target)?;
    }

    // In one step, or a container that starts meanwhile might get a new, empty directory.
    match renameat_with(parent, name, private, name, RenameFlags::EXCHANGE) {
        // NFS cannot exchange.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
            fs::remove_file(&target)?;
            fs::rename(parent.at(name)?, &target)?;
        }
        exchanged => exchanged?,
    }
    private.as_file().sync_all()?;
    parent.as_file().sync_all()?;
    update_link(parent, private, name)
}

/// Whether skiff gives this name to a volume, a snapshot, or one of them that is old, incomplete or deleted.
fn is_volume(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let mut prefixes = ["pvc-old-", "snapcontent-", ".deleted-", "..removed-"].iter().chain(&TEMPORARY);
    // Other provisioners leave out the namespace and the claim.
    (name.starts_with("pvc-") && name.contains('_')) || prefixes.any(|prefix| name.starts_with(prefix))
}

/// Returns whether `dir` is closed afterwards.
fn close(dir: &Dir) -> io::Result<bool> {
    let meta = dir.as_file().metadata()?;
    if is_of_root(&meta) && meta.mode() & OF_OTHERS != 0 {
        match dir.as_file().set_permissions(Permissions::from_mode(meta.mode() & !OF_OTHERS)) {
            // FAT and some shares refuse modes, or ignore them. A read-only file system gets its own message.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => {}
            changed => changed?,
        }
    }
    is_closed(dir)
}

/// Whether only root may pass through `dir`, or through a directory above it.
fn is_closed(dir: &Dir) -> io::Result<bool> {
    for above in fs::read_link(dir.handle())?.ancestors() {
        let meta = above.metadata()?;
        if is_of_root(&meta) && meta.mode() & 0o011 == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_of_root(meta: &Metadata) -> bool {
    meta.uid() == nix::unistd::geteuid().as_raw()
}

/// It is relative, because the disk may be mounted elsewhere, or on other nodes.
fn link_text(name: &OsStr) -> PathBuf {
    Path::new(PRIVATE).join(name)
}
