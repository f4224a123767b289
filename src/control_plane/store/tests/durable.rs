//! Durability across restarts and crashes.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use super::*;
use crate::datadir::DataDirError;

pub(super) fn small_log(options: &mut Options) {
    options.log = LogLimits { bytes: 0, entries: 4 };
    options.history.events = 3;
}

async fn checkpointed(fixture: &TestStore) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while fixture.store.metrics().checkpoints.get() == 0 {
        assert!(tokio::time::Instant::now() < deadline, "no checkpoint was taken");
        tokio::task::yield_now().await;
    }
}

async fn many(fixture: &TestStore, count: usize) {
    fixture.run("create a/x 0").await;
    for n in 0..count {
        fixture.run(&format!("put a/x {n} & put a/y{n} 1")).await;
    }
}

#[tokio::test]
async fn a_restart_changes_nothing() {
    let fixture = TestStore::new().await;
    for line in ["create a/x 1", "create a/y 1 & create a/z 1", "update a/x@1 2", "create a/x 3", "delete a/y@2"] {
        fixture.run(line).await;
    }
    let before = fixture.shown();
    let fixture = fixture.restart().await;
    assert_eq!(fixture.shown(), before);
    assert_eq!(fixture.run("create a/w 1").await, "5: pods/a/w@5=1");
}

#[tokio::test]
async fn writes_that_depend_on_a_volatile_write_survive_a_crash() {
    let fixture = TestStore::new().await;
    fixture.run("create leases/n/a 0").await;
    fixture.renew("put leases/n/a 1").await; // goes through the log, and reserves revisions
    let renewed = fixture.renew("put leases/n/a 2").await;
    let (revision, _) = renewed.split_once(':').expect("a revision");
    // One log entry: the first write depends on the volatile revision, the second gets the next revision.
    let update = format!("update leases/n/a@{revision} 3");
    let (_, made) = tokio::join!(fixture.run(&update), fixture.run("create a/x 1"));
    let (made, _) = made.split_once(':').expect("a revision");
    fixture.run(&format!("delete a/x@{made}")).await;
    let objects = |fixture: &TestStore| fixture.shown().split_once(": ").expect("objects").1.to_owned();
    let before = objects(&fixture);
    assert!(before.contains("=3") && !before.contains("a/x"), "{before}");
    let fixture = fixture.crash().await;
    assert_eq!(objects(&fixture), before);
}

#[tokio::test]
async fn a_watch_resumes_after_a_crash() {
    let fixture = TestStore::new().await;
    for line in ["create a/x 1", "update a/x@1 2", "delete a/x@2"] {
        fixture.run(line).await;
    }
    let fixture = fixture.crash().await;
    let mut watch = fixture.store.watch(KeyRange::all(), Revision(1)).unwrap();
    assert_eq!(show_event(&watch.next().await.unwrap()), "pods/a/x@1=1 -> pods/a/x@2=2");
    assert_eq!(show_event(&watch.next().await.unwrap()), "pods/a/x@2=2 -> -pods/a/x@3=2");
    assert_eq!(watch.progress(), Some(Revision(3)));
}

#[tokio::test]
async fn history_survives_log_truncation_and_restart() {
    let fixture = TestStore::with(small_log).await;
    many(&fixture, 40).await;
    checkpointed(&fixture).await;
    let before = fixture.shown();
    let fixture = fixture.restart().await;
    assert_eq!(fixture.shown(), before);
    let last = fixture.store.state().revision();
    let mut watch = fixture.store.watch(KeyRange::all(), Revision(last.0 - 1)).unwrap();
    assert_eq!(show_event(&watch.next().await.unwrap()), "pods/a/x@40=38 -> pods/a/x@41=39");
    assert!(matches!(fixture.store.watch(KeyRange::all(), Revision(1)), Err(WatchError::Compacted { .. })));
}

#[tokio::test]
async fn a_torn_end_of_the_log_is_dropped() {
    let fixture = TestStore::new().await;
    fixture.run("create a/x 1").await;
    let before = fixture.shown();
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    let log = newest_file(&fixture.options.dir.join("log"));
    OpenOptions::new().append(true).open(log).unwrap().write_all(&[7; 1000]).unwrap();
    let fixture = fixture.reopen().await;
    assert_eq!(fixture.shown(), before);
    assert_eq!(fixture.run("create a/y 1").await, "2: pods/a/y@2=1");
    assert_eq!(fixture.restart().await.shown(), "2: pods/a/x@1=1 pods/a/y@2=1");
}

