//! The state database: the replicated state at one log index, on this server's disk.
//!
//! Before the log is truncated, the changed blocks of an immutable state are written to it. Writes are durable through
//! the log, not the database. The database has a temporary name until an update is complete and fsynced, so after a
//! crash it is either complete or ignored. It is rebuilt from scratch when most of it changed, when it takes too much
//! space, and when the encryption keys change.
//!
//! ```text
//! checkpoint/state     the complete database
//! checkpoint/updating  a database that is being written
//! ```

mod engine;
mod partition;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};

use super::damage::{Damages, Part, Remedy};
use super::files::{DiskRef, aside, disk_usage, quarantine};
use super::snapshot_state::{SnapshotState, Summary};
use engine::{Contents, EngineError};
use partition::{Group, partition};
use skiff_base::error::ErrorChain;
use skiff_base::fs::private_dir;
use skiff_base::seal::{Seal, SealRef};

/// Space that the database may take besides twice its content.
const UNUSED_BYTES_MAX: u64 = 8 << 20;

/// Why the state database cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("state database {} is corrupted", dir.display())]
    Corrupted { dir: PathBuf, source: EngineError },
    #[error("cannot decrypt state database {}: add the missing key to this server's keys", dir.display())]
    Locked { dir: PathBuf, source: EngineError },
    #[error("cannot use state database {}", dir.display())]
    Failed { dir: PathBuf, source: EngineError },
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

fn cannot(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DatabaseError {
    move |source| DatabaseError::Io { action, path: path.to_owned(), source }
}

pub(crate) struct StateDatabase {
    dir: PathBuf,
    disk: DiskRef,
    /// Objects are stored in blocks of about this size.
    block_bytes: usize,
    /// `None` until the database was read or written: then it is rebuilt.
    contents: Mutex<Option<Contents>>,
}

impl StateDatabase {
    pub fn new(dir: PathBuf, disk: DiskRef, block_bytes: usize) -> Self {
        Self { dir, disk, block_bytes, contents: Mutex::default() }
    }

    /// Reads the whole state; `None` if there is no complete database, or one older than log index `index_min`.
    pub fn load(&self, seal: &SealRef, index_min: u64) -> Result<Option<SnapshotState>, DatabaseError> {
        let state = self.state();
        if self.remove_updating()? {
            tracing::info!(path = %self.dir.display(), "an update of the state database was interrupted: rebuilding it");
        }
        if !state.exists() {
            return Ok(None);
        }
        self.disk.check_access(&state).map_err(cannot("read", &state))?;
        let loaded = engine::read(&state, seal, index_min).map_err(|error| self.error(error))?;
        Ok(loaded.map(|(loaded, contents)| {
            *self.contents() = Some(contents);
            loaded
        }))
    }

    /// Updates the database to `base`, which `summary` describes. It is durable when this returns.
    pub fn update(
        &self,
        base: &SnapshotState,
        summary: &Summary,
        seal: &dyn Seal,
        from_scratch: bool,
        damages: &Damages,
    ) -> Result<(), DatabaseError> {
        let groups = partition(&base.state, self.block_bytes);
        let known = self.contents().take().filter(|known| !from_scratch && self.is_updatable(known, &groups, seal));
        let had_contents = known.is_some();
        let mut written = self.write(known, &groups, summary, seal);
        if let Err(error @ DatabaseError::Corrupted { .. }) = &written
            && had_contents
        {
            self.quarantine(error, damages)?;
            written = self.write(None, &groups, summary, seal);
        }
        *self.contents() = Some(written?);
        Ok(())
    }

    /// Renames a corrupted database, so that it can be examined, and reports it.
    pub fn quarantine(&self, error: &DatabaseError, damages: &Damages) -> Result<(), DatabaseError> {
        tracing::error!(error = %ErrorChain(error), "cannot use the state database");
        let aside = quarantine(&*self.disk, &self.dir).map_err(cannot("move", &self.dir))?;
        damages.add(Part::Checkpoint, &self.dir, Remedy::Replaced { aside });
        Ok(())
    }

    /// Removes what [`StateDatabase::quarantine`] kept.
    pub fn remove_quarantined(&self) -> Result<(), DatabaseError> {
        let aside = aside(&self.dir);
        self.disk.remove_tree(&aside).map_err(cannot("remove", &aside))
    }

    /// Whether an update writes less than a new database would. sled writes each changed block about twice.
    fn is_updatable(&self, known: &Contents, groups: &[Group<'_>], seal: &dyn Seal) -> bool {
        known.generation == seal.generation()
            && 2 * known.count_missing(groups) <= groups.len()
            && disk_usage(&self.state()) <= 2 * known.bytes() + UNUSED_BYTES_MAX
    }

    fn write(
        &self,
        known: Option<Contents>,
        groups: &[Group<'_>],
        summary: &Summary,
        seal: &dyn Seal,
    ) -> Result<Contents, DatabaseError> {
        let (state, updating, had_contents) = (self.state(), self.updating(), known.is_some());
        self.remove_updating()?;
        if state.exists() {
            // Renamed also before removing it, because a power cut may leave a part of it.
            self.disk.rename(&state, &updating).map_err(cannot("rename", &state))?;
            self.disk.sync_dir(&self.dir).map_err(cannot("sync", &self.dir))?;
        }
        if !had_contents {
            self.remove_updating()?;
            private_dir(&self.dir).map_err(|error| {
                let (action, path, source) = error.into_parts();
                cannot(action, &path)(source)
            })?;
        }
        let written = engine::write(&updating, known.unwrap_or_default(), groups, summary, seal);
        let done = written.map_err(|error| self.error(error)).and_then(|contents| self.complete().map(|()| contents));
        let is_evidence = had_contents && matches!(done, Err(DatabaseError::Corrupted { .. }));
        if done.is_err() && !is_evidence {
            let _ = self.remove_updating(); // the disk may be full
        }
        done
    }

    /// Removes an incomplete database; returns whether there was one.
    fn remove_updating(&self) -> Result<bool, DatabaseError> {
        let updating = self.updating();
        let exists = updating.exists();
        if exists {
            self.disk.remove_tree(&updating).map_err(cannot("remove", &updating))?;
        }
        Ok(exists)
    }

    /// Syncs the updated database and renames it into place.
    fn complete(&self) -> Result<(), DatabaseError> {
        let (state, updating) = (self.state(), self.updating());
        self.disk.sync_tree(&updating).map_err(cannot("sync", &updating))?;
        self.disk.rename(&updating, &state).map_err(cannot("rename", &updating))?;
        self.disk.sync_dir(&self.dir).map_err(cannot("sync", &self.dir))
    }

    fn error(&self, source: EngineError) -> DatabaseError {
        let dir = self.dir.clone();
        match (source.is_locked(), source.is_corruption()) {
            (true, _) => DatabaseError::Locked { dir, source },
            (false, true) => DatabaseError::Corrupted { dir, source },
            (false, false) => DatabaseError::Failed { dir, source },
        }
    }

    fn state(&self) -> PathBuf {
        self.dir.join("state")
    }

    fn updating(&self) -> PathBuf {
        self.dir.join("updating")
    }

    fn contents(&self) -> MutexGuard<'_, Option<Contents>> {
        self.contents.lock()
    }
}
