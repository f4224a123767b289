//! Why a repository cannot be used, and whether repeating the request may help.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use http::StatusCode;

use super::keys::{KEY_SECRET, TOKEN_SECRET};
use crate::KeyError;
use crate::s3::S3Error;
use skiff_security::SecurityError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    S3(#[from] S3Error),
    #[error("cannot use {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{} does not exist: mount or create it (--volume-backups)", .0.display())]
    NoDirectory(PathBuf),
    #[error("{} is in /etc/fstab, but is not mounted (--volume-backups)", .0.display())]
    NotMounted(PathBuf),
    #[error("{} is missing: mount its file system on every server, or create it to start anew", .0.display())]
    NoBackups(PathBuf),
    #[error("{} does not respond: check its mount", .0.display())]
    Hung(PathBuf),
    #[error(
        "no space left in {}: {} MiB are free, but {} MiB are needed, with the room for prunes and, on a disk of the \
         node, its eviction threshold",
        path.display(),
        .free >> 20,
        .needed.div_ceil(1 << 20)
    )]
    NoSpace { path: PathBuf, free: u64, needed: u64 },

    #[error("cannot read or store the key of volume backups in the cluster")]
    Cluster(#[source] KeyError),
    #[error("cannot encrypt the key of volume backups")]
    Seal(#[source] SecurityError),
    #[error(
        "the key of volume backups is encrypted with another server token; provide that one with \
         `kubectl -n kube-system create secret generic {} --from-literal=token=TOKEN`",
        TOKEN_SECRET
    )]
    OtherToken,
    #[error("this token does not decrypt the key in {0}: use the cluster's latest server token")]
    WrongToken(String),
    #[error(
        "{0} has another key than the Secret kube-system/{secret}: move that folder away, or save and delete the Secret",
        secret = KEY_SECRET
    )]
    OtherKey(String),
    #[error("the key of the backups in {0} is missing: restore a snapshot that has it, or move that folder away")]
    KeyLost(String),
    #[error("the key of volume backups was stored in {0}, but cannot be read back")]
    KeyNotStored(String),

    #[error("the ticket is not valid for this node and repository")]
    InvalidTicket,
    #[error("the ticket has expired: check the clocks of the servers")]
    ExpiredTicket,
    #[error("{0}")]
    Forbidden(&'static str),
    #[error("{0}")]
    BadRequest(&'static str),
    #[error("no such file in the repository")]
    NotFound,
    #[error("the range is beyond the end of the file")]
    Range,
    #[error("a file of a repository may have at most {0} bytes")]
    TooLarge(u64),
    #[error("the upload was interrupted")]
    Interrupted(#[source] io::Error),
}

impl Error {
    /// Whether it lasts until somebody acts.
    pub fn is_permanent(&self) -> bool {
        self.status().is_client_error()
    }

    /// A destination that refuses is 403, which restic does not retry. It is never 404, which restic takes for a fact
    /// about the repository.
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Range => StatusCode::RANGE_NOT_SATISFIABLE,
            Self::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::S3(error) if error.is_permanent() => StatusCode::FORBIDDEN,
            Self::File { source, .. } if is_lasting(source.kind()) => StatusCode::FORBIDDEN,
            Self::NoDirectory(_)
            | Self::NotMounted(_)
            | Self::NoBackups(_)
            | Self::NoSpace { .. }
            | Self::OtherToken
            | Self::WrongToken(_)
            | Self::OtherKey(_)
            | Self::KeyLost(_)
            | Self::InvalidTicket
            | Self::ExpiredTicket
            | Self::Forbidden(_) => StatusCode::FORBIDDEN,
            Self::S3(_)
            | Self::File { .. }
            | Self::Hung(_)
            | Self::Cluster(_)
            | Self::Seal(_)
            | Self::KeyNotStored(_)
            | Self::Interrupted(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

fn is_lasting(kind: ErrorKind) -> bool {
    use ErrorKind::{NotADirectory, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(kind, NotADirectory | PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull)
}
