//! What the leader has to know about the further repositories that a claim gets when the token is rotated.
//!
//! All other code names a claim's backups by its first repository. `skiff_backup::repositories` finds the others.

use crate::record::Record;
use crate::repository::{RepositoryError, destination};
use crate::source::FindError;
use crate::{Backups, Context};
use skiff_client::identity::Identity;
use skiff_restic::Repository;
use skiff_volume_api::backups::{BackupPhase, BackupStatus, RepositoryId};

const LOCKED: &str = "the claim has backups from after a rotation of the token that this cluster has not seen. Run `skiff \
                      token rotate --new-token` with the latest token, or name an earlier backup";

impl Backups {
    /// All repositories of the claim, the newest last.
    pub(crate) async fn open_all(&self, id: &RepositoryId) -> Result<Vec<Repository>, RepositoryError> {
        let mut all = Vec::new();
        for generation in self.repositories.generations(id).await.map_err(destination)? {
            all.push(self.open_one(&generation.id).await?);
        }
        Ok(all)
    }

    /// The repository for the claim's next backup. It may not exist yet.
    pub(crate) async fn open_current(&self, id: &RepositoryId) -> Result<Repository, RepositoryError> {
        self.open_one(&self.repositories.current(id).await.map_err(destination)?).await
    }

    /// The repository that has the snapshot. For one that is gone it is `id`, where restic says so.
    pub(crate) async fn holder(&self, id: &RepositoryId, snapshot_id: &str) -> Result<RepositoryId, RepositoryError> {
        let holder = self.repositories.holder(id, snapshot_id).await.map_err(destination)?;
        Ok(holder.unwrap_or_else(|| id.clone()))
    }
}

/// The status as users see it. It names the repository in which stock restic finds a completed backup.
pub async fn shown(ctx: &Context, status: &BackupStatus) -> BackupStatus {
    let mut shown = status.clone();
    if let Some((backups, id)) = ctx.backups.as_ref().zip(status.repository.as_ref())
        && status.phase == BackupPhase::Completed
        // skiff itself needs only the claim, so an outage of the destination must not hold up the status.
        && let Ok(holder) = backups.holder(id, &status.snapshot_id).await
    {
        shown.repository = Some(holder);
    }
    shown
}

/// Fails if a restore without a name might pass over newer backups that this cluster cannot decrypt.
///
/// Once this incarnation has made a backup of the claim, such backups are those of another copy of the cluster.
pub async fn refuse_locked(ctx: &Context, backups: &Backups, id: &RepositoryId) -> Result<(), FindError> {
    let locked = backups.repositories.has_locked_backups(id).await;
    if !locked.map_err(|error| FindError::Unavailable(destination(error).to_string()))? {
        return Ok(());
    }

    let snap = ctx.cache.snapshot();
    let identity = Identity::of(&snap);
    let is_own = |record: &Record| {
        let made_by = record.provenance.as_ref().zip(identity.as_ref());
        record.is_completed()
            && record.status.repository.as_ref() == Some(id)
            && made_by.is_some_and(|(provenance, identity)| provenance.incarnation == identity.incarnation())
    };
    match Record::all_in(&snap, id.namespace()).iter().any(is_own) {
        true => Ok(()),
        false => Err(FindError::Unavailable(LOCKED.to_owned())),
    }
}
