//! Snapshots of temporary stores, and their retention in shared directories.

use super::*;
use skiff_base::clock::ManualClock;
use skiff_client::identity::Identity;
use skiff_object::tree::json;
use skiff_store::{Command, Payload};

struct FixedKeys;

impl KeySource for FixedKeys {
    fn sealed_for(
        &self,
        state: &State,
        _: String,
    ) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, KeyError>> + Send + '_>> {
        let keys = serde_json::json!({"lineage": lineage::Lineage::of(state)});
        Box::pin(async move { Ok(keys.to_string().into_bytes()) })
    }
}

/// A backup whose clock is at second 7.
pub(crate) async fn backup(folder: &Path, keep: usize, keep_bytes: u64) -> (Arc<Backup>, Arc<ManualClock>) {
    backup_of("n", folder, keep, keep_bytes).await
}

async fn backup_of(node: &str, dir: &Path, keep: usize, keep_bytes: u64) -> (Arc<Backup>, Arc<ManualClock>) {
    let (folder, ledger) = (dir.join("snapshots"), dir.join("ledger"));
    let name = "tick".to_owned();
    let config = Config { schedule: None, name, folder, ledger, keep, keep_bytes, compress: true, s3: None };
    let clock = ManualClock::starting_at(7_000_000_000);

    let store = Store::temporary().await;
    let namespace = json!({"metadata": {"resourceVersion": "", "uid": hex(&random_bytes::<4>())}});
    store.propose(Command::create(Identity::key(), Payload::find(namespace.to_string()).unwrap())).await.unwrap();
    (Backup::new(store, Box::new(FixedKeys), clock.clone(), node.to_owned(), config).unwrap(), clock)
}

/// The same server after a restart.
fn restarted(backup: &Backup, node: &str) -> Arc<Backup> {
    let (store, clock, config) = (backup.store.clone(), backup.clock.clone(), backup.config.clone());
    Backup::new(store, Box::new(FixedKeys), clock, node.to_owned(), config).unwrap()
}

/// The snapshots in `folder`, sorted and without tags and endings.
pub(crate) fn stems(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> = files(folder).iter().map(|file| file.split('.').next().unwrap().to_owned()).collect();
    names.sort();
    names
}

fn there(backup: &Backup) -> Vec<String> {
    stems(&backup.config.folder)
}

#[tokio::test]
async fn snapshots_within_one_second_have_distinct_names() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, _) = backup(folder.path(), 1, 1 << 30).await;
    for _ in 0..3 {
        backup.take("by-hand").await.unwrap();
    }
    let names = ["by-hand-n-7", "by-hand-n-8", "by-hand-n-9"];
    assert_eq!(there(&backup), names);
}

#[tokio::test]
async fn retention_size_limits_scheduled_snapshots() {
    let folder = tempfile::tempdir().unwrap();
    let (measured, _) = backup(folder.path(), 9, 1 << 30).await;
    let bytes = measured.take("by-hand").await.unwrap().bytes;
    // Member IDs differ, which changes the compressed size by a few bytes.
    for (keep_bytes, stay) in [(bytes * 5 / 2, 2), (bytes * 3 / 2, 1), (bytes / 2, 1)] {
        let folder = tempfile::tempdir().unwrap();
        let (backup, clock) = backup(folder.path(), 9, keep_bytes).await;
        backup.take("by-hand").await.unwrap();
        for _ in 0..4 {
            clock.advance(std::time::Duration::from_secs(1));
            backup.take_scheduled().await;
        }
        let names = there(&backup);
        let ticks: Vec<&String> = names.iter().filter(|name| name.starts_with("tick-n-")).collect();
        assert_eq!(ticks.len(), stay, "{names:?} of {bytes} each in {keep_bytes}");
        assert_eq!(names[0], "by-hand-n-7", "manual snapshots are kept");
    }
}

#[tokio::test]
async fn of_an_earlier_version_only_the_snapshots_with_this_member_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (first, _) = backup_of("first", dir.path(), 1, 1 << 30).await;
    first.take_scheduled().await;

    let stranger = Store::temporary().await;
    let own = &first.store;
    for (store, stem) in [(own, "tick-second-1"), (own, "tick-other-2"), (&stranger, "tick-third-3")] {
        let file = format!("{stem}.snapshot.gz");
        store.export().write(first.config.folder.join(&file), true, Vec::new()).await.unwrap();
        std::fs::write(site.dir.path().join(file), "perhaps of another cluster").unwrap();
    }

    let third = restarted(&first, "third");
    third.adopt_snapshots_of("second");
    third.copy_beside(site.server());
    third.take_scheduled().await;
    assert_eq!(there(&third), ["tick-other-2", "tick-third-3", "tick-third-7"]);
    assert_eq!(stems(site.dir.path()), ["tick-other-2", "tick-second-1", "tick-third-3", "tick-third-7"]);
}

