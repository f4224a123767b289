//! etcd's public correctness bugs since 3.5, as test cases for this store.
//!
//! Each test is named after the number of the issue that describes the bug.

use super::test_cluster::{TestCluster, shown};

use super::check::history::{Change, Item, ObservedEvent, Session, Want};
use super::check::replicas::Replicas;
use super::record::key;
use super::rng::SimRng;
use super::server::Server;
use super::{check, client};
use skiff_object::Revision;
use skiff_store::{Change as Move, KeyRange, LogLimits, RingLimits, State, WatchEnd, WatchError};

/// Number of different operations at which the power is cut.
const CUTS: u64 = 60;

fn sum(state: &State) -> u64 {
    let all = KeyRange::all();
    let objects: Vec<_> = state.range(&all).map(|object| object.bytes()).collect();
    check::replicas::sum(objects.iter().map(|bytes| &bytes[..]))
}

/// 3.5.0 to 3.5.2: the applied index was saved separately from the data, so a crash in between applied entries twice
/// or never.
#[tokio::test(start_paused = true)]
async fn etcd_13766_state_and_applied_index_are_saved_atomically() {
    for cut in 0..CUTS {
        let mut cluster = TestCluster::of(1, cut).await;
        let mut replicas = Replicas::default();
        let mut known = cluster.run("create x").await.unwrap().unwrap();
        cluster.servers[0].disk.cut_soon(cut * 2);
        for n in 0..40 {
            match cluster.run(&format!("swap x@{known}")).await {
                Ok(revision) => known = revision.expect("no concurrent writer"),
                Err(_) => break,
            }
            let state = cluster.store(0).state();
            replicas.seen(n, state.position().index, state.revision().0, sum(&state)).unwrap();
        }
        cluster.power_cut(0).await;
        let state = cluster.store(0).state();
        let held = state.get(&key("pods/a/x")).expect("it was created").revision().0;
        assert!(held == known || held == known + 1, "cut {cut}: {known} was acknowledged, found {held}");
        cluster.run(&format!("swap x@{held}")).await.unwrap().expect("the recovered revision can be updated");
    }
}

/// Until 3.5.4: a single member acknowledged writes before they were durable.
#[tokio::test(start_paused = true)]
async fn etcd_14370_a_single_server_acknowledges_only_durable_writes() {
    for seed in 0..CUTS {
        let mut cluster = TestCluster::of(1, seed).await;
        for n in 0..=seed % 7 {
            cluster.run(&format!("create x{n}")).await.unwrap().unwrap();
        }
        cluster.power_cut(0).await; // immediately after the response
        assert_eq!(cluster.store(0).state().len() as u64, seed % 7 + 1);
    }
}

/// Until 3.5.5: a crash during defragmentation left a member at a higher revision than the others.
#[tokio::test(start_paused = true)]
async fn etcd_14685_power_loss_during_compaction_leaves_no_member_ahead() {
    for cut in 0..CUTS / 6 {
        let mut cluster = TestCluster::of(3, cut).await;
        for n in 0..30 {
            if n == 10 {
                cluster.servers[2].disk.cut_soon(cut * 7);
            }
            if n == 25 {
                cluster.power_cut(2).await;
            }
            while cluster.run(&format!("put x{}", n % 3)).await.is_err() {}
        }
        let states = cluster.agreed().await;
        assert!(states.iter().all(|state| state.revision() == states[0].revision()));
        assert!(states.iter().all(|state| shown(state) == shown(&states[0])));
    }
}

/// Until 3.5.13: if the newest revisions were deletions, they were forgotten by a restart after compaction and
/// assigned again.
#[tokio::test(start_paused = true)]
async fn etcd_17780_revisions_of_deletions_are_not_reused() {
    for cut in 0..CUTS {
        let mut cluster = TestCluster::of(1, cut).await;
        let mut last = 0;
        for n in 0..10 {
            last = cluster.run(&format!("create x{n}")).await.unwrap().unwrap();
        }
        cluster.servers[0].disk.cut_soon(cut);
        for n in 0..10 {
            match cluster.run(&format!("delete x{n}")).await {
                Ok(revision) => last = revision.unwrap(),
                Err(_) => break,
            }
        }
        cluster.power_cut(0).await;
        cluster.power_cut(0).await;
        assert!(cluster.store(0).state().revision().0 >= last);
        let next = cluster.run("put y").await.unwrap().unwrap();
        assert!(next > last, "cut {cut}: {next} after {last}");
    }
}

