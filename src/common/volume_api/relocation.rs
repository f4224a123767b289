//! What a PersistentVolume records of its moves and restores. Tenants cannot write it, unlike the status of a request.

use serde::{Deserialize, Serialize};

use super::backups::{Consistency, RepositoryId};
use skiff_client::volumes::local::BASE_END;
use skiff_object::{Key, Meta, Timestamp};

/// Annotation of a PersistentVolume, a JSON list of [`Record`]s, and the finalizer that it has meanwhile.
pub const RECORDS: &str = "volume.skiff.io/relocations";
/// Annotation of a PersistentVolume: a JSON list of `NODE:PATH`, the copies that skiff neither uses nor erases.
pub const KEPT: &str = "volume.skiff.io/kept-directories";
/// Annotation of a PersistentVolume whose data was lost once: a JSON list of `NODE:PATH`, the directories that it has
/// left since. Only these may expire, because an earlier one may be newer than the backup that was restored.
pub const EXPIRING: &str = "volume.skiff.io/expiring-directories";
/// Annotation of a move from a backup: if the target has the volume's directory, as on a disk that has survived its
/// machine, the volume gets that directory instead.
pub const PREFERS_DIRECTORY: &str = "volume.skiff.io/prefers-surviving-directory";

/// Annotation of a move with [`PREFERS_DIRECTORY`]: a person has chosen the directory, so it is not compared.
pub const KEEPS_DIRECTORY: &str = "volume.skiff.io/keeps-surviving-directory";
/// With this annotation, whatever its value, a restore with `onlyIfMissing` fails if the directory exists but may lack
/// something that the newest backup has. The commands of the previous release use the same name.
pub const EXPECTS_CURRENT: &str = "volume.skiff.io/directory-last-change";

/// One move or restore, until nothing is left to clean up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// Of the fence and the job, and part of the new directory's name.
    pub id: String,
    pub request: Key,
    pub request_uid: String,
    pub stage: Stage,
    /// When it has entered the stage.
    pub since: Timestamp,
    pub start_time: Timestamp,
    pub source: Place,
    pub target: Place,
    /// `None` copies the live volume, or takes the surviving directory of a lost source.
    pub backup: Option<Backup>,
    /// The volume's size at the start.
    pub bytes: u64,
    /// The PersistentVolumes that have to reach the target with this one, since pods use them together.
    pub companions: Vec<String>,
    /// The longest grace period of the pods that are stopped.
    pub grace_seconds: u64,
    /// The source node was gone or out of service at the start.
    pub is_source_lost: bool,
    /// The source node had no directory at the start.
    pub is_source_missing: bool,
    /// The new directory is complete, and has its name.
    pub is_filled: bool,
    pub may_be_fenced: bool,
    /// The old directory is not erased after the switch.
    pub keeps_old: bool,
    /// A complete new directory is not erased after a failure.
    pub keeps_new: bool,
    /// Nothing is left to do for the old directory after the switch, or for the new one after a failure.
    pub is_discarded: bool,
    /// The directory that was kept, as `NODE:PATH`.
    pub kept: String,
    /// Why it is undone. In the other stages, what the new directory lacks.
    pub failure: String,
}

/// In their order. Each one before the switch can also lead to `Undoing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    Copying,
    /// Waits for disruption budgets and companions, while pods run.
    Copied,
    /// The volume is held from here until the switch. Leads back to `Copied` if no pod may be stopped.
    Stopping,
    /// The old directory is fenced.
    Finishing,
    /// Waits for the last passes of the companions.
    Finished,
    Switched,
    /// Is written before anything is undone, so that a deposed leader cannot switch any more.
    Undoing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub node: String,
    /// With its base marked.
    pub path: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    pub name: String,
    pub repository: RepositoryId,
    pub snapshot_id: String,
    pub start_time: Timestamp,
    pub bytes: u64,
    pub consistency: Option<Consistency>,
}

impl Stage {
    /// Whether it is before the switch, and has not failed. A volume has at most one such record.
    pub fn is_active(self) -> bool {
        self < Self::Switched
    }

    pub fn holds_volume(self) -> bool {
        self.is_active() && self >= Self::Stopping
    }
}

impl Place {
    /// The path as a PersistentVolume has it.
    pub fn plain_path(&self) -> String {
        self.path.replace(BASE_END, "/")
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.node, self.plain_path())
    }
}

/// The oldest first.
pub fn records(volume: &Meta) -> Result<Vec<Record>, serde_json::Error> {
    volume.annotation(RECORDS).map_or(Ok(Vec::new()), serde_json::from_str)
}

/// The entries of [`KEPT`]. They only inform, so a damaged annotation has none.
pub fn kept_directories(volume: &Meta) -> Vec<String> {
    volume.annotation(KEPT).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// The entries of [`EXPIRING`], or `None` if the volume's data was never lost. A damaged annotation lets nothing expire.
pub fn expiring_directories(volume: &Meta) -> Option<Vec<String>> {
    volume.annotation(EXPIRING).map(|text| serde_json::from_str(text).unwrap_or_default())
}
