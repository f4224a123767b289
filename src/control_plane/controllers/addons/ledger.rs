//! The objects that this server has applied from its folder: the only ones that it may delete.
//!
//! The ledger is a file in the data directory, and not part of the cluster's state. A restored snapshot or a
//! reinstalled server therefore finds Addons without files, but no proof that anybody removed those files.
//!
//! A hidden marker file ties the ledger to one manifests folder. A folder without it has been replaced, or is a mount
//! point with nothing mounted, and what it lacks has not been removed from it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use skiff_base::error::ErrorChain;
use skiff_base::fs::{self, FileError};
use skiff_base::rand::{self, Rand};

use super::ending::{Version, Wholeness};
use super::files::{FileState, Files};
use super::object_id::ObjectId;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Ledger {
    /// Identifies the data directory in Addons. Node names change, and are used again.
    pub id: String,
    /// The content of the marker file.
    pub marker: String,
    /// The subfolders that were mount points in the last scan.
    mounts: BTreeSet<String>,
    /// Each file is compared with its last version that looked whole.
    #[serde(default)]
    versions: BTreeMap<String, Version>,
    #[serde(with = "pairs")]
    pub objects: BTreeMap<ObjectId, Applied>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Applied {
    /// The file that declared the object last.
    pub source: String,
    pub uid: String,
    pub is_packaged: bool,
}

impl Ledger {
    /// Blocks. Starts anew if the file is missing or damaged, which at worst keeps objects.
    pub fn load(path: &Path, rand: &dyn Rand) -> Self {
        let path_text = path.display();
        match fs::read_if_exists(path).map(|text| text.map(|text| serde_json::from_str(&text))) {
            Ok(Some(Ok(ledger))) => return ledger,
            Ok(Some(Err(error))) => tracing::warn!(%error, "{path_text} is damaged; replacing it"),
            Ok(None) => (),
            Err(error) => tracing::warn!(error = %ErrorChain(&error), "replacing {path_text}"),
        }
        Self {
            id: random_id(rand),
            marker: random_id(rand),
            mounts: BTreeSet::new(),
            versions: BTreeMap::new(),
            objects: BTreeMap::new(),
        }
    }

    /// Blocks.
    pub fn save(&self, path: &Path) -> Result<(), FileError> {
        let json = serde_json::to_vec(self).expect("a ledger has only strings as keys");
        fs::write_atomic(path, &json, 0o600)
    }

    /// The name contains the ID because servers may share a folder.
    pub(crate) fn marker_name(&self) -> String {
        format!(".skiff-{}", self.id)
    }

    /// Whether the scanned folder is another one than the objects were applied from.
    pub(crate) fn is_folder_replaced(&self, files: &Files) -> bool {
        files.folder.is_listed() && files.folder.marker.as_ref() != Some(&self.marker)
    }

    /// Follows objects that moved to another file, and forgets those whose absence proves nothing.
    ///
    /// Returns the known files that somebody has removed.
    pub fn follow(&mut self, files: &Files) -> Vec<String> {
        if !files.folder.is_listed() {
            return Vec::new();
        }
        let is_folder_replaced = self.is_folder_replaced(files);
        let mounts_before = std::mem::replace(&mut self.mounts, files.folder.mounts.clone());
        let unmounted: Vec<&String> = mounts_before.difference(&files.folder.mounts).collect();
        let has_other_folder =
            |source: &str| is_folder_replaced || unmounted.iter().any(|mount| Path::new(source).starts_with(mount));

        self.objects.retain(|id, applied| {
            let is_replaced = has_other_folder(&applied.source);
            let proves_removal = match files.state(&applied.source) {
                FileState::Valid(manifest) if manifest.digests.contains_key(id) => return true,
                FileState::Invalid { .. } | FileState::Unreadable(_) | FileState::Skipped(_) => return !is_replaced,
                // If the object came from a user's file of that name, it was skiff that overwrote or removed the file.
                FileState::Valid(manifest) if manifest.is_packaged => applied.is_packaged,
                FileState::Disabled => applied.is_packaged,
                FileState::Valid(_) | FileState::Removed => true,
                FileState::FolderMissing => false,
            };

            let Some((source, manifest)) = files.valid().find(|(_, manifest)| manifest.digests.contains_key(id)) else {
                return proves_removal && !is_replaced;
            };
            applied.source = source.clone();
            applied.is_packaged = manifest.is_packaged;
            true
        });

        let is_removed =
            |source: &&String| matches!(files.state(source), FileState::Removed) && !has_other_folder(source);
        let removed = self.versions.keys().filter(is_removed).cloned().collect();

        // A version outlasts its file as long as the file's objects do, since a copy may begin with a removal.
        let sources: BTreeSet<&String> = self.objects.values().map(|applied| &applied.source).collect();
        self.versions.retain(|source, _| sources.contains(source) || files.folder.files.contains_key(source));
        for (source, manifest) in files.valid() {
            // The doubt ends with the last object that it protects.
            let is_lost =
                |(id, applied): (&ObjectId, &Applied)| applied.source == *source && !manifest.digests.contains_key(id);
            if !manifest.is_doubtful || !self.objects.iter().any(is_lost) {
                self.versions.insert(source.clone(), manifest.version.clone());
            }
        }
        removed
    }

    pub(crate) fn wholeness(&self, source: &str, version: &Version) -> Wholeness {
        let before = self.versions.get(source);
        // Releases up to 0.4 have applied files without noting their versions.
        if before.is_none() && self.objects.values().any(|applied| applied.source == source) {
            return Wholeness::Whole;
        }
        version.compare(before)
    }

    /// Whether objects were applied from files below this subfolder.
    pub(crate) fn has_sources_in(&self, folder: &str) -> bool {
        self.objects.values().any(|applied| Path::new(&applied.source).starts_with(folder))
    }

    /// The objects of each file.
    pub(crate) fn by_source(&self) -> BTreeMap<&str, Vec<&ObjectId>> {
        let mut sources: BTreeMap<&str, Vec<&ObjectId>> = BTreeMap::new();
        for (id, applied) in &self.objects {
            sources.entry(&applied.source).or_default().push(id);
        }
        sources
    }
}

pub(super) fn random_id(rand: &dyn Rand) -> String {
    rand::name_suffix(rand, 8)
}

/// A map as a list of pairs, because the keys of JSON objects are strings.
mod pairs {
    use serde::{Deserializer, Serializer};

    use super::{Applied, BTreeMap, Deserialize, ObjectId};

    pub(super) fn serialize<S: Serializer>(map: &BTreeMap<ObjectId, Applied>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<ObjectId, Applied>, D::Error> {
        Ok(Vec::<(ObjectId, Applied)>::deserialize(from)?.into_iter().collect())
    }
}
