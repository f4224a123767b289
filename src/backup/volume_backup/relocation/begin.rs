//! Asks the nodes what [`super::admit`] has to know, and writes the record with which a request begins.

use std::time::Duration;

use futures_util::future::join_all;

use super::admit::{Admission, Directory, Obstacle, Route};
use super::pods::is_lost;
use super::request::{Mode, Request, claim_of};
use super::{Next, Relocator, StepError};
use crate::choice::Chooser;
use crate::pump::{self, MirrorError};
use crate::source::{FindError, confirm_default, find_backup_for};
use skiff_client::volumes::Volume;
use skiff_client::{ObjectEvent, Snapshot};
use skiff_controllers::local_path::placement::Placement;
use skiff_object::view::{Node, Reference};
use skiff_transport::pulse;
use skiff_volume_api::machine::{self, PROBE_TIMEOUT};
use skiff_volume_api::mirror::DirectoryState;
use skiff_volume_api::mirror::{self as wire, Inspect};
use skiff_volume_api::newest::{DEFAULT_BACKUP, UNASKED};
use skiff_volume_api::relocation::{Backup, Place, Record, records};
use skiff_volume_api::replicated::{self, ReplicatedVolume};

const INSPECT_TIMEOUT: Duration = Duration::from_secs(15);
const PARALLEL_NODES_MAX: usize = 16;

/// What takes long to find out, and is therefore found out before the turn to begin.
struct Origin {
    source: Place,
    directory: Directory,
    backup: Option<Backup>,
    /// The volume's directory on a disk that has left the lost node.
    survivor: Option<Place>,
    /// The room that a live copy needs; 0 if unknown. For a backup, only the node's restic can tell.
    bytes: u64,
}

/// What a node says of a possible new directory.
struct Room {
    is_taken: bool,
    /// The free space, including the space of old directories, which give way. `None` if it is unknown.
    bytes: Option<u64>,
}

impl From<StepError> for Obstacle {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Permanent(why) => Self::Refused(why),
            other => Self::Waiting(other.to_string()),
        }
    }
}

impl From<FindError> for Obstacle {
    fn from(error: FindError) -> Self {
        if error.is_permanent() { Self::Refused(error.to_string()) } else { Self::Waiting(error.to_string()) }
    }
}

impl Relocator {
    pub(super) async fn begin(&self, snap: &Snapshot, volume: &Volume, request: &Request) -> Result<Next, StepError> {
        match self.try_begin(snap, volume, request).await {
            Ok(next) => Ok(next),
            Err(obstacle) => self.report_obstacle(request, obstacle).await,
        }
    }

    async fn try_begin(&self, snap: &Snapshot, volume: &Volume, request: &Request) -> Result<Next, Obstacle> {
        let placement = Placement::read(snap, &self.ctx.default_path);
        let placement = placement.map_err(|why| Obstacle::Waiting(format!("local-path-config is invalid: {why}")))?;
        let admission = Admission { snap, placement: &placement, volume, request };
        let stays_what_it_is = request.mode == Mode::Live && request.replicated.is_none();
        if let Some(name) = replicated::name_of(volume).filter(|_| stays_what_it_is) {
            let unknown = || Obstacle::Waiting(format!("there is no ReplicatedVolume {name}"));
            return self.hand_over(&admission, &ReplicatedVolume::find(snap, &name).ok_or_else(unknown)?).await;
        }
        let origin = self.find_origin(&admission).await?;

        let _turn = self.admission.lock().await;
        let snap = &self.ctx.cache.snapshot();
        let admission = Admission { snap, placement: &placement, volume, request };
        admission.check_turn()?;
        let record = self.choose_target(&admission, origin).await?;

        let id = record.id.clone();
        let mut all = records(volume.meta()).map_err(|error| Obstacle::Waiting(error.to_string()))?;
        all.push(record);
        // Even if the answer to the write is lost: no other leader can have used this ID.
        self.term().known.insert(id.clone());
        match self.write_records(snap, volume, &all).await {
            Err(StepError::Stale) => {
                self.term().known.remove(&id);
                Ok(Next::After(super::HELD_PAUSE))
            }
            written => Ok(written?),
        }
    }

