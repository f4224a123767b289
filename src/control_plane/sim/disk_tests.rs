//! Disk faults and recovery from them.

use std::time::Duration;

use super::check::history::{Change, Want};
use super::client;
use super::disk::Faults;
use super::record::key;
use super::test_cluster::{TestCluster, shown};
use skiff_store::{Change as Move, Health};

const BROKEN: Faults = Faults { full: false, fails_to_sync: true, fails_to_read: false, slow: 0, hangs_until: None };
const FULL: Faults = Faults { full: true, fails_to_sync: false, fails_to_read: false, slow: 0, hangs_until: None };
const UNREADABLE: Faults =
    Faults { full: false, fails_to_sync: false, fails_to_read: true, slow: 0, hangs_until: None };

#[tokio::test(start_paused = true)]
async fn data_left_in_the_page_cache_by_a_failed_fsync_is_made_durable_on_restart() {
    for seed in 0..40 {
        let mut cluster = TestCluster::of(1, seed).await;
        for n in 0..seed % 9 {
            cluster.run(&format!("put a{n}")).await.unwrap(); // the log is truncated at different places
        }
        cluster.servers[0].disk.set(BROKEN);
        cluster.run("put b").await.expect_err("a write is not acknowledged unless it is durable");
        cluster.servers[0].disk.set(Faults::default());
        cluster.servers[0].crash(false, &cluster.net, &cluster.record).await; // the page cache survives
        cluster.servers[0].start(&cluster.net, &cluster.record).await.expect("readable data is rewritten");
        cluster.run("put c").await.unwrap();
        let before = shown(&cluster.store(0).state());
        cluster.power_cut(0).await;
        assert_eq!(shown(&cluster.store(0).state()), before, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn startup_fails_while_the_disk_is_faulty() {
    let mut cluster = TestCluster::of(1, 1).await;
    cluster.run("put a").await.unwrap();
    let before = shown(&cluster.store(0).state());
    cluster.servers[0].crash(false, &cluster.net, &cluster.record).await;
    for faults in [BROKEN, UNREADABLE] {
        cluster.servers[0].disk.set(faults);
        cluster.servers[0]
            .start(&cluster.net, &cluster.record)
            .await
            .expect_err("the disk's content cannot be verified");
    }
    cluster.servers[0].disk.set(Faults::default());
    cluster.servers[0].start(&cluster.net, &cluster.record).await.expect("no data was discarded");
    assert_eq!(shown(&cluster.store(0).state()), before);
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_an_unreadable_log_steps_down_and_still_serves_reads() {
    let mut cluster = TestCluster::of(3, 7).await;
    cluster.run("put a").await.unwrap();
    let first = cluster.leader().await.id();
    let leader = cluster.servers.iter().position(|server| server.id == first).unwrap();
    let absent = (leader + 1) % 3;
    cluster.servers[absent].crash(false, &cluster.net, &cluster.record).await;
    cluster.run("put b").await.unwrap();
    cluster.servers[leader].disk.set(UNREADABLE);
    cluster.servers[absent].start(&cluster.net, &cluster.record).await.unwrap(); // lacks entries that are only on the disk by now

    let store = cluster.store(leader);
    let mut health = store.health();
    let told = health.wait_for(|health| *health != Health::Good).await.unwrap().clone();
    assert!(matches!(&told, Health::LogFailed { reason } if reason.contains("cannot be read")), "{told:?}");
    assert!(!store.leads() && !store.state().is_empty(), "it steps down and still serves reads");
    assert!(cluster.leader().await.id() != first);
    cluster.run("put c").await.unwrap();

    cluster.servers[leader].disk.set(Faults::default());
    cluster.servers[leader].crash(false, &cluster.net, &cluster.record).await;
    cluster.servers[leader].start(&cluster.net, &cluster.record).await.unwrap();
    let states = cluster.agreed().await;
    assert!(states.iter().all(|state| shown(state) == shown(&states[0]) && shown(state).len() == 3));
}

#[tokio::test(start_paused = true)]
async fn a_received_snapshot_is_stored_redundantly() {
    for part in ["snapshots/", "checkpoint"] {
        let mut cluster = TestCluster::of(1, 3).await;
        for n in 0..20 {
            cluster.run(&format!("put x{}", n % 3)).await.unwrap();
        }
        cluster.join(1, 3).await;
        tokio::time::sleep(Duration::from_secs(1)).await; // no writes that would trigger a checkpoint
        for again in 0..2 {
            cluster.servers[1].crash(false, &cluster.net, &cluster.record).await;
            cluster.servers[1].disk.corrupt(&format!("/1/store/{part}")).expect("the file exists");
            let started = cluster.servers[1].start(&cluster.net, &cluster.record).await;
            started.unwrap_or_else(|error| panic!("corruption {again} of {part} was not repaired: {error:?}"));
            let states = cluster.agreed().await;
            assert_eq!(shown(&states[1]), shown(&states[0]));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_lost_both_state_copies_rejoins_with_a_new_id() {
    let mut cluster = TestCluster::of(3, 6).await;
    for n in 0..40 {
        cluster.run(&format!("put x{}", n % 7)).await.unwrap();
    }
    let ruined = cluster.servers[2].lose_state(&cluster.net, &cluster.record).await;
    let old = ruined.expect("automatic recovery").expect("the log was truncated");
    let id = cluster.servers[2].id;
    for change in [Move::Remove(old), Move::Add(id)] {
        while cluster.leader().await.change_members(change).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let mut members = cluster.store(2).members();
    members.wait_for(|members| members.voters.contains(&id)).await.unwrap();
    for _ in 0..2 {
        let states = cluster.agreed().await;
        assert_eq!(shown(&states[2]), shown(&states[0]));
        cluster.power_cut(2).await; // quarantined files are not used again
    }
    assert_eq!(cluster.store(2).replaces(), None);
}

#[tokio::test(start_paused = true)]
async fn membership_survives_power_loss() {
    let mut cluster = TestCluster::of(3, 5).await;
    tokio::time::sleep(Duration::from_secs(1)).await; // all servers know that the third one votes
    for place in 0..3 {
        cluster.servers[place].crash(true, &cluster.net, &cluster.record).await;
    }
    for place in 1..3 {
        cluster.servers[place].start(&cluster.net, &cluster.record).await.unwrap();
    }
    let led = tokio::time::timeout(Duration::from_secs(30), cluster.leader()).await;
    assert!(led.is_ok(), "two of three form a quorum without the first server");
}

#[tokio::test(start_paused = true)]
async fn a_single_server_restarts_on_a_full_disk_without_losing_writes() {
    for count in 1..6 {
        let mut cluster = TestCluster::of(1, count).await;
        cluster.run("put lease").await.unwrap();
        cluster.run("renew lease").await.unwrap(); // reserves revisions
        let mut newest = None;
        for n in 0..count {
            newest = cluster.run(&format!("create x{n}")).await.unwrap();
        }
        let before = shown(&cluster.store(0).state());
        cluster.servers[0].crash(false, &cluster.net, &cluster.record).await;
        cluster.servers[0].disk.set(FULL);
        cluster.servers[0].start(&cluster.net, &cluster.record).await.expect("reads need no space");
        let state = cluster.store(0).state();
        let held = state.get(&key(&format!("pods/a/x{}", count - 1))).map(|object| object.revision().0);
        assert_eq!(held, newest, "all {count} created objects are readable");

        cluster.servers[0].disk.set(Faults::default());
        tokio::time::sleep(Duration::from_secs(2)).await;
        let new = [Change { key: "pods/a/new".into(), want: Want::Anything, value: Some(99) }];
        cluster.store(0).propose(client::command(&new, 0)).await.expect("there is space again");
        let after = shown(&cluster.store(0).state());
        assert!(
            before.iter().all(|object| after.contains(object)),
            "acknowledged writes keep their revisions: {after:?}"
        );
        cluster.power_cut(0).await;
        assert_eq!(shown(&cluster.store(0).state()), after);
    }
}

#[tokio::test(start_paused = true)]
async fn revisions_stay_consistent_after_a_follower_runs_out_of_space() {
    let mut cluster = TestCluster::of(3, 11).await;
    cluster.run("put lease").await.unwrap();
    cluster.run("renew lease").await.unwrap(); // reserves revisions that are not used up
    let leader = cluster.leader().await.id();
    let follower = cluster.servers.iter().position(|server| server.id != leader).unwrap();
    cluster.servers[follower].disk.set(FULL);
    let mut filled = 0..5_000;
    while *cluster.store(follower).health().borrow() != Health::DiskFull {
        let n = filled.next().expect("the log's preallocated space runs out");
        cluster.run(&format!("put x{}", n % 4)).await.unwrap();
    }
    cluster.servers[follower].disk.set(Faults::default());
    for n in 0..4 {
        cluster.run(&format!("put x{n}")).await.unwrap();
    }
    let states = cluster.agreed().await;
    assert!(states.iter().all(|state| shown(state) == shown(&states[0])), "{states:#?}");
}

fn hung_for(secs: u64) -> Faults {
    Faults { hangs_until: Some(tokio::time::Instant::now() + Duration::from_secs(secs)), ..Faults::default() }
}

async fn leading_place(cluster: &TestCluster) -> usize {
    let leader = cluster.leader().await.id();
    cluster.servers.iter().position(|server| server.id == leader).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_gives_way_and_catches_up_later() {
    let mut cluster = TestCluster::of(3, 5).await;
    let hung = leading_place(&cluster).await;
    cluster.servers[hung].disk.set(hung_for(100));

    let written = async { while cluster.run("put a").await.is_err() {} };
    assert!(tokio::time::timeout(Duration::from_secs(15), written).await.is_ok(), "the others take writes");
    assert_eq!(*cluster.store(hung).health().borrow(), Health::DiskHung);
    assert!(cluster.store(hung).is_left_behind() && !cluster.store(hung).has_quorum());

    tokio::time::sleep(Duration::from_secs(100)).await;
    assert!(cluster.store(hung).has_quorum());
    let states = cluster.agreed().await;
    assert!(states.iter().all(|state| shown(state) == shown(&states[0])), "{states:#?}");
}

#[tokio::test(start_paused = true)]
async fn writes_of_three_seconds_cause_no_election() {
    let mut cluster = TestCluster::of(3, 6).await;
    let before = *cluster.leader().await.role().borrow();
    for place in (0..3).cycle().take(9) {
        cluster.servers[place].disk.set(hung_for(3));
        cluster.run("put a").await.unwrap();
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert!(cluster.store(place).has_quorum());
    }
    assert_eq!(*cluster.leader().await.role().borrow(), before);
}

#[tokio::test(start_paused = true)]
async fn a_hung_leader_without_a_successor_keeps_answering_consistent_reads() {
    let mut cluster = TestCluster::of(3, 7).await;
    let hung = leading_place(&cluster).await;
    cluster.isolate((hung + 1) % 3);
    cluster.servers[hung].disk.set(hung_for(60));

    assert!(tokio::time::timeout(Duration::from_secs(30), cluster.run("put a")).await.is_err());
    assert!(cluster.store(hung).leads());
    cluster.store((hung + 2) % 3).read_barrier().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_single_server_reports_its_hung_disk_and_completes_the_write() {
    let mut cluster = TestCluster::of(1, 8).await;
    let mut health = cluster.store(0).health();
    cluster.servers[0].disk.set(hung_for(20));

    let reported = async { health.wait_for(|health| *health == Health::DiskHung).await.is_ok() };
    let (is_reported, written) = tokio::join!(reported, cluster.run("put a"));
    assert!(is_reported && written.is_ok());
    assert_eq!(*health.borrow(), Health::Good);
}
