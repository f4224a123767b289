//! Leader elections on the store, whose renewals a crash may lose. `SKIFF_SEEDS=count` runs more seeds.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::candidate::{Candidate, DURATION_SECS, Trust, judge};
use super::check::history::Fault;
use super::clock::SimClock;
use super::disk;
use super::net::ServerHandle;
use super::record::Record;
use super::rng::SimRng;
use super::test_cluster::TestCluster;
use super::trace::Trace;
use super::world::World;
use skiff_object::kind::NODE_LEASE_NAMESPACE;

const SEEDS: u64 = 4;
const SECOND: Duration = Duration::from_secs(1);

fn simulate<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(work)
}

fn home(cluster: &TestCluster) -> ServerHandle {
    cluster.net.home(cluster.servers[0].id).expect("the server is running")
}

/// The revision of the only lease on the first server.
fn lease_revision(cluster: &TestCluster) -> u64 {
    let key = skiff_object::Key::of("leases.coordination.k8s.io", "default", "election");
    cluster.store(0).state().get(&key).unwrap().revision().0
}

async fn renew(cluster: &TestCluster, holder: &mut Candidate, times: usize) {
    for _ in 0..times {
        sleep(2 * SECOND).await;
        assert!(holder.acquire_or_renew(&home(cluster)).await);
    }
}

/// A rival sees a record that is on disk. It looks again after a power cut has brought that record back, and tries
/// until it has the lease. The holder is not heard from again.
async fn take_over_after_a_power_cut(namespace: &str, trust: Trust) -> Result<(), Fault> {
    let mut cluster = TestCluster::of(1, 1).await;
    let clock = SimClock::shared();
    let mut holder = Candidate::new("holder", namespace, trust, &clock);
    let mut rival = Candidate::new("rival", namespace, trust, &clock);

    renew(&cluster, &mut holder, 2).await;
    cluster.run("put other").await.unwrap();
    assert!(!rival.acquire_or_renew(&home(&cluster)).await);
    renew(&cluster, &mut holder, 10).await;
    cluster.power_cut(0).await;

    let mut waited_secs = 0;
    while !rival.acquire_or_renew(&home(&cluster)).await {
        assert!(waited_secs <= DURATION_SECS, "the lease is held for longer than its duration");
        waited_secs += 1;
        sleep(SECOND).await;
    }
    judge(&[holder, rival])
}

#[test]
fn a_lost_renewal_runs_out_before_the_lease_changes_hands() {
    for trust in [Trust::RenewTime, Trust::OwnClock] {
        assert_eq!(simulate(take_over_after_a_power_cut("default", trust)), Ok(()), "{trust:?}");
    }
}

#[test]
fn without_the_guard_the_checker_finds_two_holders() {
    for trust in [Trust::RenewTime, Trust::OwnClock] {
        let Fault(fault) = simulate(take_over_after_a_power_cut(NODE_LEASE_NAMESPACE, trust)).unwrap_err();
        assert!(fault.starts_with("two holders"), "{trust:?}: {fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_skip_the_log_and_the_holder_keeps_its_lease_through_a_power_cut() {
    let mut cluster = TestCluster::of(1, 2).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 2).await;

    let logged = cluster.store(0).state().position();
    renew(&cluster, &mut holder, 10).await;
    assert_eq!(cluster.store(0).state().position(), logged);

    let lost = lease_revision(&cluster);
    cluster.power_cut(0).await;
    assert!(lease_revision(&cluster) < lost);
    assert!(holder.acquire_or_renew(&home(&cluster)).await);
    assert!(lease_revision(&cluster) > lost);
}

#[tokio::test(start_paused = true)]
async fn a_release_needs_a_renewal_since_the_start_and_survives_a_power_cut() {
    let mut cluster = TestCluster::of(1, 5).await;
    let clock = SimClock::shared();
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &clock);
    let mut rival = Candidate::new("rival", "default", Trust::OwnClock, &clock);
    renew(&cluster, &mut holder, 5).await;

    cluster.power_cut(0).await;
    assert!(!holder.release(&home(&cluster)).await);
    sleep(SECOND).await;
    assert!(holder.acquire_or_renew(&home(&cluster)).await);
    assert!(holder.release(&home(&cluster)).await);

    cluster.power_cut(0).await;
    assert!(rival.acquire_or_renew(&home(&cluster)).await);
    assert_eq!(judge(&[holder, rival]), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_stopping_server_writes_the_renewals() {
    let mut cluster = TestCluster::of(1, 3).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 5).await;

    let renewed = lease_revision(&cluster);
    cluster.servers[0].stop(true, &cluster.net, &cluster.record).await;
    cluster.servers[0].start(&cluster.net, &cluster.record).await.unwrap();
    assert_eq!(lease_revision(&cluster), renewed);
}

#[tokio::test(start_paused = true)]
async fn a_second_server_votes_only_after_the_hold_and_makes_renewals_durable() {
    let mut cluster = TestCluster::of(1, 4).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 5).await;

    let cut = tokio::time::Instant::now();
    cluster.power_cut(0).await;
    cluster.join(1, 4).await;
    assert!(cut.elapsed().as_secs() >= DURATION_SECS.unsigned_abs());

    renew(&cluster, &mut holder, 2).await;
    let logged = cluster.store(0).state().position();
    renew(&cluster, &mut holder, 1).await;
    assert!(cluster.store(0).state().position() > logged);
}

/// Two candidates of each kind under the faults of `seed`. Every fourth cluster has three servers, and every other one
/// has clients that write all the time.
async fn elect(seed: u64) -> Vec<Fault> {
    let folder = tempfile::tempdir().unwrap();
    let rng = SimRng::of(seed);
    disk::simulate_time(rng.fork());
    let record = Record::new(Trace::new(false));
    let size = if seed.is_multiple_of(4) { 3 } else { 1 };
    let mut world = World::found_among(&[size], folder.path(), rng.fork(), record.clone()).await;
    if seed.is_multiple_of(2) {
        world.start_clients();
    }

    let clock = SimClock::shared();
    let kinds = [("a", Trust::RenewTime), ("b", Trust::OwnClock), ("c", Trust::RenewTime), ("d", Trust::OwnClock)];
    let mut candidates = kinds.map(|(name, trust)| Candidate::new(name, "default", trust, &clock));
    let ids: Vec<u64> = world.servers.iter().map(|server| server.id).collect();
    let running = join_all(candidates.iter_mut().map(|candidate| candidate.run(world.net.clone(), &ids, rng.fork())));
    let faults = async {
        sleep(10 * SECOND).await;
        // A single server without other writes is cheap to simulate, and loses most renewals.
        world.inject_faults(if seed.is_multiple_of(2) { 30 * SECOND } else { 120 * SECOND }).await;
    };
    tokio::select! {
        biased;
        _ = running => (),
        () = faults => (),
    }
    world.settle().await;
    world.end().await;

    assert!(candidates.iter().any(|candidate| !candidate.claims.is_empty()), "seed {seed}: nobody was elected");
    let mut faults = record.take().faults;
    faults.extend(judge(&candidates).err());
    faults
}

#[test]
fn elections_have_one_holder_under_simulated_faults() {
    let seeds: u64 = std::env::var("SKIFF_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    for seed in 1..=seeds {
        let faults = simulate(elect(seed));
        assert!(faults.is_empty(), "seed {seed}: {faults:#?}");
    }
}