    async fn find_origin(&self, admission: &Admission<'_>) -> Result<Origin, Obstacle> {
        let Admission { snap, volume, request, .. } = *admission;
        let source = admission.source()?;
        admission.check_turn()?;
        refuse_running_machine(snap, volume, &source.node).await?;

        let survivor = self.find_survivor(admission, &source).await?;
        if survivor.is_some() {
            return Ok(Origin { source, directory: Directory::Lost, backup: None, survivor, bytes: 0 });
        }

        let directory = if is_lost(snap, &source.node) {
            Directory::Lost
        } else if self.inspect(&source).await?.exists {
            Directory::Present
        } else {
            Directory::Missing
        };
        // In a drill, the copies and their reports are those of the running original.
        if !self.ctx.backups.as_ref().is_some_and(|backups| backups.is_read_only()) {
            admission.check_copies(directory)?;
        }
        if directory == Directory::Present {
            self.confirm_current(admission, &source).await?;
        }
        admission.check_directory(&source, directory)?;
        // A request that waits for a target does not list a repository each time.
        admission.targets(&source, directory)?;
        if directory != Directory::Present {
            self.keep_old_directories(snap, volume, request).await;
            self.keep_former_copies(admission).await?;
        }

        let Some(claim) = claim_of(snap, volume).filter(|_| request.mode != Mode::Live) else {
            // Without the size, a full disk ends the copy instead.
            let bytes = self.measure(&source).await.unwrap_or(0);
            return Ok(Origin { source, directory, backup: None, survivor: None, bytes });
        };
        let chooser = if request.has_flag(UNASKED) { Chooser::Command } else { Chooser::Person };
        let backup = find_backup_for(&self.ctx, &claim, &request.backup_name, chooser).await?;
        if request.has_flag(DEFAULT_BACKUP) {
            confirm_default(&self.ctx, &claim, &backup).await?;
        }
        Ok(Origin { source, directory, backup: Some(backup), survivor: None, bytes: 0 })
    }

    /// The old directories of a lost volume may be newer than its backup. Once that is restored, they would be erased
    /// for its room or at the end of their day.
    async fn keep_old_directories(&self, snap: &Snapshot, volume: &Volume, request: &Request) {
        let mut nodes = snap.list::<Node>("");
        nodes.retain(|node| node.is_ready() && !node.is_out_of_service());

        for some in nodes.chunks(PARALLEL_NODES_MAX) {
            join_all(some.iter().map(|node| async move {
                // One silent node must not hold up a failover.
                match tokio::time::timeout(INSPECT_TIMEOUT, self.keep_old_on(node.name(), volume, request)).await {
                    Ok(Ok(())) => (),
                    _ => tracing::warn!(node = node.name(), volume = volume.name(), "cannot look for an old directory"),
                }
            }))
            .await;
        }
    }

    async fn keep_old_on(&self, node: &str, volume: &Volume, request: &Request) -> Result<(), MirrorError> {
        let all = pump::old_directories(&*self.ctx.kubelets, node, "").await?;
        for old in all.iter().filter(|old| old.volume == volume.name()) {
            pump::keep_old(&*self.ctx.kubelets, node, &old.path).await?;

            let message =
                format!("the old directory {node}:{} is kept: it may be newer than the backup", old.plain_path());
            let regarding = Reference::to(request.kind(), &request.object);
            self.ctx.recorder.record(ObjectEvent::warning(regarding, "OldDirectoryKept", message));
        }
        Ok(())
    }

