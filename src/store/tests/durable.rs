//! Durability across restarts and crashes.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use super::*;

pub(super) fn small_log(options: &mut Options) {
    options.log = LogLimits { bytes: 0, entries: 4 };
    options.history.events = 3;
}

async fn checkpointed(rig: &Rig) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while rig.store.metrics().checkpoints.get() == 0 {
        assert!(tokio::time::Instant::now() < deadline, "no checkpoint was taken");
        tokio::task::yield_now().await;
    }
}

async fn many(rig: &Rig, count: usize) {
    rig.run("create a/x 0").await;
    for n in 0..count {
        rig.run(&format!("put a/x {n} & put a/y{n} 1")).await;
    }
}

#[tokio::test]
async fn a_restart_changes_nothing() {
    let rig = Rig::new().await;
    for line in ["create a/x 1", "create a/y 1 & create a/z 1", "update a/x@1 2", "create a/x 3", "delete a/y@2"] {
        rig.run(line).await;
    }
    let before = rig.shown();
    let rig = rig.restart().await;
    assert_eq!(rig.shown(), before);
    assert_eq!(rig.run("create a/w 1").await, "5: pods/a/w@5=1");
}

#[tokio::test]
async fn writes_that_depend_on_a_volatile_write_survive_a_crash() {
    let rig = Rig::new().await;
    rig.run("create leases/n/a 0").await;
    rig.renew("put leases/n/a 1").await; // goes through the log, and reserves revisions
    let renewed = rig.renew("put leases/n/a 2").await;
    let (revision, _) = renewed.split_once(':').expect("a revision");
    // One log entry: the first write depends on the volatile revision, the second gets the next revision.
    let update = format!("update leases/n/a@{revision} 3");
    let (_, made) = tokio::join!(rig.run(&update), rig.run("create a/x 1"));
    let (made, _) = made.split_once(':').expect("a revision");
    rig.run(&format!("delete a/x@{made}")).await;
    let objects = |rig: &Rig| rig.shown().split_once(": ").expect("objects").1.to_owned();
    let before = objects(&rig);
    assert!(before.contains("=3") && !before.contains("a/x"), "{before}");
    let rig = rig.crash().await;
    assert_eq!(objects(&rig), before);
}

#[tokio::test]
async fn a_watch_resumes_after_a_crash() {
    let rig = Rig::new().await;
    for line in ["create a/x 1", "update a/x@1 2", "delete a/x@2"] {
        rig.run(line).await;
    }
    let rig = rig.crash().await;
    let mut watch = rig.store.watch(KeyRange::all(), Revision(1)).unwrap();
    assert_eq!(show_event(&watch.next().await.unwrap()), "pods/a/x@1=1 -> pods/a/x@2=2");
    assert_eq!(show_event(&watch.next().await.unwrap()), "pods/a/x@2=2 -> -pods/a/x@3=2");
    assert_eq!(watch.progress(), Some(Revision(3)));
}

#[tokio::test]
async fn history_survives_log_truncation_and_restart() {
    let rig = Rig::with(small_log).await;
    many(&rig, 40).await;
    checkpointed(&rig).await;
    let before = rig.shown();
    let rig = rig.restart().await;
    assert_eq!(rig.shown(), before);
    let last = rig.store.state().revision();
    let mut watch = rig.store.watch(KeyRange::all(), Revision(last.0 - 1)).unwrap();
    assert_eq!(show_event(&watch.next().await.unwrap()), "pods/a/x@40=38 -> pods/a/x@41=39");
    assert!(matches!(rig.store.watch(KeyRange::all(), Revision(1)), Err(WatchError::Compacted { .. })));
}

#[tokio::test]
async fn a_torn_end_of_the_log_is_dropped() {
    let rig = Rig::new().await;
    rig.run("create a/x 1").await;
    let before = rig.shown();
    assert!(rig.scope.stop(Duration::from_secs(30)).await);
    let log = newest_file(&rig.options.dir.join("log"));
    OpenOptions::new().append(true).open(log).unwrap().write_all(&[7; 1000]).unwrap();
    let rig = rig.reopen().await;
    assert_eq!(rig.shown(), before);
    assert_eq!(rig.run("create a/y 1").await, "2: pods/a/y@2=1");
    assert_eq!(rig.restart().await.shown(), "2: pods/a/x@1=1 pods/a/y@2=1");
}

