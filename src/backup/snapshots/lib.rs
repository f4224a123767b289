//! Snapshots of the whole state, on a schedule, in a directory and in an S3-compatible bucket.
//!
//! A snapshot gets its name when it is complete. One in a bucket is read back and compared. Old snapshots are deleted
//! only after a new one is safe. A failure leaves existing snapshots alone, and the next scheduled one is the retry.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

mod ledger;
pub mod name;
pub mod repositories;
mod retention;
pub mod s3;
mod schedule;
mod volumes;

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use name::Name;
use parking_lot::Mutex;
use repositories::Repositories;
use s3::{S3, S3Config, S3Error};
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::fs::{self, FileError};
use skiff_base::hex::hex;
use skiff_object::Timestamp;
use skiff_object::cron::Schedule;
use skiff_object::zone::Zone;
use skiff_security::random_bytes;
use skiff_store::{SnapshotError, State, Store};

pub use ledger::{Ledger, Place};

/// Free space that must remain for the store after a snapshot.
const SPARE_BYTES: u64 = 64 << 20;

/// Schedule, location and retention of snapshots.
#[derive(Clone, Debug)]
pub struct Config {
    /// `None` disables scheduled snapshots.
    pub schedule: Option<SnapshotSchedule>,
    /// Prefix of the names of scheduled snapshots.
    pub name: String,
    pub folder: PathBuf,
    /// Where the [`Ledger`] of this server's snapshots is.
    pub ledger: PathBuf,
    /// Number of scheduled snapshots to keep, on disk and in the bucket.
    pub keep: usize,
    /// Maximum total size of scheduled snapshots on disk. The newest is always kept.
    pub keep_bytes: u64,
    pub compress: bool,
    pub s3: Option<S3Config>,
}

#[derive(Clone, Debug)]
pub struct SnapshotSchedule {
    pub cron: Schedule,
    pub zone: Zone,
}

/// Provides the cluster's keys for a snapshot, encrypted.
pub trait KeySource: Send + Sync {
    fn sealed(&self) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, KeyError>> + Send + '_>>;

    /// As [`KeySource::sealed`], with what readers may learn about `state` without the token.
    fn sealed_for(&self, _state: &State) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, KeyError>> + Send + '_>> {
        self.sealed()
    }

    /// The objects that [`KeySource::sealed_for`] encrypts with the keys. The snapshot must not have them otherwise.
    fn sealed_objects(&self) -> Vec<skiff_object::Key> {
        Vec::new()
    }
}

pub type KeyError = Box<dyn std::error::Error + Send + Sync>;

