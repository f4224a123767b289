//! Closes the volumes that exist already: those of earlier releases, and those whose parent somebody has opened.
//!
//! Only the leader knows where volumes are. The node records each path that it is told, and looks there every minute.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::Notify;

use super::renamed::{self, Renamed};
use super::{TEMPORARY, hide, is_closed, is_link, is_volume, prepare, private_in, update_link};
use crate::context::Context;
use crate::path_records::PathRecords;
use crate::volume_dir::{if_exists, parent_of};
use crate::{VolumeError, blocking, old_directories, operations};
use skiff_base::beneath::Dir;
use skiff_base::health::Fault;

const RECORDS: PathRecords = PathRecords("closed-volumes");
const PERIOD: Duration = Duration::from_secs(60);

static HAS_NEWS: Notify = Notify::const_new();
static OPEN: Fault = Fault::warning(
    "VolumesOpen",
    "other users of the node can read and delete volumes",
    "Correct what the error names, or mount the disk below a directory that only root may enter.",
);

/// Has the sweep close the directory at `path`, and the volumes beside it. Blocks.
pub(crate) fn watch(state: &Path, path: &Path) -> io::Result<()> {
    RECORDS.add(state, path)?;
    HAS_NEWS.notify_one();
    Ok(())
}

/// For a directory that was erased. Blocks.
pub(crate) fn forget(state: &Path, path: &Path) -> io::Result<()> {
    RECORDS.remove(state, path)
}

/// Blocks.
pub(crate) fn paths(state: &Path) -> io::Result<Vec<PathBuf>> {
    RECORDS.all(state)
}

pub(crate) async fn run(ctx: &Context) {
    let mut reported: BTreeSet<String> = BTreeSet::new();
    loop {
        let mut failing = BTreeSet::new();
        for (path, error) in sweep(ctx).await {
            let dir = PathBuf::from_iter(path.parent().unwrap_or(&path).components()).display().to_string();
            if !reported.contains(&dir) {
                tracing::warn!(%error, "cannot close volumes to the node's other users; retrying each minute");
            }
            // The recorded path may be only the prefix of the volumes' names.
            let cause =
                if let VolumeError::Io { source, .. } = &error { source.to_string() } else { error.to_string() };
            OPEN.raise(&dir, &cause);
            failing.insert(dir);
        }
        reported.difference(&failing).for_each(|dir| OPEN.clear(dir));
        reported = failing;
        let _ = tokio::time::timeout(PERIOD, HAS_NEWS.notified()).await;
    }
}

async fn sweep(ctx: &Context) -> Vec<(PathBuf, VolumeError)> {
    let state = &ctx.paths.kubelet;
    let known = |state: &Path| Ok([paths(state)?, old_directories::paths(state)?].concat());
    let paths = match blocking(state, known).await {
        Ok(paths) => paths,
        Err(error) => return vec![(state.clone(), error)],
    };

    let mut errors = Vec::new();
    for path in paths {
        let names = blocking(&path, to_settle).await.unwrap_or_else(|error| {
            errors.push((path.clone(), error));
            Vec::new()
        });
        for name in names {
            let alone = operations::lock(ctx, &path.with_file_name(&name)).await;
            let state = state.clone();
            let settled = blocking(&path, move |path| {
                let _alone = alone;
                keep_if_link_is_gone(&state, &path.with_file_name(&name))?;
                settle(&parent_of(path)?, &name)
            });
            errors.extend(settled.await.err().map(|error| (path.clone(), error)));
        }
    }
    errors
}

/// Root may have moved the link to another folder, in order to save an old directory.
fn keep_if_link_is_gone(state: &Path, path: &Path) -> io::Result<()> {
    match if_exists(std::fs::symlink_metadata(path))? {
        Some(_) => Ok(()),
        None => old_directories::keep_within(state, path),
    }
}

/// Closes the parent of `path` if that is enough. Returns the entries that need a move, or a change of their link.
pub(super) fn to_settle(path: &Path) -> io::Result<Vec<OsString>> {
    // Its disk may be mounted later.
    let Some(parent) = if_exists(parent_of(path))? else { return Ok(Vec::new()) };
    let volume = path.file_name();
    if private_in(&parent)?.is_none() && is_closed(&parent)? {
        return Ok(Vec::new());
    }

    let entries = parent.entries()?;
    let is_open = |name: &OsStr| is_volume(name) || Some(name) == volume;
    let mut names =
        Vec::from_iter(entries.iter().filter(|(name, kind)| kind.is_dir() && is_open(name)).map(|it| it.0.clone()));
    if !names.is_empty() || private_in(&parent)?.is_some() {
        prepare(&parent, volume)?;
    }
    if is_closed(&parent)? {
        names.clear();
    }

    let Some(private) = private_in(&parent)? else { return Ok(names) };
    let hidden = BTreeSet::from_iter(private.entries()?.into_iter().filter(|(_, kind)| kind.is_dir()).map(|it| it.0));
    let linked = entries.into_iter().map(|it| it.0).filter(|name| is_link(&parent.handle().join(name))).collect();
    let is_temporary = |name: &OsStr| TEMPORARY.iter().any(|prefix| name.to_string_lossy().starts_with(prefix));
    let mut renamed = renamed::all(&parent)?;
    let is_renamed = |name: &OsStr| renamed.iter().any(|link| link.former == name);
    names.extend(hidden.difference(&linked).filter(|name| !is_temporary(name) && !is_renamed(name)).cloned());
    // A directory that takes the name of another one comes after that one.
    renamed.sort_by_key(|link| hidden.contains(&link.name));
    names.extend(renamed.into_iter().map(|link| link.name));
    names.extend(linked.difference(&hidden).cloned());
    Ok(names)
}

pub(super) fn settle(parent: &Dir, name: &OsStr) -> io::Result<()> {
    let Some(private) = private_in(parent)? else { return Ok(()) };
    let meta = if_exists(std::fs::symlink_metadata(parent.at(name)?))?;
    if meta.is_some_and(|meta| meta.is_dir()) {
        hide(parent, &private, name)
    } else if let Some(former) = renamed::former_name(parent, name) {
        renamed::follow(parent, &private, &Renamed { former, name: name.to_owned() })
    } else {
        update_link(parent, &private, name)
    }
}
