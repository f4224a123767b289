//! A new user's walk on emulated Debian machines: their own kernel with modules, systemd and cgroup v2.
//!
//! Steps run in order and build on each other, so a failure ends the walk. Arguments choose steps by name.
//! `SKIFF_BINARY` names the program to install (the release build by default). `SKIFF_VM_FROM=STEP` starts at that
//! step on machines that are up, and leaves them running.

mod cluster;
mod container;
mod containment;
mod edge;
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

use skiff_harness::image;

use machine::Machine;
use steps::{STEPS, Step};

fn main() -> ExitCode {
    let names: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let chosen = choose(&names, &std::env::var("SKIFF_VM_FROM").unwrap_or_default());

    let machine = Machine::start();
    let (mut passed, mut failed) = (0, 0);
    for (name, step) in &chosen {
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
    println!("{passed} passed, {failed} failed, {} skipped", chosen.len() - passed - failed);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The steps with these names, or all without names, from the first whose name begins with `from`.
fn choose(names: &[String], from: &str) -> Vec<(&'static str, Step)> {
    let known: Vec<&str> = STEPS.iter().map(|(name, _)| *name).collect();
    for name in names {
        assert!(known.contains(&name.as_str()), "no step is called {name}; the steps are {}", known.join(", "));
    }

    let remaining = STEPS.iter().copied().skip_while(|(name, _)| !name.starts_with(from));
    let chosen: Vec<_> = remaining.filter(|(name, _)| names.is_empty() || names.iter().any(|it| it == name)).collect();
    assert!(!chosen.is_empty(), "SKIFF_VM_FROM={from} leaves no step to run");
    chosen
}
