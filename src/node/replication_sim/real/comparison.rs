//! Repeats each operation of a simulated run with the real module, and waits until both are in the same state.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::machine::Machine;
use skiff_replication::local::{Device, Link, Replication};
use skiff_replication_sim::drbd::{Blocks, Event, Kernels, Operation};
use skiff_replication_sim::faults::{Fault, PASSING};
use skiff_replication_sim::world::World;

const TICKS: u32 = 1_200;
const SETTLING_TIME_MAX: Duration = Duration::from_secs(30);
/// A resynchronization is held for so many operations.
const HELD_OPERATIONS: u32 = 4;

#[derive(Default)]
pub struct Coverage {
    pub operations: u32,
    /// The states of a resource that were compared, without their IDs.
    pub states: BTreeSet<String>,
    /// These writes of the present run were suspended. DRBD may or may not have sent them before.
    suspended: Blocks,
}

pub fn run(seed: u64, machines: &mut [Machine], coverage: &mut Coverage) -> Result<()> {
    machines.iter_mut().try_for_each(Machine::reset)?;
    coverage.suspended.clear();
    let mut failure = None;
    let mut count = 0_u32;
    let mut mirror = |at: usize, operation: Operation, is_success: bool, kernels: &mut Kernels| {
        if failure.is_none() {
            println!("{seed}: machine {at}: {operation:x?}");
            count += 1;
            let mut result = repeat(machines, at, operation, is_success, kernels, coverage);
            if count.is_multiple_of(HELD_OPERATIONS) {
                result = result.and_then(|()| finish_resync(machines, kernels, coverage));
            }
            failure = result.err();
        }
        kernels.settle(failure.is_none().then_some(Event::FinishResync));
    };

    let mut world = World::new(seed, None, Some(&mut mirror));
    ensure!(world.runs_until(World::is_paired), "the new volume is not paired");
    world.suffer(&[&PASSING[..], &[Fault::Restore]].concat(), TICKS);
    ensure!(world.recovers() || world.asks_a_person(), "the volume does not recover");
    ensure!(world.breach.is_none(), "{:?}", world.breach);
    failure.map_or(Ok(()), Err)
}

fn repeat(
    machines: &mut [Machine],
    at: usize,
    operation: Operation,
    is_success: bool,
    kernels: &mut Kernels,
    coverage: &mut Coverage,
) -> Result<()> {
    let result = machines[at].apply(operation);
    ensure!(result.is_ok() == is_success, "the imitation's success is {is_success}, and DRBD's is {result:?}");
    coverage.operations += 1;

    kernels.settle(Some(Event::FinishResync));
    if let Operation::Write(block) = operation
        && kernels.machines[at].is_writing()
    {
        coverage.suspended.insert(block);
    }
    agree(machines, kernels, coverage)
}

fn finish_resync(machines: &mut [Machine], kernels: &mut Kernels, coverage: &mut Coverage) -> Result<()> {
    let is_resyncing = |at: &usize| {
        let link = kernels.machines[*at].device().map(|device| device.link);
        matches!(link, Some(Link::Connected(_, Replication::Source | Replication::Target)))
    };
    let pair = Vec::from_iter((0..machines.len()).filter(is_resyncing));
    // With a failing disk, the outcome depends on whether any block is left to send.
    let is_healthy = pair.iter().all(|at| !kernels.machines[*at].is_disk_failing);
    if pair.len() == 2 && is_healthy {
        pair.iter().try_for_each(|at| machines[*at].hold_resync(false))?;
        kernels.settle(None);
        agree(machines, kernels, coverage)?;
        pair.iter().try_for_each(|at| machines[*at].hold_resync(true))?;
    }
    Ok(())
}

fn agree(machines: &mut [Machine], kernels: &Kernels, coverage: &mut Coverage) -> Result<()> {
    let deadline = Instant::now() + SETTLING_TIME_MAX;
    for (at, (real, imitated)) in machines.iter_mut().zip(&kernels.machines).enumerate() {
        let expected = (imitated.device(), imitated.is_writing());
        // Only an operation on this machine creates a resource.
        while expected.0.is_some() && (real.device()?, real.is_writing()) != expected {
            if Instant::now() > deadline {
                bail!("machine {at} is {:x?}, and its imitation is {expected:x?}", (real.device()?, real.is_writing()));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        coverage.states.extend(expected.0.map(describe));

        if let Some(is_success) = real.take_result() {
            let expected = kernels.completions.last().map(|completion| completion.is_success);
            ensure!(expected == Some(is_success), "a write on machine {at} has the success {is_success}");
        }
    }

    for (at, (real, imitated)) in machines.iter().zip(&kernels.machines).enumerate() {
        if let Some(image) = imitated.image.as_ref().filter(|_| !imitated.is_disk_failing) {
            let found = real.blocks()?;
            let differences = &found ^ &image.blocks;
            ensure!(differences.is_subset(&coverage.suspended), "machine {at} has {found:?}, not {:?}", image.blocks);
        }
    }
    Ok(())
}

fn describe(Device { role, disk, is_armed, is_suspended, link, .. }: Device) -> String {
    let link = match link {
        Link::StandAlone => "StandAlone".to_owned(),
        Link::Connecting(_) => "Connecting".to_owned(),
        Link::Connected(_, replication) => format!("{replication:?}"),
    };
    let armed = if is_armed { " armed" } else { "" };
    let suspended = if is_suspended { " suspended" } else { "" };
    format!("{role:?} {disk:?} {link}{armed}{suspended}")
}
