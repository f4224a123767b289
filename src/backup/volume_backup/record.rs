//! VolumeBackup objects, and the summary on a PersistentVolume: reading and writing them.

use std::time::Duration;

use crate::Context;
use skiff_client::volumes::{Claim, Volume};
use skiff_client::{DeleteOptions, Snapshot};
use skiff_object::kind::{NAMESPACE, PERSISTENT_VOLUME};
use skiff_object::tree::json;
use skiff_object::{Kind, ObjectRef, PatchKind, Reason, Revision, Status, Timestamp, Tree, TreePath};
use skiff_volume_api::backups::{
    BACKUP_STATE, BackupPhase, BackupSpec, BackupState, BackupStatus, RepositoryId, VOLUME_BACKUP, VolumeBackup,
};
use skiff_volume_api::newest::{FOREIGN, Provenance, Rank};

/// Label of the backups to which retention applies.
pub const SCHEDULED: &str = "volume.skiff.io/scheduled";
/// Annotation of a scheduled backup: how many have failed in a row before it.
pub const FAILURES: &str = "volume.skiff.io/earlier-failures";
/// Annotation of an object that was made for an existing snapshot, with its ID. No job runs for it.
pub const RECOVERED: &str = "volume.skiff.io/recovered-snapshot";

/// Of a message in a status, or in a volume's summary.
pub const MESSAGE_BYTES_MAX: usize = 1024;

const CONFLICTS_MAX: u32 = 5;
/// Ends the wait for a cache whose resource was deleted.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Record {
    pub object: ObjectRef,
    pub spec: BackupSpec,
    pub status: BackupStatus,
    pub provenance: Option<Provenance>,
}

impl Record {
    /// `None` for a status that this program cannot have written.
    pub fn read(object: &ObjectRef) -> Option<Self> {
        let VolumeBackup { spec, mut status } = VolumeBackup::read(object).ok()?;
        // A claim's first repository stands for all of them.
        status.repository = status.repository.as_ref().map(RepositoryId::first);
        Some(Self { object: object.clone(), spec, status, provenance: Provenance::of(object) })
    }

    pub(crate) fn all_in(snap: &Snapshot, namespace: &str) -> Vec<Self> {
        let prefix = VOLUME_BACKUP.resource().namespace_prefix(namespace);
        snap.range(&prefix).filter_map(Self::read).collect()
    }

    pub fn name(&self) -> &str {
        self.object.key().name()
    }

    pub fn uid(&self) -> &str {
        self.object.meta().uid()
    }

    pub(crate) fn is_scheduled(&self) -> bool {
        self.object.meta().label(SCHEDULED).is_some()
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.object.meta().label(FOREIGN).is_some()
    }

    pub(crate) fn recovered_snapshot(&self) -> Option<&str> {
        self.object.meta().annotation(RECOVERED)
    }

    /// Whether it has come back from the repository without a word on who has made it.
    pub(crate) fn lacks_provenance(&self) -> bool {
        self.is_completed() && self.recovered_snapshot().is_some() && self.provenance.is_none()
    }

    pub(crate) fn is_completed(&self) -> bool {
        self.status.phase == BackupPhase::Completed
    }

    /// Whether its job has failed, as opposed to its snapshot being gone.
    pub(crate) fn has_failed(&self) -> bool {
        self.status.phase == BackupPhase::Failed && self.status.snapshot_id.is_empty()
    }

    pub(crate) fn needs_job(&self) -> bool {
        matches!(self.status.phase, BackupPhase::Pending | BackupPhase::Running)
            && self.recovered_snapshot().is_none()
            && !self.object.meta().is_deleting()
    }

    /// The repository in its status, unless that is one of another namespace or cluster.
    pub(crate) fn repository(&self, snap: &Snapshot) -> Option<&RepositoryId> {
        let repository = self.status.repository.as_ref()?;
        let is_own =
            repository.namespace() == self.object.key().namespace() && Some(repository.cluster()) == cluster_id(snap);
        is_own.then_some(repository)
    }

    pub(crate) fn rank(&self, now: Timestamp) -> Rank {
        let start_time = self.status.start_time.unwrap_or_else(|| self.end_time());
        self.provenance.clone().unwrap_or_default().rank(start_time, now)
    }

    /// By the leader's clock, unless the object was recovered.
    pub(crate) fn end_time(&self) -> Timestamp {
        self.status.completion_time.or(self.object.meta().creation_timestamp).unwrap_or(Timestamp::UNIX_EPOCH)
    }
}

pub fn cluster_id(snap: &Snapshot) -> Option<&str> {
    snap.object(&NAMESPACE.key("", "kube-system")).map(|namespace| namespace.meta().uid())
}

pub fn repository_of(snap: &Snapshot, claim: &Claim) -> Option<RepositoryId> {
    RepositoryId::of(cluster_id(snap)?, claim.object()).ok()
}

