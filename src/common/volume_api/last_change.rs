//! The time of the last change in a volume, which tells whether a directory is older than a backup.
//!
//! A backup records that time, and a directory that has had the backup's data has a change that is at least as late.
//! Both times are read from the files, so they compare across machines, and nothing is written beside the volume.

use serde::{Deserialize, Serialize};

/// This tag of a backup is followed by the [`LastChange`] of the volume.
pub const LAST_CHANGE_TAG: &str = "last-change=";
/// With this annotation, a restore with `onlyIfMissing` fails if the directory exists but is older than a backup. The
/// value is the [`LastChange`] from before pods started on the directory, or empty if the node has to be asked. On
/// a move that prefers a surviving directory, the value is what the command has found at the volume's old path.
pub const EXPECTS_CURRENT: &str = "volume.skiff.io/directory-last-change";

const SECOND: i64 = 1_000_000_000;

/// A time in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastChange(pub i64);

/// A kubelet answers this request to [`crate::mirror::INSPECT_PATH`] with a [`LastChange`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastChangeRequest {
    /// The directory, with its base marked.
    pub last_change_of: String,
}

impl LastChange {
    pub fn from_parts(secs: i64, nanos: i64) -> Self {
        Self(secs.saturating_mul(SECOND).saturating_add(nanos))
    }

    /// Whether a directory with this change has the change `other` too. A copy with `tar` keeps only whole seconds.
    pub fn covers(self, other: Self) -> bool {
        self >= other || (self.0 % SECOND == 0 && self.0 / SECOND == other.0 / SECOND)
    }
}
