//! Backups as the source of a restore, and requests for jobs.

use std::time::Duration;

use crate::catalog::Listing;
use crate::choice::{Chooser, Evidence};
use crate::record::{self, Record};
use crate::repository::RepositoryError;
use crate::{Backups, Context, settlement};
use skiff_backup::repositories::Rights;
use skiff_client::identity::Identity;
use skiff_client::volumes::Claim;
use skiff_client::{ObjectEvent, Snapshot};
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::view::Reference;
use skiff_object::{Reason, Status};
use skiff_restic::Error as ResticError;
use skiff_volume_api::backups::{
    BackupPhase, Consistency, RelocationPhase, RepositoryId, VOLUME_BACKUP, VOLUME_MOVE, VOLUME_RESTORE, VolumeRestore,
};
use skiff_volume_api::jobs::{self, Access, JobRequest, JobState, Limits, RestoreJob};
use skiff_volume_api::newest::{Doubt, Flaw};
use skiff_volume_api::relocation::Backup;

const NODE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FindError {
    #[error("backups of volumes have no destination: set --volume-backups with `skiff config set`")]
    NotConfigured,
    #[error("VolumeBackup {0:?} does not exist")]
    Missing(String),
    #[error("VolumeBackup {0:?} is not complete yet")]
    Unfinished(String),
    #[error("VolumeBackup {0:?} has failed, is being forgotten, or has no data in this namespace")]
    Unusable(String),
    #[error("the claim has no backup")]
    NoBackup,
    #[error("the claim's backups are being forgotten, or were made by another copy of this cluster: name one")]
    OnlyByName,
    #[error("{0}")]
    Doubtful(Doubt),
    #[error("the repository has the newer backup {0}, which had no object yet: repeat the command")]
    Superseded(String),
    #[error("cannot list the backups: {0}")]
    Unavailable(String),
    #[error("cannot tell which backup is the newest: {0}")]
    Unlisted(String),
}

