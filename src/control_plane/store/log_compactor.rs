//! Log compaction: decides when a checkpoint is due, and takes it.
//!
//! A checkpoint stores the state at one log index twice: in the state database, from which a server starts, and in a
//! snapshot file, which replaces a corrupted database. The new snapshot is made durable first, then the database; then
//! the old snapshot is removed and the log truncated. So two complete copies exist at any time, except while a
//! database is built for the first time.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::damage::{Damages, Part, Remedy};
use super::disk::{DatabaseError, StateDatabase};
use super::files::{DiskRef, quarantine};
use super::snapshot::{self, SnapshotError};
use super::snapshot_state::{SnapshotState, Summary};
use super::state::Position;
use skiff_base::error::ErrorChain;
use skiff_base::seal::SealRef;

/// Limits of the log's size, after which it is truncated.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Size beyond that of all objects together. It ensures that a copy of the state costs no more disk writes than
    /// the log did since the last checkpoint.
    pub bytes: u64,
    /// Each entry takes at least a disk block, so many small entries only count once their blocks exceed the objects.
    pub entries: usize,
}

/// The smallest unit of a disk write.
const BLOCK_BYTES: u64 = 4_096;

impl Default for LogLimits {
    fn default() -> Self {
        Self { bytes: 32 << 20, entries: 50_000 }
    }
}

impl LogLimits {
    /// The size of log files, the unit in which disk space is released.
    pub(super) fn file_bytes(self) -> u64 {
        (self.bytes / 4).clamp(64 << 10, 8 << 20)
    }

    /// The size of the blocks in which the state database is updated.
    pub(super) fn block_bytes(self) -> usize {
        (self.bytes / 512).clamp(256, 64 << 10) as usize
    }
}

/// Why a checkpoint failed. The log grows until one succeeds.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckpointError {
    #[error("cannot write a snapshot")]
    Snapshot(#[from] SnapshotError),
    #[error("cannot update the state database")]
    Database(#[from] DatabaseError),
    #[error("cannot rename {}", path.display())]
    Aside { path: PathBuf, source: io::Error },
}

/// The size of the log since the last checkpoint.
#[derive(Debug)]
pub(super) struct LogCompactor {
    limits: LogLimits,
    /// Index and size of each entry.
    sizes: VecDeque<(u64, u32)>,
    bytes: u64,
    /// Retry after a failed or useless checkpoint only when the log has reached this size.
    patience: u64,
    /// Only one copy of the state is on the disk: a checkpoint must create the second.
    single: bool,
}

impl LogCompactor {
    pub fn new(limits: LogLimits) -> Self {
        Self { limits, sizes: VecDeque::new(), bytes: 0, patience: 0, single: false }
    }

    pub fn limits(&self) -> LogLimits {
        self.limits
    }

    pub fn set_single(&mut self, single: bool) {
        self.single = single;
    }

    pub fn is_single(&self) -> bool {
        self.single
    }

    pub fn add(&mut self, index: u64, size: usize) {
        self.sizes.push_back((index, u32::try_from(size).unwrap_or(u32::MAX)));
        self.bytes += size as u64;
    }

    /// Whether a checkpoint of a state with `object_bytes` is due. `share` is the log's compression ratio: where
    /// entries compress well, a log of twice the objects' size is acceptable.
    pub fn is_due(&self, object_bytes: u64, share: f64) -> bool {
        let worth = (object_bytes as f64 * (1.0 / share.max(0.5)).clamp(1.0, 2.0)) as u64;
        let many = self.sizes.len() > self.limits.entries && self.sizes.len() as u64 * BLOCK_BYTES > object_bytes;
        let long = self.bytes > self.limits.bytes + worth || many;
        (long || self.single) && self.bytes >= self.patience
    }

    /// The newest entry that can be truncated if a `part`th of the maximum log size is to remain, on a server that has
    /// only the log.
    pub fn newest(&self, part: u64) -> Option<u64> {
        let mut rest = self.bytes;
        let is_rest_short = |(at, (_, size)): (usize, &(u64, u32))| {
            rest -= u64::from(*size);
            rest <= self.limits.bytes / part && self.sizes.len() - at <= self.limits.entries / part as usize + 1
        };
        self.sizes.iter().enumerate().position(is_rest_short).map(|at| self.sizes[at].0)
    }

    /// Delays the next attempt until the log has grown by a quarter of its limit.
    pub fn wait(&mut self) {
        self.patience = self.bytes + self.limits.bytes / 4;
    }

    /// Records that the log was truncated up to `index`.
    pub fn truncated(&mut self, index: u64) {
        while self.sizes.front().is_some_and(|(first, _)| *first <= index) {
            self.bytes -= self.sizes.pop_front().map_or(0, |(_, size)| u64::from(size));
        }
        self.patience = 0;
    }
}

/// A checkpoint to take, outside of the event loop.
pub(super) struct Checkpoint {
    pub base: SnapshotState,
    pub disk: DiskRef,
    pub snapshots: PathBuf,
    pub database: Arc<StateDatabase>,
    pub seal: SealRef,
    /// Rewrite everything and delete quarantined files, because encryption settings have changed.
    pub from_scratch: bool,
    pub damages: Damages,
}

impl Checkpoint {
    /// Takes the checkpoint durably; returns its position.
    pub fn take(self) -> Result<Position, CheckpointError> {
        let (disk, position) = (&*self.disk, self.base.state.position);
        let summary = match self.find_snapshot()? {
            Some(summary) => summary,
            None => snapshot::add(disk, &self.snapshots, &self.base, &*self.seal)?,
        };
        let updated = self.database.update(&self.base, &summary, &*self.seal, self.from_scratch, &self.damages);
        // Without a database keep two snapshots.
        snapshot::prune(disk, &self.snapshots, position.index, if updated.is_ok() { 1 } else { 2 });
        updated?;
        if self.from_scratch {
            snapshot::list_aside(&self.snapshots).iter().for_each(|path| drop(disk.remove(path)));
            self.database.remove_quarantined()?;
        }
        Ok(position)
    }

    /// The summary of an existing snapshot of this state, as after a start without a database.
    ///
    /// Snapshots are not read during normal operation. Each is verified before it is replaced, so that silent disk
    /// corruption is reported.
    fn find_snapshot(&self) -> Result<Option<Summary>, CheckpointError> {
        let is_same = |summary: &Summary| !self.from_scratch && summary.position == self.base.state.position;
        let mut found = None;
        for path in snapshot::list(&self.snapshots) {
            match snapshot::check(&*self.disk, &path) {
                Ok(summary) => found = found.or(Some(summary).filter(is_same)),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    let aside = quarantine(&*self.disk, &path);
                    let aside = aside.map_err(|source| CheckpointError::Aside { path: path.clone(), source })?;
                    tracing::error!(error = %ErrorChain(&error), "a snapshot is corrupted");
                    self.damages.add(Part::Snapshot, path, Remedy::Replaced { aside });
                }
                Err(error) => tracing::warn!(error = %ErrorChain(&error), "cannot verify a snapshot"),
            }
        }
        Ok(found)
    }
}
