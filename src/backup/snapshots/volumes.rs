//! A snapshot soon after a volume with backups has appeared or moved, or an image has been saved.
//!
//! `skiff restore` brings back the claims of a snapshot, where that snapshot has them. With scheduled snapshots alone, a
//! new claim would have backups for hours that no snapshot leads to.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::retention::Rule;
use super::{Backup, BackupError, Ledger};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{named_node, path_of};
use skiff_object::ObjectRef;
use skiff_object::kind::PERSISTENT_VOLUME;
use skiff_store::KeyRange;
use skiff_volume_api::backups::BackupState;

pub(crate) const RULE: Rule<'static> = Rule { prefix: "volume-change", keep: 1, keep_bytes: u64::MAX };
/// Volumes that change together share a snapshot.
const GATHERING: Duration = Duration::from_secs(2);
/// After a snapshot; longer after failures in a row.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3600));

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    claim_uid: String,
    node: String,
    path: String,
    /// By the first backup, the rest of its application has usually been applied too.
    has_backup: bool,
}

impl Backup {
    /// Until the scope stops. Does nothing with `--disable-snapshots`.
    pub fn follow_volumes(self: &Arc<Self>, scope: &Scope) {
        if self.config.schedule.is_some() {
            scope.supervise_with("snapshots of volumes", self.clone(), |backup| Box::pin(backup.watch_volumes()));
        }
    }

    async fn watch_volumes(&self) {
        let volumes = KeyRange::resource(&PERSISTENT_VOLUME.resource());
        // A start saves only what is owed, or a restored server would at once hide the snapshot that it came from.
        let mut is_owed = self.journal.lock().owes_volume_change;
        let mut saved = places(self.store.state().range(&volumes));
        let mut failures = 0_u32;

        loop {
            let (current, revision) = {
                let state = self.store.state();
                (places(state.range(&volumes)), state.revision())
            };
            if (current.is_subset(&saved) && !is_owed) || self.store.is_outside() {
                let change = self.store.wait_for_change(volumes.clone(), revision);
                tokio::select! {
                    is_open = change => if !is_open { return std::future::pending().await },
                    () = self.owed.notified() => is_owed = true,
                }
                tokio::time::sleep(GATHERING).await;
                continue;
            }

            self.note(|journal| journal.owes_volume_change = true);
            let taken = self.take_for_volumes(&mut *self.ledger().await).await;
            match taken {
                Ok(()) => {
                    self.note(|journal| journal.owes_volume_change = false);
                    (saved, is_owed) = (current, false);
                    failures = 0;
                }
                Err(error) => {
                    tracing::warn!(error = %ErrorChain(&error), "cannot save a snapshot for a new or moved volume");
                    self.set_failure(Some(ErrorChain(&error).to_string()));
                    failures = failures.saturating_add(1);
                }
            }
            tokio::time::sleep(PAUSE.delay(failures.max(1))).await;
        }
    }

    pub(crate) async fn take_for_volumes(&self, ledger: &mut Ledger) -> Result<(), BackupError> {
        let taken = self.take_into(ledger, RULE.prefix).await;
        if let Err(BackupError::Upload { path, .. } | BackupError::Copy { path, .. }) = &taken {
            self.delete(&path.file_name().unwrap_or_default().to_string_lossy());
        }
        taken?;
        self.prune(ledger, RULE).await;
        Ok(())
    }
}

/// Of the volumes that have a backup, or a schedule.
fn places<'a>(volumes: impl Iterator<Item = &'a ObjectRef>) -> BTreeSet<Place> {
    volumes.filter_map(place).collect()
}

fn place(object: &ObjectRef) -> Option<Place> {
    let state = BackupState::of(object.meta()).filter(|it| it.last_backup_time.or(it.overdue_time).is_some())?;
    let volume = Volume::new(object)?;
    Some(Place {
        claim_uid: volume.claim_uid().to_owned(),
        node: named_node(&volume)?,
        path: path_of(&volume)?,
        has_backup: state.last_backup_time.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision};
    use skiff_volume_api::backups::BACKUP_STATE;

    use super::*;
    use crate::{files, repositories};

    fn place_of(node: &str, state: &str) -> Option<Place> {
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
        let volume = json!({
            "metadata": {"annotations": {BACKUP_STATE: state}},
            "spec": {"local": {"path": "/s/v"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
        });
        place(&Object::new(PERSISTENT_VOLUME.key("", "v"), Revision(1), volume.to_string().into()))
    }

    #[test]
    fn a_schedule_the_first_backup_and_a_move_need_a_snapshot_but_later_backups_do_not() {
        let scheduled = place_of("a", r#"{"overdueTime": "1970-01-01T01:00:00Z"}"#);
        let first = r#"{"lastBackupTime": "1970-01-01T01:00:00Z"}"#;

        assert!(place_of("a", "{}").is_none() && scheduled.is_some());
        assert_ne!(place_of("a", first), scheduled);
        assert_ne!(place_of("a", first), place_of("b", first));
        assert_eq!(place_of("a", first), place_of("a", r#"{"lastBackupTime": "1970-01-02T01:00:00Z"}"#));
    }

    #[tokio::test]
    async fn only_this_servers_last_one_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let site = repositories::tests::Site::new();
        let (backup, _) = crate::tests::backup(dir.path(), 5, 1 << 30).await;
        backup.copy_beside(site.server());
        std::fs::write(site.dir.path().join("volume-change-n-1.snapshot.gz"), "of another cluster").unwrap();

        backup.take_scheduled().await;
        for _ in 0..2 {
            backup.take_for_volumes(&mut *backup.ledger().await).await.unwrap();
        }
        assert_eq!(crate::tests::stems(site.dir.path()), ["tick-n-7", "volume-change-n-1", "volume-change-n-8"]);
        assert_eq!(files(&backup.config.folder).len(), 2);
    }
}
