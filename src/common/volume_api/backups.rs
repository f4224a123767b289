//! The API of volume backups, restores and moves: `volume.skiff.io`. See `docs/development/design/volume-backups.md`.
//!
//! A tenant may be able to write the status of its objects. So nothing in one is trusted beyond its own namespace.

use std::fmt;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use skiff_base::duration::parse_setting;
use skiff_object::{Kind, Meta, ObjectRef, Timestamp};

pub const GROUP: &str = "volume.skiff.io";
pub static VOLUME_BACKUP: Kind = Kind::fixed(GROUP, "v1", "VolumeBackup", "volumebackups", true);
pub static VOLUME_RESTORE: Kind = Kind::fixed(GROUP, "v1", "VolumeRestore", "volumerestores", true);
pub static VOLUME_MOVE: Kind = Kind::fixed(GROUP, "v1", "VolumeMove", "volumemoves", true);

/// Annotation of a claim: a cron expression, or `never`.
pub const SCHEDULE: &str = "volume.skiff.io/backup-schedule";
/// Annotation of a claim, in the syntax of `--volume-backup-retention`.
pub const RETENTION: &str = "volume.skiff.io/backup-retention";
/// Annotation of a claim: the longest time that its pods may be frozen. `0s` never freezes them.
pub const FREEZE_TIMEOUT: &str = "volume.skiff.io/freeze-timeout";
pub const FREEZE_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Annotation of a StorageClass: `true` restores the volumes of a node that is out of service on another one.
pub const FAILOVER: &str = "volume.skiff.io/restore-when-out-of-service";
/// Annotation of a PersistentVolume, whose value is the key of the move or restore for which no pod may use it.
pub const HELD: &str = "volume.skiff.io/held-by";
/// Annotation of a PersistentVolume: its [`BackupState`].
pub const BACKUP_STATE: &str = "volume.skiff.io/backup-state";

const GENERATION: &str = ".key-";

/// The restic repository of one claim. As text, `CLUSTER/NAMESPACE/CLAIM_UID`, which is safe in paths and URLs.
///
/// After a rotation of the token, the claim's backups go to a further repository, `CLAIM_UID.key-GENERATION`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RepositoryId {
    cluster: String,
    namespace: String,
    claim: String,
    claim_uid: String,
    /// The result is empty for the claim's first repository.
    generation: String,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not of the form CLUSTER/NAMESPACE/CLAIM_UID")]
pub struct InvalidRepositoryId(String);

/// The spec and status of one of the three kinds.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Parts<Spec, Status> {
    pub spec: Spec,
    pub status: Status,
}

pub type VolumeBackup = Parts<BackupSpec, BackupStatus>;
pub type VolumeRestore = Parts<RestoreSpec, RelocationStatus>;
pub type VolumeMove = Parts<MoveSpec, RelocationStatus>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupSpec {
    pub claim_name: String,
    /// Erases the backup's data, and then the object. Deleting the object erases nothing.
    pub forget: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupPhase {
    #[default]
    Pending,
    Running,
    Completed,
    Failed,
}

/// What a backup guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// No pod wrote to the volume.
    Unused,
    /// The commands of its pods ran before and after.
    Hooks,
    /// All files are of one moment, as after a power cut.
    Frozen,
    /// Files were read while pods could write them.
    Live,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    pub phase: BackupPhase,
    /// Why it waits or has failed, or why it has a weaker guarantee than it should.
    pub message: String,
    pub node_name: String,
    pub repository: Option<RepositoryId>,
    /// restic's ID of the snapshot.
    pub snapshot_id: String,
    pub consistency: Option<Consistency>,
    /// The data is at least as new as this.
    pub start_time: Option<Timestamp>,
    pub completion_time: Option<Timestamp>,
    /// The size of all files; 0 if unknown.
    pub bytes: u64,
    /// What the repository has grown by.
    pub added_bytes: u64,
    pub progress: Option<Progress>,
}

/// Replaces the data of a claim, on the node that has it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreSpec {
    pub claim_name: String,
    /// A VolumeBackup of the same namespace; empty for the newest in the claim's repository.
    pub backup_name: String,
    /// Keeps the replaced directory.
    pub keep_old_data: bool,
    /// Changes nothing if the volume has its directory.
    pub only_if_missing: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MoveSpec {
    pub claim_name: String,
    /// Empty to have one chosen.
    pub node_name: String,
    /// One of the target node's directories for volumes. Empty to have one chosen.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node_path: String,
    /// Takes the data from a backup, since its node is gone or out of service.
    pub from_backup: bool,
    /// As in [`RestoreSpec`].
    pub backup_name: String,
    /// The volume becomes a replicated one, or a local one. With `None`, it stays what it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicated: Option<bool>,
    /// Neither copy of a replicated volume stays on this node.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub away_from: String,
}

