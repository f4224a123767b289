//! Recovery: loads the state from disk and opens the log that continues it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use raft::eraftpb::{EntryType, HardState};

use super::inspect::{self, Damage as LogDamage};
use super::log::{Log, LogError, Saved};
use super::membership::Members;
use super::node::Node;
use crate::applier::Applier;
use crate::damage::{Damages, Part, Remedy};
use crate::datadir::{DataDir, DataDirError};
use crate::disk::{DatabaseError, StateDatabase};
use crate::entry::Entry as Ops;
use crate::files::{DiskRef, copy_aside, quarantine};
use crate::log_compactor::LogLimits;
use crate::reserve;
use crate::ring::RingLimits;
use crate::snapshot::{self, SnapshotError};
use crate::snapshot_state::SnapshotState;
use crate::state::{Position, State};
use crate::watch_cache::WatchCache;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::rand::RandRef;
use skiff_base::seal::SealRef;

/// A new log starts after this virtual entry, so that a server that joins later cannot use the log alone and receives
/// a snapshot, which contains the members.
const GENESIS: Position = Position { index: 1, term: 1 };

/// Size of the log batches read during replay.
const REPLAY_BYTES: u64 = 8 << 20;

/// Why the store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("cannot open the store's log")]
    Log(#[from] LogError),
    #[error("cannot read the state")]
    Snapshot(#[from] SnapshotError),
    #[error("cannot read the state")]
    Database(#[from] DatabaseError),
    #[error("the log starts after entry {log_base}, and neither the state database {} nor a snapshot beside it can be read: restore a backup with `skiff server --cluster-reset --from FILE`; a server of a working cluster may remove its store and join again", checkpoint.display())]
    Lost { checkpoint: PathBuf, log_base: u64 },
    #[error(
        "log corrupted at offset {offset} of {}, and entries after it may have been acknowledged: restore a backup with `skiff server --cluster-reset --from FILE`, or recover the entries before it with `skiff server --cluster-reset`; a server of a working cluster may remove its store and join again",
        path.display()
    )]
    DamagedLog { path: PathBuf, offset: u64 },
    #[error("cannot verify the log in {}", dir.display())]
    Inspect { dir: PathBuf, source: io::Error },
    #[error("cannot rewrite the end of the log in {}: check the disk", path.display())]
    Harden { path: PathBuf, source: io::Error },
    #[error("cannot rename a corrupted file of the store")]
    Quarantine(#[source] io::Error),
    #[error("the store stopped while it was opening")]
    Ended,
}

impl OpenError {
    /// Whether data is lost on this disk that other servers may have.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(self, Self::Lost { .. } | Self::DamagedLog { .. })
    }
}

/// The recovered state and log.
pub(crate) struct Recovered {
    pub base: SnapshotState,
    pub database: Arc<StateDatabase>,
    /// Only one copy of the state is on the disk.
    pub single: bool,
    pub(super) node: Node,
}

