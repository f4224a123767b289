//! The snapshots that this server has saved in this incarnation of its cluster. No other snapshot is ever deleted.
//!
//! Directory and bucket may be shared with other servers, with other clusters and with copies of this one, all with the
//! same node name. So a snapshot gets a name that nobody else chooses, and is listed here before it is written.
//!
//! ```text
//! INCARNATION
//! PREFIX FILE       one line for each snapshot, in the order in which they were saved
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::name::Name;
use skiff_base::error::ErrorChain;
use skiff_base::fs::{self, FileError};

/// Beyond this, the oldest snapshots are forgotten, and so kept.
const ENTRIES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub struct Ledger {
    incarnation: String,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    prefix: String,
    file: String,
}

/// Where a snapshot lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The server's directory of snapshots.
    Folder,
    /// The bucket, or the directory of volume backups.
    Destination,
}

impl Ledger {
    /// `base` is [`crate::Config::ledger`]. Without the file, the ledger is empty.
    pub fn read(base: &Path) -> Result<Self, FileError> {
        let text = fs::read_if_exists(&path(base))?.unwrap_or_default();
        let mut lines = text.lines();
        let incarnation = lines.next().unwrap_or_default().to_owned();
        let entries = lines.filter_map(|line| line.split_once(' '));
        let entries = entries.map(|(prefix, file)| Entry { prefix: prefix.to_owned(), file: file.to_owned() });
        Ok(Self { incarnation, entries: entries.collect() })
    }

    /// For a restore, after which the snapshots of the data directory are those of an ancestor.
    pub fn discard(base: &Path) -> Result<(), FileError> {
        fs::remove_if_exists(&path(base))
    }

    /// Whether the file of this name in `place` is this server's own.
    pub fn owns(&self, file: &str, place: Place) -> bool {
        // Under a name without a tag, the destination may have what another server saved in the same second.
        let is_certain = place == Place::Folder || Name::parse(file).is_some_and(|name| name.is_unique());
        is_certain && self.entries.iter().any(|entry| entry.file == file)
    }

    /// The own ones among the files `there` with this prefix, except for the `keep` that were saved last. An empty prefix
    /// selects all.
    pub fn beyond_newest(&self, there: &[String], place: Place, prefix: &str, keep: usize) -> Vec<String> {
        let start = if prefix.is_empty() { String::new() } else { format!("{prefix}-") };
        let files = self.entries.iter().map(|entry| &entry.file).filter(|file| file.starts_with(&start));
        let mut own: Vec<String> =
            files.filter(|file| there.contains(file) && self.owns(file, place)).cloned().collect();
        own.truncate(own.len().saturating_sub(keep));
        own
    }

    pub(crate) fn new(incarnation: &str) -> Self {
        Self { incarnation: incarnation.to_owned(), entries: Vec::new() }
    }

    pub(crate) fn is_of(&self, incarnation: &str) -> bool {
        self.incarnation == incarnation
    }

    /// The snapshots with exactly this prefix, the oldest first.
    pub(crate) fn series<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> {
        self.entries.iter().filter(move |entry| entry.prefix == prefix).map(|entry| &entry.file)
    }

    pub(crate) fn add(&mut self, prefix: &str, file: String) {
        if self.entries.len() >= ENTRIES_MAX {
            self.entries.remove(0);
        }
        self.entries.push(Entry { prefix: prefix.to_owned(), file });
    }

    /// Forgets the snapshots with this prefix for which `is_gone` holds.
    pub(crate) fn forget(&mut self, prefix: &str, is_gone: impl Fn(&String) -> bool) {
        self.entries.retain(|entry| entry.prefix != prefix || !is_gone(&entry.file));
    }

    /// A full disk must not stop snapshots to another one. The next write includes what this one could not store.
    pub(crate) fn write(&self, base: &Path) {
        let lines: String = self.entries.iter().map(|entry| format!("{} {}\n", entry.prefix, entry.file)).collect();
        let text = format!("{}\n{lines}", self.incarnation);
        if let Err(error) = fs::write_atomic(&path(base), text.as_bytes(), 0o600) {
            tracing::warn!(error = %ErrorChain(&error), "cannot record this server's snapshots");
        }
    }
}

/// The names that earlier versions listed in `base`. They include those of other clusters with the same node name.
pub(crate) fn former_names(base: &Path) -> BTreeSet<String> {
    // Without the file, nothing of a former node name is adopted.
    let text = fs::read_if_exists(base).ok().flatten().unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Not `base` itself, which an earlier version would read and replace after a rollback.
fn path(base: &Path) -> PathBuf {
    base.with_extension("v2")
}
