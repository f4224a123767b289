//! Reads a directory and a backup for a [`Comparison`]. Changes neither.

use std::fs::Metadata;
use std::io::{self, BufRead, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use super::comparison::{Comparison, Difference, Inode};
use super::{JobError, Run, blocking};
use skiff_base::beneath::{Dir, Visit};
use skiff_object::Timestamp;
use skiff_restic::{Entry, EntryKind};
use skiff_volume_api::jobs::{CompareJob, JobState};
use skiff_volumes::backup::Source;

pub(super) async fn run(run: &Run<'_>, job: &CompareJob) -> Result<JobState, JobError> {
    let path = job.path.clone();
    let copies = run.ctx.volumes.volume_copies.clone();
    let source = Arc::new(blocking("open the volume", &job.path, move || Source::open(&path, &copies)).await?);

    let repository = run.repository(&job.access, job.limits);
    let snapshot = repository.snapshot(&job.snapshot_id).await?;
    let state = (Comparison::new(snapshot.time), source.clone());
    let (mut comparison, _) = repository.visit_entries(&snapshot, state, add).await?;

    while let Some(Entry { path, .. }) = comparison.next_grown() {
        let source = source.clone();
        let name = path.clone();
        let read = move |saved: &mut dyn BufRead| begins_with(&mut source.dir().open_file(name)?, saved);
        if !repository.read_file(&snapshot, &path, read).await? {
            comparison.note(Difference::Rewritten, &path);
        }
    }

    let early_entries = blocking("read", &job.path, move || count_before(source.dir(), snapshot.time)).await?;
    Ok(comparison.verdict(early_entries).map_or(JobState::Done, |how| JobState::Differs { how }))
}

fn add((comparison, source): &mut (Comparison, Arc<Source>), saved: Entry) -> io::Result<()> {
    let found = match metadata(source.dir(), &saved.path) {
        Ok(meta) => inode_of(&meta),
        // No link is followed, so a link in place of a parent is no directory either.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
        Err(error) => return Err(error),
    };
    comparison.add(saved, found);
    Ok(())
}

fn metadata(dir: &Dir, path: &Path) -> io::Result<Metadata> {
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) => dir.enter(parent)?.pin(name)?.metadata(),
        None => dir.as_file().metadata(),
    }
}

/// Returns `None` for sockets, pipes and devices, which hold no data.
fn inode_of(meta: &Metadata) -> Option<Inode> {
    let (kind, bytes) = match meta.file_type() {
        kind if kind.is_file() => (EntryKind::File, meta.len()),
        kind if kind.is_dir() => (EntryKind::Directory, 0),
        kind if kind.is_symlink() => (EntryKind::Link, 0),
        _ => return None,
    };
    let modified = Timestamp::from_nanos(i128::from(meta.mtime()) * 1_000_000_000 + i128::from(meta.mtime_nsec()));
    Some(Inode { kind, bytes, modified })
}

fn begins_with(file: &mut dyn Read, start: &mut dyn BufRead) -> io::Result<bool> {
    let mut found = Vec::new();
    loop {
        let expected = start.fill_buf()?;
        let len = expected.len();
        if len == 0 {
            return Ok(true);
        }

        found.clear();
        (&mut *file).take(len as u64).read_to_end(&mut found)?;
        if found != expected {
            return Ok(false);
        }
        start.consume(len);
    }
}

/// Counts the entries that were last written before `time`, without the content of mounted file systems.
fn count_before(dir: &Dir, time: Timestamp) -> io::Result<u64> {
    let is_early = |meta: &Metadata| inode_of(meta).is_some_and(|inode| inode.modified < time);
    let top = dir.as_file().metadata()?;
    let mut count = u64::from(is_early(&top));
    dir.walk(&mut |_, entry| {
        let meta = entry.metadata()?;
        count += u64::from(is_early(&meta));
        Ok(if meta.is_dir() && meta.dev() == top.dev() { Visit::Descend } else { Visit::Done })
    })?;
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_to_begin_with_every_byte_of_the_backup() {
        let begins = |file: &str| {
            begins_with(&mut file.as_bytes(), &mut io::BufReader::with_capacity(2, &b"12345"[..])).unwrap()
        };
        assert_eq!(["123456", "12345", "1234", "1234x6"].map(begins), [true, true, false, false]);
    }
}