#[tokio::test]
async fn clusters_with_one_node_name_neither_overwrite_nor_delete_each_others_snapshots() {
    let site = repositories::tests::Site::new();
    let mut sites = Vec::new();
    for _ in 0..2 {
        let dir = tempfile::tempdir().unwrap();
        let (backup, _) = backup(dir.path(), 1, 1 << 30).await;
        backup.copy_beside(site.server());
        backup.take_scheduled().await;
        sites.push((dir, backup));
    }
    assert_eq!(stems(site.dir.path()), ["tick-n-7", "tick-n-7"]);

    sites[0].1.take_scheduled().await;
    assert_eq!(stems(site.dir.path()), ["tick-n-7", "tick-n-8"]);
}

/// The same server after a reset, with the destination of `site`.
async fn reset(backup: &Backup, site: &repositories::tests::Site) -> Arc<Backup> {
    let state = backup.store.state();
    let identity = Identity::find(|key| state.get(key)).unwrap().ended_at(state.revision());
    let record = identity.record_of_next("r1", Timestamp::UNIX_EPOCH);
    let create = Command::create(Identity::record_key(), Payload::find(record.to_string()).unwrap());
    backup.store.propose(create).await.unwrap();

    let restored = restarted(backup, "n");
    restored.copy_beside(site.server());
    restored
}

#[tokio::test]
async fn the_snapshots_of_an_ancestor_expire_on_the_disk_at_once_and_at_the_destination_after_a_week() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (backup, clock) = backup(dir.path(), 1, 1 << 30).await;
    backup.copy_beside(site.server());
    backup.take("by-hand").await.unwrap();
    backup.take_scheduled().await;
    let scheduled = files(site.dir.path()).into_iter().find(|file| file.starts_with("tick-")).unwrap();
    std::fs::copy(site.dir.path().join(&scheduled), site.dir.path().join(format!("keep-{scheduled}"))).unwrap();

    let restored = reset(&backup, &site).await;
    for _ in 0..journal::QUIET_DAYS {
        assert!(stems(site.dir.path()).contains(&"tick-n-7".to_owned()));
        clock.advance(std::time::Duration::from_secs(86_400));
        restored.take_scheduled().await;
        assert_eq!(there(&restored).len(), 2);
    }
    assert_eq!(stems(site.dir.path()), ["by-hand-n-7", "keep-tick-n-7", "tick-n-604807"]);
}

#[tokio::test]
async fn a_server_that_has_forgotten_a_snapshot_begins_a_new_incarnation_and_reports_it() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (backup, _) = backup(dir.path(), 1, 1 << 30).await;
    backup.copy_beside(site.server());
    backup.take_scheduled().await;
    let first = backup.lineage().unwrap();

    let same = restarted(&backup, "n");
    same.copy_beside(site.server());
    same.take_scheduled().await;
    assert!(same.lineage() == Some(first.clone()) && same.diverged().is_empty());

    std::fs::remove_dir_all(dir.path()).unwrap();
    let image = restarted(&backup, "n");
    image.copy_beside(site.server());
    image.take_scheduled().await;
    assert_ne!(image.lineage().unwrap().incarnation, first.incarnation);
    assert!(matches!(&image.diverged()[..], [name] if name.starts_with("tick-n-8.")));
    assert_eq!(stems(site.dir.path()), ["tick-n-7", "tick-n-8"]);
}

#[tokio::test]
async fn no_volume_is_backed_up_under_an_incarnation_that_the_destination_does_not_know() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (backup, _) = backup(dir.path(), 1, 1 << 30).await;
    let restored = reset(&backup, &site).await;
    let repositories = restored.repositories.get().unwrap();

    std::fs::write(&restored.config.folder, "a file in place of the directory").unwrap();
    assert!(repositories.record_incarnation().await.is_err());

    std::fs::remove_file(&restored.config.folder).unwrap();
    for _ in 0..2 {
        assert_eq!(repositories.record_incarnation().await.unwrap().as_deref(), Some("r1"));
        assert_eq!(stems(site.dir.path()), ["volume-change-n-7"]);
    }
}

#[tokio::test]
async fn retries_outlast_a_restart_and_push_out_no_older_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (first, clock) = backup(dir.path(), 2, 1 << 30).await;
    let config = Config { schedule: Some("0 * * * *".parse().unwrap()), ..first.config.clone() };
    let backup = Backup::new(first.store.clone(), Box::new(FixedKeys), clock.clone(), "n".to_owned(), config).unwrap();
    backup.copy_beside(site.server());
    backup.take_scheduled().await;

    std::fs::remove_dir_all(site.dir.path()).unwrap();
    for _ in 0..3 {
        clock.advance(std::time::Duration::from_secs(100));
        backup.take_scheduled().await;
    }
    assert_eq!(there(&backup), ["tick-n-307", "tick-n-7"]);

    let later = restarted(&backup, "n");
    assert!(later.failure().is_some_and(|why| why.contains("cannot copy")));
    assert_eq!(later.journal.lock().failure.as_ref().map(|failure| failure.count), Some(3));
}