/// Whether objects can be created in the namespace.
pub fn is_active(snap: &Snapshot, namespace: &str) -> bool {
    snap.object(&NAMESPACE.key("", namespace)).is_some_and(|namespace| !namespace.meta().is_deleting())
}

pub fn new_object(namespace: &str, name: &str, claim: &str) -> Tree {
    json!({
        "apiVersion": VOLUME_BACKUP.api_version(),
        "kind": "VolumeBackup",
        "metadata": {"namespace": namespace, "name": name, "labels": {}, "annotations": {}},
        "spec": {"claimName": claim},
    })
}

/// Waits until the cache has the objects. Controllers start before it does.
pub async fn cached(ctx: &Context) {
    let resource = VOLUME_BACKUP.resource();
    ctx.cache.until(|snap| (snap.is_synced() && snap.has_reached(&resource, Revision(1))).then_some(())).await;
}

pub async fn create(ctx: &Context, object: Tree) -> Result<ObjectRef, Status> {
    let written = ctx.client.create(&VOLUME_BACKUP, object).await?;
    observe(ctx, &VOLUME_BACKUP, &written).await;
    Ok(written)
}

/// Keeps the provenance. Fails if the object has changed since it was read.
pub async fn write_status(ctx: &Context, object: &ObjectRef, status: &BackupStatus) -> Result<(), Status> {
    write_status_and_provenance(ctx, object, status, Provenance::of(object).as_ref()).await
}

pub async fn write_status_and_provenance(
    ctx: &Context,
    object: &ObjectRef,
    status: &BackupStatus,
    provenance: Option<&Provenance>,
) -> Result<(), Status> {
    let mut fields = serde_json::to_value(crate::generations::shown(ctx, status).await).map_err(Status::internal)?;
    fields["provenance"] = serde_json::to_value(provenance).map_err(Status::internal)?;
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    let mut tree = object.tree();
    tree.set("status", Tree::from(fields));

    let written = ctx.client.update_status(&VOLUME_BACKUP, tree).await?;
    observe(ctx, &VOLUME_BACKUP, &written).await;
    Ok(())
}

/// Returns the changed object.
pub async fn mark_foreign(ctx: &Context, object: &ObjectRef) -> Result<ObjectRef, Status> {
    let body = json!({"metadata": {"uid": object.meta().uid(), "labels": {FOREIGN: "true"}}});
    ctx.client.patch(&VOLUME_BACKUP, object.key(), "", PatchKind::Merge, &body).await
}

pub async fn delete(ctx: &Context, record: &Record) -> Result<(), Status> {
    match ctx.client.delete(&VOLUME_BACKUP, record.object.key(), &DeleteOptions::of_uid(record.uid())).await {
        Err(status) if !status.is(Reason::NotFound) => return Err(status),
        _ => (),
    }

    let observed = ctx.cache.until(|snap| {
        let cached = snap.object(record.object.key());
        cached.is_none_or(|object| object.meta().uid() != record.uid() || object.meta().is_deleting()).then_some(())
    });
    let _ = tokio::time::timeout(CACHE_TIMEOUT, observed).await;
    Ok(())
}

/// Writes only if `change` changes something. Backups and maintenance each own some of the fields.
pub async fn update_state(
    ctx: &Context,
    volume: &Volume,
    change: impl Fn(&mut BackupState) + Send,
) -> Result<(), Status> {
    let mut conflicts = 0;
    loop {
        let current = ctx.cache.snapshot().object(volume.key()).cloned();
        let Some(current) = current.filter(|current| current.meta().uid() == volume.uid()) else { return Ok(()) };
        let old = BackupState::of(current.meta()).unwrap_or_default();
        let mut new = old.clone();
        change(&mut new);
        if new == old {
            return Ok(());
        }

        let text = serde_json::to_string(&new).map_err(Status::internal)?;
        let revision = current.revision().to_string();
        let body = json!({"metadata": {"resourceVersion": revision, "annotations": {BACKUP_STATE: text}}});
        let latest = match ctx.client.patch(&PERSISTENT_VOLUME, volume.key(), "", PatchKind::Merge, &body).await {
            Ok(written) => {
                observe(ctx, &PERSISTENT_VOLUME, &written).await;
                return Ok(());
            }
            Err(status) if status.is(Reason::Conflict) && conflicts < CONFLICTS_MAX => {
                ctx.client.get(&PERSISTENT_VOLUME, "", volume.name()).await?
            }
            Err(status) => return Err(status),
        };
        observe(ctx, &PERSISTENT_VOLUME, &latest).await;
        conflicts += 1;
    }
}

/// Waits for the cache, so that the next decision sees the write.
pub async fn observe(ctx: &Context, kind: &Kind, written: &ObjectRef) {
    let resource = kind.resource();
    let _ = tokio::time::timeout(CACHE_TIMEOUT, ctx.cache.reached(&resource, written.revision())).await;
}
