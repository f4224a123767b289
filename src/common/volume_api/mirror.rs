//! Requests to a kubelet that copy a local volume to another node, fence it and inspect it.
//!
//! The body of `POST /volumeMirror` is a [`Request`] as one line of JSON. A batch follows its line as binary data, in
//! requests and answers. Only the two kubelets read it.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use skiff_client::volumes::local::BASE_END;
use skiff_object::TreePath;

pub const PATH: &str = "/volumeMirror";
/// Takes an [`Inspect`] and answers with one [`DirectoryState`] for each path.
pub const INSPECT_PATH: &str = "/volumeMirror/inspect";
pub const INSPECTED_MAX: usize = 1_000;
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// The node is not at the position that the request names.
pub const OUT_OF_STEP: u16 = 409;
/// The target is reading the draft back from its disk, and has waited a second for that. The request is to be repeated.
pub const VERIFYING: u16 = 425;
/// Repeating the request does not help.
pub const REFUSED: u16 = 422;

/// Comes before the answer to [`Action::Identify`] for a directory that the node has erased on request.
pub const ERASED: &str = "erased:";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// Of the operation.
    pub id: String,
    /// The directory, with its base marked.
    pub path: String,
    pub action: Action,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Asks the target for its [`Draft`].
    Locate,
    /// Asks the source for a [`Batch`]; `null` if it is not ready. Without a position, a new stream begins.
    /// `pass` is the kind of pass to begin if the one before has ended.
    Read {
        position: Option<Position>,
        pass: Pass,
    },
    /// Applies a batch to the draft. The first of a stream empties the draft. `bytes` is the volume's size limit.
    Write {
        position: Position,
        bytes: u64,
    },
    /// Gives the draft its name, if it was verified after a last pass that has ended just before `position`, and sets
    /// the quota. A draft that lacks something must have been reported.
    Commit {
        position: Option<Position>,
        bytes: u64,
    },
    /// Forgets the stream, and removes the draft.
    Abandon,
    /// Answered with a [`Fence`].
    Fence,
    Unfence,
    /// Asks what a verified draft, a clone or a snapshot lacks. The answer is a text, which is empty for an exact copy.
    Report,
    /// Makes an [`OldDirectory`] of one that a verified copy has replaced in the PersistentVolume `volume`.
    Retire {
        volume: String,
        replacement: Replacement,
    },
    /// Asks for a text that tells the directory from any later one at its path; `null` if it is lost.
    Identify,
    /// Asks for the [`OldDirectory`]s on the file system of the path; with an empty path, for all.
    ListOld,
    /// The old directory is never to be erased.
    KeepOld,
    /// The directory that has replaced the old directory was just seen. The node erases the old directory if its day
    /// is over or its disk is short, and may erase it for its room during the next half minute.
    ReleaseOld,
    /// Asks for all [`DeletedVolume`]s. The path is empty.
    ListDeleted,
    /// Gives the directory of a [`DeletedVolume`] its former name, and keeps it for good.
    Undelete,
    /// Asks whether a copy of a replicated volume of this size could be made at the path. The answer is a
    /// `Result` with the free bytes of its disk, or with an [`Unfit`].
    CheckReplica {
        bytes: u64,
    },
}

/// Why a node cannot have a copy of a replicated volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub enum Unfit {
    #[error("its disk has room for only {} MiB", .0 >> 20)]
    Room(u64),
    #[error("{0}")]
    Other(String),
}

impl DeletedVolume {
    /// The path that its PersistentVolume had.
    pub fn former_path(&self) -> &str {
        let paths = ["spec.local.path", "spec.hostPath.path"].map(|field| self.volume.text(field));
        paths.into_iter().find(|path| !path.is_empty()).unwrap_or_default()
    }
}

/// A volume whose claim was deleted, and whose data its node still has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedVolume {
    pub directory: OldDirectory,
    /// The PersistentVolume, without what only its deleted object had.
    pub volume: skiff_object::Tree,
}

/// The directory that a volume had before a move or a restore. It stays for a day, unless its disk runs short.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OldDirectory {
    /// With its base marked.
    pub path: String,
    /// The name of the PersistentVolume.
    pub volume: String,
    #[serde(default)]
    pub replacement: Replacement,
    pub bytes: u64,
    /// Counts only the time in which its node runs.
    pub seconds_left: u64,
}

/// Who has replaced an old directory, and with what.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The incarnation of the cluster. Another one may never have known the volume.
    pub incarnation: String,
    /// The node of the new directory.
    #[serde(default)]
    pub node: String,
    /// The new directory, with its base marked.
    pub path: String,
    /// The answer to [`Action::Identify`] for the new directory.
    pub identity: String,
}

/// A stream is the sequence of batches that turns an empty directory into the copy, over all passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub stream: u64,
    pub batch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Pass {
    /// Pods may write meanwhile.
    Live,
    /// Needs the operation's fence.
    Last,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Draft {
    Missing,
    Expects(Position),
    /// It has its name.
    Complete,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Batch {
    pub position: Position,
    /// Set in the last batch of a pass.
    pub ends: Option<Pass>,
    pub progress: super::backups::Progress,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Fence {
    /// No pod of the node has the volume, and none gets it.
    Set,
    /// Nothing was changed. Each pod is `NAMESPACE/NAME`.
    InUse { pods: Vec<String> },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Inspect {
    pub paths: Vec<String>,
    /// Whether to add up the files. That takes at most ten seconds for all paths together.
    pub measure: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DirectoryState {
    pub exists: bool,
    /// `None` if it was not measured, or not in time.
    pub used_bytes: Option<u64>,
    /// Of the file system in which the directory is or would be.
    pub free_bytes: Option<u64>,
}

impl Request {
    /// One that belongs to no stream.
    pub fn about(path: &str, action: Action) -> Self {
        Self { id: String::new(), path: path.into(), action }
    }
}

impl OldDirectory {
    /// The path as a PersistentVolume has it.
    pub fn plain_path(&self) -> String {
        self.path.replace(BASE_END, "/")
    }
}

impl Position {
    pub fn next(self) -> Self {
        Self { batch: self.batch.saturating_add(1), ..self }
    }
}

pub fn encode(head: &impl Serialize, data: &[u8]) -> Vec<u8> {
    // The types of this file always serialize.
    let mut body = serde_json::to_vec(head).unwrap_or_default();
    body.push(b'\n');
    body.extend_from_slice(data);
    body
}

pub fn decode<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<(T, &[u8])> {
    let end = body.iter().position(|byte| *byte == b'\n').unwrap_or(body.len());
    Ok((serde_json::from_slice(&body[..end])?, body.get(end + 1..).unwrap_or_default()))
}
