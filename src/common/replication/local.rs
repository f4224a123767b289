//! What a node finds on its own machine: the note beside a copy, and the copy's resource in the kernel.

use serde::{Deserialize, Serialize};

use crate::record::{AttachmentId, CopyId, LinkId};

/// A file on the same disk as the copy's data. A copy exists from the moment that it has a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Note {
    /// Every write of the note raises this number.
    pub stamp: u64,
    /// The only copy to which this one may have connected last.
    pub partner: CopyId,
    /// This attachment had a complete disk when it was disconnected, and has had no link since.
    pub sealed: Option<AttachmentId>,
}

/// A DRBD resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    pub attachment: AttachmentId,
    pub role: Role,
    pub disk: Disk,
    /// A primary suspends its writes when the link ends.
    pub is_armed: bool,
    pub is_suspended: bool,
    pub link: Link,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Primary,
    Secondary,
}

/// The states of a disk in DRBD, from the worst to the best. They do not tell whether a copy is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// The disk is detached, or no longer flushes.
    Failed,
    Inconsistent,
    Outdated,
    Consistent,
    UpToDate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// The kernel does not try to connect.
    StandAlone,
    Connecting(LinkId),
    Connected(LinkId, Replication),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// Both disks are `UpToDate`, and no block is known to differ.
    InSync,
    /// DRBD sends this copy, and the peer's disk is `Inconsistent`.
    Source,
    Target,
    /// The copies differ or a disk has failed, and no resynchronization runs.
    Degraded,
}

impl Note {
    /// The note of a copy that has just been created.
    pub fn first(partner: CopyId) -> Self {
        Self { stamp: 1, partner, sealed: None }
    }
}

impl Link {
    pub fn id(self) -> Option<LinkId> {
        match self {
            Self::StandAlone => None,
            Self::Connecting(id) | Self::Connected(id, _) => Some(id),
        }
    }
}
