//! Why restic has failed, and what to do about it. No text here contains a password.

use std::io;
use std::path::PathBuf;

use crate::{MISSING_HINT, Version};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}", MISSING_HINT)]
    Missing,
    #[error(
        "restic {version} at {} is too old: install version 0.14 or later, or set SKIFF_RESTIC to its path",
        path.display()
    )]
    TooOld { path: PathBuf, version: Version },
    #[error("cannot {action}: {cause}")]
    Io { action: &'static str, cause: io::Error },
    #[error("cannot confine restic: {0}")]
    Jail(String),
    #[error("{0:?} is not the ID of a snapshot")]
    InvalidId(String),
    #[error("the repository has no snapshot {0} of a volume")]
    NoSnapshot(String),
    #[error("the repository does not exist: check --volume-backups")]
    NoRepository,
    /// What the backend has said; restic shows only a status code.
    #[error("the destination of backups has failed: {0}")]
    Backend(String),
    #[error("the repository is in use; the lock of a process that has died expires after 30 minutes")]
    Locked,
    #[error("the password does not open the repository: it was made with another master key, or its key is damaged")]
    WrongPassword,
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    #[error("cannot back up all files: {0}")]
    Unreadable(String),
    #[error("cannot restore all files: {0}")]
    Unwritable(String),
    #[error("restic ran out of memory with a limit of {} MiB: raise --volume-backup-memory-limit", .limit_bytes >> 20)]
    OutOfMemory { limit_bytes: u64 },
    #[error("restic has to give way: {0}")]
    NoRoom(skiff_base::room::Shortage),
    #[error("restic was killed; if the machine ran out of memory, lower --volume-backup-memory-limit")]
    Killed,
    #[error("restic has failed: {0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |cause| Self::Io { action, cause }
    }
}