/// Loads the newest state and opens the log after it. The node's first steps return the entries that are missing in
/// the state.
pub(crate) fn recover(
    dir: &DataDir,
    disk: &DiskRef,
    seal: &SealRef,
    limits: LogLimits,
    rand: &RandRef,
    damages: &Damages,
) -> Result<Recovered, OpenError> {
    snapshot::clear(&**disk, &dir.snapshots());
    if let Some(LogDamage { path, offset }) = verify(dir, disk, damages)? {
        return Err(OpenError::DamagedLog { path, offset });
    }
    match inspect::harden(&**disk, &dir.log()) {
        Err((path, source)) if source.kind() == io::ErrorKind::StorageFull => {
            // Only on copy-on-write file systems; reads must continue there too.
            tracing::warn!(path = %path.display(), %source, "no space to rewrite the end of the log");
        }
        hardened => hardened.map_err(|(path, source)| OpenError::Harden { path, source })?,
    }
    let log = Arc::new(open_log(dir, disk, seal, limits)?);
    let saved = log.saved()?;
    let database = Arc::new(StateDatabase::new(dir.checkpoint(), disk.clone(), limits.block_bytes()));
    let mut single = dir.is_single()?;
    let base = match load(dir, disk, &database, seal, saved.base.index, damages)? {
        Some((base, is_single)) => {
            single |= is_single;
            base
        }
        None if saved.base.index <= GENESIS.index && dir.is_joining => SnapshotState::default(),
        None if saved.base.index <= GENESIS.index => genesis(dir.member),
        None => return Err(OpenError::Lost { checkpoint: dir.checkpoint(), log_base: saved.base.index }),
    };
    let position = base.state.position();
    if !continues(&log, &saved, position)? {
        if saved.last != Position::default() {
            tracing::error!(
                log_ends = saved.last.index,
                snapshot = position.index,
                "the log does not continue the snapshot: recovering the snapshot, later entries are lost"
            );
        }
        // Sent by another server; this one stopped before it could install it.
        if position.index > GENESIS.index && !dir.is_witness {
            dir.set_single(true)?;
            single = true;
        }
        let term = saved.hard_state.term.max(position.term);
        let vote = if term == saved.hard_state.term { saved.hard_state.vote } else { 0 };
        log.reset(position, &HardState { term, vote, commit: position.index })?;
    }
    let node = Node::new(dir.member, log, &base.members, position.index, rand.clone())?;
    Ok(Recovered { base, database, single: single && !dir.is_witness, node })
}

/// Opens the log, using the reserved disk space if the disk is full.
fn open_log(dir: &DataDir, disk: &DiskRef, seal: &SealRef, limits: LogLimits) -> Result<Log, LogError> {
    let open = || Log::open(&dir.log(), disk.clone(), seal.clone(), limits.file_bytes());
    let log = match open() {
        Err(error) if error.is_full() && reserve::spend(&**disk, &dir.reserve()) => {
            tracing::warn!("disk full: opening the log with the reserved space");
            open()
        }
        opened => opened,
    }?;
    reserve::keep(&**disk, &dir.reserve());
    Ok(log)
}

/// The state after all entries in the log, committed or not.
pub(crate) fn replay(
    dir: &DataDir,
    disk: &DiskRef,
    seal: &SealRef,
    clock: ClockRef,
) -> Result<SnapshotState, OpenError> {
    let damages = Damages::default();
    if let Some(damage) = verify(dir, disk, &damages)? {
        let aside = copy_aside(&dir.log()).map_err(OpenError::Quarantine)?;
        let inspect = |source| OpenError::Inspect { dir: dir.log(), source };
        inspect::truncate_at(&**disk, &dir.log(), &damage).map_err(inspect)?;
        tracing::error!(
            path = %damage.path.display(), offset = damage.offset, copy = %aside.display(),
            "log corrupted: recovering the entries before it"
        );
    }
    let limits = LogLimits::default();
    let log = Log::open(&dir.log(), disk.clone(), seal.clone(), limits.file_bytes())?;
    let saved = log.saved()?;
    let database = StateDatabase::new(dir.checkpoint(), disk.clone(), limits.block_bytes());
    let base = match load(dir, disk, &database, seal, saved.base.index, &damages)? {
        Some((base, _)) => base,
        None if saved.base.index <= GENESIS.index => SnapshotState::default(),
        None => return Err(OpenError::Lost { checkpoint: dir.checkpoint(), log_base: saved.base.index }),
    };
    let mut applier = Applier::new(WatchCache::new(base.state, RingLimits::default()), Arc::default(), clock);
    let mut next = applier.state().position().index.max(saved.base.index) + 1;
    while next <= saved.last.index {
        for entry in log.entries(next, saved.last.index + 1, REPLAY_BYTES)? {
            let position = Position { index: entry.index, term: entry.term };
            next = entry.index + 1;
            let ops = match entry.get_entry_type() {
                EntryType::EntryNormal => Ops::decode(&entry.data.into()),
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => Ok(Ops::default()),
            };
            let damaged = |source| LogError::Decode { what: "entry", source };
            applier.entry(position, ops.map_err(damaged)?);
        }
    }
    Ok(SnapshotState { state: applier.state().clone(), members: base.members })
}

