//! The lease of fail-over on the real store, beside a leader election whose renewals skip the disk.
//! `SKIFF_SEEDS=count` runs more seeds.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::candidate::{Candidate, Trust, judge};
use super::client::ask;
use super::clock::SimClock;
use super::disk;
use super::elections_tests::{seeds, simulate};
use super::net::{ServerHandle, SimNet};
use super::record::Record;
use super::rng::SimRng;
use super::test_cluster::TestCluster;
use super::trace::Trace;
use super::world::World;
use skiff_failover::lease::{
    ANNOTATION, DURATION, FENCED_AFTER, Holder, HolderStep, Leader, Lease, Pods, RENEW_INTERVAL, State,
    WATCHDOG_TIMEOUT,
};
use skiff_object::tree::json;
use skiff_object::{Key, ObjectRef, Revision};
use skiff_store::{Command, Outcome, Payload};

/// A node's pods may write for this long after it has sent a successful renewal.
const WRITES_FOR: Duration = Duration::from_secs(DURATION.as_secs() + 2 * WATCHDOG_TIMEOUT.as_secs());

#[derive(Clone, Copy)]
enum Reads {
    Linearizable,
    Local,
}

/// A renewal or a fence: when it was sent, and the revision of the Node that it read or wrote.
#[derive(Debug)]
struct Step {
    sent: Instant,
    revision: Revision,
}

fn key() -> Key {
    Key::of("nodes", "", "agent")
}

/// Returns the new revision if the write was acknowledged.
async fn write(home: &ServerHandle, old: Option<&ObjectRef>, lease: &Lease) -> Option<Revision> {
    let mut metadata = json!({"resourceVersion": "", "annotations": {}});
    metadata["annotations"][ANNOTATION] = lease.to_annotation();
    // The simulator's watchers expect `v` in every object.
    let payload = Payload::find(json!({"metadata": metadata, "v": "1"}).to_string()).unwrap();
    let command = match old {
        Some(old) => Command::update(key(), old.revision(), payload),
        None => Command::create(key(), payload),
    };

    match ask(home, move |store| async move { store.propose(command).await }).await? {
        Ok(Outcome::Committed { revision, .. }) => Some(revision),
        _ => None,
    }
}

/// One attempt of the node to renew its lease through `home`. Its writes are forwarded to `leader`.
async fn renew(home: &ServerHandle, leader: &ServerHandle, reads: Reads) -> Option<Step> {
    let sent = Instant::now();
    let read = ask(home, move |store| async move {
        if matches!(reads, Reads::Linearizable) {
            store.read_barrier().await.ok()?;
        }
        store.state().get(&key()).cloned()
    });
    let node = read.await??;

    let pods = Pods::from([("uid".into(), "default/db-0".into())]);
    let holder = Holder { wanted: Some(pods), may_have_written: false, is_clean: true };
    match holder.step(Lease::of(&node).as_ref(), node.revision().0) {
        HolderStep::Settle(_) => return Some(Step { sent, revision: node.revision() }),
        HolderStep::Extend { write: lease, .. } | HolderStep::Write(lease) | HolderStep::GiveBack(lease) => {
            write(leader, Some(&node), &lease).await
        }
        HolderStep::Wait(_) => None,
    };
    None
}

fn homes(net: &SimNet, ids: &[u64]) -> Vec<ServerHandle> {
    ids.iter().filter_map(|id| net.home(*id)).collect()
}

fn leaders(net: &SimNet, ids: &[u64]) -> Vec<ServerHandle> {
    homes(net, ids).into_iter().filter(|home| home.store.leads()).collect()
}

/// Renews through any server. At times the node is silent for about as long as the leader waits.
async fn run_node(net: &SimNet, ids: &[u64], rng: SimRng, renewals: &mut Vec<Step>) {
    loop {
        if let (Some(home), Some(leader)) = (rng.pick(&homes(net, ids)), rng.pick(&leaders(net, ids))) {
            renewals.extend(renew(home, leader, Reads::Linearizable).await);
        }
        sleep(if rng.percent(10) { FENCED_AFTER + Duration::from_secs(rng.below(30)) } else { RENEW_INTERVAL }).await;
    }
}

