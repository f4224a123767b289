//! The snapshots that this server has saved. Retention counts these, and no others.
//!
//! Directory and bucket may be shared with other servers, with other clusters and with copies of this one, all with the
//! same node name. So a snapshot gets a name that nobody else chooses, and is listed here before it is written.
//!
//! ```text
//! INCARNATION
//! PREFIX FILE [inherited]    one line for each snapshot, in the order in which they were saved
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::lineage::Lineage;
use crate::name::Name;
use skiff_base::error::ErrorChain;
use skiff_base::fs::{self, FileError};

/// Beyond this, the oldest snapshots are forgotten, and so kept.
const ENTRIES_MAX: usize = 10_000;
const INHERITED: &str = " inherited";

#[derive(Clone, Debug, Default)]
pub struct Ledger {
    incarnation: String,
    entries: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    prefix: String,
    file: String,
    /// An ancestor has saved it. This disk may be a clone, so only the copy on it is this server's.
    is_inherited: bool,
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
        let entries = entries.map(|(prefix, rest)| Entry {
            prefix: prefix.to_owned(),
            file: rest.trim_end_matches(INHERITED).to_owned(),
            is_inherited: rest.ends_with(INHERITED),
        });
        Ok(Self { incarnation, entries: entries.collect() })
    }

    /// Whether the file of this name in `place` is this server's own.
    pub fn owns(&self, file: &str, place: Place) -> bool {
        // Under a name without a tag, the destination may have what another server saved in the same second.
        let is_certain = place == Place::Folder || Name::parse(file).is_some_and(|name| name.is_unique());
        let mut entries = self.entries.iter().filter(|entry| place == Place::Folder || !entry.is_inherited);
        is_certain && entries.any(|entry| entry.file == file)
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

    /// The ledger of the incarnation of `lineage`. It inherits the snapshots of an ancestor, but not of another cluster.
    #[must_use]
    pub fn continued_by(mut self, lineage: &Lineage) -> Self {
        if self.is_of(&lineage.incarnation) {
            return self;
        }
        if !lineage.ancestors.contains_key(&self.incarnation) {
            self.entries.clear();
        }
        self.entries.iter_mut().for_each(|entry| entry.is_inherited = true);
        Self { entries: self.entries, ..Self::new(&lineage.incarnation) }
    }

    /// Gives up the inherited snapshots, since the ancestor may still use their folder.
    pub(crate) fn forget_inherited(&mut self) {
        self.entries.retain(|entry| !entry.is_inherited);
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
        self.entries.push(Entry { prefix: prefix.to_owned(), file, is_inherited: false });
    }

    /// Forgets the snapshots with this prefix for which `is_gone` holds.
    pub(crate) fn forget(&mut self, prefix: &str, is_gone: impl Fn(&String) -> bool) {
        self.entries.retain(|entry| entry.prefix != prefix || !is_gone(&entry.file));
    }

    /// A full disk must not stop snapshots to another one. The next write includes what this one could not store.
    pub(crate) fn write(&self, base: &Path) {
        let mut text = format!("{}\n", self.incarnation);
        for Entry { prefix, file, is_inherited } in &self.entries {
            text += &format!("{prefix} {file}{}\n", if *is_inherited { INHERITED } else { "" });
        }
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

/// Not `base` itself, which has the [`former_names`].
fn path(base: &Path) -> PathBuf {
    base.with_extension("v2")
}
