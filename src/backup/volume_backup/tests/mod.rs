//! Random histories of a site, with the production code that selects and retains snapshots and backups.
//!
//! `world` has the machines and the destination, and `judge` knows what has really happened. `SKIFF_HISTORIES` is the
//! number of histories, and `SKIFF_HISTORY_SEED` the seed of the first. The shortest failures are printed with their events.

mod judge;
mod server;
mod world;

use judge::{Fault, Tally};
use server::Rules;
use world::World;

const HISTORIES: u64 = 400;
const SHOWN_MAX: usize = 8;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn a_restore_gives_the_newest_data_or_asks_and_retention_keeps_it_but_not_everything() {
    let first = setting("SKIFF_HISTORY_SEED", 0);
    let mut snapshots = Tally::default();
    let mut backups = Tally::default();
    let mut excused = 0;
    let mut failures = Vec::new();
    for seed in first..first + setting("SKIFF_HISTORIES", HISTORIES) {
        let mut world = World::new(seed, Rules::Present);
        if let Err(fault) = world.run() {
            failures.push(format!("SKIFF_HISTORY_SEED={seed}: {fault}, after\n{}", world.describe()));
        }
        excused += u64::from(world.judge.has_excused_retention);
        snapshots.add(world.judge.snapshots);
        backups.add(world.judge.backups);
    }
    println!("choices of snapshots: {snapshots:?}; of backups: {backups:?}; excused retention: {excused}");

    failures.sort_by_key(String::len);
    let shortest = failures[..failures.len().min(SHOWN_MAX)].join("\n\n");
    assert!(failures.is_empty(), "{} histories have failed:\n\n{shortest}", failures.len());
}

#[test]
fn the_judge_catches_a_restore_that_goes_by_the_revision_alone() {
    let finds_it = |seed| {
        let mut world = World::new(seed, Rules::RevisionAlone);
        matches!(world.run(), Err(Fault::OlderSnapshot(_))) && world.judge.has_only_rollbacks()
    };
    assert!((0..10 * HISTORIES).any(finds_it));
}
