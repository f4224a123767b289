//! Lets a hidden directory follow its link when root renames that link. Blocks.
//!
//! `mv` on a volume's path is how an administrator saves an old directory from erasure, or puts it back.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{PRIVATE, is_link, is_of_root, private_in, update_link};
use crate::volume_dir::{if_exists, parent_of};
use skiff_base::beneath::Dir;

/// A link that has a new name.
pub(super) struct Renamed {
    pub former: OsString,
    pub name: OsString,
}

/// Whether the directory of `path` is about to get another name.
pub(crate) fn is_renamed(path: &Path) -> io::Result<bool> {
    let parent = parent_of(path)?;
    Ok(private_in(&parent)?.is_some() && all(&parent)?.iter().any(|link| Some(&*link.former) == path.file_name()))
}

pub(super) fn all(parent: &Dir) -> io::Result<Vec<Renamed>> {
    let links = parent.entries()?.into_iter().filter(|(_, kind)| kind.is_symlink());
    Ok(links.filter_map(|(name, _)| Some(Renamed { former: former_name(parent, &name)?, name })).collect())
}

/// Returns `None` unless `name` is a link of ours under another name. A second link to a directory is only an alias.
pub(super) fn former_name(parent: &Dir, name: &OsStr) -> Option<OsString> {
    let link = parent.at(name).ok()?;
    let text = fs::read_link(&link).ok()?;
    let former = text.file_name().filter(|_| text.parent() == Some(Path::new(PRIVATE)))?;
    let is_ours = is_of_root(&fs::symlink_metadata(&link).ok()?);
    (is_ours && !is_link(&parent.at(former).ok()?)).then(|| former.to_owned())
}

/// Does nothing while the new name is taken by a directory that has to follow its own link first.
pub(super) fn follow(parent: &Dir, private: &Dir, link: &Renamed) -> io::Result<()> {
    let has = |name: &OsStr| io::Result::Ok(if_exists(fs::symlink_metadata(private.at(name)?))?.is_some());
    if has(&link.former)? && has(&link.name)? && !all(parent)?.iter().any(|other| other.former == link.name) {
        set_aside(parent, private, &link.name)?;
    }

    match (has(&link.former)?, has(&link.name)?) {
        (true, false) => {
            fs::rename(private.at(&link.former)?, private.at(&link.name)?)?;
            private.as_file().sync_all()?;
        }
        // An earlier attempt was interrupted here.
        (false, true) => (),
        (true, true) | (false, false) => return Ok(()),
    }
    fs::remove_file(parent.at(&link.name)?)?;
    update_link(parent, private, &link.name)
}

/// `rm -r` has removed only the link of this directory. Nothing proves that its files are unwanted.
fn set_aside(parent: &Dir, private: &Dir, name: &OsStr) -> io::Result<()> {
    let mut aside = name.to_owned();
    aside.push(format!(".replaced-{}", fs::symlink_metadata(private.at(name)?)?.ino()));
    fs::rename(private.at(name)?, private.at(&aside)?)?;
    private.as_file().sync_all()?;
    update_link(parent, private, &aside)
}
