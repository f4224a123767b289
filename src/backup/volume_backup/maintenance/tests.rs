//! What maintenance remembers, and what it does to a repository without restic.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::*;
use crate::Kubelets;
use crate::testing::{Objects, REPOSITORY, completed, hour, kube_system, record, repository, snapshot_id};
use skiff_backup::KeyError;
use skiff_backup::repositories::{Destination, KeyState, KeyStore, Repositories, StoredKey, VolumeBackupConfig};
use skiff_base::clock::ManualClock;
use skiff_object::tree::json;

/// Stands for the nodes and the key, which these tests do not need.
struct Unused;

impl Kubelets for Unused {
    fn ask<'a>(&'a self, _: &'a str, _: &'a str, _: Bytes) -> BoxFuture<'a, Result<Bytes, Status>> {
        unreachable!()
    }
}

impl KeyStore for Unused {
    fn read(&self) -> BoxFuture<'_, Result<KeyState, KeyError>> {
        unreachable!()
    }
    fn write<'a>(&'a self, _: &'a StoredKey) -> BoxFuture<'a, Result<String, KeyError>> {
        unreachable!()
    }
    fn delete_offered_token(&self) -> BoxFuture<'_, Result<(), KeyError>> {
        unreachable!()
    }
}

/// A repository with the snapshot `1` and a lock.
struct Site {
    dir: tempfile::TempDir,
    backups: Backups,
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let destination = Destination::Directory(dir.path().to_owned());
        let repositories =
            Repositories::new(destination.clone(), Box::new(Unused), ManualClock::starting_at(0)).unwrap();
        let config = VolumeBackupConfig {
            destination,
            schedule: None,
            retention: Default::default(),
            check_schedule: None,
            limits: Default::default(),
        };

        let site = Self { backups: Backups::new(repositories, config, dir.path().join("cache")), dir };
        for file in [site.file("snapshots"), site.file("locks")] {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "").unwrap();
        }
        site
    }

    fn file(&self, folder: &str) -> PathBuf {
        self.dir.path().join("volumes").join(REPOSITORY).join(folder).join(snapshot_id('1'))
    }

    fn maintenance<'a>(&'a self, ctx: &'a Context, settled: Duration) -> Maintenance<'a> {
        Maintenance { ctx, backups: &self.backups, start_time: hour(0), settled }
    }
}

#[test]
fn a_snapshot_that_has_had_an_object_stays_known() {
    let ids = |digits: &str| -> BTreeSet<String> { digits.chars().map(snapshot_id).collect() };
    let mut memory = Memory::default();
    memory.note_snapshots(&ids("12"), &[]);
    memory.note_snapshots(&ids("123"), &[completed("a", '3')]);
    memory.note_snapshots(&ids("234"), &[]);
    assert_eq!(memory.known, Some(ids("23")));
}

#[test]
fn prunes_keep_their_distance() {
    let mut memory = Memory { pruned: Some(Duration::ZERO), ..Memory::default() };
    memory.owe_prune(Duration::from_secs(1), PRUNE_PERIOD);
    assert_eq!(memory.prune_due, Some(PRUNE_PERIOD));
    memory.owe_prune(Duration::from_secs(2), REQUESTED_PRUNE_PERIOD);
    assert_eq!(memory.prune_due, Some(REQUESTED_PRUNE_PERIOD));
}

#[tokio::test]
async fn a_lock_is_removed_only_when_no_earlier_job_and_no_other_cluster_can_hold_it() {
    let ctx = Objects::new([kube_system()]).context(Arc::new(Unused)).await;
    let is_removed = async |has_met_lock: bool, settled: Duration, is_shared: bool| {
        let site = Site::new();
        let mut situation = Situation::of(&ctx.cache.snapshot(), &repository());
        situation.is_shared = is_shared;
        let mut memory = Memory { has_met_lock, ..Memory::default() };

        site.maintenance(&ctx, settled).remove_locks(&repository(), &situation, &mut memory).await.unwrap();
        assert!(site.file("snapshots").exists());
        !site.file("locks").exists()
    };

    assert!(is_removed(true, Duration::ZERO, false).await);
    assert!(!is_removed(false, Duration::ZERO, false).await);
    assert!(!is_removed(true, JOB_LEASE, false).await);
    assert!(!is_removed(true, Duration::ZERO, true).await);
}

#[tokio::test]
async fn a_pending_backup_that_another_copy_of_the_cluster_has_completed_is_labelled_foreign() {
    let own = Identity::read(kube_system().meta());
    for (incarnation, is_foreign) in [(own.incarnation(), false), ("elsewhere", true)] {
        let pending = record("a", json!({"phase": "Pending"})).object;
        let api = Objects::new([kube_system(), pending.clone()]);
        let ctx = api.context(Arc::new(Unused)).await;

        let mut memory = Memory::default();
        let tags = ["skiff".to_owned(), "id=uid-a".to_owned(), format!("incarnation={incarnation}")];
        memory.listing.add(&snapshot_id('1'), hour(1), &tags, 1);
        Site::new().maintenance(&ctx, Duration::ZERO).update_objects(&repository(), &mut memory).await.unwrap();

        let backup = Record::read(&api.get(pending.key())).unwrap();
        assert!(backup.is_completed());
        assert_eq!(backup.is_foreign(), is_foreign);
    }
}
