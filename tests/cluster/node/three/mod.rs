//! Three real servers, each in a network namespace, under machine and network faults, while clients read, write and
//! watch through the API of all of them. The history is checked as in the simulator. Needs root and `/dev/net/tun`, and
//! cleans up after itself.
//!
//! `SKIFF_TRIAL_ROUNDS` sets how often each fault is injected (a single round skips the slow `LongAway`),
//! `SKIFF_TRIAL_SEED` their order, `SKIFF_TRIAL_ONLY` selects one fault, and `SKIFF_BINARY` replaces this build.

mod clock;
mod faults;
mod history;
pub mod lan;
pub mod machine;
mod tap;
mod watcher;
mod workload;

use std::sync::{Arc, RwLock};
use std::time::Instant;

use skiff_base::rand::SystemRand;
use skiff_base::service::Scope;
use skiff_harness::setting;
use skiff_object::TreePath;
use skiff_object::tree::json;

use faults::{FAULTS, Fault, Trial};
use history::Record;
use lan::Lan;
use machine::{Machine, until};
use watcher::Watcher;
use workload::{NAMESPACE, Outcome, PATH, Servers, Worker, send};

const SERVERS: usize = 3;
const WORKERS: usize = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_stay_consistent_under_faults() {
    let (rounds, seed) = (setting("SKIFF_TRIAL_ROUNDS", 1), setting("SKIFF_TRIAL_SEED", 1));
    let root = tempfile::tempdir().expect("a directory");
    // One spare namespace for each replaced server.
    let lan = Lan::new(SERVERS + rounds as usize, seed);
    let mut machines = found(root.path(), &lan).await;
    let servers: Servers = Arc::new(RwLock::new(
        machines.iter().map(|machine| Arc::new(machine.remote().expect("a kubeconfig"))).collect(),
    ));
    let first = begin(&servers).await;

    let (record, stop, rand) = (Record::default(), Scope::root("workload"), SystemRand::seeded(seed));
    let worker = |number| {
        let rand = SystemRand::seeded(seed * 100 + number as u64);
        let known = Default::default();
        Worker { number, servers: servers.clone(), rand, record: record.clone(), known, avoided: None }
    };
    let working: Vec<_> = (0..WORKERS).map(|number| tokio::spawn(worker(number).run(stop.clone()))).collect();
    let watcher = |number| {
        let (rotates, servers, record) = (number == SERVERS, servers.clone(), record.clone());
        Watcher { number, server_index: number, rotates, servers, record, from: first }
    };
    let end = Scope::root("watchers");
    let watching: Vec<_> = (0..=SERVERS).map(|number| tokio::spawn(watcher(number).run(end.clone()))).collect();

    let began = Instant::now();
    let mut trial = Trial { root: root.path(), lan: &lan, machines: &mut machines, servers: &servers, record: &record };
    for _ in 0..rounds {
        let mut faults = FAULTS.to_vec();
        match std::env::var("SKIFF_TRIAL_ONLY") {
            Ok(only) => faults.retain(|fault| format!("{fault:?}") == only),
            // It takes minutes in a debug build.
            Err(_) if rounds == 1 => faults.retain(|fault| *fault != Fault::LongAway),
            Err(_) => (),
        }
        if rounds > 1 {
            faults.sort_by_cached_key(|_| rand.next_u64());
        }
        if !clock::CAN_BE_SET {
            faults.retain(|fault| !fault.sets_clocks());
            skiff_base::test_skip::skipped("clock faults, which are implemented only for x86-64");
        }
        for fault in faults {
            trial.inject(fault).await;
            println!("{:6.1} s, {:6} writes: {fault:?}", began.elapsed().as_secs_f64(), record.written());
        }
    }
    stop.cancel();
    for worker in working {
        worker.await.expect("a worker that ends");
    }
    write_last_object(&servers).await;
    end.cancel();
    for watcher in watching {
        tokio::time::timeout(machine::READY_MAX, watcher).await.expect("watchers catch up in time").expect("a watcher");
    }
    let failed = record.failures();
    assert!(failed.is_empty(), "{} requests failed:\n{}", failed.len(), failed.join("\n"));
    let summary = record.judge().unwrap_or_else(|fault| panic!("{fault}"));
    println!(
        "{} operations, {} of them without an answer, {} events in {} watches, {} frames: no fault",
        summary.ops,
        summary.lost,
        summary.events,
        summary.sessions,
        lan.forwarded()
    );
    let enough = if std::env::var("SKIFF_TRIAL_ONLY").is_ok() { 50 } else { 500 };
    assert!(summary.ops > enough && summary.events > enough, "too few operations or events");
}

/// The first server initializes the cluster, the others join it.
pub async fn found(root: &std::path::Path, lan: &Lan) -> Vec<Machine> {
    let mut machines: Vec<Machine> = Vec::new();
    for number in 1..=SERVERS {
        let mut machine = Machine::new(root, lan, number);
        if let Some(first) = machines.first() {
            machine = machine.joining(first);
        }
        machine.start();
        machine.ready().await;
        machines.push(machine);
    }
    until("all servers are voters", async || {
        machines[0].members().await.is_some_and(|(_, voters)| voters.len() == SERVERS)
    })
    .await;
    machines
}

/// Creates the test namespace. Returns a revision at which it has no test objects.
async fn begin(servers: &Servers) -> u64 {
    let remote = servers.read().expect("the servers")[0].clone();
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    let made = send(&remote, "POST", "/api/v1/namespaces", Some(namespace)).await;
    assert!(matches!(made, Outcome::Answer(201, _)), "{made:?}");
    let Outcome::Answer(200, list) = send(&remote, "GET", PATH, None).await else { panic!("no list") };
    list.text("metadata.resourceVersion").parse().expect("a revision")
}

/// Gives the watchers an event after all revisions that clients have seen. A list can report the revision of an object
/// in another namespace, and a watcher reconnects long before a bookmark would tell it of that revision.
async fn write_last_object(servers: &Servers) {
    let remote = servers.read().expect("the servers")[0].clone();
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "last-"}});
    until("the last object is written", async || {
        matches!(send(&remote, "POST", PATH, Some(object.clone())).await, Outcome::Answer(201, _))
    })
    .await;
}
