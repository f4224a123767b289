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
use skiff_client::identity::Identity;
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

/// A destination whose only repository has the snapshot `1`.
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
        let file = site.file("snapshots");
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "").unwrap();
        site
    }

    fn file(&self, folder: &str) -> PathBuf {
        self.dir.path().join("volumes").join(REPOSITORY).join(folder).join(snapshot_id('1'))
    }

    fn maintenance<'a>(&'a self, ctx: &'a Context) -> Maintenance<'a> {
        Maintenance { ctx, backups: &self.backups, start_time: hour(0) }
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

#[test]
fn leftovers_stay_while_attempts_can_reuse_them_and_go_at_once_if_room_is_short() {
    let minute = Duration::from_secs(60);
    let mut memory = Memory { pruned: Some(Duration::ZERO), ..Memory::default() };
    memory.note_leftovers(Leftovers::None, true, minute);
    assert_eq!(memory.next_prune(), None);

    memory.note_leftovers(Leftovers::Reusable, false, minute);
    memory.note_leftovers(Leftovers::Reusable, false, 2 * minute);
    assert_eq!(memory.next_prune(), Some(2 * minute + PRUNE_PERIOD));

    memory.note_leftovers(Leftovers::Useless, false, 3 * minute);
    assert_eq!(memory.next_prune(), Some(REQUESTED_PRUNE_PERIOD));
    memory.note_leftovers(Leftovers::Useless, true, 4 * minute);
    assert_eq!(memory.next_prune(), Some(4 * minute));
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
        Site::new().maintenance(&ctx).update_objects(&repository(), &mut memory).await.unwrap();

        let backup = Record::read(&api.get(pending.key())).unwrap();
        assert!(backup.is_completed());
        assert_eq!(backup.is_foreign(), is_foreign);
    }
}
