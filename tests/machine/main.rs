//! A new user's walk on emulated Debian machines: their own kernel with modules, systemd and cgroup v2.
//!
//! Steps run in order and build on each other, so a failure ends the walk. `SKIFF_BINARY`
//! names the program to install (the release build by default), `SKIFF_VM` the script that runs machines
//! (`../shared/vm/vm.sh`); without it the steps count as skipped. `SKIFF_VM_FROM=STEP` starts at that step
//! on machines that are up, and leaves them running.

mod cluster;
mod container;
mod containment;
mod edge;
#[path = "../e2e/image.rs"]
mod image;
mod machine;
mod node;
mod offline;
mod recovery;
mod release;
mod steps;
mod storage;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Instant;

use machine::Machine;

fn main() -> ExitCode {
    let Some(machine) = Machine::start() else {
        println!("skipped: no script that runs emulated machines; name one with SKIFF_VM");
        println!("0 passed, 0 failed, {} skipped", steps::STEPS.len());
        return ExitCode::SUCCESS;
    };
    let from = std::env::var("SKIFF_VM_FROM").unwrap_or_default();
    let (mut passed, mut failed) = (0, 0);
    for (name, step) in steps::STEPS.iter().skip_while(|(name, _)| !name.starts_with(&from)) {
        let started = Instant::now();
        let outcome = catch_unwind(AssertUnwindSafe(|| step(&machine)));
        let took = started.elapsed().as_secs();
        if outcome.is_err() {
            println!("FAIL  {name} ({took} s)");
            machine.describe_failure();
            failed = 1;
            break;
        }
        println!("ok    {name} ({took} s)");
        passed += 1;
    }
    drop(machine);
    println!("{passed} passed, {failed} failed, {} skipped", steps::STEPS.len() - passed - failed);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
