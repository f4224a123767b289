//! Replicated volumes as the source or the target of a relocation, which treats their directories like any other.
//!
//! A conversion and a restore fill a new ReplicatedVolume through its mount, so the old one stays whole.

use super::admit::{Admission, Directory, Obstacle};
use super::pods::{is_lost, is_ready};
use super::request::Mode;
use super::{Relocator, StepError};
use skiff_client::{ObjectEvent, Snapshot};
use skiff_controllers::local_path::placement;
use skiff_object::view::Reference;
use skiff_object::{Reason, Status};
use skiff_volume_api::relocation::{Place, Record};
use skiff_volume_api::replicated::{
    self, Health, KEPT_SECONDS, Order, REPLICATED_VOLUME, ReplicatedVolume, Retirement, Spec, cached_incarnation,
    name_in, name_of,
};

impl Admission<'_> {
    /// Fails unless the request may go on, given what its owner has of a replicated source. A copy is newer than any backup.
    pub(super) fn check_copies(&self, directory: Directory) -> Result<(), Obstacle> {
        let Self { snap, volume, request, .. } = *self;
        let Some(replicated) = ReplicatedVolume::of(snap, volume) else { return Ok(()) };
        let whole = replicated.status.whole_copies().find(|copy| !is_lost(snap, &copy.node));
        let health = replicated.status.health(|node| is_ready(snap, node));
        let is_ordered = matches!(request.mode, Mode::Restore { only_if_missing: false, .. });

        match (health, whole) {
            (_, None) => Ok(()),
            // The file system may be beyond repair.
            _ if is_ordered && (health != Health::Recovering || replicated.status.obstacle().is_some()) => Ok(()),
            (Health::Undecided, Some(copy)) => {
                let claim = &replicated.spec.claim;
                Err(Obstacle::Refused(format!(
                    "node {} has a copy of the volume: see `skiff volume choose {claim}`",
                    copy.node
                )))
            }
            // The reports are out of date after a reboot, and after the restore of a snapshot.
            _ if health == Health::Recovering || directory != Directory::Present => {
                Err(Obstacle::Waiting("the nodes of the replicated volume are settling its owner".into()))
            }
            _ => Ok(()),
        }
    }

    fn wants_copies(&self) -> bool {
        self.request.replicated.unwrap_or_else(|| name_of(self.volume).is_some())
    }
}

impl Relocator {
    /// Returns the directory in a new replicated volume, or `None` if the target is to be a local one.
    pub(super) async fn replicated_target(
        &self,
        admission: &Admission<'_>,
        source: &Place,
        directory: Directory,
    ) -> Result<Option<Place>, Obstacle> {
        let Admission { snap, volume, request, .. } = *admission;
        if !admission.wants_copies() {
            return Ok(None);
        }
        let waiting = || Obstacle::Waiting("two nodes are creating the copies".into());

        let name = format!("pvc-{}", request.uid());
        let Some(new) = ReplicatedVolume::find(snap, &name) else {
            let first_node = if request.node_name.is_empty() { &source.node } else { &request.node_name };
            let spec = Spec {
                volume_name: volume.name().into(),
                claim: format!("{}/{}", request.object.key().namespace(), request.claim_name),
                storage_class_name: volume.class_name().into(),
                node_path: placement::class_parameter(snap, volume.class_name(), "nodePath"),
                bytes: replicated::size_for(volume.bytes().unsigned_abs()).map_err(Obstacle::Refused)?,
                first_node: first_node.clone(),
                order: Some(Order::of(snap, &request.object)),
                ..Spec::default()
            };
            return match self.ctx.client.create(&REPLICATED_VOLUME, ReplicatedVolume::new_object(&name, &spec)).await {
                Err(status) if !status.is(Reason::AlreadyExists) => Err(Obstacle::Waiting(status.message)),
                _ => Err(waiting()),
            };
        };

        if new.spec.order.is_none() {
            return Err(Obstacle::Refused(
                "a restored snapshot has brought this request back: create a new one".into(),
            ));
        }
        match (new.status.record.is_some(), new.status.obstacle()) {
            _ if new.status.is_ready() => Ok(new.place()),
            // After the loss of a site, one node with the data is better than none.
            (false, Some(_)) if directory != Directory::Present => Ok(None),
            (false, Some(why)) => Err(Obstacle::Refused(why)),
            (true, Some(why)) => Err(Obstacle::Waiting(why)),
            (_, None) => Err(waiting()),
        }
    }

    /// Orders the erasure of a volume that a relocation has replaced, after its day.
    pub(super) async fn retire_copies(&self, snap: &Snapshot, name: &str) -> Result<(), StepError> {
        let retirement = Retirement { seconds_left: KEPT_SECONDS, incarnation: cached_incarnation(snap), volume: None };
        self.change_spec(name, |spec| spec.retirement = Some(retirement)).await
    }

    /// Takes back the erasure of the volumes that `volume` has had before, because its present files are lost.
    pub(super) async fn keep_former_copies(&self, admission: &Admission<'_>) -> Result<(), StepError> {
        let Admission { snap, volume, request, .. } = *admission;
        let is_former = |it: &ReplicatedVolume| it.spec.volume_name == volume.name() && it.spec.retirement.is_some();
        for former in ReplicatedVolume::all(snap).iter().filter(|it| is_former(it) && it.status.filesystem_bytes > 0) {
            self.change_spec(former.name(), |spec| spec.retirement = None).await?;

            let message = format!("the ReplicatedVolume {} is kept: it may be newer than the backup", former.name());
            let regarding = Reference::to(request.kind(), &request.object);
            self.ctx.recorder.record(ObjectEvent::warning(regarding, "OldDirectoryKept", message));
        }
        Ok(())
    }

    /// Without its order, a volume stays until a person erases it.
    pub(super) async fn keep_copies(&self, name: &str) -> Result<(), StepError> {
        self.change_spec(name, |spec| spec.order = None).await
    }

    async fn change_spec(&self, name: &str, change: impl FnOnce(&mut Spec)) -> Result<(), StepError> {
        let Some(object) = self.ctx.client.find(&REPLICATED_VOLUME, "", name).await? else { return Ok(()) };
        let mut volume = ReplicatedVolume::read(&object).map_err(Status::internal)?;
        change(&mut volume.spec);
        self.ctx.client.update(&REPLICATED_VOLUME, volume.with_spec(&volume.spec)).await?;
        Ok(())
    }
}

/// Why the record cannot go on: its requests name a node that no longer owns their volume. Pure.
pub(super) fn changed_owner(snap: &Snapshot, record: &Record) -> Option<String> {
    let source = (!record.is_source_lost).then_some(&record.source);
    source.into_iter().chain([&record.target]).find_map(|place| {
        let owner = ReplicatedVolume::find(snap, name_in(place.path.as_ref())?)?.place()?.node;
        (owner != place.node)
            .then(|| format!("the replicated volume has gone from node {} to node {owner}", place.node))
    })
}
