//! The leader's requests to a kubelet for backups and restores: the bodies of `POST /volumeJobs`.
//!
//! The leader repeats a request until the job has ended. The first one starts it, and a job that nobody asks for stops.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::backups::{Consistency, Progress, RepositoryId};
use skiff_object::Timestamp;

pub const PATH: &str = "/volumeJobs";
/// Below this, servers speak restic's REST protocol: `REPOSITORIES_PATH/REPOSITORY/config`, and so on.
pub const REPOSITORIES_PATH: &str = "/v1-skiff/volume-repositories";
/// The header with [`Access::ticket`].
pub const TICKET_HEADER: &str = "x-skiff-ticket";
/// Begins the tag with the bytes that restic has counted for the further names of files with hard links.
pub const LINKS_TAG: &str = "link-bytes=";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "camelCase")]
pub enum JobRequest {
    Backup(BackupJob),
    Restore(RestoreJob),
    Compare(CompareJob),
    /// Stops a job. It is running until its pods are thawed and its draft is gone.
    Cancel {
        id: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupJob {
    pub id: String,
    /// The volume's directory, with its base marked.
    pub path: String,
    /// Temporary files go beside this path instead of beside the volume, whose file system has no room for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging_path: Option<String>,
    pub namespace: String,
    pub claim_name: String,
    /// For the final snapshot only.
    pub tags: Vec<String>,
    /// The snapshot with which unchanged files are recognized.
    pub parent: Option<String>,
    /// 0 never freezes.
    pub freeze_timeout_seconds: u32,
    pub access: Access,
    pub limits: Limits,
}

/// Fills a new directory, which has its name only when it is complete.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreJob {
    pub id: String,
    /// The new directory, with its base marked.
    pub path: String,
    /// The size limit of the volume.
    pub bytes: u64,
    pub snapshot_id: String,
    /// The size of the backup's files; 0 if unknown.
    pub backup_bytes: u64,
    pub access: Access,
    pub limits: Limits,
}

/// Ends with [`JobState::Done`] only if a directory has all that a backup has.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CompareJob {
    pub id: String,
    /// The directory, with its base marked.
    pub path: String,
    pub snapshot_id: String,
    pub access: Access,
    pub limits: Limits,
}

/// What lets one node use one repository, for a limited time.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Access {
    pub repository: RepositoryId,
    pub password: String,
    /// Each repetition of a request brings a fresh one.
    pub ticket: String,
}

/// The limits of one restic process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Limits {
    /// `None` follows the size of the machine, and so does the next.
    pub memory_bytes: Option<u64>,
    pub cpu_millis: Option<u32>,
    /// `None` is no limit, and so is the next.
    pub io_bytes_per_second: Option<u64>,
    pub network_bytes_per_second: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "camelCase")]
pub enum JobState {
    /// The node runs as many jobs as it may.
    Waiting,
    Running(Progress),
    BackedUp(BackupResult),
    /// Restored, cancelled, or compared without a difference.
    Done,
    /// A comparison has not found all of the backup in the directory.
    Differs {
        how: String,
    },
    Failed {
        message: String,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupResult {
    pub snapshot_id: String,
    pub consistency: Consistency,
    /// Why the guarantee is weaker than it should be, or which command after the backup has failed.
    pub warning: String,
    pub start_time: Timestamp,
    pub bytes: u64,
    pub added_bytes: u64,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("repository", &self.repository).finish_non_exhaustive()
    }
}