    /// Takes the one with the most room.
    async fn choose_target(&self, admission: &Admission<'_>, origin: Origin) -> Result<Record, Obstacle> {
        let Origin { source, directory, backup, survivor, bytes } = origin;
        if let Some(target) = survivor {
            return admission.survivor_record(source, target, &self.term());
        }

        let targets = match self.replicated_target(admission, &source, directory).await? {
            Some(place) => vec![place],
            None => admission.targets(&source, directory)?,
        };
        let rooms = join_all(targets.iter().map(|place| self.room(place))).await;

        let mut roomy = Vec::new();
        let mut obstacle = None;
        for (place, room) in targets.into_iter().zip(rooms) {
            match room {
                Ok(room) if room.is_taken => obstacle = Some(Obstacle::Waiting(format!("{place} exists"))),
                Ok(room) if room.bytes.is_some_and(|free| free < bytes) => {
                    let mib = bytes.div_ceil(1 << 20);
                    let why = match replicated::name_in(place.path.as_ref()) {
                        Some(_) => format!("the files need {mib} MiB, which the claim's size does not give: raise it"),
                        None => format!("node {} has no room for {mib} MiB", place.node),
                    };
                    obstacle = obstacle.or(Some(Obstacle::Refused(why)));
                }
                Ok(room) => roomy.push((room, place)),
                Err(error) => obstacle = Some(error.into()),
            }
        }

        let Some((_, target)) = roomy.into_iter().max_by_key(|(room, _)| room.bytes) else {
            return Err(obstacle.unwrap_or_else(|| Obstacle::Waiting("no node fits".into())));
        };
        admission.record(Route { source, directory, target, backup }, &self.term())
    }

    async fn room(&self, place: &Place) -> Result<Room, StepError> {
        let state = self.inspect(place).await?;
        let old_bytes = self.old_bytes(place).await?;
        let bytes = state.free_bytes.map(|free| free.saturating_add(old_bytes));
        Ok(Room { is_taken: state.exists, bytes })
    }

    /// The size of the old directories on the disk of `place`.
    async fn old_bytes(&self, place: &Place) -> Result<u64, StepError> {
        let asked = pump::old_directories(&*self.ctx.kubelets, &place.node, &place.path);
        let listed = tokio::time::timeout(INSPECT_TIMEOUT, asked).await.map_err(|_| silent(place))??;
        Ok(listed.iter().fold(0, |sum, old| old.bytes.saturating_add(sum)))
    }

    pub(super) async fn measure(&self, place: &Place) -> Option<u64> {
        let request = wire::encode(&Inspect { paths: vec![place.path.clone()], measure: true }, &[]);
        let asked = self.ctx.kubelets.ask(&place.node, wire::INSPECT_PATH, request.into());
        let answer = tokio::time::timeout(INSPECT_TIMEOUT, asked).await.ok()?.ok()?;

        let (states, _): (Vec<DirectoryState>, _) = wire::decode(&answer).ok()?;
        states.first()?.used_bytes
    }

    pub(super) async fn inspect(&self, place: &Place) -> Result<DirectoryState, StepError> {
        let asked = pump::inspect(&*self.ctx.kubelets, &place.node, std::slice::from_ref(&place.path));
        let states = tokio::time::timeout(INSPECT_TIMEOUT, asked).await.map_err(|_| silent(place))??;
        states.first().copied().ok_or_else(|| silent(place))
    }
}

/// A machine runs on after its Node was deleted, and its directory is newer than any backup.
async fn refuse_running_machine(snap: &Snapshot, volume: &Volume, node: &str) -> Result<(), Obstacle> {
    let address = machine::noted_address(volume.meta(), node).filter(|_| snap.find::<Node>("", node).is_none());
    match address {
        Some(address) if pulse::answers(address, PROBE_TIMEOUT).await => Err(Obstacle::Refused(format!(
            "node {node} was deleted, but a machine answers at {}, and may have newer data. Let it join again, or switch \
             it off. If it is another machine, run `skiff node remove {node} --address-reused`",
            address.ip()
        ))),
        _ => Ok(()),
    }
}

fn silent(place: &Place) -> StepError {
    StepError::Temporary(format!("node {} does not answer", place.node))
}