/// Why a snapshot failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Folder(#[from] FileError),
    #[error(
        "not enough space for a snapshot: {} has {free} bytes free, {needed} are needed; free some space, or set another --snapshot-dir",
        folder.display()
    )]
    NoSpace { folder: PathBuf, free: u64, needed: u64 },
    #[error("cannot encrypt the cluster's keys for the snapshot")]
    Keys(#[source] KeyError),
    #[error("cannot write the snapshot")]
    Snapshot(#[from] SnapshotError),
    #[error("saved {}, but cannot upload it", path.display())]
    Upload { path: PathBuf, source: S3Error },
    #[error("saved {}, but cannot copy it to the directory of --volume-backups", path.display())]
    Copy { path: PathBuf, source: Box<repositories::Error> },
}

/// A saved snapshot.
#[derive(Clone, Debug)]
pub struct SavedSnapshot {
    pub path: PathBuf,
    pub bytes: u64,
    pub revision: u64,
    /// Location in the bucket.
    pub url: Option<String>,
}

/// Takes snapshots of a store.
pub struct Backup {
    store: Store,
    keys: Box<dyn KeySource>,
    clock: ClockRef,
    /// Node name, because several servers may use the same bucket.
    node: String,
    config: Config,
    s3: Option<S3>,
    /// Their directory gets a copy of each snapshot.
    repositories: OnceLock<Arc<Repositories>>,
    /// Held while a snapshot is saved, or old ones are deleted.
    ledger: tokio::sync::Mutex<Ledger>,
    former_nodes: Mutex<Vec<String>>,
    failure: Mutex<Option<String>>,
    /// Asks the schedule for a snapshot ahead of its time.
    wanted: tokio::sync::Notify,
}

impl Backup {
    pub fn new(
        store: Store,
        keys: Box<dyn KeySource>,
        clock: ClockRef,
        node: String,
        config: Config,
    ) -> Result<Arc<Self>, S3Error> {
        let s3 = config.s3.clone().map(|settings| S3::new(settings, clock.clone())).transpose()?;
        Ok(Arc::new(Self {
            store,
            keys,
            clock,
            node,
            config,
            s3,
            repositories: OnceLock::new(),
            ledger: tokio::sync::Mutex::default(),
            former_nodes: Mutex::default(),
            failure: Mutex::default(),
            wanted: tokio::sync::Notify::new(),
        }))
    }

    /// Copies snapshots beside the repositories, so that their directory and the token restore the site. Does nothing if
    /// snapshots go to a bucket.
    pub fn copy_beside(&self, repositories: Arc<Repositories>) {
        if self.s3.is_none() {
            let _ = self.repositories.set(repositories);
        }
    }

    /// Why the last scheduled snapshot of this process failed, unless a snapshot has succeeded since.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    fn set_failure(&self, failure: Option<String>) {
        *self.failure.lock() = failure;
    }

    /// Saves a snapshot with this prefix.
    pub async fn take(&self, prefix: &str) -> Result<SavedSnapshot, BackupError> {
        self.take_into(&mut *self.ledger().await, prefix).await
    }

    async fn take_into(&self, ledger: &mut Ledger, prefix: &str) -> Result<SavedSnapshot, BackupError> {
        let folder = &self.config.folder;
        fs::private_dir(folder)?;
        self.check_space(folder)?;

        let secs = Timestamp::from_nanos(self.clock.wall_nanos()).as_secs();
        let mut name = Name::new(prefix, &self.node, secs, self.config.compress).with_tag(hex(&random_bytes::<6>()));
        while ledger.series(prefix).filter_map(|file| Name::parse(file)).any(|other| other.is_like(&name)) {
            name.secs += 1; // the names of one series sort in the order in which they were saved
        }
        let path = folder.join(name.file());

        // The keys are read after the state, so that they include the one that encrypts it.
        let export = self.store.export();
        let keys = self.keys.sealed_for(export.state()).await.map_err(BackupError::Keys)?;

        // First, so that a crash leaves no file that nobody would delete.
        ledger.add(prefix, name.file());
        ledger.write(&self.config.ledger);
        let export = export.without(&self.keys.sealed_objects());
        let revision = export.write(path.clone(), self.config.compress, keys).await?.0;

        let bytes = std::fs::metadata(&path).map_or(0, |data| data.len());
        tracing::info!(path = %path.display(), bytes, revision, "saved a snapshot");
        let mut taken = SavedSnapshot { path, bytes, revision, url: None };
        if let Some(s3) = &self.s3 {
            let failed = |source| BackupError::Upload { path: taken.path.clone(), source };
            taken.url = Some(s3.put(&taken.path, &name.file()).await.map_err(failed)?);
            tracing::info!(url = taken.url, bytes, "uploaded the snapshot");
        }
        let copied = self.copy(&taken, &name.file()).await;
        copied.map_err(|source| BackupError::Copy { path: taken.path.clone(), source: Box::new(source) })?;
        self.set_failure(None);
        Ok(taken)
    }

    /// The directory for copies, unless snapshots are saved there anyway.
    async fn copies(&self) -> Result<Option<&repositories::Directory>, repositories::Error> {
        let Some(repositories) = self.repositories.get() else { return Ok(None) };
        Ok(repositories.directory().await?.filter(|directory| directory.root != self.config.folder))
    }

    async fn copy(&self, taken: &SavedSnapshot, name: &str) -> Result<(), repositories::Error> {
        let Some(directory) = self.copies().await? else { return Ok(()) };
        directory.copy_in(name, taken.path.clone(), taken.bytes).await
    }

    /// Saves a scheduled snapshot. Errors are logged.
    async fn take_scheduled(&self) {
        if self.store.is_outside() {
            return; // a joining server does not have the cluster's state yet
        }
        self.free_space().await;

        let mut ledger = self.ledger().await;
        let taken = self.take_into(&mut ledger, &self.config.name).await;
        if let Err(error) = &taken {
            tracing::error!(error = %ErrorChain(error), "scheduled snapshot failed");
            self.set_failure(Some(ErrorChain(error).to_string()));
        }

        match &taken {
            Ok(_) => self.prune(&mut ledger, self.scheduled_rule()).await,
            // An unreachable bucket must not fill the disk.
            Err(BackupError::Upload { .. } | BackupError::Copy { .. }) => {
                self.prune_folder(&ledger, self.scheduled_rule())
            }
            Err(_) => (),
        }

        let Ok(taken) = &taken else { return };
        for warning in warnings(taken.bytes, self.config.keep_bytes, free_bytes(&self.config.folder)) {
            tracing::warn!(folder = %self.config.folder.display(), "{warning}");
        }
    }

    /// Assumes the uncompressed size, because the store often uses the same disk.
    fn check_space(&self, folder: &Path) -> Result<(), BackupError> {
        let needed = self.store.state().object_bytes() + SPARE_BYTES;
        match free_bytes(folder) {
            Some(free) if free < needed => Err(BackupError::NoSpace { folder: folder.to_owned(), free, needed }),
            _ => Ok(()), // if the free space is unknown, writing will fail
        }
    }
}

/// Problems that will soon prevent snapshots.
fn warnings(taken: u64, limit: u64, free: Option<u64>) -> Vec<String> {
    let alone = format!(
        "the snapshot has {taken} bytes, but --snapshot-retention-size is {limit}: only the newest one is kept"
    );
    let full = format!(
        "the disk has {} bytes free, less than the last snapshot ({taken}): free some space, or set another --snapshot-dir",
        free.unwrap_or(0)
    );
    let holds = [(taken > limit, alone), (free.is_some_and(|free| free < taken), full)];
    holds.into_iter().filter_map(|(holds, warning)| holds.then_some(warning)).collect()
}

fn free_bytes(folder: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Names of all snapshots in `folder`.
pub fn files(folder: &Path) -> Vec<String> {
    entries(folder).filter(|file| name::is_snapshot(file)).collect()
}

fn entries(folder: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests;
