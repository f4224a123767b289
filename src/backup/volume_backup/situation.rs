//! A repository as the cluster sees it: who needs its backups, and which of them retention may touch. Pure.

use std::collections::BTreeSet;

use crate::catalog::Listing;
use crate::record::Record;
use crate::retention::{self, Candidate};
use skiff_client::Snapshot;
use skiff_client::identity::Identity;
use skiff_client::volumes::{Claim, Volume};
use skiff_controllers::local_path::placement::is_cached;
use skiff_object::Timestamp;
use skiff_object::view::{PersistentVolume, PersistentVolumeClaim};
use skiff_volume_api::backups::{
    BackupState, GROUP, RelocationPhase, RepositoryId, VOLUME_MOVE, VOLUME_RESTORE, VolumeRestore,
};
use skiff_volume_api::relocation;

/// Begins the `repositoryError` of a damaged repository, which only a check of all data clears.
pub const DAMAGED: &str = "retention is stopped: ";

pub struct Situation {
    pub now: Timestamp,
    identity: Option<Identity>,
    pub claim: Option<Claim>,
    pub volume: Option<Volume>,
    pub state: BackupState,
    pub records: Vec<Record>,
    pub is_shared: bool,
    /// A backup, a restore or a move may need any of its snapshots.
    pub is_busy: bool,
    /// The backups that claims and restores wait for.
    pub needed: BTreeSet<String>,
}

impl Situation {
    pub fn of(snap: &Snapshot, id: &RepositoryId) -> Self {
        let now = snap.now();
        let claim = claim_of(snap, id);
        let volume = claim.as_ref().and_then(|claim| claim.volume(snap));
        let state = volume.as_ref().and_then(|volume| BackupState::of(volume.meta())).unwrap_or_default();
        let mut records = Record::all_in(snap, id.namespace());
        records.retain(|record| record.status.repository.as_ref() == Some(id));

        // Jobs of an earlier leader have no lease yet, and a restore takes no lock.
        let needed = needed_backups(snap, id.namespace());
        let is_busy = records.iter().any(|record| record.needs_job() && !record.spec.forget)
            || is_restored_from(snap, id)
            || !is_cached(snap, &VOLUME_RESTORE)
            || !is_cached(snap, &VOLUME_MOVE);
        let is_shared = retention::is_shared(&records, now);
        Self { now, identity: Identity::of(snap), claim, volume, state, records, is_shared, is_busy, needed }
    }

    pub fn is_damaged(&self) -> bool {
        self.state.repository_error.starts_with(DAMAGED)
    }

    /// The last backup that has ended, if its job has failed.
    pub fn last_failure(&self) -> Option<&Record> {
        let ended = self.records.iter().filter(|record| record.is_completed() || record.has_failed());
        ended.max_by_key(|record| record.end_time()).filter(|record| record.has_failed())
    }

    pub fn candidates(&self, listing: &Listing) -> Vec<Candidate> {
        self.identity.as_ref().map_or_else(Vec::new, |identity| retention::candidates(listing, &self.records, identity))
    }
}

pub fn claim_of(snap: &Snapshot, id: &RepositoryId) -> Option<Claim> {
    snap.list::<PersistentVolumeClaim>(id.namespace()).into_iter().find(|claim| claim.uid() == id.claim_uid())
}

/// The names of the backups that unbound claims, and unfinished restores and moves, refer to.
fn needed_backups(snap: &Snapshot, namespace: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for claim in snap.claims_naming("").iter().filter(|claim| claim.namespace() == namespace) {
        names.extend(claim.data_source().filter(|source| source.api_group == GROUP).map(|source| source.name.clone()));
    }

    // A move has the fields of a restore that matter here.
    for kind in [&VOLUME_RESTORE, &VOLUME_MOVE] {
        let prefix = kind.resource().namespace_prefix(namespace);
        for request in snap.range(&prefix).filter_map(|object| VolumeRestore::read(object).ok()) {
            if request.status.phase < RelocationPhase::Completed {
                names.extend([request.spec.backup_name, request.status.backup_name]);
            }
        }
    }
    names
}

