//! The repositories of one claim. It has one for each [key](super::later_keys) with which it was backed up.
//!
//! The ID of the first one stands for all of them, so retention and the choice of a backup see a single history.

use super::{Error, Repositories, Rights, rest, storage};
use skiff_volume_api::backups::RepositoryId;

/// Each running restore asks twice a second where its snapshot is.
const REMEMBERED_HOLDERS_MAX: usize = 256;

/// A repository, and the sorted IDs of its snapshots.
pub struct Generation {
    pub id: RepositoryId,
    pub snapshot_ids: Vec<String>,
}

impl Repositories {
    /// The repository for new backups of the claim. It may not exist yet.
    pub async fn current(&self, id: &RepositoryId) -> Result<RepositoryId, Error> {
        Ok(self.checked_key().await?.current(id))
    }

    /// The claim's repositories whose keys this cluster has, the newest last. If none exists, the first one.
    pub async fn generations(&self, id: &RepositoryId) -> Result<Vec<Generation>, Error> {
        let folders = self.folders_of_claim(id).await?;
        let mut found = Vec::new();
        if folders.iter().any(|folder| !folder.generation().is_empty()) {
            for id in self.checked_key().await?.generations(id).into_iter().filter(|id| folders.contains(id)) {
                let generation = self.generation(id).await?;
                // An interrupted `restic init` leaves a folder that restic cannot open.
                if !generation.snapshot_ids.is_empty() || self.has_config(&generation.id).await? {
                    found.push(generation);
                }
            }
        }

        if found.is_empty() {
            found.push(self.generation(id.first()).await?);
        }
        Ok(found)
    }

    /// The claim's repository that has the snapshot. `None` if it is gone.
    pub async fn holder(&self, id: &RepositoryId, snapshot_id: &str) -> Result<Option<RepositoryId>, Error> {
        if self.checked_key().await?.current(id) == id.first() {
            return Ok(Some(id.first()));
        }
        let wanted = (id.first(), snapshot_id.to_owned());
        if let Some(known) = self.holders.lock().get(&wanted) {
            return Ok(Some(known.clone()));
        }

        let generations = self.generations(id).await?;
        let Some(found) = generations.into_iter().find(|it| it.snapshot_ids.contains(&wanted.1)) else {
            return Ok(None);
        };
        let mut holders = self.holders.lock();
        if holders.len() >= REMEMBERED_HOLDERS_MAX {
            holders.clear();
        }
        holders.insert(wanted, found.id.clone());
        Ok(Some(found.id))
    }

    /// Whether the claim has backups that were made with a token which this cluster has never had.
    pub async fn has_locked_backups(&self, id: &RepositoryId) -> Result<bool, Error> {
        for folder in self.folders_of_claim(id).await?.into_iter().filter(|it| !it.generation().is_empty()) {
            let is_locked = self.checked_key().await?.password(&folder).is_none();
            if is_locked && !self.generation(folder).await?.snapshot_ids.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn folders_of_claim(&self, id: &RepositoryId) -> Result<Vec<RepositoryId>, Error> {
        self.prepare_directory().await?;
        let first = id.first();
        let mut folders = self.storage.repositories_in(id.cluster(), id.namespace()).await?;
        folders.retain(|folder| folder.first() == first);
        Ok(folders)
    }

    async fn generation(&self, id: RepositoryId) -> Result<Generation, Error> {
        let files = self.session(&id, Rights::Read).files(rest::SNAPSHOTS).await?;
        Ok(Generation { id, snapshot_ids: files.into_iter().map(|(name, _)| name).collect() })
    }

    async fn has_config(&self, id: &RepositoryId) -> Result<bool, Error> {
        Ok(self.storage.size(&format!("{}/{id}/config", storage::VOLUMES)).await?.is_some())
    }
}
