//! Claims whose data source is a VolumeBackup. Any node can fill their directory, which has its name only when it is
//! complete.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::MutexGuard;

use super::volume::{self, NewVolume};
use super::{Failure, Provisioner};
use crate::runtime::plan::reference;
use skiff_client::volumes::Claim;
use skiff_client::{ObjectEvent, Snapshot};
use skiff_object::Key;
use skiff_object::local_volume::LocalVolume;
use skiff_volume_api::backups::{BackupPhase, GROUP, VOLUME_BACKUP, VolumeBackup};
use skiff_volume_api::jobs::JobState;

const PROGRESS_PERIOD: Duration = Duration::from_secs(60);

/// The name of the VolumeBackup that is the claim's data source.
pub fn backup_of(claim: &Claim) -> Option<&str> {
    let source = claim.data_source().filter(|source| source.api_group == GROUP && source.kind == "VolumeBackup")?;
    Some(&source.name)
}

/// Why the backup `name` cannot fill the claim.
pub fn refusal(snap: &Snapshot, claim: &Claim, name: &str) -> Option<String> {
    let Some(object) = snap.object(&VOLUME_BACKUP.key(claim.namespace(), name)) else {
        return Some("it does not exist".into());
    };
    let backup = VolumeBackup::read(object).ok().filter(|backup| backup.status.phase == BackupPhase::Completed);
    let Some(backup) = backup else { return Some("it is not complete".into()) };

    let bytes = backup.status.bytes;
    let is_too_large = bytes > volume::bytes(&claim.spec.resources.requests);
    is_too_large.then(|| format!("its files have {bytes} bytes, which is more than the claim requests"))
}

/// The unbound claims that name this backup.
pub fn waiting_for(snap: &Snapshot, backup: &Key) -> Vec<Key> {
    let claims = snap.claims_naming("");
    let named = claims.iter().filter(|it| it.namespace() == backup.namespace() && backup_of(it) == Some(backup.name()));
    named.map(|claim| claim.key().clone()).collect()
}

impl Provisioner {
    /// One round of the restore. Succeeds when the directory is complete.
    pub(super) async fn restore(&self, claim: &Claim, new: &NewVolume) -> Result<(), Failure> {
        let path = self.config().mark_base(&new.node, &new.request.path);
        let request = LocalVolume { path, ..new.request.clone() };

        let why = match self.nodes.restore(&new.node, claim, &request).await {
            Ok(JobState::Done) => return Ok(()),
            Ok(JobState::Waiting) => return Err(self.report_progress(claim, "Waiting for other backups and restores")),
            Ok(JobState::Running(progress)) => {
                let message = match progress.bytes_done.saturating_mul(100).checked_div(progress.bytes_total) {
                    Some(percent) => format!("Restoring on node {}: {percent}%", new.node),
                    None => format!("Restoring on node {}", new.node),
                };
                return Err(self.report_progress(claim, &message));
            }
            Ok(JobState::BackedUp(_) | JobState::Differs { .. }) => "unexpected answer".to_owned(),
            Ok(JobState::Failed { message }) => message,
            Err(status) => status.message,
        };
        Err(self.report_failure(claim, "ProvisioningFailed", format!("cannot restore on node {}: {why}", new.node)))
    }

    /// Stops the restore into a deleted claim. On a node that does not answer, it stops by itself.
    pub(super) async fn cancel_restore(&self, claim: &Claim) -> Result<(), Failure> {
        self.restore_events().remove(claim.uid());

        if claim.spec.volume_name.is_empty()
            && backup_of(claim).is_some()
            && let Some(node) = claim.selected_node()
            && matches!(self.nodes.cancel_restore(node, claim).await, Ok(JobState::Running(_)))
        {
            return Err(Failure::InProgress);
        }
        Ok(())
    }

    fn report_progress(&self, claim: &Claim, message: &str) -> Failure {
        let now = self.cache.elapsed();
        let mut events = self.restore_events();
        events.retain(|_, time| *time + PROGRESS_PERIOD > now);

        if !events.contains_key(claim.uid()) {
            events.insert(claim.uid().to_owned(), now);
            self.recorder.record(ObjectEvent::normal(reference(claim), "Restoring", message));
        }
        Failure::InProgress
    }

    fn restore_events(&self) -> MutexGuard<'_, HashMap<String, Duration>> {
        self.restore_events.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision, Timestamp};

    #[test]
    fn only_a_completed_backup_of_the_namespace_that_fits_fills_a_claim() {
        let check = |namespace: &str, phase: &str, bytes: i64| {
            let claim = json!({"metadata": {"uid": "u1"}, "spec": {
                "dataSourceRef": {"apiGroup": GROUP, "kind": "VolumeBackup", "name": "b"},
                "resources": {"requests": {"storage": "1Ki"}},
            }});
            let claim = Object::new(PERSISTENT_VOLUME_CLAIM.key("shop", "data"), Revision(1), claim.to_string().into());
            let claim = Claim::new(&claim).unwrap();
            let backup = json!({"metadata": {"uid": "u2"}, "status": {"phase": phase, "bytes": bytes}});
            let backup = Object::new(VOLUME_BACKUP.key(namespace, "b"), Revision(1), backup.to_string().into());
            refusal(&Snapshot::of([backup], Timestamp::UNIX_EPOCH), &claim, backup_of(&claim).unwrap())
        };
        assert_eq!(check("shop", "Completed", 1024), None);
        assert!(check("shop", "Completed", 1025).unwrap().contains("more than the claim"));
        assert_eq!(check("shop", "Running", 1).unwrap(), "it is not complete");
        assert_eq!(check("bank", "Completed", 1).unwrap(), "it does not exist");
    }
}
