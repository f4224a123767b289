//! Runs skiff's commands for DRBD on the real module: `real ROUNDS [SEED]...`.
//!
//! It leaves mounts, devices and firewall rules behind, so it is only for a machine that is thrown away.

mod comparison;
mod machine;
mod takeover;

use anyhow::{Context, Result, ensure};

use self::machine::{Machine, RUN_DIR};
use skiff_replication_sim::drbd::MACHINES;

fn main() -> Result<()> {
    let numbers: Vec<u64> = std::env::args().skip(1).map(|number| number.parse()).collect::<Result<_, _>>()?;
    let (rounds, seeds) = numbers.split_first().context("usage: real ROUNDS [SEED]...")?;

    skiff_volumes::drbd::prepare_kernel()?;
    std::fs::create_dir(RUN_DIR)?;
    let mut machines: Vec<Machine> = (0..MACHINES).map(Machine::new).collect::<Result<_>>()?;
    takeover::run(&mut machines, *rounds)?;

    let mut coverage = comparison::Coverage::default();
    let mut failed = Vec::new();
    for seed in seeds {
        if let Err(error) = comparison::run(*seed, &mut machines, &mut coverage) {
            println!("{seed}: FAILED: {error:#}");
            failed.push(seed);
        }
    }
    // A suspended write would keep this process from ending.
    machines.iter_mut().try_for_each(Machine::reset)?;
    ensure!(failed.is_empty(), "DRBD and its imitation differ for the seeds {failed:?}");

    coverage.states.iter().for_each(|state| println!("compared: {state}"));
    println!(
        "DRBD and its imitation agree after {} operations, in {} states",
        coverage.operations,
        coverage.states.len()
    );
    Ok(())
}
