//! Log corruption: acknowledged writes are never lost silently.

use std::path::{Path, PathBuf};

use super::*;

/// The active log file.
fn log_file(dir: &Path) -> PathBuf {
    let files = std::fs::read_dir(dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|it| it == "raftlog")).max().unwrap()
}

/// Changes bytes of the newest log file: `at` counts from its written end.
fn change(dir: &Path, at: usize, len: usize, how: impl Fn(u8) -> u8) {
    let path = log_file(dir);
    let mut bytes = std::fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    bytes[end - at..end - at + len].iter_mut().for_each(|byte| *byte = how(*byte));
    std::fs::write(path, bytes).unwrap();
}

async fn written() -> (TestStore, String) {
    let fixture = TestStore::new().await;
    for n in 0..20 {
        fixture.run(&format!("create a/x{n} {n}")).await;
    }
    let shown = fixture.shown();
    (fixture, shown)
}

#[tokio::test]
async fn a_flipped_bit_in_the_log_is_corrected() {
    for at in [2, 9, 60, 300, 900] {
        let (fixture, before) = written().await;
        assert!(fixture.scope.stop(Duration::from_secs(30)).await);
        change(&fixture.options.dir, at, 1, |byte| byte ^ 4);
        let fixture = fixture.reopen().await;
        assert_eq!(fixture.shown(), before, "a bit {at} bytes from the end");
        let damages = fixture.store.damages().borrow().clone();
        assert!(
            matches!(&damages[..], [Damage { part: Part::Log, remedy: Remedy::Repaired { .. }, .. }]),
            "{damages:?}"
        );
        assert_eq!(fixture.store.metrics().damaged_logs.get(), 1);
        let fixture = fixture.restart().await;
        assert_eq!((fixture.shown(), fixture.store.damages().borrow().len()), (before, 0));
    }
}

/// Simulates a power loss while the next log file is created.
fn begin_torn_file(dir: &Path) {
    let newest = log_file(dir);
    let number: u64 = newest.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    std::fs::write(newest.with_file_name(format!("{:016}.raftlog", number + 1)), "RAFT-LOG-FILE-HEADER").unwrap();
}

#[tokio::test]
async fn a_log_file_recreated_after_a_torn_header_is_still_repairable() {
    let (fixture, _) = written().await;
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    begin_torn_file(&fixture.options.dir);
    let fixture = fixture.reopen().await;
    fixture.run("create a/y 1").await;
    let before = fixture.shown();
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    change(&fixture.options.dir, 9, 1, |byte| byte ^ 4);
    begin_torn_file(&fixture.options.dir);
    let fixture = fixture.reopen().await;
    assert_eq!(fixture.shown(), before, "recovery is automatic");
    assert_eq!(fixture.store.damages().borrow().len(), 1, "the bit was corrected");
}

#[tokio::test]
async fn mid_log_corruption_fails_startup_and_cluster_reset_recovers() {
    let (fixture, _) = written().await;
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    change(&fixture.options.dir, 900, 30, |byte| byte ^ 0x5a);
    let refused = Store::open(fixture.options.clone(), &Scope::root("test")).await.err().expect("refused");
    assert!(matches!(refused, OpenError::DamagedLog { .. }), "{refused}");
    assert!(refused.to_string().contains("skiff server --cluster-reset"), "{refused}");

    let Options { dir, disk, clock, rand, .. } = fixture.options.clone();
    let seal = NoSeal::shared();
    let done = PendingReset::open(&dir, &disk, &seal, clock, &*rand).unwrap().keep_state(&seal, &*rand).unwrap();
    assert!((10..19).contains(&done.objects), "entries before the corruption are recovered: {done:?}");
    assert!(dir.join("log.damaged").exists(), "the corrupted log is kept");
    let fixture = fixture.reopen().await;
    assert_eq!(fixture.store.state().len(), done.objects);
    fixture.run("create a/more 1").await;
}

#[tokio::test]
async fn a_torn_final_write_is_dropped_and_not_reported_as_corruption() {
    let (fixture, _) = written().await;
    let before = fixture.shown();
    fixture.run("create a/last 1").await;
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    change(&fixture.options.dir, 40, 40, |_| 0); // as if it had not been acknowledged
    let fixture = fixture.reopen().await;
    assert_eq!((fixture.shown(), fixture.store.damages().borrow().len()), (before, 0));
}

/// Every server has written each entry on its own. One that lags would write many as its last batch, in which damage
/// looks like a torn write.
async fn written_cluster() -> super::cluster::Cluster {
    let cluster = super::cluster::Cluster::of(3, 1).await;
    for n in 0..30 {
        cluster.run(&format!("create a/x{n} {n}")).await;
        cluster.agreed().await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_corrupted_log_rejoins_as_a_new_member() {
    let mut cluster = written_cluster().await;
    let corrupted = (1..=3).find(|id| !cluster.store(*id).leads()).unwrap();
    cluster.stop(corrupted).await;
    change(&cluster.path(corrupted), 900, 30, |byte| byte ^ 0x5a);
    cluster.start_or_rejoin(corrupted, 9).await;
    let store = cluster.store(9);
    assert_eq!((store.id(), store.replaces(), store.is_outside()), (9, Some(corrupted), true));
    assert!(store.state().is_empty(), "it has no state until it rejoins");

    let leader = cluster.leader().await;
    cluster.store(leader).change_members(Change::Remove(corrupted)).await.unwrap();
    cluster.store(leader).change_members(Change::Add(9)).await.unwrap();
    let mut members = store.members();
    members.wait_for(|members| members.voters.contains(&9)).await.unwrap();
    cluster.run("create a/y 1").await;
    assert!(cluster.agreed().await.starts_with("31: "));
    cluster.stop(9).await;
    assert!(cluster.path(corrupted).join("log.damaged").exists() && !cluster.path(corrupted).join("replaces").exists());
}

#[tokio::test(start_paused = true)]
async fn a_reset_takes_back_the_store_of_a_follower_that_could_not_rejoin() {
    let mut cluster = written_cluster().await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    change(&cluster.path(2), 900, 30, |byte| byte ^ 0x5a);
    cluster.start_or_rejoin(2, 9).await;
    assert!(cluster.store(9).state().is_empty());
    cluster.stop(9).await;

    let Options { dir, disk, clock, rand, seal, .. } = Options::new(cluster.path(2));
    let done = PendingReset::open(&dir, &disk, &seal, clock, &*rand).unwrap().keep_state(&seal, &*rand).unwrap();
    assert!(done.objects > 0, "the entries before the corruption are recovered");
    assert!(!dir.join("replaces").exists());
}
