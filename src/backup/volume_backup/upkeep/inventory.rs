//! The files that a repository had when it was last known to be in order.
//!
//! restic only adds files, unless it prunes. So a listing shows without a download that a file was lost or overwritten,
//! and what a failed backup has left. The inventory lies with the leader's cache, and its loss costs one examination.

use std::collections::HashMap;
use std::path::PathBuf;

use super::Upkeep;
use crate::repository::RepositoryError;
use skiff_backup::repositories::files::{File, Folder};
use skiff_base::error::ErrorChain;
use skiff_base::fs;
use skiff_base::service::Scope;

/// Maps the start of each file's name to one number that is made of its stamp and its size.
#[derive(Debug, PartialEq, Eq)]
struct Inventory(HashMap<u64, u64>);

/// The snapshots, index files and packs of a repository, compared with its inventory.
#[derive(Debug, Default)]
pub struct Survey {
    pub files: Vec<File>,
    pub has_inventory: bool,
    pub added: Vec<File>,
    /// These files were written again, which need not have changed their content.
    pub touched: Vec<File>,
    /// Whether an index file or a pack is gone. A snapshot that is gone harms no other.
    pub has_lost_files: bool,
}

/// Marks the keys of snapshots.
const SNAPSHOT_BIT: u64 = 1;

impl Inventory {
    fn of(files: &[File]) -> Self {
        Self(files.iter().map(|file| (key(file), value(file))).collect())
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (numbers, rest) = bytes.as_chunks::<8>();
        let (count, entries) = numbers.split_first()?;
        let (entries, _) = entries.as_chunks::<2>();
        let is_whole = rest.is_empty() && u64::from_le_bytes(*count) == entries.len() as u64;
        let entries = entries.iter().map(|[key, value]| (u64::from_le_bytes(*key), u64::from_le_bytes(*value)));
        is_whole.then(|| Self(entries.collect()))
    }

    fn bytes(&self) -> Vec<u8> {
        let numbers = self.0.iter().flat_map(|(key, value)| [*key, *value]);
        std::iter::once(self.0.len() as u64).chain(numbers).flat_map(u64::to_le_bytes).collect()
    }
}

impl Survey {
    fn of(files: Vec<File>, inventory: Option<Inventory>) -> Self {
        let mut survey = Self { has_inventory: inventory.is_some(), ..Self::default() };
        let mut unseen = inventory.map_or_else(HashMap::new, |inventory| inventory.0);
        for file in &files {
            match unseen.remove(&key(file)) {
                None => survey.added.push(file.clone()),
                Some(known) if known != value(file) => survey.touched.push(file.clone()),
                Some(_) => (),
            }
        }
        Self { has_lost_files: unseen.keys().any(|key| key & SNAPSHOT_BIT == 0), files, ..survey }
    }

    pub(crate) fn has_losses(&self) -> bool {
        self.has_lost_files || !self.touched.is_empty()
    }

    pub fn has(&self, folder: Folder) -> bool {
        self.files.iter().any(|file| file.folder == folder)
    }
}

impl Upkeep<'_> {
    pub(super) async fn survey(&self) -> Result<Survey, RepositoryError> {
        let files = self.files().content().await?;
        let path = self.inventory_path();
        Ok(Scope::blocking(move || {
            let inventory = std::fs::read(path).ok().and_then(|bytes| Inventory::parse(&bytes));
            Survey::of(files, inventory)
        })
        .await)
    }

    /// A full disk of the leader must not stop backups, so a failure is only logged.
    pub(super) async fn save_inventory(&self, files: &[File]) {
        let inventory = Inventory::of(files);
        let folder = self.repository.cache_folder();
        let path = self.inventory_path();
        let saved = Scope::blocking(move || {
            if std::fs::read(&path).is_ok_and(|bytes| Inventory::parse(&bytes).as_ref() == Some(&inventory)) {
                return Ok(());
            }
            fs::private_dir(&folder)?;
            fs::write_atomic(&path, &inventory.bytes(), 0o600)
        });
        if let Err(error) = saved.await {
            tracing::warn!(error = %ErrorChain(&error), "cannot save the inventory of a repository");
        }
    }

    fn inventory_path(&self) -> PathBuf {
        let id = self.repository.id.to_string();
        // The name of the claim could make it too long.
        let end = id.rsplit('_').next().unwrap_or_default();
        self.repository.cache_folder().join(format!("inventory-{end}"))
    }
}

pub fn total_bytes<'a>(files: impl IntoIterator<Item = &'a File>) -> u64 {
    files.into_iter().map(|file| file.bytes).sum()
}

fn key(file: &File) -> u64 {
    // A listing has only names of 64 hexadecimal digits.
    let start = file.name.get(..15).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0);
    (start << 1) | if file.folder == Folder::Snapshots { SNAPSHOT_BIT } else { 0 }
}

fn value(file: &File) -> u64 {
    file.stamp ^ file.bytes.rotate_left(32)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Each word is `d`ata, `i`ndex or `s`napshot, a digit for the name, and a digit for the stamp.
    fn files(words: &str) -> Vec<File> {
        let file = |word: &str| {
            let folder = match &word[..1] {
                "d" => Folder::Data,
                "i" => Folder::Index,
                _ => Folder::Snapshots,
            };
            File { folder, name: word[1..2].repeat(64), bytes: 40 << 20, stamp: word[2..].parse().unwrap() }
        };
        words.split_whitespace().map(file).collect()
    }

    pub fn survey(inventory: Option<&str>, now: &str) -> Survey {
        let stored = inventory.map(|words| Inventory::of(&files(words)).bytes());
        Survey::of(files(now), stored.and_then(|bytes| Inventory::parse(&bytes)))
    }

    #[test]
    fn new_files_and_forgotten_snapshots_are_no_loss() {
        let has_losses = |now: &str| survey(Some("d10 i20 s30"), now).has_losses();
        assert!(!has_losses("d10 i20 d40 i50 s60"));
        assert!(has_losses("i20 s30") && has_losses("d10 s30"));
        assert!(has_losses("d11 i20 s30") && has_losses("d10 i20 s31"));
    }

    #[test]
    fn an_inventory_that_is_cut_short_or_zeroed_is_none() {
        let bytes = Inventory::of(&files("d10 i20")).bytes();
        assert_eq!(Inventory::parse(&bytes[..24]), None);
        assert_eq!(Inventory::parse(&vec![0; bytes.len()]), None);
    }
}
