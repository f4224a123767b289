//! Snapshots of the whole state, on a schedule, in a directory and in an S3-compatible bucket.
//!
//! A snapshot gets its name when it is complete. One in a bucket is read back and compared. Old snapshots are deleted
//! only after a new one is safe. A failure leaves existing snapshots alone, and is retried.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

mod delivery;
mod destination;
pub mod journal;
mod ledger;
pub mod lineage;
pub mod listing;
pub mod name;
pub mod replaced;
pub mod repositories;
pub mod retention;
pub mod s3;
pub mod save_request;
mod schedule;
pub mod selection;
pub mod survey;
pub mod timetable;
mod volumes;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

use destination::Look;
use journal::Journal;
use lineage::Header;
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
use skiff_store::{SnapshotError, SnapshotKey, State, Store};
use survey::Order;

use delivery::Content;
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
    /// The result also has what readers may learn about `state` without the token. `snapshot_key` is among the keys.
    fn sealed_for(
        &self,
        state: &State,
        snapshot_key: String,
    ) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, KeyError>> + Send + '_>>;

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
    this: Weak<Self>,
    store: Store,
    keys: Box<dyn KeySource>,
    clock: ClockRef,
    /// Node name, because several servers may use the same bucket.
    node: String,
    config: Config,
    s3: Option<S3>,
    /// Their directory gets a copy of each snapshot.
    repositories: OnceLock<Arc<Repositories>>,
    /// How long volume backups stay, if there are any.
    volume_retention: OnceLock<repositories::Retention>,
    /// Held while a snapshot is saved, or old ones are deleted.
    ledger: tokio::sync::Mutex<Ledger>,
    journal: Mutex<Journal>,
    /// The snapshots that this process has read, for each [`Place`]. `None` for a damaged one.
    headers: [tokio::sync::Mutex<HashMap<String, Option<Header>>>; 2],
    diverged: Mutex<Vec<String>>,
    former_nodes: Mutex<Vec<String>>,
    failure: Mutex<Option<String>>,
    /// Asks the schedule for a snapshot ahead of its time.
    wanted: tokio::sync::Notify,
    /// Asks for a snapshot like those that follow a change of the volumes.
    owed: tokio::sync::Notify,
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
        let journal = stored_journal(&config);
        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            store,
            keys,
            clock,
            node,
            config,
            s3,
            repositories: OnceLock::new(),
            volume_retention: OnceLock::new(),
            ledger: tokio::sync::Mutex::default(),
            former_nodes: Mutex::default(),
            failure: Mutex::new(journal.failure.as_ref().and_then(|failure| failure.message.clone())),
            journal: Mutex::new(journal),
            headers: Default::default(),
            diverged: Mutex::default(),
            wanted: tokio::sync::Notify::new(),
            owed: tokio::sync::Notify::new(),
        }))
    }

    /// Copies snapshots beside the repositories, so that their directory and the token restore the site. There are no
    /// copies if snapshots go to a bucket.
    pub fn copy_beside(&self, repositories: Arc<Repositories>) {
        let _ = repositories.snapshots.set(self.this.clone());
        if self.s3.is_none() {
            let _ = self.repositories.set(repositories);
        }
    }

    /// Keeps a snapshot at the destination for each period in which `retention` keeps volume backups.
    pub fn keep_as_long_as(&self, retention: repositories::Retention) {
        let _ = self.volume_retention.set(retention);
    }

    /// Why the last scheduled snapshot failed, unless a snapshot has succeeded since.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    fn set_failure(&self, failure: Option<String>) {
        *self.failure.lock() = failure;
    }

    /// Changes the journal, and stores it if that makes a difference.
    fn note<T>(&self, change: impl FnOnce(&mut Journal) -> T) -> T {
        let mut journal = self.journal.lock();
        let before = journal.clone();
        let result = change(&mut journal);
        if *journal != before {
            journal.store(&self.config.ledger);
        }
        result
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }

    /// Saves a snapshot with this prefix.
    pub async fn take(&self, prefix: &str) -> Result<SavedSnapshot, BackupError> {
        self.take_into(&mut *self.ledger().await, prefix).await
    }

    async fn take_into(&self, ledger: &mut Ledger, prefix: &str) -> Result<SavedSnapshot, BackupError> {
        let folder = &self.config.folder;
        fs::private_dir(folder)?;
        self.check_space(folder)?;

        let Look { survey, is_level } = self.look(ledger).await.unwrap_or_default();

        // The keys are read after the state, so that they include the one that encrypts it.
        let export = self.store.export();
        let incarnation = lineage::Lineage::of(export.state()).map(|own| own.incarnation).unwrap_or_default();
        let snapshot_key = hex(&random_bytes::<32>());
        let keys = self.keys.sealed_for(export.state(), snapshot_key.clone()).await.map_err(BackupError::Keys)?;

        let tag = hex(&random_bytes::<6>());
        let order = Order {
            prefix,
            node: &self.node,
            tag: &tag,
            is_compressed: self.config.compress,
            is_scheduled: prefix == self.config.name || prefix == volumes::RULE.prefix,
            server: self.store.id(),
            now: self.now(),
        };
        // First, so that a crash leaves no file that nobody would delete.
        let stamp = self.note(|journal| survey.enter(&order, ledger, journal));
        let file = &stamp.file;
        ledger.write(&self.config.ledger);
        let path = folder.join(file);
        let revision = export.state().revision().0;
        let content = Content {
            export: export.without(&self.keys.sealed_objects()),
            header: Header::stamped(keys, &stamp),
            snapshot_key: SnapshotKey::of(&snapshot_key),
            compress: self.config.compress,
        };
        // Beside the store, encryption would hide nothing. Any other folder may be a share or a removable disk.
        if self.has_private_folder() {
            content.write(&path).await?
        } else {
            content.write_encrypted(&path).await?
        }
        let bytes = std::fs::metadata(&path).map_or(0, |data| data.len());
        tracing::info!(path = %path.display(), bytes, revision, "saved a snapshot");

        let url = self.deliver(&content, &path, file).await?;
        let taken = SavedSnapshot { path, bytes, revision, url };
        self.set_failure(None);
        self.note(|journal| {
            journal.failure = None;
            journal.count_delivery(&incarnation, &stamp, is_level.then(|| self.distance()), order.now);
        });
        Ok(taken)
    }

    /// The directory for copies, unless snapshots are saved there anyway.
    async fn copies(&self) -> Result<Option<&repositories::Directory>, repositories::Error> {
        let Some(repositories) = self.repositories.get() else { return Ok(None) };
        Ok(repositories.directory().await?.filter(|directory| directory.root != self.config.folder))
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

/// Without a journal, the last scheduled snapshot of an earlier version tells what is due.
fn stored_journal(config: &Config) -> Journal {
    let stored = Journal::read(&config.ledger).inspect_err(|error| {
        tracing::warn!(error = %ErrorChain(error), "cannot read the state of this server's snapshots");
    });
    stored.ok().flatten().unwrap_or_else(|| {
        let ledger = Ledger::read(&config.ledger).ok();
        let last = ledger.and_then(|ledger| name::Name::parse(ledger.series(&config.name).last()?));
        Journal { since: last.map(|name| Timestamp::from_secs(name.secs)), ..Journal::default() }
    })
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