fn is_restored_from(snap: &Snapshot, id: &RepositoryId) -> bool {
    snap.list::<PersistentVolume>("").iter().any(|volume| {
        let mut records = relocation::records(volume.meta()).into_iter().flatten();
        records.any(|record| record.stage.is_active() && record.backup.is_some_and(|backup| backup.repository == *id))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RECOVERED;
    use crate::testing::{REPOSITORY, hour, identity, kube_system, object, repository, snapshot_id};
    use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
    use skiff_object::tree::json;
    use skiff_volume_api::backups::VOLUME_BACKUP;
    use skiff_volume_api::newest::FOREIGN;

    #[test]
    fn backups_that_a_claim_or_an_unfinished_restore_names_are_needed() {
        let source = json!({"apiGroup": GROUP, "kind": "VolumeBackup", "name": "a"});
        let objects = [
            object(PERSISTENT_VOLUME_CLAIM.key("shop", "copy"), json!({"spec": {"dataSourceRef": source}})),
            object(VOLUME_RESTORE.key("shop", "r1"), json!({"spec": {"backupName": "b"}})),
            object(VOLUME_MOVE.key("shop", "m"), json!({"status": {"phase": "Copying", "backupName": "c"}})),
            object(VOLUME_RESTORE.key("shop", "r2"), json!({"status": {"phase": "Completed", "backupName": "d"}})),
        ];
        let needed = needed_backups(&Snapshot::of(objects, hour(1)), "shop");
        assert_eq!(["a", "b", "c", "d"].map(|name| needed.contains(name)), [true, true, true, false]);
    }

    #[test]
    fn a_backup_of_another_cluster_stops_retention_for_a_while_and_never_expires() {
        let status = json!({
            "phase": "Completed", "repository": REPOSITORY, "snapshotId": snapshot_id('1'), "completionTime": hour(1),
        });
        let tree = json!({"metadata": {"labels": {FOREIGN: "true"}}, "status": status});
        let backup = object(VOLUME_BACKUP.key("shop", "a"), tree);
        let at = |hours| Situation::of(&Snapshot::of([kube_system(), backup.clone()], hour(hours)), &repository());
        assert!(at(2).is_shared);
        assert!(!at(1000).is_shared);

        let mut listing = Listing::default();
        listing.add(&snapshot_id('1'), hour(1), &["skiff".into(), "scheduled".into()], 1);
        assert!(at(1000).candidates(&listing).is_empty());
    }

    #[test]
    fn retention_takes_only_what_this_incarnation_or_an_ancestor_has_provably_made() {
        let mut listing = Listing::default();
        let mut objects = Vec::new();
        // Backup 1 has no tag and was recovered. Backup 2 has none either, but the cluster has seen its job end.
        for (digit, tag) in [('1', ""), ('2', ""), ('3', "incarnation=c1"), ('4', "incarnation=r1")] {
            let tags = ["skiff".into(), "scheduled".into(), tag.into(), format!("sequence={digit}")];
            listing.add(&snapshot_id(digit), hour(1), &tags, 1);
            let annotations = if digit == '1' { json!({RECOVERED: snapshot_id(digit)}) } else { json!({}) };
            let status = json!({"phase": "Completed", "repository": REPOSITORY, "snapshotId": snapshot_id(digit)});
            let tree = json!({"metadata": {"annotations": annotations}, "status": status});
            objects.push(object(VOLUME_BACKUP.key("shop", &digit.to_string()), tree));
        }

        let mut situation = Situation::of(&Snapshot::of(objects, hour(2)), &repository());
        let mut candidates = |identity: Option<Identity>| -> String {
            situation.identity = identity;
            situation.candidates(&listing).iter().map(|candidate| &candidate.entry.id[..1]).collect()
        };
        assert_eq!(candidates(Some(identity(""))), "23");
        assert_eq!(candidates(Some(identity("r1"))), "234");
        assert_eq!(candidates(None), "");
    }
}
