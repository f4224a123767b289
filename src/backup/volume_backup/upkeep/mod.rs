//! Keeps one restic repository usable: its keys, its locks, its files and its size. It knows nothing of objects.
//!
//! restic only raises suspicion. A file is moved if it does not match its name, and a snapshot if restic cannot find
//! its data after the index was rebuilt. See `docs/development/design/repositories.md`.

mod damage;
mod inventory;
mod locks;
mod prune;

pub use damage::{Doubt, Examination};
pub use locks::{STALE_AFTER, Sightings};
pub use prune::{Leftovers, Pruning};

use crate::repository::RepositoryError;
use skiff_backup::repositories::Repositories;
use skiff_backup::repositories::files::{Entrance, Files, Folder};
use skiff_restic::{Error as ResticError, Repository};

pub struct Upkeep<'a> {
    pub repository: Repository,
    pub repositories: &'a Repositories,
    pub sightings: &'a Sightings,
}

impl Upkeep<'_> {
    /// Restores the keys and the config from their spare, or saves a spare. Fails as damaged if nothing opens the
    /// repository any more. Runs restic only if they have changed.
    pub async fn mend_keys(&self) -> Result<(), RepositoryError> {
        let entrance = self.files().entrance().await?;
        if entrance.is_as_spared() { Ok(()) } else { self.prove_keys(entrance).await }
    }

    /// Notes a completed backup, which has shown that the repository opens.
    pub async fn note_backup(&self) -> Result<(), RepositoryError> {
        let survey = self.survey().await?;
        if !survey.has_losses() {
            self.save_inventory(&survey.files).await;
        }

        let entrance = self.files().entrance().await?;
        if entrance.spare.is_none() {
            self.files().save_spare(&entrance).await?;
        }
        Ok(())
    }

    async fn prove_keys(&self, mut entrance: Entrance) -> Result<(), RepositoryError> {
        let files = self.files();
        if !entrance.has_config() && entrance.spare.is_none() {
            // `restic init` has yet to run, is at work, or has just ended.
            if !self.has_begun().await? {
                return Ok(());
            }
            entrance = files.entrance().await?;
        }

        if !entrance.has_key() || !entrance.damaged_keys.is_empty() {
            // restic stops at a key that it cannot parse.
            for key in &entrance.damaged_keys {
                files.set_aside(key).await?;
            }
            if let Some(spare) = &entrance.spare {
                files.restore_keys(spare).await?;
                tracing::warn!(repository = %self.repository.id, "restored a damaged key from its spare");
            }
            entrance = files.entrance().await?;
        }

        let mut opened = self.open(&entrance).await;
        if opened.as_ref().is_err_and(RepositoryError::is_damage) && files.restore_config(&entrance).await? {
            tracing::warn!(repository = %self.repository.id, "restored a damaged config from its spare");
            entrance = files.entrance().await?;
            opened = self.open(&entrance).await;
        }
        opened?;
        Ok(files.save_spare(&entrance).await?)
    }

    /// A sound key that the password does not open is no damage: it belongs to another master key.
    async fn open(&self, entrance: &Entrance) -> Result<(), RepositoryError> {
        if !entrance.has_key() || !entrance.has_config() {
            return Err(damaged("its key or its config is missing or unreadable".into()));
        }
        Ok(self.repository.check_keys().await?)
    }

    /// Whether anything would keep `restic init` from creating the repository.
    async fn has_begun(&self) -> Result<bool, RepositoryError> {
        let files = self.files();
        for folder in [Folder::Snapshots, Folder::Index, Folder::Data] {
            if !files.list(folder).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(files.has_config_file().await?)
    }

    fn files(&self) -> Files<'_> {
        Files::of(self.repositories, &self.repository.id)
    }
}

fn damaged(why: String) -> RepositoryError {
    ResticError::Damaged(why).into()
}
