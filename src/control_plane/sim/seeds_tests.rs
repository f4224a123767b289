//! Runs the simulator for some seeds. `SKIFF_SEED=n` runs one and prints all events, `SKIFF_SEEDS=count` runs more;
//! `skiff-sim` is for long runs.

use std::time::Duration;

use crate::{Report, Run, run};

/// Takes a few seconds in a debug build.
const SEEDS: u64 = 3;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn seconds(seed: u64, seconds: u64, shown: bool) -> Report {
    run(Run { seed, duration: Duration::from_secs(seconds), shown, kept: false })
}

#[test]
fn the_store_stays_consistent_under_simulated_faults() {
    let (seeds, shown) = match number("SKIFF_SEED") {
        Some(seed) => (seed..seed + 1, true),
        None => (1..1 + number("SKIFF_SEEDS").unwrap_or(SEEDS), false),
    };
    let mut has_worked = false;
    for seed in seeds {
        let report = seconds(seed, 30, shown);
        assert!(report.faults.is_empty(), "seed {seed}: {:#?}", report.faults);
        // The faults of one seed may leave no quorum for the whole run.
        has_worked |= report.operations > 20 && report.events > 20;
    }
    assert!(has_worked || shown, "too few operations or events");
}

#[test]
fn the_simulation_is_deterministic() {
    for seed in 1..4 {
        let (one, other) = (seconds(seed, 20, false), seconds(seed, 20, false));
        assert_eq!(one.trace, other.trace, "seed {seed}: `skiff-sim --twice` shows the first difference");
    }
}
