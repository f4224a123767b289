//! Deterministic simulation of the store: the production code with a simulated clock, network and disk.
//!
//! Everything runs on one thread in simulated time, and every random choice is derived from a seed, so a second run of
//! a seed is identical, which [`Report::trace`] shows. [`check`] verifies what clients and watchers observed without
//! knowing the store. Layers above the store are not simulated.

#![expect(clippy::disallowed_methods, reason = "a panic ends the simulation")]

#[cfg(test)]
mod candidate;
pub mod check;
mod client;
mod clock;
mod disk;
#[cfg(test)]
mod disk_tests;
#[cfg(test)]
mod elections_tests;
#[cfg(test)]
mod etcd_tests;
#[cfg(test)]
mod failover_tests;
mod net;
mod record;
#[cfg(test)]
mod refusals_tests;
mod rng;
#[cfg(test)]
mod seeds_tests;
mod server;
#[cfg(test)]
mod test_cluster;
mod trace;
mod watcher;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use check::history::Fault;
use record::{Record, Written};
use rng::SimRng;
use trace::Trace;
use world::World;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub seed: u64,
    /// Simulated time with faults; starting and settling take a little longer.
    pub duration: Duration,
    /// Print all events to standard output.
    pub shown: bool,
    /// Keep all events, to compare two runs.
    pub kept: bool,
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    pub seed: u64,
    pub faults: Vec<Fault>,
    pub operations: usize,
    pub events: usize,
    /// Log indexes at which servers were compared.
    pub compared: usize,
    pub injected_faults: BTreeMap<&'static str, u32>,
    /// Hash and number of all events, including each disk write: equal for identical runs.
    pub trace: (u64, u64),
    /// All events as text, if they were kept.
    pub happened: Vec<String>,
}

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Panics of tasks are caught by whoever started them; here each counts as a fault.
fn watch_panics() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
            usual(info);
        }));
    });
    PANICS.take();
}

/// Runs a seed on this thread.
pub fn run(run: Run) -> Report {
    watch_panics();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without IO needs nothing");
    let root = folder(run.seed);
    let report = runtime.block_on(simulate(run, &root));
    drop(runtime);
    drop(std::fs::remove_dir_all(&root));
    report
}

/// The directory of a run, in memory if possible.
fn folder(seed: u64) -> PathBuf {
    use std::sync::atomic::{AtomicU64, Ordering};
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let shared = PathBuf::from("/dev/shm");
    let above = if shared.is_dir() { shared } else { std::env::temp_dir() };
    let run = RUNS.fetch_add(1, Ordering::Relaxed);
    above.join(format!("skiff-sim-{}-{seed}-{run}", std::process::id()))
}

async fn simulate(run: Run, root: &std::path::Path) -> Report {
    let rng = SimRng::of(run.seed);
    let trace = Trace::new(run.shown);
    if run.kept {
        trace.keep();
    }
    disk::simulate_time(rng.fork());
    let record = Record::new(trace.clone());
    let mut world = World::found(root, rng, record.clone()).await;
    let (renews, is_single) = (world.renews, world.is_single());
    world.start_clients();
    world.inject_faults(run.duration).await;
    if !record.is_faulty() {
        world.settle().await;
    }
    world.end().await;
    let Written { ops, sessions, compared, mut faults } = record.take();
    faults.extend(PANICS.take().into_iter().map(Fault));
    if faults.is_empty() {
        // Volatile writes may be lost in a crash and reach other servers late.
        let skip = |key: &str| renews && key.starts_with(client::VOLATILE);
        faults.extend(check::judge(&ops, &sessions, skip, is_single || !renews).err());
    }
    let events = sessions.iter().map(|session| session.items.len()).sum();
    let (trace, happened) = (trace.sum(), trace.take());
    Report {
        seed: run.seed,
        faults,
        operations: ops.len(),
        events,
        compared,
        injected_faults: world.injected_faults,
        trace,
        happened,
    }
}
