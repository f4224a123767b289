//! Reads the time of the last change in a volume from its inodes.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use skiff_base::beneath::{Dir, Visit};
use skiff_volume_api::last_change::LastChange;

/// A copy of a file has a new ctime, and a program can set the mtime to the future. The earlier time is the true one.
pub(crate) fn of(meta: &Metadata) -> LastChange {
    let modified = LastChange::from_parts(meta.mtime(), meta.mtime_nsec());
    modified.min(LastChange::from_parts(meta.ctime(), meta.ctime_nsec()))
}

/// Reads all inodes of the file system below `dir`, and blocks. At the deadline, it returns what it has found.
pub fn below(dir: &Dir, deadline: Instant) -> io::Result<LastChange> {
    let root = dir.as_file().metadata()?;
    let mut last = of(&root);
    let walked = dir.walk(&mut |_, entry| {
        if Instant::now() >= deadline {
            return Ok(Visit::Done);
        }
        let meta = entry.metadata()?;
        if meta.dev() != root.dev() {
            return Ok(Visit::Done);
        }
        last = last.max(of(&meta));
        Ok(if meta.is_dir() { Visit::Descend } else { Visit::Done })
    });
    walked.map(|()| last)
}
