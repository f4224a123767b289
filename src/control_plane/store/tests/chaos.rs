//! Random faults under load: acknowledged writes survive and servers converge.
//!
//! `SKIFF_SEED=n` reruns one seed; `SKIFF_SEEDS=count` runs more seeds.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use super::cluster::Cluster;
use super::*;

const SERVERS: u64 = 3;
const ROUNDS: u32 = 8;

/// The last acknowledged write of each key. Values only increase, so a later value implies the earlier ones.
#[derive(Clone, Default)]
struct AcknowledgedWrites(Arc<Mutex<BTreeMap<String, (u64, Revision)>>>);

impl AcknowledgedWrites {
    fn acknowledged(&self, key: &str, value: u64, revision: Revision) {
        let mut acked = self.0.lock();
        let last = acked.insert(key.to_owned(), (value, revision));
        assert!(last.is_none_or(|(_, before)| before < revision), "revisions of {key} went back to {revision}");
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_random_faults() {
    let seeds = match number("SKIFF_SEED") {
        Some(seed) => seed..seed + 1,
        None => 1..1 + number("SKIFF_SEEDS").unwrap_or(2),
    };
    for seed in seeds {
        println!("seed {seed}");
        survive(seed).await;
    }
}

async fn survive(seed: u64) {
    let history = RingLimits { events: 60, ..RingLimits::default() };
    let mut cluster = Cluster::with(seed, LogLimits { bytes: 0, entries: 100 }, history).await;
    for id in 2..=SERVERS {
        cluster.join(id).await;
    }
    let (acked, stop) = (AcknowledgedWrites::default(), Scope::root("writers"));
    let written = Arc::new(AtomicU64::new(0));
    for writer in 0..4 {
        let (net, acked, scope, written) = (cluster.net.clone(), acked.clone(), stop.clone(), written.clone());
        stop.spawn("writer", async move { write(net, writer, acked, scope, written).await });
    }
    for _ in 0..ROUNDS {
        harm(&mut cluster).await;
        tokio::time::sleep(Duration::from_millis(500 + cluster.random_below(2_500))).await;
        heal(&mut cluster).await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(stop.stop(Duration::from_secs(60)).await);
    cluster.run("put end/x 1").await;
    cluster.agreed().await;
    let state = cluster.store(1).state();
    assert!(written.load(Ordering::SeqCst) > 20, "too few writes succeeded");
    for (name, (value, revision)) in acked.0.lock().iter() {
        let stored =
            state.get(&key(name)).unwrap_or_else(|| panic!("{name} was acknowledged at {revision} and is gone"));
        let shown = show(stored);
        let found: u64 = shown.rsplit('=').next().unwrap().parse().unwrap();
        assert!(found >= *value && stored.revision() >= *revision, "{shown} is older than {value} at {revision}");
    }
    for (id, _) in cluster.running() {
        cluster.stop(id).await;
    }
}

/// Increments the writer's key through the current leader.
async fn write(
    net: super::cluster::Net,
    writer: u64,
    acked: AcknowledgedWrites,
    scope: Scope,
    written: Arc<AtomicU64>,
) {
    let name = format!("w/{writer}");
    for value in 1.. {
        if scope.is_stopping() {
            return;
        }
        let Some(leader) = net.any_leader() else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let answer =
            tokio::time::timeout(Duration::from_secs(20), leader.propose(command(&format!("put {name} {value}"))));
        match answer.await {
            Ok(Ok(Outcome::Committed { revision, .. })) => {
                acked.acknowledged(&name, value, revision);
                written.fetch_add(1, Ordering::SeqCst);
            }
            Ok(Ok(other)) => panic!("a put cannot fail: {other:?}"),
            Ok(Err(_)) | Err(_) => (),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn harm(cluster: &mut Cluster) {
    let one = 1 + cluster.random_below(SERVERS);
    match cluster.random_below(6) {
        0 => cluster.isolate([one]),
        1 => cluster.losing(30, 40),
        2 => cluster.crash(one).await,
        3 => cluster.stop(one).await,
        4 => {
            let leader = cluster.leader().await;
            cluster.crash(leader).await;
        }
        _ => cluster.isolate(1..=SERVERS),
    }
}

async fn heal(cluster: &mut Cluster) {
    cluster.isolate([]);
    cluster.losing(0, 0);
    for id in 1..=SERVERS {
        if !cluster.running().iter().any(|(running, _)| *running == id) {
            cluster.start(id).await;
        }
    }
}