/// Acts from the local state of any server that takes itself for the leader, and suspects the node at random.
async fn run_leader(net: &SimNet, ids: &[u64], rng: SimRng, fences: &mut Vec<Step>) {
    let mut seen = (Revision::ZERO, Instant::now());
    loop {
        sleep(Duration::from_millis(500)).await;
        let Some(home) = rng.pick(&leaders(net, ids)).cloned() else { continue };
        let node = home.store.state().get(&key()).cloned();
        let revision = node.as_ref().map_or(Revision::ZERO, |node| node.revision());
        if seen.0 != revision {
            seen = (revision, Instant::now());
        }

        let lease = node.as_ref().and_then(Lease::of);
        let unchanged_for = seen.1.elapsed();
        let leader = Leader { is_enabled: true, is_abandoned: false, is_suspect: rng.percent(10), unchanged_for };
        let Some(next) = leader.step(lease.as_ref(), revision.0).filter(|next| Some(next) != lease.as_ref()) else {
            continue;
        };
        let sent = Instant::now();
        if let Some(revision) = write(&home, node.as_ref(), &next).await.filter(|_| next.state == State::Fenced) {
            fences.push(Step { sent, revision });
        }
    }
}

/// Whether the node's pods could write after a fence had released them.
fn has_two_writers(renewals: &[Step], fences: &[Step]) -> bool {
    let outlasts =
        |renewal: &Step, fence: &Step| renewal.revision < fence.revision && renewal.sent + WRITES_FOR > fence.sent;
    fences.iter().any(|fence| renewals.iter().any(|renewal| outlasts(renewal, fence)))
}

/// Returns the number of fences.
async fn fail_over(seed: u64) -> usize {
    let folder = tempfile::tempdir().unwrap();
    let rng = SimRng::of(seed);
    disk::simulate_time(rng.fork());
    let record = Record::new(Trace::new(false));
    let mut world = World::found_among(&[3], folder.path(), rng.fork(), record.clone()).await;
    world.renews = true;

    let net = world.net.clone();
    let ids: Vec<u64> = world.servers.iter().map(|server| server.id).collect();
    let mut candidate = Candidate::new("a", "default", Trust::OwnClock, &SimClock::shared());
    let mut renewals = Vec::new();
    let mut fences = Vec::new();
    tokio::select! {
        biased;
        () = candidate.run(net.clone(), &ids, rng.fork()) => (),
        () = run_node(&net, &ids, rng.fork(), &mut renewals) => (),
        () = run_leader(&net, &ids, rng.fork(), &mut fences) => (),
        () = world.inject_faults(Duration::from_secs(200)) => (),
    }
    world.settle().await;
    world.end().await;

    assert_eq!(record.take().faults, [], "seed {seed}");
    assert_eq!(judge(&[candidate]), Ok(()), "seed {seed}");
    assert!(!has_two_writers(&renewals, &fences), "seed {seed}: {renewals:?} {fences:?}");
    fences.len()
}

#[test]
fn no_pod_writes_after_its_fence_under_simulated_faults() {
    let fences: usize = seeds().map(|seed| simulate(fail_over(seed))).sum();
    assert!(fences > 0, "no seed has fenced the node");
}

/// The node reaches only a follower, which is cut off from the other servers.
async fn has_two_writers_behind_a_partition(reads: Reads) -> bool {
    let cluster = TestCluster::of(3, 1).await;
    let ids: Vec<u64> = cluster.servers.iter().map(|server| server.id).collect();
    let [leader, follower] = [ids[0], ids[2]].map(|id| cluster.net.home(id).unwrap());
    write(
        &leader,
        None,
        &Lease { state: State::Held, pods: [("uid".into(), "default/db-0".into())].into(), serial: 0 },
    )
    .await
    .unwrap();
    let mut renewals = vec![renew(&follower, &leader, Reads::Linearizable).await.unwrap()];
    cluster.isolate(2);

    let mut fences = Vec::new();
    let node = async {
        for _ in 0..40 {
            renewals.extend(renew(&follower, &follower, reads).await);
            sleep(RENEW_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = node => (),
        () = run_leader(&cluster.net, &ids, SimRng::of(1), &mut fences) => (),
    }
    assert_eq!(fences.len(), 1);
    has_two_writers(&renewals, &fences)
}

#[test]
fn only_a_linearizable_read_renews_safely() {
    assert!(!simulate(has_two_writers_behind_a_partition(Reads::Linearizable)));
    assert!(simulate(has_two_writers_behind_a_partition(Reads::Local)));
}