#[tokio::test]
async fn a_corrupted_state_database_is_moved_aside_and_rebuilt_from_the_snapshot() {
    let keep_header = |path: &Path| OpenOptions::new().write(true).open(path).unwrap().set_len(100).unwrap();
    for damage in [overwrite, keep_header] {
        let rig = reopened_after(|dir| damage(&dir.join("checkpoint/state/db"))).await;
        assert!(rig.options.dir.join("checkpoint.damaged").exists(), "kept for inspection");
        rebuilt(&rig).await;
        assert!(rig.scope.stop(Duration::from_secs(30)).await);
        overwrite(&only_file(&rig.options.dir.join("snapshots")));
        let (before, rig) = (rig.shown(), rig.reopen().await);
        assert_eq!(rig.shown(), before, "the new database is complete");
    }
}

/// Waits for the state database.
async fn rebuilt(rig: &Rig) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while !rig.options.dir.join("checkpoint/state").exists() {
        assert!(tokio::time::Instant::now() < deadline, "no state database was written");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn an_interrupted_database_update_is_not_treated_as_corruption() {
    let rig = reopened_after(|dir| {
        let checkpoint = dir.join("checkpoint");
        std::fs::rename(checkpoint.join("state"), checkpoint.join("updating")).unwrap();
        truncate(&checkpoint.join("updating/db"));
    })
    .await;
    assert!(!rig.options.dir.join("checkpoint.damaged").exists());
    rebuilt(&rig).await;
    assert!(!rig.options.dir.join("checkpoint/updating").exists());
}

/// Leaves `dir` as version 1042835 does: the second copy of the snapshot is a file where the state database is now.
fn as_before_the_database(dir: &Path) {
    std::fs::remove_dir_all(dir.join("checkpoint")).unwrap();
    std::fs::copy(only_file(&dir.join("snapshots")), dir.join("checkpoint")).unwrap();
}

#[tokio::test]
async fn the_second_copy_of_older_versions_is_kept_until_the_database_is_durable() {
    let damages: [fn(&Path); 4] = [
        |_| (),
        |dir| overwrite(&newest_snapshot(dir)),
        // The conversion was interrupted before, and while the database was written.
        |dir| std::fs::rename(dir.join("checkpoint"), snapshot::path_at(&dir.join("snapshots"), 0)).unwrap(),
        |dir| {
            std::fs::rename(dir.join("checkpoint"), snapshot::path_at(&dir.join("snapshots"), 0)).unwrap();
            std::fs::create_dir_all(dir.join("checkpoint/updating/blobs")).unwrap();
            std::fs::write(dir.join("checkpoint/updating/db"), "half").unwrap();
            overwrite(&newest_snapshot(dir));
        },
    ];
    for damage in damages {
        let rig = reopened_after(|dir| {
            as_before_the_database(dir);
            damage(dir);
        })
        .await;
        rebuilt(&rig).await;
        let (before, rig) = (rig.shown(), rig.restart().await);
        let snapshots = snapshot::list(&rig.options.dir.join("snapshots"));
        assert_eq!((rig.shown(), snapshots.len()), (before, 1), "{snapshots:?}");
    }
}

#[tokio::test]
async fn a_corrupted_snapshot_is_noticed_when_it_is_replaced() {
    for damage in [overwrite, truncate] {
        let rig = reopened_after(|dir| damage(&only_file(&dir.join("snapshots")))).await;
        many(&rig, 40).await;
        checkpointed(&rig).await;
        let names = std::fs::read_dir(rig.options.dir.join("snapshots")).unwrap();
        let names: Vec<_> = names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        assert!(names.iter().any(|name| name.ends_with(".snapshot.damaged")), "{names:?}");
    }
}

#[tokio::test]
async fn partial_snapshots_are_removed_on_startup() {
    let half = |dir: &Path| dir.join("snapshots/00000000000000000007.snapshot.partial");
    let rig = reopened_after(|dir| std::fs::write(half(dir), "half").unwrap()).await;
    assert!(!half(&rig.options.dir).exists());
}

/// Truncates a store's log, stops it, applies `damage`, reopens it and checks that no data is lost.
async fn reopened_after(damage: impl Fn(&Path)) -> Rig {
    let rig = Rig::with(small_log).await;
    many(&rig, 40).await;
    checkpointed(&rig).await;
    let before = rig.shown();
    assert!(rig.scope.stop(Duration::from_secs(30)).await);
    damage(&rig.options.dir);
    let rig = rig.reopen().await;
    assert_eq!(rig.shown(), before);
    rig.run("create a/more 1").await;
    let before = rig.shown();
    let rig = rig.restart().await;
    assert_eq!(rig.shown(), before);
    rig
}

#[tokio::test]
async fn a_truncated_log_without_checkpoint_or_snapshot_is_refused() {
    let rig = Rig::with(small_log).await;
    many(&rig, 40).await;
    checkpointed(&rig).await;
    assert!(rig.scope.stop(Duration::from_secs(30)).await);
    std::fs::remove_dir_all(rig.options.dir.join("checkpoint")).unwrap();
    overwrite(&only_file(&rig.options.dir.join("snapshots")));
    let refused = Store::open(rig.options.clone(), &Scope::root("test")).await.err().expect("refused");
    assert!(refused.to_string().contains("restore a backup"), "{refused}");
}

#[tokio::test]
async fn renewals_write_nothing_and_revisions_never_go_back() {
    let rig = Rig::new().await;
    rig.run("create leases/n/a 0").await;
    rig.renew("put leases/n/a 1").await; // reserves revisions in the log
    let written = rig.store.metrics().log_writes.get();
    let mut seen = String::new();
    for n in 0..100 {
        seen = rig.renew(&format!("put leases/n/a {n}")).await;
    }
    assert_eq!(seen, "102: leases/n/a@102=99");
    assert_eq!(rig.store.metrics().log_writes.get(), written);

    let rig = rig.crash().await;
    assert_eq!(rig.shown(), "10001: leases/n/a@2=1");
    assert_eq!(rig.run("create a/x 1").await, "10002: pods/a/x@10002=1");
    assert_eq!(rig.restart().await.shown(), "10002: leases/n/a@2=1 pods/a/x@10002=1");
}

#[tokio::test]
async fn renewals_between_writes_replay_at_the_same_revisions() {
    let rig = Rig::with(small_log).await;
    rig.run("create leases/n/a 0").await;
    for n in 0..30 {
        rig.renew(&format!("put leases/n/a {n}")).await;
        rig.run(&format!("put a/x {n}")).await;
    }
    let pod = rig.store.state().get(&key("a/x")).map(|object| show(object));
    let rig = rig.crash().await;
    assert_eq!(rig.store.state().get(&key("a/x")).map(|object| show(object)), pod);
    let before = rig.shown();
    assert_eq!(rig.crash().await.shown(), before);
}

#[tokio::test]
async fn restoring_a_snapshot_recovers_objects_and_advances_the_revision() {
    let rig = Rig::with(small_log).await;
    many(&rig, 10).await;
    let (saved, file) = (rig.shown(), rig.dir.path().join("saved"));
    rig.store.save(file.clone(), true).await.unwrap();
    rig.run("put a/x later").await;
    rig.run("create a/new 1").await;
    let last = rig.store.state().revision();
    assert!(rig.scope.stop(Duration::from_secs(30)).await);
    assert_eq!(show_state(&read_snapshot(&file, &NoSeal::shared()).unwrap()), saved);

    let Options { dir, disk, clock, rand, .. } = rig.options.clone();
    let done = reset(&dir, Some(&file), &disk, &NoSeal::shared(), clock, &*rand, &|_, _| true).unwrap();
    let rig = rig.reopen().await;
    let objects = |shown: &str| shown.split_once(": ").unwrap().1.to_owned();
    assert_eq!(objects(&rig.shown()), objects(&saved));
    assert!(rig.store.state().revision() >= done.revision && done.revision > last);
    rig.run("create a/more 1").await;
    let before = rig.shown();
    assert_eq!(rig.crash().await.shown(), before);
}

#[tokio::test]
async fn a_second_store_in_the_same_directory_is_refused() {
    let rig = Rig::new().await;
    let refused = Store::open(rig.options.clone(), &Scope::root("test")).await.err().expect("refused");
    assert!(matches!(refused, OpenError::DataDir(DataDirError::Locked { .. })));
}

#[tokio::test]
async fn a_closed_store_fails_writes_and_watches() {
    let rig = Rig::new().await;
    rig.run("create a/x 1").await;
    let mut watch = rig.store.watch(KeyRange::all(), Revision(1)).unwrap();
    assert!(rig.scope.stop(Duration::from_secs(30)).await);
    assert_eq!(rig.try_run("create a/y 1").await, Err(ProposeError::Closed));
    assert_eq!(watch.next().await.unwrap_err(), WatchEnd::Closed);
}

#[tokio::test]
async fn concurrent_proposals_are_batched() {
    let rig = Rig::new().await;
    let before = rig.store.metrics().log_writes.get();
    let lines: Vec<String> = (0..500).map(|n| format!("create a/x{n} 1")).collect();
    futures_util::future::join_all(lines.iter().map(|line| rig.run(line))).await;
    let writes = rig.store.metrics().log_writes.get() - before;
    assert!(writes < 50, "{writes} writes for 500 commands");
    assert_eq!(rig.store.state().len(), 500);
}

#[tokio::test]
async fn read_barriers_complete_on_a_single_server() {
    let rig = Rig::new().await;
    rig.store.read_barrier().await.unwrap();
    assert!(matches!(*rig.store.role().borrow(), Role::Leader { .. }));
    rig.run("create a/x 1").await;
    rig.store.reached(Revision(1)).await.unwrap();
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