/// A watch from any revision either fails as compacted or delivers everything after it.
async fn every_watch_is_complete(cluster: &TestCluster, observed: &[ObservedEvent]) {
    let store = cluster.store(0);
    let newest = store.state().revision().0;
    let mut accepted = 0;
    for from in 0..=newest {
        let mut watch = match store.watch(KeyRange::all(), Revision(from)) {
            Ok(watch) => watch,
            Err(WatchError::Compacted { oldest }) => {
                assert!(oldest.0 > from);
                continue;
            }
            Err(other) => panic!("{other}"),
        };
        accepted += 1;
        let mut items = Vec::new();
        while let Some(event) = watch.try_next().unwrap() {
            items.push((0, Item::Event(cluster.record.observed(&event))));
        }
        items.push((0, Item::Bookmark(watch.progress().expect("no pending events").0)));
        let session = Session { watcher: 0, server: 0, prefix: "".into(), from, resumes: false, items };
        let changes = check::history::Changes::gather(observed, &[]).unwrap();
        check::watches::check(&[session], &changes, |_| false).unwrap();
    }
    assert!(accepted > 0);
}

/// Until 3.5.15: a watch from the compacted revision missed a deletion at that revision.
#[tokio::test(start_paused = true)]
async fn etcd_18089_a_watch_from_the_compacted_revision_misses_no_deletion() {
    let mut cluster = TestCluster::of(1, 1).await;
    let mut observed = Vec::new();
    for n in 1..20 {
        let name = format!("x{}", n / 2);
        let deletes = n % 2 == 1 && n > 1;
        if deletes {
            let revision = cluster.run(&format!("delete {name}")).await.unwrap().unwrap();
            observed.push(ObservedEvent {
                revision,
                key: format!("pods/a/{name}").into(),
                value: None,
                before: revision - 1,
            });
        } else {
            let revision = cluster.run(&format!("create {name}")).await.unwrap().unwrap();
            let value = Some(cluster.last_value);
            observed.push(ObservedEvent { revision, key: format!("pods/a/{name}").into(), value, before: 0 });
        }
        every_watch_is_complete(&cluster, &observed).await;
    }
}

/// Until 3.5.18: the same after a restart during compaction.
#[tokio::test(start_paused = true)]
async fn etcd_19179_a_watch_after_an_interrupted_compaction_misses_no_deletion() {
    for cut in 0..CUTS / 2 {
        let mut cluster = TestCluster::of(1, cut).await;
        cluster.run("create x").await.unwrap().unwrap();
        cluster.servers[0].disk.cut_soon(cut * 3);
        for n in 0..12 {
            let line = if n % 2 == 0 { "delete x" } else { "create x" };
            if cluster.run(line).await.is_err() {
                break;
            }
        }
        cluster.power_cut(0).await;
        let store = cluster.store(0);
        let state = store.state();
        let oldest = match store.watch(KeyRange::all(), Revision::ZERO) {
            Err(WatchError::Compacted { oldest }) => oldest,
            _ => Revision::ZERO,
        };
        let mut watch = store.watch(KeyRange::all(), oldest).unwrap();
        let mut held = store.state_at(oldest).unwrap().get(&key("pods/a/x")).map(|object| object.revision().0);
        while let Some(event) = watch.try_next().unwrap() {
            let observed = cluster.record.observed(&event);
            assert_eq!(observed.before, held.unwrap_or(0), "cut {cut}: an event is missing before {observed:?}");
            held = observed.value.map(|_| observed.revision);
        }
        assert_eq!(held, state.get(&key("pods/a/x")).map(|object| object.revision().0));
    }
}

