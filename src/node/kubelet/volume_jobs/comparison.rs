//! Decides from their entries whether a directory has all that a backup has. Pure.
//!
//! A later time proves nothing: a copy without times has one, and so has an old image to which something has written.
//! So a directory passes only if it is the backup with additions, which are new entries and appended bytes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skiff_base::text::abbreviate;
use skiff_object::Timestamp;
use skiff_restic::{Entry, EntryKind};

/// Reading a file of the backup takes a restic process. More files that have grown count as rewritten.
const GROWN_MAX: usize = 32;
const PATH_BYTES_MAX: usize = 60;

/// What the directory has at the path of an [`Entry`].
#[derive(Clone, Copy)]
pub struct Inode {
    pub kind: EntryKind,
    pub bytes: u64,
    pub modified: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    Missing,
    Shorter,
    Older,
    /// The time is later. The application may have written the entry, and so may a copy of an older state.
    Rewritten,
}

pub struct Comparison {
    backup_time: Timestamp,
    entries: u64,
    /// The number of entries with each difference, and the path of the first.
    differences: BTreeMap<Difference, (u64, PathBuf)>,
    grown: Vec<Entry>,
    /// So many of the backup's entries are in the directory with a time before the backup.
    early_entries: u64,
}

impl Comparison {
    pub fn new(backup_time: Timestamp) -> Self {
        Self { backup_time, entries: 0, differences: BTreeMap::new(), grown: Vec::new(), early_entries: 0 }
    }

    pub fn add(&mut self, saved: Entry, found: Option<Inode>) {
        self.entries += 1;
        self.early_entries += u64::from(found.is_some_and(|found| found.modified < self.backup_time));
        let Some(found) = found.filter(|found| found.kind == saved.kind) else {
            return self.note(Difference::Missing, &saved.path);
        };

        // A copy with `tar` keeps only whole seconds.
        let is_as_old = [saved.modified, Timestamp::from_secs(saved.modified.as_secs())].contains(&found.modified);
        // Such an entry has no content that a later write could have replaced.
        let is_blank = saved.bytes == 0 && saved.kind != EntryKind::Link;

        if found.bytes < saved.bytes {
            self.note(Difference::Shorter, &saved.path);
        } else if found.modified < saved.modified && !is_as_old {
            self.note(Difference::Older, &saved.path);
        } else if is_blank || (found.bytes == saved.bytes && is_as_old) {
            // It has all that the backup has.
        } else if found.bytes > saved.bytes && self.grown.len() < GROWN_MAX {
            self.grown.push(saved);
        } else {
            self.note(Difference::Rewritten, &saved.path);
        }
    }

    pub fn note(&mut self, difference: Difference, path: &Path) {
        self.differences.entry(difference).or_insert_with(|| (0, path.to_owned())).0 += 1;
    }

    /// The next file that has to begin with the backup's bytes. After a difference, reading more would change nothing.
    pub fn next_grown(&mut self) -> Option<Entry> {
        self.grown.pop().filter(|_| self.differences.is_empty())
    }

    /// Says how the directory differs, or returns `None` if it has all that the backup has.
    ///
    /// In all, the directory has `early_entries` with a time before the backup. Those of them that the backup lacks had
    /// been deleted by then.
    pub fn verdict(&self, early_entries: u64) -> Option<String> {
        let describe = |(difference, (count, first)): (&Difference, &(u64, PathBuf))| {
            let state = match difference {
                Difference::Missing => "missing",
                Difference::Shorter => "shorter",
                Difference::Older => "older",
                Difference::Rewritten => "written later",
            };
            format!("{count} {state} (/{})", abbreviate(&first.to_string_lossy(), PATH_BYTES_MAX).escape_debug())
        };
        let mut parts: Vec<String> = self.differences.iter().map(describe).collect();

        let leftovers = early_entries.saturating_sub(self.early_entries);
        parts.extend((leftovers > 0).then(|| format!("{leftovers} more from before the backup")));
        (!parts.is_empty())
            .then(|| format!("of the backup's {} files and folders, it has {}", self.entries, parts.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i128 = 1_000_000_000;

    /// The backup is of second 9, and has 10 bytes that were written just after second 5.
    fn compare(kind: EntryKind, found: Option<(u64, i128)>, early_entries: u64) -> String {
        let bytes = if kind == EntryKind::File { 10 } else { 0 };
        let saved = Entry { path: "a".into(), kind, bytes, modified: Timestamp::from_nanos(5 * SECOND + 1) };
        let mut comparison = Comparison::new(Timestamp::from_secs(9));
        comparison
            .add(saved, found.map(|(bytes, nanos)| Inode { kind, bytes, modified: Timestamp::from_nanos(nanos) }));

        if comparison.next_grown().is_some() {
            return "read".into();
        }
        let verdict = comparison.verdict(early_entries).unwrap_or_default();
        verdict.trim_start_matches("of the backup's 1 files and folders, it has ").to_owned()
    }

    #[test]
    fn a_file_passes_if_it_is_unchanged_and_is_read_if_it_has_grown() {
        assert_eq!(compare(EntryKind::File, Some((10, 5 * SECOND + 1)), 1), "");
        assert_eq!(compare(EntryKind::File, Some((10, 5 * SECOND)), 1), "");
        assert_eq!(compare(EntryKind::File, Some((11, 20 * SECOND)), 0), "read");
    }

    #[test]
    fn a_later_time_makes_up_for_nothing() {
        assert_eq!(compare(EntryKind::File, None, 0), "1 missing (/a)");
        assert_eq!(compare(EntryKind::File, Some((9, 20 * SECOND)), 0), "1 shorter (/a)");
        assert_eq!(compare(EntryKind::File, Some((10, 20 * SECOND)), 0), "1 written later (/a)");
        assert_eq!(compare(EntryKind::Link, Some((0, 20 * SECOND)), 0), "1 written later (/a)");
    }

    #[test]
    fn an_old_image_has_older_entries_or_those_that_were_deleted_before_the_backup() {
        assert_eq!(compare(EntryKind::File, Some((11, 4 * SECOND)), 1), "1 older (/a)");
        assert_eq!(compare(EntryKind::Directory, Some((0, 4 * SECOND)), 1), "1 older (/a)");
        assert_eq!(compare(EntryKind::Directory, Some((0, 20 * SECOND)), 0), "");
        assert_eq!(compare(EntryKind::Directory, Some((0, 20 * SECOND)), 2), "2 more from before the backup");
    }
}