impl From<RepositoryError> for FindError {
    fn from(error: RepositoryError) -> Self {
        match error {
            RepositoryError::Restic(ResticError::WrongPassword | ResticError::Damaged(_)) => {
                Self::Unlisted(error.to_string())
            }
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl FindError {
    /// Whether waiting does not help.
    pub fn is_permanent(&self) -> bool {
        !matches!(self, Self::Unfinished(_) | Self::Unavailable(_))
    }
}

/// The VolumeBackup `name` in the claim's namespace. For an empty name, the default source in the claim's repository.
pub(crate) async fn find_backup(ctx: &Context, claim: &Claim, name: &str) -> Result<Backup, FindError> {
    find_backup_for(ctx, claim, name, Chooser::Person).await
}

/// Finds a backup as [`find_backup`] does, for a cluster whose state `chooser` has chosen.
pub(crate) async fn find_backup_for(
    ctx: &Context,
    claim: &Claim,
    name: &str,
    chooser: Chooser,
) -> Result<Backup, FindError> {
    let backups = ctx.backups.as_ref().ok_or(FindError::NotConfigured)?;
    record::cached(ctx).await;
    let snap = ctx.cache.snapshot();
    if !name.is_empty() {
        return find_named(&snap, claim.namespace(), name);
    }

    let repository = record::repository_of(&snap, claim).ok_or(FindError::NoBackup)?;
    let identity = Identity::of(&snap).ok_or(FindError::NoBackup)?;
    let mut records = Record::all_in(&snap, claim.namespace());
    records.retain(|record| record.status.repository.as_ref() == Some(&repository));

    // After the restore of a snapshot, the objects lack the newest backups.
    crate::generations::refuse_locked(ctx, backups, &repository).await?;
    let listing = listing_of(backups, &repository).await?;
    let inheritance = &settlement::settled(&snap, claim, &identity, &records, &listing);
    let used = &used_backups(&snap, claim, &records);
    let now = ctx.cache.now();
    let evidence =
        Evidence { listing: &listing, records: &records, identity: &identity, inheritance, chooser, used, now };
    let none = if listing.entries.is_empty() { FindError::NoBackup } else { FindError::OnlyByName };
    let entry = evidence.default_backup(claim.meta()).map_err(FindError::Doubtful)?.ok_or(none)?;

    let record = entry.record(&records);
    Ok(Backup {
        name: record.map_or(entry.name.as_str(), Record::name).to_owned(),
        repository,
        snapshot_id: entry.id.clone(),
        start_time: entry.time,
        bytes: record.map_or(0, |record| record.status.bytes).max(entry.bytes),
        consistency: entry.consistency,
    })
}

/// Returns the snapshot IDs of the `records` that restores and moves of the claim have taken.
fn used_backups(snap: &Snapshot, claim: &Claim, records: &[Record]) -> Vec<String> {
    let mut names = Vec::new();
    // A move has the fields of a restore that matter here.
    for kind in [&VOLUME_RESTORE, &VOLUME_MOVE] {
        let prefix = kind.resource().namespace_prefix(claim.namespace());
        let requests = snap.range(&prefix).filter_map(|object| VolumeRestore::read(object).ok());
        let taken =
            requests.filter(|it| it.spec.claim_name == claim.name() && it.status.phase != RelocationPhase::Failed);
        names.extend(taken.map(|request| request.status.backup_name));
    }

    let used = records.iter().filter(|record| names.iter().any(|name| name == record.name()));
    used.map(|record| record.status.snapshot_id.clone()).collect()
}

/// Fails if the repository has something that the command which took `chosen` for the default could not see.
pub(crate) async fn confirm_default(ctx: &Context, claim: &Claim, chosen: &Backup) -> Result<(), FindError> {
    let default = match find_backup(ctx, claim, "").await {
        // Somebody is waiting for the command, and can repeat it.
        Err(FindError::Unavailable(why)) => return Err(FindError::Unlisted(why)),
        found => found?,
    };

    // A backup that the cluster has made since the command asked may hold the very state that its user wants to undo.
    let records = Record::all_in(&ctx.cache.snapshot(), claim.namespace());
    let is_later = |record: &Record| record.name() == default.name && record.recovered_snapshot().is_none();
    if default.snapshot_id == chosen.snapshot_id || records.iter().any(is_later) {
        return Ok(());
    }
    Err(FindError::Superseded(default.name))
}

pub(crate) async fn listing_of(backups: &Backups, repository: &RepositoryId) -> Result<Listing, RepositoryError> {
    // The repository may not exist.
    if backups.snapshot_ids(repository).await?.is_empty() {
        return Ok(Listing::default());
    }

    let mut listing = backups.list(repository).await?;
    // Retention may have erased a file before restic came to it.
    let mut erased: Vec<String> = listing.unreadable().cloned().collect();
    if !erased.is_empty() {
        let present = backups.snapshot_ids(repository).await?;
        erased.retain(|id| !present.contains(id));
        listing.remove(&erased);
    }
    Ok(listing)
}

/// One round of a restore job. `path` has its base marked. Until the job ends, nothing is erased from the repository.
pub(crate) async fn advance_restore(
    ctx: &Context,
    node: &str,
    id: &str,
    path: &str,
    bytes: u64,
    backup: &Backup,
) -> Result<JobState, Status> {
    let request = |access, limits| {
        let snapshot_id = backup.snapshot_id.clone();
        let backup_bytes = backup.bytes;
        let job = RestoreJob { id: id.into(), path: path.into(), bytes, snapshot_id, backup_bytes, access, limits };
        JobRequest::Restore(job)
    };
    Ok(match advance_reader(ctx, node, id, &backup.repository, &backup.snapshot_id, request).await? {
        JobState::Failed { message } => JobState::Failed { message: format!("backup {}: {message}", backup.name) },
        state => state,
    })
}

/// One round of a job that reads a snapshot.
pub(crate) async fn advance_reader(
    ctx: &Context,
    node: &str,
    id: &str,
    repository: &RepositoryId,
    snapshot_id: &str,
    request: impl FnOnce(Access, Limits) -> JobRequest,
) -> Result<JobState, Status> {
    let backups = ctx.backups.as_ref().ok_or_else(|| unavailable(FindError::NotConfigured))?;
    let holder = backups.holder(repository, snapshot_id).await.map_err(unavailable)?;
    let access = backups.access(node, &holder, Rights::Read).await.map_err(unavailable)?;
    if !backups.activity.admit(id, repository, Rights::Read, ctx.cache.elapsed()) {
        return Ok(JobState::Waiting);
    }
    send(ctx, node, id, &request(access, backups.config.limits)).await
}

/// The job has stopped when the answer is neither `Waiting` nor `Running`.
pub(crate) async fn cancel_job(ctx: &Context, node: &str, id: &str) -> Result<JobState, Status> {
    send(ctx, node, id, &JobRequest::Cancel { id: id.into() }).await
}

/// One round of the job that fills the directory of a new claim from the backup that is its data source.
pub async fn fill_claim(ctx: &Context, node: &str, claim: &Claim, path: &str, bytes: u64) -> Result<JobState, Status> {
    let name = claim.data_source().map_or("", |source| source.name.as_str());
    let backup = find_named(&ctx.cache.snapshot(), claim.namespace(), name).map_err(unavailable)?;
    let state = advance_restore(ctx, node, &filling_job(claim), path, bytes, &backup).await?;

    let (reason, message) = match backup.consistency {
        Some(Consistency::Live) => {
            ("RestoredLiveBackup", format!("the backup {name} is Live: its files are not of one moment"))
        }
        None => ("RestoredAlteredBackup", format!("the backup {name} {}", Flaw::Altered)),
        Some(_) => return Ok(state),
    };
    if state == JobState::Done {
        let regarding = Reference::to(&PERSISTENT_VOLUME_CLAIM, claim.object());
        ctx.recorder.record(ObjectEvent::warning(regarding, reason, message));
    }
    Ok(state)
}

pub async fn cancel_filling(ctx: &Context, node: &str, claim: &Claim) -> Result<JobState, Status> {
    cancel_job(ctx, node, &filling_job(claim)).await
}

pub(crate) async fn send(ctx: &Context, node: &str, id: &str, request: &JobRequest) -> Result<JobState, Status> {
    let body = serde_json::to_vec(request).map_err(Status::internal)?;
    let answer = tokio::time::timeout(NODE_TIMEOUT, ctx.kubelets.ask(node, jobs::PATH, body.into())).await;
    let answer = answer.map_err(|_| unavailable(format!("no answer within {NODE_TIMEOUT:?}")))??;
    let state = serde_json::from_slice(&answer).map_err(Status::internal)?;

    if let Some(backups) = &ctx.backups {
        backups.activity.observe(id, &state, ctx.cache.elapsed());
    }
    Ok(state)
}

fn find_named(snap: &Snapshot, namespace: &str, name: &str) -> Result<Backup, FindError> {
    let unusable = || FindError::Unusable(name.into());
    let object = snap.object(&VOLUME_BACKUP.key(namespace, name)).ok_or_else(|| FindError::Missing(name.into()))?;
    let record = Record::read(object).ok_or_else(unusable)?;
    if matches!(record.status.phase, BackupPhase::Pending | BackupPhase::Running) {
        return Err(FindError::Unfinished(name.into()));
    }
    if !record.is_completed() || record.spec.forget || !skiff_restic::is_id(&record.status.snapshot_id) {
        return Err(unusable());
    }

    Ok(Backup {
        name: name.into(),
        repository: record.repository(snap).ok_or_else(unusable)?.clone(),
        snapshot_id: record.status.snapshot_id.clone(),
        start_time: record.status.start_time.unwrap_or_else(|| record.end_time()),
        bytes: record.status.bytes,
        consistency: record.status.consistency,
    })
}

fn filling_job(claim: &Claim) -> String {
    format!("claim-{}", claim.uid())
}

fn unavailable(why: impl std::fmt::Display) -> Status {
    Status::new(Reason::ServiceUnavailable, why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{REPOSITORY, hour, kube_system, object, snapshot_id};
    use skiff_object::tree::json;

    #[test]
    fn a_forged_status_reaches_no_other_namespace_or_cluster() {
        let find = |repository: &str, id: &str| {
            let status = json!({"phase": "Completed", "repository": repository, "snapshotId": id});
            let backup = object(VOLUME_BACKUP.key("shop", "a"), json!({"status": status}));
            find_named(&Snapshot::of([kube_system(), backup], hour(1)), "shop", "a")
        };
        let id = snapshot_id('1');
        assert_eq!(find(REPOSITORY, &id).unwrap().snapshot_id, id);

        for repository in ["c1/bank/data_u1", "c2/shop/data_u1", "c1/shop/../bank/data_u1"] {
            assert_eq!(find(repository, &id), Err(FindError::Unusable("a".into())), "{repository}");
        }
        assert_eq!(find(REPOSITORY, "latest"), Err(FindError::Unusable("a".into())));
    }
}
