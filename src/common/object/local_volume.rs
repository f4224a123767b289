//! The local volume provisioner's requests to a kubelet: the body of `POST /localVolumes`.

use serde::{Deserialize, Serialize};

/// The kubelet's endpoint.
pub const PATH: &str = "/localVolumes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Create,
    /// Creates a directory with a copy of `source`. Repeated until it is no longer in progress.
    Copy,
    /// Changes the limit of a volume that exists.
    Expand,
    /// Removes a volume with its data.
    Delete,
    /// Keeps the node's other users from the directory, which need not exist, and from the volumes beside it.
    Close,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalVolume {
    pub action: Action,
    /// The volume's directory.
    pub path: String,
    /// The base directory above `path`, created if needed. Empty for `delete`.
    #[serde(default)]
    pub base: String,
    /// The directory to copy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub source: String,
    /// The size limit.
    #[serde(default)]
    pub bytes: u64,
    /// Numeric owner and group, and octal permissions. Empty for the defaults.
    #[serde(default)]
    pub user: String,
    #[serde(default)]
    pub group: String,
    #[serde(default)]
    pub mode: String,
    /// With this PersistentVolume, `delete` keeps the data for a day, so that the volume can be brought back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_as: Option<crate::Tree>,
    /// The claim of `source`, if pods may write to it. Without it, `copy` succeeds only while no file changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busy_claim: Option<BusyClaim>,
}

/// A claim whose pods are frozen for the last pass of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BusyClaim {
    pub namespace: String,
    pub name: String,
    /// With 0, the pods are never frozen.
    pub freeze_timeout_seconds: u32,
}

/// The kubelet's response on success.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Done {
    /// Why the size is not enforced although the file system could; empty otherwise.
    #[serde(default)]
    pub unlimited: String,
    /// The request has not been executed yet, because of a copy.
    #[serde(default)]
    pub is_in_progress: bool,
    /// Whether a copy shares the blocks of all files with its source.
    #[serde(default)]
    pub has_reflinks: bool,
    /// Whether pods were frozen for a copy.
    #[serde(default)]
    pub was_frozen: bool,
}

impl LocalVolume {
    /// A request with the defaults for all other fields.
    pub fn new(action: Action, path: String) -> Self {
        Self {
            action,
            path,
            base: String::new(),
            source: String::new(),
            bytes: 0,
            user: String::new(),
            group: String::new(),
            mode: String::new(),
            keep_as: None,
            busy_claim: None,
        }
    }
}