/// The phases of a move or restore, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RelocationPhase {
    #[default]
    Pending,
    /// A new directory is being filled, while pods use the old one.
    Copying,
    /// The volume is held, and its pods are ending.
    Stopping,
    /// The last differences are being copied.
    Finishing,
    /// The volume has its new directory, and pods may use it. The old one is being erased.
    CleaningUp,
    Completed,
    /// The volume has its old directory.
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RelocationStatus {
    pub phase: RelocationPhase,
    pub message: String,
    pub source_node_name: String,
    pub target_node_name: String,
    pub backup_name: String,
    /// The start of that backup.
    pub data_time: Option<Timestamp>,
    /// The old directory as `NODE:PATH`, if it is kept.
    pub kept_directory: String,
    pub start_time: Option<Timestamp>,
    pub completion_time: Option<Timestamp>,
    pub progress: Option<Progress>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    pub bytes_done: u64,
    /// 0 while it is unknown.
    pub bytes_total: u64,
}

/// The summary of a volume's backups, for those who report on them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupState {
    /// The start of the newest completed backup.
    pub last_backup_time: Option<Timestamp>,
    pub consistency: Option<Consistency>,
    /// Without another backup until then, one is overdue. `None` without a schedule.
    pub overdue_time: Option<Timestamp>,
    /// Why the last backup has failed, or none can be scheduled.
    pub backup_error: String,
    pub last_check_time: Option<Timestamp>,
    /// What the last check, retention or listing of the repository has found wrong.
    pub repository_error: String,
}

impl RepositoryId {
    /// `cluster` is the UID of the namespace `kube-system`.
    pub fn of(cluster: &str, claim: &ObjectRef) -> Result<Self, InvalidRepositoryId> {
        // With the UID, it has to fit into the 255 bytes of a file name.
        let name: String = claim.key().name().chars().take(200).collect();
        format!("{cluster}/{}/{name}_{}", claim.key().namespace(), claim.meta().uid()).try_into()
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The first 200 characters of the claim's name.
    pub fn claim(&self) -> &str {
        &self.claim
    }

    pub fn claim_uid(&self) -> &str {
        &self.claim_uid
    }

    /// Names the key of the repository. Empty for the claim's first repository.
    pub fn generation(&self) -> &str {
        &self.generation
    }

    /// The claim's first repository, which also stands for all of them.
    #[must_use]
    pub fn first(&self) -> Self {
        Self { generation: String::new(), ..self.clone() }
    }

    /// The claim's repository for the key with this fingerprint.
    #[must_use]
    pub fn with_key(&self, fingerprint: [u8; 4]) -> Self {
        Self { generation: format!("{:08x}", u32::from_be_bytes(fingerprint)), ..self.clone() }
    }
}

impl TryFrom<String> for RepositoryId {
    type Error = InvalidRepositoryId;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let parse = || {
            let (cluster, rest) = text.split_once('/')?;
            let (namespace, rest) = rest.split_once('/')?;
            let (claim, uid) = rest.split_once('_')?;
            let is_plain = [cluster, namespace, claim, uid].into_iter().all(is_plain_name);
            let (uid, generation) = uid.split_once(GENERATION).filter(|(_, it)| !it.is_empty()).unwrap_or((uid, ""));
            is_plain.then(|| Self {
                cluster: cluster.into(),
                namespace: namespace.into(),
                claim: claim.into(),
                claim_uid: uid.into(),
                generation: generation.into(),
            })
        };
        parse().ok_or(InvalidRepositoryId(text))
    }
}

impl From<RepositoryId> for String {
    fn from(id: RepositoryId) -> Self {
        id.to_string()
    }
}

impl fmt::Display for RepositoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}_{}", self.cluster, self.namespace, self.claim, self.claim_uid)?;
        if self.generation.is_empty() { Ok(()) } else { write!(f, "{GENERATION}{}", self.generation) }
    }
}

impl<Spec: DeserializeOwned + Default, Status: DeserializeOwned + Default> Parts<Spec, Status> {
    pub fn read(object: &ObjectRef) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(&object.bytes())
    }
}

impl BackupState {
    pub fn of(volume: &Meta) -> Option<Self> {
        serde_json::from_str(volume.annotation(BACKUP_STATE)?).ok()
    }
}

fn is_plain_name(name: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    name.starts_with(is_alphanumeric) && name.chars().all(|c| is_alphanumeric(c) || c == '-' || c == '.')
}

/// Reads a value of [`FREEZE_TIMEOUT`] as whole seconds. Returns `None` if it is invalid.
pub fn freeze_timeout_seconds(text: &str) -> Option<u32> {
    let timeout = parse_setting(text).filter(|timeout| *timeout <= FREEZE_TIMEOUT_MAX)?;
    u32::try_from(timeout.as_millis().div_ceil(1000)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_repository_cannot_leave_its_directory() {
        let parse = |text: &str| RepositoryId::try_from(text.to_owned());
        assert_eq!(parse("c1/shop/db.data_u-1").unwrap().to_string(), "c1/shop/db.data_u-1");

        let later = parse("c1/shop/db_u1").unwrap().with_key([0, 1, 2, 255]);
        assert_eq!(parse("c1/shop/db_u1.key-000102ff"), Ok(later.clone()));
        assert_eq!(later.first().to_string(), "c1/shop/db_u1");

        for text in ["c1/../db_u1", "c1/shop/db_u1/..", "/shop/db_u1", "c1/shop/db", "c1/shop/db_u%2f"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