/// 3.5 and 3.6: a progress notification could overtake earlier events.
#[tokio::test(start_paused = true)]
async fn etcd_15220_progress_notifications_do_not_overtake_events() {
    let mut cluster = TestCluster::of(1, 1).await;
    let mut watch = cluster.store(0).watch(KeyRange::all(), Revision::ZERO).unwrap();
    for n in 0..4 {
        cluster.run(&format!("put x{n}")).await.unwrap();
        assert_eq!(watch.progress(), None, "an event is pending");
        let event = watch.next().await.unwrap();
        assert_eq!(watch.progress(), Some(event.revision()));
        assert_eq!(watch.progress(), Some(event.revision()), "progress does not regress");
    }
}

/// 3.4 to 3.6: a watch from a revision that the member had not reached received older events.
#[tokio::test(start_paused = true)]
async fn etcd_20221_a_watch_from_a_future_revision_is_rejected() {
    let mut cluster = TestCluster::of(1, 1).await;
    let last = cluster.run("put x").await.unwrap().unwrap();
    let refused = cluster.store(0).watch(KeyRange::all(), Revision(last + 1)).err().unwrap();
    assert_eq!(refused, WatchError::Future { asked: Revision(last + 1), current: Revision(last) });
    assert!(matches!(cluster.store(0).state_at(Revision(last + 1)), Err(WatchError::Future { .. })));
}

/// 3.3 to 3.5: authorization was checked with a member's own data when applying, so members diverged. Here only the
/// state and the term decide about an entry.
#[tokio::test(start_paused = true)]
async fn etcd_13937_servers_refuse_the_same_commands() {
    let mut cluster = TestCluster::of(3, 5).await;
    for n in 0..30u64 {
        let leader = cluster.leader().await;
        let term = leader.role().borrow().term();
        let change = Change { key: format!("pods/a/x{}", n % 4).into(), want: Want::Anything, value: Some(1_000 + n) };
        let command = client::command(&[change], 0).in_term(term - n % 2);
        drop(leader.propose(command).await);
        if n % 10 == 9 {
            leader.resign().await;
        }
        while cluster.run(&format!("put y{}", n % 3)).await.is_err() {}
    }
    let states = cluster.agreed().await;
    let places: Vec<_> = states.iter().map(|state| (state.revision(), shown(state))).collect();
    assert!(places.iter().all(|place| *place == places[0]));
}

/// 3.3: an entry was applied before it was durable; after a crash the first member had data that members which joined
/// later never received.
#[tokio::test(start_paused = true)]
async fn etcd_10508_a_member_joining_after_a_crash_receives_the_full_state() {
    for cut in 0..CUTS / 3 {
        let mut cluster = TestCluster::of(1, cut).await;
        cluster.servers[0].disk.cut_soon(cut);
        for n in 0..10 {
            if cluster.run(&format!("put x{n}")).await.is_err() {
                break;
            }
        }
        cluster.power_cut(0).await;
        let root = cluster.folder.path().to_owned();
        let limits = (LogLimits::default(), RingLimits::default());
        let mut second = Server::new(1, &root, false, limits, SimRng::of(cut + 1), &cluster.record);
        second.start(&cluster.net, &cluster.record).await.unwrap();
        let id = second.id;
        cluster.servers.push(second);
        cluster.leader().await.change_members(Move::Add(id)).await.unwrap();
        let mut members = cluster.store(1).members();
        members.wait_for(|members| members.voters.contains(&id)).await.unwrap();
        let states = cluster.agreed().await;
        assert_eq!(shown(&states[0]), shown(&states[1]));
        assert_eq!(states[0].revision(), states[1].revision());
    }
}

/// A watcher that cannot receive all events is closed instead of skipping some (slow watchers of the watch cache and
/// of etcd).
#[tokio::test(start_paused = true)]
async fn a_slow_watcher_is_closed_instead_of_skipping_events() {
    let mut cluster = TestCluster::of(1, 1).await;
    let mut watch = cluster.store(0).watch(KeyRange::all(), Revision::ZERO).unwrap();
    for n in 0..20 {
        cluster.run(&format!("put x{n}")).await.unwrap();
    }
    assert_eq!(watch.try_next().err(), Some(WatchEnd::TooSlow));
    assert_eq!(watch.progress(), None);
}
