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

const SEEDS: u64 = 6;
const SECOND: Duration = Duration::from_secs(1);

pub fn seeds() -> impl Iterator<Item = u64> {
    1..=std::env::var("SKIFF_SEEDS").map_or(SEEDS, |count| count.parse().unwrap())
}

pub fn simulate<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(work)
}

fn home(cluster: &TestCluster) -> ServerHandle {
    cluster.net.home(cluster.servers[0].id).expect("the server is running")
}

/// The revision of the only lease on the first server.
fn lease_revision(cluster: &TestCluster) -> u64 {
    lease_revision_at(cluster, 0)
}

fn lease_revision_at(cluster: &TestCluster, place: usize) -> u64 {
    let key = skiff_object::Key::of("leases.coordination.k8s.io", "default", "election");
    cluster.store(place).state().get(&key).unwrap().revision().0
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
async fn a_second_server_votes_only_after_the_hold() {
    let mut cluster = TestCluster::of(1, 4).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 5).await;

    let cut = tokio::time::Instant::now();
    cluster.power_cut(0).await;
    cluster.join(1, 4).await;
    assert!(cut.elapsed().as_secs() >= DURATION_SECS.unsigned_abs());
}

/// Renews ten times through the first server, and returns how many log entries that took.
async fn entries_of_ten_renewals(cluster: &TestCluster, holder: &mut Candidate) -> u64 {
    let before = cluster.store(0).state().position().index;
    renew(cluster, holder, 10).await;
    cluster.store(0).state().position().index - before
}

#[tokio::test(start_paused = true)]
async fn renewals_skip_the_logs_of_three_servers_and_every_consistent_read_sees_them() {
    let cluster = TestCluster::of(3, 6).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 3).await;
    assert_eq!(entries_of_ten_renewals(&cluster, &mut holder).await, 0);

    for place in [1, 2] {
        renew(&cluster, &mut holder, 1).await;
        cluster.store(place).read_barrier().await.unwrap();
        assert_eq!(lease_revision_at(&cluster, place), lease_revision(&cluster));
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_are_durable_while_a_server_is_silent() {
    let cluster = TestCluster::of(3, 7).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 3).await;

    cluster.isolate(2);
    assert_eq!(entries_of_ten_renewals(&cluster, &mut holder).await, 10);
    cluster.net.unblock_all();
    renew(&cluster, &mut holder, 6).await;
    assert_eq!(entries_of_ten_renewals(&cluster, &mut holder).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_acknowledges_no_renewal() {
    let cluster = TestCluster::of(3, 8).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 5).await;

    cluster.isolate(0);
    assert!(!holder.acquire_or_renew(&home(&cluster)).await);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_reads_the_renewal_that_it_has_confirmed() {
    let mut cluster = TestCluster::of(3, 11).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 5).await;

    cluster.servers[2].crash(true, &cluster.net, &cluster.record).await;
    sleep(SECOND / 4).await;
    cluster.servers[2].start(&cluster.net, &cluster.record).await.unwrap();
    cluster.store(2).read_barrier().await.unwrap();
    assert_eq!(lease_revision_at(&cluster, 2), lease_revision(&cluster));
}

#[tokio::test(start_paused = true)]
async fn a_transfer_of_leadership_fails_no_renewal_that_waits_for_a_silent_server() {
    let cluster = TestCluster::of(3, 12).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 5).await;
    sleep(SECOND).await;

    cluster.isolate(2);
    let transfer = async {
        sleep(SECOND / 10).await;
        cluster.store(0).resign().await;
    };
    let leader = home(&cluster);
    let (is_renewed, ()) = tokio::join!(holder.acquire_or_renew(&leader), transfer);
    assert!(is_renewed);
}

/// All three servers lose their power and their renewals. A rival tries at whichever server leads next.
async fn take_over_after_three_power_cuts(trust: Trust) -> Result<(), Fault> {
    let mut cluster = TestCluster::of(3, 9).await;
    let clock = SimClock::shared();
    let mut holder = Candidate::new("holder", "default", trust, &clock);
    let mut rival = Candidate::new("rival", "default", trust, &clock);
    renew(&cluster, &mut holder, 2).await;
    assert!(!rival.acquire_or_renew(&home(&cluster)).await);
    renew(&cluster, &mut holder, 10).await;

    for server in &mut cluster.servers {
        server.crash(true, &cluster.net, &cluster.record).await;
    }
    for server in &mut cluster.servers {
        server.start(&cluster.net, &cluster.record).await.unwrap();
    }

    let leader = cluster.net.home(cluster.leader().await.id()).unwrap();
    let mut waited_secs = 0;
    while !rival.acquire_or_renew(&leader).await {
        assert!(waited_secs <= DURATION_SECS, "the lease is held for longer than its duration");
        waited_secs += 1;
        sleep(SECOND).await;
    }
    judge(&[holder, rival])
}

#[test]
fn renewals_that_three_servers_lose_run_out_first() {
    for trust in [Trust::RenewTime, Trust::OwnClock] {
        assert_eq!(simulate(take_over_after_three_power_cuts(trust)), Ok(()), "{trust:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_holds_the_lease_and_lets_the_holder_renew() {
    let cluster = TestCluster::of(3, 10).await;
    let mut holder = Candidate::new("holder", "default", Trust::OwnClock, &SimClock::shared());
    renew(&cluster, &mut holder, 10).await;

    cluster.store(0).resign().await;
    let leader = cluster.net.home(cluster.leader().await.id()).unwrap();
    assert!(holder.acquire_or_renew(&leader).await);
    assert!(!holder.release(&leader).await);

    sleep(Duration::from_secs(DURATION_SECS.unsigned_abs())).await;
    assert!(holder.release(&leader).await);
}

/// Two candidates of each kind under the faults of `seed`. Two of three clusters have several servers. Every
/// fourth cluster has clients that write all the time.
async fn elect(seed: u64) -> Vec<Fault> {
    let folder = tempfile::tempdir().unwrap();
    let rng = SimRng::of(seed);
    disk::simulate_time(rng.fork());
    let record = Record::new(Trace::new(false));
    let sizes: &[usize] = if seed.is_multiple_of(3) { &[1] } else { &[2, 3, 3, 3, 5] };
    let mut world = World::found_among(sizes, folder.path(), rng.fork(), record.clone()).await;
    world.renews = true;
    let has_clients = seed.is_multiple_of(4);
    if has_clients {
        world.start_clients();
    }

    let clock = SimClock::shared();
    let kinds = [("a", Trust::RenewTime), ("b", Trust::OwnClock), ("c", Trust::RenewTime), ("d", Trust::OwnClock)];
    let mut candidates = kinds.map(|(name, trust)| Candidate::new(name, "default", trust, &clock));
    let ids: Vec<u64> = world.servers.iter().map(|server| server.id).collect();
    let running = join_all(candidates.iter_mut().map(|candidate| candidate.run(world.net.clone(), &ids, rng.fork())));
    let faults = async {
        sleep(10 * SECOND).await;
        // A cluster without other writes is cheap to simulate, and loses most renewals.
        world.inject_faults(if has_clients { 30 * SECOND } else { 120 * SECOND }).await;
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
    for seed in seeds() {
        let faults = simulate(elect(seed));
        assert!(faults.is_empty(), "seed {seed}: {faults:#?}");
    }
}
