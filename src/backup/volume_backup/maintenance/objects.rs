//! Keeps the VolumeBackup objects in step with the snapshots of a repository.

use std::collections::BTreeSet;

use super::{Maintenance, MaintenanceError, Memory};
use crate::catalog::{Correction, Entry, Listing};
use crate::record::{self, RECOVERED, Record, SCHEDULED};
use crate::situation::claim_of;
use skiff_client::ObjectEvent;
use skiff_client::identity::Identity;
use skiff_object::view::Reference;
use skiff_object::{ObjectRef, Reason, Status};
use skiff_volume_api::backups::{BackupPhase, BackupStatus, RepositoryId, VOLUME_BACKUP};
use skiff_volume_api::newest::FOREIGN;

const GONE: &str = "its snapshot is not in the repository";

impl Maintenance<'_> {
    /// Makes the objects show the repository's backups. `false` if there is nothing to maintain.
    pub(super) async fn update_objects(
        &self,
        id: &RepositoryId,
        memory: &mut Memory,
    ) -> Result<bool, MaintenanceError> {
        // Before the listing, or a backup that completes meanwhile would seem to be gone.
        let records = Record::all_in(&self.ctx.cache.snapshot(), id.namespace());
        let ids = self.backups.snapshot_ids(id).await?;

        let is_here = |record: &&Record| record.is_completed() && record.status.repository.as_ref() == Some(id);
        let shown: BTreeSet<String> = records.iter().filter(is_here).map(|it| it.status.snapshot_id.clone()).collect();
        if ids.is_empty() {
            // A prune would erase the data from which `restic recover` can bring them back.
            if records.iter().filter(is_here).any(|record| !record.spec.forget) {
                return Err(MaintenanceError::Empty);
            }
            // restic fails unless the repository is there, and so really has no snapshots.
            if !shown.is_empty() || memory.next_prune().is_some() {
                memory.listing = self.backups.list(id).await?;
                return Ok(true);
            }
            return Ok(false);
        }

        memory.note_snapshots(&ids, &records);
        if ids != memory.listing.ids {
            let is_attributed = !records.iter().filter(is_here).any(Record::lacks_provenance);
            if ids == shown && is_attributed && !memory.wants_retention {
                memory.listing = Listing::default();
                return Ok(true);
            }
            memory.listing = self.backups.list(id).await?;
        }

        let identity = Identity::of(&self.ctx.cache.snapshot());
        let is_foreign = |entry: &Entry| identity.as_ref().is_none_or(|it| memory.listing.is_foreign(entry, it));
        for correction in memory.listing.corrections(id, &records) {
            match correction {
                Correction::Create { name, entry } => {
                    let is_foreign = is_foreign(entry) || self.has_appeared(entry, memory);
                    let created = self.recover(id, &name, entry, is_foreign).await?;
                    self.complete(id, &created, entry).await?;
                }
                Correction::Complete { record, entry } | Correction::Attribute { record, entry } => {
                    // The label comes first, so that no restore finds the object complete without it.
                    let object = if is_foreign(entry) {
                        record::mark_foreign(self.ctx, &record.object).await?
                    } else {
                        record.object.clone()
                    };
                    self.complete(id, &object, entry).await?;
                }
                Correction::MarkGone(record) => self.mark_lost(record, GONE).await?,
            }
        }
        Ok(true)
    }

    pub(super) async fn mark_lost(&self, record: &Record, why: &str) -> Result<(), Status> {
        let status = BackupStatus { phase: BackupPhase::Failed, message: why.into(), ..record.status.clone() };
        record::write_status(self.ctx, &record.object, &status).await?;
        let regarding = Reference::to(&VOLUME_BACKUP, &record.object);
        self.ctx.recorder.record(ObjectEvent::warning(regarding, "BackupLost", why));
        Ok(())
    }

    /// Whether somebody else has added the backup while this leader ran. A server on a cloned disk has the incarnation
    /// of its original, so the tags cannot tell the two apart.
    fn has_appeared(&self, entry: &Entry, memory: &Memory) -> bool {
        let is_known = memory.known.as_ref().is_some_and(|ids| ids.contains(&entry.id));
        !is_known && entry.time > self.start_time && !self.backups.activity.is_own(&entry.job)
    }

    async fn complete(&self, id: &RepositoryId, object: &ObjectRef, entry: &Entry) -> Result<(), Status> {
        record::write_status_and_provenance(self.ctx, object, &entry.status(id), Some(&entry.provenance)).await
    }

    /// Creates the object of a backup, without a status.
    async fn recover(
        &self,
        id: &RepositoryId,
        name: &str,
        entry: &Entry,
        is_foreign: bool,
    ) -> Result<ObjectRef, Status> {
        let claim = claim_of(&self.ctx.cache.snapshot(), id);
        let claim_name = claim.as_ref().map_or(id.claim(), |claim| claim.name());

        let mut object = record::new_object(id.namespace(), name, claim_name);
        object["metadata"]["annotations"][RECOVERED] = entry.id.as_str().into();
        if entry.is_scheduled {
            object["metadata"]["labels"][SCHEDULED] = "true".into();
        }
        if is_foreign {
            object["metadata"]["labels"][FOREIGN] = "true".into();
        }

        match record::create(self.ctx, object).await {
            // It was made during the listing. The next turn sees it.
            Err(status) if status.is(Reason::AlreadyExists) => Err(Status::new(Reason::Conflict, status.message)),
            created => created,
        }
    }
}
