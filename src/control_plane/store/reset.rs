//! Cluster reset: creates a single-member cluster from the remaining data of a server or from a snapshot.
//!
//! All log entries are applied, including uncommitted ones, because acknowledged writes may be among them. The server
//! gets a new member ID, so that messages of the old cluster are ignored, and revisions are raised, so that no client
//! sees them decrease.

use std::path::Path;

use super::command::Payload;
use super::datadir::{DataDir, DataDirError};
use super::files::DiskRef;
use super::raft::{Members, OpenError, replay, restart_log};
use super::snapshot::{self, SnapshotError};
use super::snapshot_state::SnapshotState;
use super::state::{Position, State};
use skiff_base::clock::ClockRef;
use skiff_base::rand::Rand;
use skiff_base::seal::SealRef;
use skiff_object::{Key, Object, ObjectRef, Revision};

/// The revision bump, which exceeds any realistic number of writes between a snapshot and its restore.
const JUMP: u64 = 1_000_000_000;

/// Why the reset failed. The old cluster is unchanged until the last step.
#[derive(Debug, thiserror::Error)]
pub enum ResetError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("cannot read the store: restore a snapshot with --from")]
    Open(#[from] OpenError),
    #[error("cannot use the snapshot")]
    Snapshot(#[from] SnapshotError),
    #[error("the directory already contains a cluster")]
    NotEmpty,
}

/// The contents of the new cluster.
#[derive(Clone, Copy, Debug)]
pub struct Reset {
    pub objects: usize,
    pub revision: Revision,
}

/// The locked store of a stopped server, before it is reset.
pub struct PendingReset {
    data: DataDir,
    disk: DiskRef,
    existing: Result<SnapshotState, OpenError>,
    added: Vec<(Key, Payload)>,
}

impl PendingReset {
    /// Locks the store in `dir`, which is created if it is missing, and reads its state with `seal`.
    pub fn open(
        dir: &Path,
        disk: &DiskRef,
        seal: &SealRef,
        clock: ClockRef,
        rand: &dyn Rand,
    ) -> Result<Self, ResetError> {
        let data = DataDir::open(dir, rand, false, false)?;
        let mut existing = replay(&data, disk, seal, clock.clone());

        // The server has moved a damaged store aside to fetch the state from the others, which have not answered.
        if data.replaces.is_some() && existing.as_ref().is_ok_and(is_blank) {
            data.take_back_quarantined(&**disk)?;
            existing = replay(&data, disk, seal, clock);
        }
        Ok(Self { data, disk: disk.clone(), existing, added: Vec::new() })
    }

    /// The state in the directory; `None` if it cannot be read.
    pub fn existing(&self) -> Option<&State> {
        self.existing.as_ref().ok().map(|base| &base.state)
    }

    /// Saves the state in the directory as a snapshot without keys. Does nothing if it cannot be read.
    pub fn save_existing(&self, path: &Path, seal: &SealRef) -> Result<(), SnapshotError> {
        let Ok(base) = &self.existing else { return Ok(()) };
        snapshot::export(&*self.disk, path, base, &[], &**seal, snapshot::Packing::Gzip).map(drop)
    }

    /// Writes this object together with the new state, at its first revision.
    pub fn add(&mut self, key: Key, payload: Payload) {
        self.added.push((key, payload));
    }

    /// Turns the store into a single-member cluster with its own state.
    pub fn keep_state(self, seal: &SealRef, rand: &dyn Rand) -> Result<Reset, ResetError> {
        let existing = self.existing?;
        if self.data.is_joining && is_blank(&existing) {
            return Err(OpenError::Lost { checkpoint: self.data.checkpoint(), log_base: 0 }.into());
        }

        let existing = existing.state;
        write(self.data, &self.disk, &existing, existing.clone(), self.added, seal, rand)
    }

    /// Turns the store into a single-member cluster with the state `given`. The objects `kept` stay as they are in the
    /// directory, where it has them.
    pub fn replace_state(
        self,
        mut given: State,
        kept: &[Key],
        seal: &SealRef,
        rand: &dyn Rand,
    ) -> Result<Reset, ResetError> {
        let existing = match self.existing {
            Ok(base) => base.state,
            Err(error) => {
                // Its log index is unknown. If it were higher than the new one, the next start would prefer it.
                tracing::warn!(%error, "cannot read the existing store: moving it aside");
                self.data.quarantine(&*self.disk)?;
                State::default()
            }
        };

        for object in kept.iter().filter_map(|key| existing.get(key)) {
            given.put(object.clone());
        }
        write(self.data, &self.disk, &existing, given, self.added, seal, rand)
    }
}

/// Creates a single-member cluster with `objects` in the empty directory `dir`. The objects keep their revisions.
pub fn import(
    dir: &Path,
    objects: Vec<ObjectRef>,
    disk: &DiskRef,
    seal: &SealRef,
    clock: ClockRef,
    rand: &dyn Rand,
) -> Result<Reset, ResetError> {
    let mut given = State::default();
    for object in objects {
        given.revision = given.revision.max(object.revision());
        given.put(object);
    }

    let pending = PendingReset::open(dir, disk, seal, clock, rand)?;
    if pending.existing().is_some_and(|existing| !existing.is_empty()) {
        return Err(ResetError::NotEmpty);
    }
    pending.replace_state(given, &[], seal, rand)
}

/// Whether the store has neither received a state nor applied an entry.
fn is_blank(base: &SnapshotState) -> bool {
    base.state.position() == Position::default()
}

/// Writes `state` as the successor of `old`.
fn write(
    mut data: DataDir,
    disk: &DiskRef,
    old: &State,
    mut state: State,
    added: Vec<(Key, Payload)>,
    seal: &SealRef,
    rand: &dyn Rand,
) -> Result<Reset, ResetError> {
    let position = Position {
        index: old.position.index.max(state.position.index) + 1,
        term: old.position.term.max(state.position.term) + 1,
    };
    let newest = old.revision.max(old.reserved).max(state.revision).max(state.reserved);
    state.revision = Revision(newest.0 + JUMP);
    state.reserved = state.revision;
    state.position = position;
    for (key, payload) in added {
        state.put(Object::spliced(key, state.revision, &payload.bytes, payload.revision_at));
    }

    if seal.generation() != 0 {
        data.seals()?;
    }
    data.stop_rejoining()?;
    data.rename_member(rand)?;
    let base = SnapshotState { state, members: Members::alone(data.member) };
    snapshot::save(&**disk, &data.snapshots(), &base, &*seal.now())?;
    data.set_single(true)?;
    restart_log(&data, disk, seal, position)?;
    Ok(Reset { objects: base.state.len(), revision: base.state.revision })
}