#[tokio::test]
async fn a_corrupted_state_database_is_moved_aside_and_rebuilt_from_the_snapshot() {
    let keep_header = |path: &Path| OpenOptions::new().write(true).open(path).unwrap().set_len(100).unwrap();
    for damage in [overwrite, keep_header] {
        let fixture = reopened_after(|dir| damage(&dir.join("checkpoint/state/db"))).await;
        assert!(fixture.options.dir.join("checkpoint.damaged").exists(), "kept for inspection");
        rebuilt(&fixture).await;
        assert!(fixture.scope.stop(Duration::from_secs(30)).await);
        overwrite(&only_file(&fixture.options.dir.join("snapshots")));
        let (before, fixture) = (fixture.shown(), fixture.reopen().await);
        assert_eq!(fixture.shown(), before, "the new database is complete");
    }
}

/// Waits for the state database.
async fn rebuilt(fixture: &TestStore) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while !fixture.options.dir.join("checkpoint/state").exists() {
        assert!(tokio::time::Instant::now() < deadline, "no state database was written");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn an_interrupted_database_update_is_not_treated_as_corruption() {
    let fixture = reopened_after(|dir| {
        let checkpoint = dir.join("checkpoint");
        std::fs::rename(checkpoint.join("state"), checkpoint.join("updating")).unwrap();
        truncate(&checkpoint.join("updating/db"));
    })
    .await;
    assert!(!fixture.options.dir.join("checkpoint.damaged").exists());
    rebuilt(&fixture).await;
    assert!(!fixture.options.dir.join("checkpoint/updating").exists());
}

/// Leaves `dir` as version 1042835 does: the second copy of the snapshot is a file where the state database is now.
fn as_before_the_database(dir: &Path) {
    std::fs::remove_dir_all(dir.join("checkpoint")).unwrap();
    std::fs::copy(only_file(&dir.join("snapshots")), dir.join("checkpoint")).unwrap();
}

#[tokio::test]
async fn the_second_copy_of_older_versions_is_kept_until_the_database_is_durable() {
    let damages: [fn(&Path); 3] = [
        |_| (),
        |dir| overwrite(&newest_snapshot(dir)),
        // The conversion was interrupted while the database was written.
        |dir| {
            std::fs::create_dir_all(dir.join("checkpoint/updating/blobs")).unwrap();
            std::fs::write(dir.join("checkpoint/updating/db"), "half").unwrap();
            overwrite(&newest_snapshot(dir));
        },
    ];
    for damage in damages {
        let fixture = reopened_after(|dir| {
            as_before_the_database(dir);
            crate::adopt_second_copy(dir).unwrap();
            damage(dir);
        })
        .await;
        rebuilt(&fixture).await;
        let (before, fixture) = (fixture.shown(), fixture.restart().await);
        let snapshots = snapshot::list(&fixture.options.dir.join("snapshots"));
        assert_eq!((fixture.shown(), snapshots.len()), (before, 1), "{snapshots:?}");
    }
}

#[tokio::test]
async fn a_corrupted_snapshot_is_noticed_when_it_is_replaced() {
    for damage in [overwrite, truncate] {
        let fixture = reopened_after(|dir| damage(&only_file(&dir.join("snapshots")))).await;
        many(&fixture, 40).await;
        checkpointed(&fixture).await;
        let names = std::fs::read_dir(fixture.options.dir.join("snapshots")).unwrap();
        let names: Vec<_> = names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        assert!(names.iter().any(|name| name.ends_with(".snapshot.damaged")), "{names:?}");
    }
}

#[tokio::test]
async fn partial_snapshots_are_removed_on_startup() {
    let half = |dir: &Path| dir.join("snapshots/00000000000000000007.snapshot.partial");
    let fixture = reopened_after(|dir| std::fs::write(half(dir), "half").unwrap()).await;
    assert!(!half(&fixture.options.dir).exists());
}

/// Truncates a store's log, stops it, applies `damage`, reopens it and checks that no data is lost.
async fn reopened_after(damage: impl Fn(&Path)) -> TestStore {
    let fixture = TestStore::with(small_log).await;
    many(&fixture, 40).await;
    checkpointed(&fixture).await;
    let before = fixture.shown();
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    damage(&fixture.options.dir);
    let fixture = fixture.reopen().await;
    assert_eq!(fixture.shown(), before);
    fixture.run("create a/more 1").await;
    let before = fixture.shown();
    let fixture = fixture.restart().await;
    assert_eq!(fixture.shown(), before);
    fixture
}

#[tokio::test]
async fn a_truncated_log_without_checkpoint_or_snapshot_is_refused() {
    let fixture = TestStore::with(small_log).await;
    many(&fixture, 40).await;
    checkpointed(&fixture).await;
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    std::fs::remove_dir_all(fixture.options.dir.join("checkpoint")).unwrap();
    overwrite(&only_file(&fixture.options.dir.join("snapshots")));
    let refused = Store::open(fixture.options.clone(), &Scope::root("test")).await.err().expect("refused");
    assert!(refused.to_string().contains("restore a backup"), "{refused}");
}

#[tokio::test]
async fn renewals_write_nothing_and_revisions_never_go_back() {
    let fixture = TestStore::new().await;
    fixture.run("create leases/n/a 0").await;
    fixture.renew("put leases/n/a 1").await; // reserves revisions in the log
    let written = fixture.store.metrics().log_writes.get();
    let mut seen = String::new();
    for n in 0..100 {
        seen = fixture.renew(&format!("put leases/n/a {n}")).await;
    }
    assert_eq!(seen, "102: leases/n/a@102=99");
    assert_eq!(fixture.store.metrics().log_writes.get(), written);

    let fixture = fixture.crash().await;
    assert_eq!(fixture.shown(), "10001: leases/n/a@2=1");
    assert_eq!(fixture.run("create a/x 1").await, "10002: pods/a/x@10002=1");
    assert_eq!(fixture.restart().await.shown(), "10002: leases/n/a@2=1 pods/a/x@10002=1");
}

#[tokio::test]
async fn renewals_between_writes_replay_at_the_same_revisions() {
    let fixture = TestStore::with(small_log).await;
    fixture.run("create leases/n/a 0").await;
    for n in 0..30 {
        fixture.renew(&format!("put leases/n/a {n}")).await;
        fixture.run(&format!("put a/x {n}")).await;
    }
    let pod = fixture.store.state().get(&key("a/x")).map(|object| show(object));
    let fixture = fixture.crash().await;
    assert_eq!(fixture.store.state().get(&key("a/x")).map(|object| show(object)), pod);
    let before = fixture.shown();
    assert_eq!(fixture.crash().await.shown(), before);
}

#[tokio::test]
async fn an_encrypted_snapshot_shows_only_its_keys_and_opens_only_whole() {
    let fixture = TestStore::with(small_log).await;
    many(&fixture, 10).await;
    let [plain, copied, direct] = ["plain", "copied", "direct"].map(|name| fixture.dir.path().join(name));
    let (key, seal) = (crate::SnapshotKey::of("sesame"), NoSeal::shared());

    for compress in [true, false] {
        let export = fixture.store.export();
        export.clone().write(plain.clone(), compress, b"keys".into()).await.unwrap();
        crate::encrypt_snapshot(&plain, &copied, b"keys", &key).unwrap();
        export.write_encrypted(direct.clone(), compress, b"keys".into(), key.clone()).await.unwrap();

        for file in [&copied, &direct] {
            assert_eq!(read_snapshot_keys(file).unwrap().unwrap(), b"keys");
            assert!(matches!(read_snapshot(file, &seal), Err(crate::SnapshotError::Encrypted { .. })));
            assert_eq!(show_state(&crate::read_encrypted_snapshot(file, &key, &seal).unwrap()), fixture.shown());

            let is_damaged = |key: &crate::SnapshotKey| {
                matches!(crate::read_encrypted_snapshot(file, key, &seal), Err(crate::SnapshotError::Damaged { .. }))
            };
            assert!(is_damaged(&crate::SnapshotKey::of("other")));
            let whole = std::fs::read(file).unwrap();
            std::fs::write(file, &whole[..whole.len() - 1]).unwrap();
            assert!(is_damaged(&key));
        }
    }
}

#[tokio::test]
async fn restoring_a_snapshot_recovers_objects_and_advances_the_revision() {
    let fixture = TestStore::with(small_log).await;
    many(&fixture, 10).await;
    let (saved, file) = (fixture.shown(), fixture.dir.path().join("saved"));
    fixture.store.export().write(file.clone(), true, b"keys".into()).await.unwrap();
    assert_eq!(read_snapshot_keys(&file).unwrap().unwrap(), b"keys");
    fixture.run("put a/x later").await;
    fixture.run("create a/new 1").await;
    let last = fixture.store.state().revision();
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    assert_eq!(show_state(&read_snapshot(&file, &NoSeal::shared()).unwrap()), saved);

    let Options { dir, disk, clock, rand, .. } = fixture.options.clone();
    let seal = NoSeal::shared();
    let pending = PendingReset::open(&dir, &disk, &seal, clock, &*rand).unwrap();
    let done = pending.replace_state(read_snapshot(&file, &seal).unwrap(), &[], &seal, &*rand).unwrap();
    let fixture = fixture.reopen().await;
    let objects = |shown: &str| shown.split_once(": ").unwrap().1.to_owned();
    assert_eq!(objects(&fixture.shown()), objects(&saved));
    assert!(fixture.store.state().revision() >= done.revision && done.revision > last);
    fixture.run("create a/more 1").await;
    let before = fixture.shown();
    assert_eq!(fixture.crash().await.shown(), before);
}

#[tokio::test]
async fn a_second_store_in_the_same_directory_is_refused() {
    let fixture = TestStore::new().await;
    let refused = Store::open(fixture.options.clone(), &Scope::root("test")).await.err().expect("refused");
    assert!(matches!(refused, OpenError::DataDir(DataDirError::Locked { .. })));
}

#[tokio::test]
async fn a_closed_store_fails_writes_and_watches() {
    let fixture = TestStore::new().await;
    fixture.run("create a/x 1").await;
    let mut watch = fixture.store.watch(KeyRange::all(), Revision(1)).unwrap();
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    assert_eq!(fixture.try_run("create a/y 1").await, Err(ProposeError::Closed));
    assert_eq!(watch.next().await.unwrap_err(), WatchEnd::Closed);
}

#[tokio::test]
async fn concurrent_proposals_are_batched() {
    let fixture = TestStore::new().await;
    let before = fixture.store.metrics().log_writes.get();
    let lines: Vec<String> = (0..500).map(|n| format!("create a/x{n} 1")).collect();
    futures_util::future::join_all(lines.iter().map(|line| fixture.run(line))).await;
    let writes = fixture.store.metrics().log_writes.get() - before;
    assert!(writes < 50, "{writes} writes for 500 commands");
    assert_eq!(fixture.store.state().len(), 500);
}

#[tokio::test]
async fn read_barriers_complete_on_a_single_server() {
    let fixture = TestStore::new().await;
    fixture.store.read_barrier().await.unwrap();
    assert!(matches!(*fixture.store.role().borrow(), Role::Leader { .. }));
    fixture.run("create a/x 1").await;
    fixture.store.reached(Revision(1)).await.unwrap();
}

fn newest_file(dir: &Path) -> PathBuf {
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|suffix| suffix == "raftlog"));
    files.sort();
    files.pop().expect("a log file")
}

fn only_file(dir: &Path) -> PathBuf {
    let files: Vec<PathBuf> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    match &files[..] {
        [file] => file.clone(),
        other => panic!("one file was expected: {other:?}"),
    }
}

fn newest_snapshot(dir: &Path) -> PathBuf {
    snapshot::list(&dir.join("snapshots")).remove(0)
}

fn truncate(path: &Path) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
}

fn overwrite(path: &Path) {
    let len = std::fs::metadata(path).unwrap().len() as usize;
    std::fs::write(path, vec![0xa5; len]).unwrap();
}
