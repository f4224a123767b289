//! The leader's own access to the repositories.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::Mutex;

use crate::activity::Activity;
use crate::catalog::Listing;
use crate::repair::Repairs;
use crate::schedule::Policy;
use crate::upkeep::{Sightings, Upkeep};
use skiff_backup::repositories::{Repositories, Rights, VolumeBackupConfig};
use skiff_base::error::ErrorChain;
use skiff_client::volumes::Claim;
use skiff_restic::Repository;
use skiff_volume_api::backups::RepositoryId;
use skiff_volume_api::jobs::Access;

/// The destination of backups and their settings.
pub struct Backups {
    pub(crate) config: VolumeBackupConfig,
    pub(crate) activity: Activity,
    pub(crate) repairs: Repairs,
    sightings: Sightings,
    pub(crate) repositories: Arc<Repositories>,
    cache_dir: PathBuf,
    /// One restic at a time creates or lists a repository. Only that of the maintenance runs beside it.
    short_commands: Mutex<()>,
}

#[derive(Debug, thiserror::Error)]
pub enum RepositoryError {
    #[error("{0}")]
    Destination(String),
    #[error(transparent)]
    Restic(#[from] skiff_restic::Error),
}

impl RepositoryError {
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Restic(skiff_restic::Error::Damaged(_)))
    }
}

impl From<skiff_backup::repositories::Error> for RepositoryError {
    fn from(error: skiff_backup::repositories::Error) -> Self {
        destination(error)
    }
}

impl Backups {
    /// `cache_dir` is for the leader's restic.
    pub fn new(repositories: Arc<Repositories>, config: VolumeBackupConfig, cache_dir: PathBuf) -> Self {
        Self {
            config,
            activity: Activity::default(),
            repairs: Repairs::default(),
            sightings: Sightings::default(),
            repositories,
            cache_dir,
            short_commands: Mutex::new(()),
        }
    }

    pub(crate) fn policy(&self, claim: &Claim) -> Policy {
        let policy = Policy::of(claim.meta(), self.config.schedule.as_ref(), &self.config.retention);
        if self.is_read_only() { Policy { schedule: None, ..policy } } else { policy }
    }

    /// Whether this is a restore drill, which only reads the destination.
    pub(crate) fn is_read_only(&self) -> bool {
        self.repositories.is_read_only()
    }

    pub(crate) async fn access(
        &self,
        node: &str,
        id: &RepositoryId,
        rights: Rights,
    ) -> Result<Access, RepositoryError> {
        self.repositories.access(node, id, rights).await.map_err(destination)
    }

    pub(crate) async fn all(&self, cluster: &str, namespace: &str) -> Result<Vec<RepositoryId>, RepositoryError> {
        self.repositories.list(cluster, namespace).await.map_err(destination)
    }

    /// Needs no restic.
    pub(crate) async fn snapshot_ids(&self, id: &RepositoryId) -> Result<BTreeSet<String>, RepositoryError> {
        let ids = self.repositories.snapshot_ids(id).await.map_err(destination)?;
        Ok(ids.into_iter().collect())
    }

    pub(crate) async fn open_one(&self, id: &RepositoryId) -> Result<Repository, RepositoryError> {
        let password = self.repositories.password(id).await.map_err(destination)?;
        Ok(Repository {
            id: id.clone(),
            password,
            backend: self.repositories.backend(id, Rights::All),
            limits: self.config.limits,
            cache_dir: self.cache_dir.clone(),
        })
    }

    pub(crate) async fn init(&self, id: &RepositoryId) -> Result<(), RepositoryError> {
        let repository = self.open_current(id).await?;
        let _turn = self.short_commands.lock().await;
        Ok(repository.init().await?)
    }

    pub(crate) async fn list(&self, id: &RepositoryId) -> Result<Listing, RepositoryError> {
        // restic skips a snapshot that it cannot read, which is not the same as one that is gone.
        let mut listing = Listing { ids: self.snapshot_ids(id).await?, ..Listing::default() };
        let repositories = self.open_all(id).await?;

        let _turn = self.short_commands.lock().await;
        for repository in repositories {
            for snapshot in repository.snapshots().await? {
                listing.add_snapshot(&snapshot);
            }
        }
        Ok(listing)
    }

    pub(crate) async fn forget(&self, id: &RepositoryId, snapshot_ids: &[String]) -> Result<(), RepositoryError> {
        self.repositories.forget(id, snapshot_ids).await.map_err(destination)
    }

    /// Returns the upkeep of each restic repository that has backups of the claim.
    pub(crate) async fn upkeeps(&self, id: &RepositoryId) -> Result<Vec<Upkeep<'_>>, RepositoryError> {
        let repositories = self.open_all(id).await?;
        let upkeep = |repository| Upkeep { repository, repositories: &self.repositories, sightings: &self.sightings };
        Ok(repositories.into_iter().map(upkeep).collect())
    }
}

pub(crate) fn destination(error: impl std::error::Error + 'static) -> RepositoryError {
    RepositoryError::Destination(ErrorChain(&error).to_string())
}