#[test]
fn a_prune_goes_by_the_order_of_saving_and_not_by_the_clock() {
    let there = ["a-n-900.x.snapshot", "a-n-5.y.snapshot", "a-n-1.z.snapshot"].map(str::to_owned);
    let mut ledger = Ledger::new("c1");
    there[..2].iter().for_each(|file| ledger.add("a", file.clone()));
    assert_eq!(ledger.beyond_newest(&there, Place::Destination, "", 1), ["a-n-900.x.snapshot"]);
}

#[tokio::test]
async fn the_directory_of_volume_backups_gets_the_snapshots_with_their_retention() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (backup, clock) = backup(dir.path(), 1, 1 << 30).await;
    backup.copy_beside(site.server());
    for _ in 0..2 {
        clock.advance(std::time::Duration::from_secs(1));
        backup.take_scheduled().await;
    }
    assert_eq!(stems(site.dir.path()), ["tick-n-9"]);
}

#[tokio::test]
async fn the_destination_keeps_a_snapshot_for_each_day_that_has_volume_backups() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (backup, clock) = backup(dir.path(), 1, 1 << 30).await;
    backup.copy_beside(site.server());
    backup.keep_as_long_as(repositories::Retention { daily: 2, ..Default::default() });
    for _ in 0..6 {
        backup.take_scheduled().await;
        clock.advance(std::time::Duration::from_hours(12));
    }
    assert_eq!(there(&backup), ["tick-n-216007"]);
    assert_eq!(stems(site.dir.path()), ["tick-n-129607", "tick-n-216007"]);
}

#[tokio::test]
async fn the_size_limit_spares_the_destination_whose_snapshots_still_expire_by_count() {
    let dir = tempfile::tempdir().unwrap();
    let site = repositories::tests::Site::new();
    let (backup, clock) = backup(dir.path(), 2, 1).await;
    backup.copy_beside(site.server());
    for _ in 0..4 {
        clock.advance(std::time::Duration::from_secs(1));
        backup.take_scheduled().await;
    }
    assert_eq!(there(&backup), ["tick-n-11"]);
    assert_eq!(stems(site.dir.path()), ["tick-n-10", "tick-n-11"]);
}

#[tokio::test]
async fn a_lower_retention_deletes_nothing_before_the_next_snapshot_while_the_disk_has_room() {
    let dir = tempfile::tempdir().unwrap();
    let (before, clock) = backup(dir.path(), 9, 1 << 30).await;
    for _ in 0..2 {
        before.take_scheduled().await;
    }

    let config = Config { schedule: Some("0 * * * *".parse().unwrap()), keep: 1, ..before.config.clone() };
    let after = Backup::new(before.store.clone(), Box::new(FixedKeys), clock, "n".to_owned(), config).unwrap();
    after.free_space().await;
    assert_eq!(there(&after), ["tick-n-7", "tick-n-8"]);
}

#[tokio::test]
async fn incomplete_snapshots_of_this_server_are_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, _) = backup(folder.path(), 1, 1 << 30).await;
    let paths =
        ["tick-n-1.snapshot.gz.partial", "tick-m-1.snapshot.gz.partial"].map(|name| backup.config.folder.join(name));
    fs::private_dir(&backup.config.folder).unwrap();
    paths.iter().for_each(|path| std::fs::write(path, "").unwrap());
    backup.free_space().await;
    assert_eq!(paths.map(|path| path.exists()), [false, true]);
}

#[tokio::test]
async fn a_failure_is_reported_until_a_snapshot_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let (backup, _) = backup(dir.path(), 1, 1 << 30).await;
    std::fs::write(&backup.config.folder, "a file in place of the directory").unwrap();
    backup.take_scheduled().await;
    assert!(backup.failure().is_some_and(|why| why.contains("snapshots")));

    std::fs::remove_file(&backup.config.folder).unwrap();
    backup.take("by-hand").await.unwrap();
    assert_eq!(backup.failure(), None);
}

#[test]
fn low_disk_space_is_reported() {
    assert!(warnings(10, 10, Some(10)).is_empty());
    assert!(warnings(10, 10, None).is_empty());
    let messages = warnings(11, 10, Some(10));
    assert!(messages[0].contains("--snapshot-retention-size") && messages[1].contains("10 bytes free"), "{messages:?}");
}

#[tokio::test]
async fn no_snapshot_is_scheduled_before_the_cluster_has_its_identity() {
    let dir = tempfile::tempdir().unwrap();
    let (other, clock) = backup(dir.path(), 1, 1 << 30).await;
    let config = Config { schedule: Some("@every 1h".parse().unwrap()), ..other.config.clone() };
    let backup = Backup::new(Store::temporary().await, Box::new(FixedKeys), clock, "n".to_owned(), config).unwrap();
    backup.take_soon();
    backup.start(&skiff_base::service::Scope::root("test"));

    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert_eq!(backup.journal.lock().since, None, "the schedule has begun");

    let namespace = json!({"metadata": {"resourceVersion": "", "uid": "c1"}});
    backup
        .store
        .propose(Command::create(Identity::key(), Payload::find(namespace.to_string()).unwrap()))
        .await
        .unwrap();
    let saved = async {
        while there(&backup).is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), saved).await.unwrap();
}