/// Verifies the log and corrects single flipped bits; returns any other corruption.
fn verify(dir: &DataDir, disk: &DiskRef, damages: &Damages) -> Result<Option<LogDamage>, OpenError> {
    let found = inspect::inspect(&**disk, &dir.log());
    let found = found.map_err(|source| OpenError::Inspect { dir: dir.log(), source })?;
    for LogDamage { path, offset } in found.repaired {
        damages.add(Part::Log, path, Remedy::Repaired { offset });
    }
    Ok(found.damage)
}

/// Resets the log to start after `position`.
pub(crate) fn restart_log(dir: &DataDir, disk: &DiskRef, seal: &SealRef, position: Position) -> Result<(), OpenError> {
    let log = Log::open(&dir.log(), disk.clone(), seal.clone(), LogLimits::default().file_bytes())?;
    let hard_state = HardState { term: position.term, commit: position.index, ..HardState::default() };
    Ok(log.reset(position, &hard_state)?)
}

/// Whether the log contains the entries after `position`. It does not if it ends before, or if a snapshot of another
/// leader was about to replace it.
fn continues(log: &Log, saved: &Saved, position: Position) -> Result<bool, LogError> {
    if position.index <= saved.base.index {
        return Ok(true);
    }
    if position.index > saved.last.index {
        return Ok(false);
    }
    Ok(log.term(position.index)? == position.term)
}

/// A copy of the state on this server's disk.
enum Copy {
    /// The state database, if it holds at least this log index.
    Database(u64),
    Snapshot(PathBuf),
}

/// The newest state that the log continues, and whether it is on the disk once only.
///
/// That is the state database. A snapshot may be newer after a crash or when another server sent it; and snapshots are
/// used when the database is missing or corrupted.
fn load(
    dir: &DataDir,
    disk: &DiskRef,
    database: &StateDatabase,
    seal: &SealRef,
    log_base: u64,
    damages: &Damages,
) -> Result<Option<(SnapshotState, bool)>, OpenError> {
    let snapshots = snapshot::list(&dir.snapshots());
    let newest = snapshots.first().map_or(0, |path| snapshot::index_of(path));
    let has_snapshot = newest >= log_base && !snapshots.is_empty();
    let copies = [Copy::Database(newest.max(log_base))].into_iter().chain(snapshots.into_iter().map(Copy::Snapshot));
    let mut unreadable = None; // an I/O error may be transient, so it does not count as corruption
    for copy in copies.chain([Copy::Database(log_base)]) {
        match copy {
            Copy::Database(index_min) => match database.load(seal, index_min) {
                Ok(Some(base)) => return Ok(Some((base, !has_snapshot))),
                Ok(None) => (),
                Err(error @ DatabaseError::Corrupted { .. }) => database.quarantine(&error, damages)?,
                Err(error @ DatabaseError::Locked { .. }) => return Err(error.into()),
                Err(error) => {
                    tracing::error!(error = %ErrorChain(&error), "cannot read the state database");
                    unreadable = Some(OpenError::from(error));
                }
            },
            Copy::Snapshot(path) => match snapshot::load(&**disk, &path, seal) {
                Ok(base) if base.state.position().index >= log_base => return Ok(Some((base, true))),
                Ok(_) => tracing::warn!(path = %path.display(), log_base, "the snapshot is older than the log"),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    let aside = quarantine(&**disk, &path).map_err(OpenError::Quarantine)?;
                    tracing::error!(error = %ErrorChain(&error), "cannot use a snapshot");
                    damages.add(Part::Snapshot, path, Remedy::Replaced { aside });
                }
                Err(error @ (SnapshotError::Locked { .. } | SnapshotError::Newer { .. })) => return Err(error.into()),
                Err(error) => {
                    tracing::error!(error = %ErrorChain(&error), "cannot read a snapshot");
                    unreadable = Some(OpenError::from(error));
                }
            },
        }
    }
    unreadable.map_or(Ok(None), Err)
}

fn genesis(member: u64) -> SnapshotState {
    SnapshotState { state: State { position: GENESIS, ..State::default() }, members: Members::alone(member) }
}
