//! A file in each pod's directory with the claims that drivers have prepared for it, or were asked to.
//!
//! It is synced before the first call, so a pod that is deleted during a power cut is cleaned up without the API.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::proto::{ClaimId, Device};
use skiff_base::fs::{self, FileError};

pub const FILE: &str = "resource-claims.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub claim: ClaimId,
    /// By driver.
    pub devices: BTreeMap<String, Vec<Device>>,
    /// The devices that no other claim may have meanwhile, as `DRIVER/POOL/NAME`.
    pub exclusive: BTreeSet<String>,
    /// The boot in which all drivers have answered. A reboot removes what they made for the runtime.
    pub prepared_in: Option<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot read {FILE} in {}: a pod that was deleted may still have the devices", dir.display())]
pub struct Unreadable {
    pub dir: PathBuf,
}

/// Blocks.
pub fn read(pod_dir: &Path) -> io::Result<Vec<Record>> {
    match std::fs::read(pod_dir.join(FILE)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        json => Ok(serde_json::from_slice(&json?)?),
    }
}

/// Blocks. A damaged file counts as empty: drivers can be asked again.
pub fn read_own(pod_dir: &Path) -> Vec<Record> {
    read(pod_dir).unwrap_or_else(|error| {
        let file = pod_dir.join(FILE);
        tracing::warn!(file = %file.display(), %error, "cannot read the ResourceClaims of a pod; its drivers may have to clean up by themselves");
        Vec::new()
    })
}

/// Blocks. The records in the directories of other pods. An error stands for a pod that may have any claim.
pub fn of_others(pods: &Path, own_uid: &str) -> Vec<Result<Record, Unreadable>> {
    let Ok(dirs) = std::fs::read_dir(pods) else { return vec![Err(Unreadable { dir: pods.to_owned() })] };
    let each = |dir: PathBuf| match read(&dir) {
        Ok(records) => records.into_iter().map(Ok).collect(),
        Err(_) => vec![Err(Unreadable { dir })],
    };
    dirs.flatten().filter(|dir| dir.file_name() != own_uid).flat_map(|dir| each(dir.path())).collect()
}

/// Blocks.
pub fn write(pod_dir: &Path, records: &[Record]) -> Result<(), FileError> {
    // The write says what is wrong if this fails.
    let _ = std::fs::create_dir_all(pod_dir);
    fs::write_atomic(&pod_dir.join(FILE), skiff_object::tree::to_tree(&records).to_string().as_bytes(), 0o600)
}
