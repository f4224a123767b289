//! Power cuts on one, two or all of three servers with separate disks, under write load and sometimes again during
//! startup.

use std::time::{Duration, Instant};

use skiff_base::service::Scope;
use skiff_client::Client;
use skiff_harness::wait::until;

use super::ledger::Ledger;
use super::server::{Began, Machine};
use super::{TELL_EVERY, check_requirements, setting};

const SERVERS: u16 = 3;
const WRITERS: usize = 6;
/// Deadline for the power cut: servers without a leader perform few disk operations.
const CUT_BY: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_on_three_servers_survive_power_cuts() {
    check_requirements();
    let (cuts, seed) = (setting("SKIFF_POWER_CUTS", 10), setting("SKIFF_POWER_SEED", 1));
    let root = tempfile::tempdir().expect("a directory");
    let mut machines = found(root.path(), seed).await;
    let clients: Vec<Client> = machines.iter().map(Machine::client).collect();
    let ledger = Ledger::default();
    let mut done = Done::default();
    let begun = Instant::now();
    for round in 0.. {
        if done.cuts() >= cuts {
            break;
        }
        round_of(&mut machines, &clients, &ledger, round, &mut done).await;
        let asked = &machines[(round % u64::from(SERVERS)) as usize];
        all_vote(asked).await;
        ledger.barrier(&clients).await;
        ledger.check(&clients[(round % u64::from(SERVERS)) as usize]).await;
        if round % TELL_EVERY == 0 || done.cuts() >= cuts {
            println!(
                "{} cuts of seed {seed} in {} rounds ({} of one server, {} of two, {} of all; {} more while starting): \
                 {} writes acknowledged, none lost in {} looks, {:.0} s",
                done.cuts(),
                round + 1,
                done.rounds[0],
                done.rounds[1],
                done.rounds[2],
                done.at_start,
                ledger.acknowledged(),
                ledger.checks(),
                begun.elapsed().as_secs_f64()
            );
        }
    }
    for client in &clients {
        ledger.check(client).await;
    }
    println!("after the last cut: none of {} writes lost, no human was needed", ledger.acknowledged());
    assert!(ledger.acknowledged() > cuts, "too few writes succeeded");
}

#[derive(Default)]
struct Done {
    /// Number of rounds in which one, two and three servers lost power.
    rounds: [u64; SERVERS as usize],
    at_start: u64,
}

impl Done {
    fn cuts(&self) -> u64 {
        (1..).zip(self.rounds).map(|(servers, rounds)| servers * rounds).sum::<u64>() + self.at_start
    }
}

/// The first server bootstraps the cluster; the others join it.
async fn found(root: &std::path::Path, seed: u64) -> Vec<Machine> {
    let mut machines: Vec<Machine> = Vec::new();
    for number in 0..SERVERS {
        let mut machine = Machine::new(root, number, seed * 1_000 + u64::from(number));
        if let Some(first) = machines.first() {
            machine.joins = first.server.join_flags();
        }
        machine.start();
        assert_eq!(machine.begun().await, Began::Ready);
        machines.push(machine);
    }
    all_vote(&machines[0]).await;
    machines
}

async fn all_vote(machine: &Machine) {
    until("three voters", async || machine.voters().await == usize::from(SERVERS)).await;
}

async fn round_of(machines: &mut [Machine], clients: &[Client], ledger: &Ledger, round: u64, done: &mut Done) {
    let (victims, restarts) = {
        let disk = machines[0].disk.lock();
        let first = disk.below(3) as usize;
        let count = [1, 1, 2, 3][disk.below(4) as usize];
        let victims: Vec<usize> = (0..count).map(|n| (first + n) % machines.len()).collect();
        (victims, disk.below(5) == 0)
    };
    let stop = Scope::root("writers");
    let mut writing: Vec<_> = (0..WRITERS)
        .map(|writer| tokio::spawn(ledger.clone().write(clients.to_vec(), writer, round, stop.clone())))
        .collect();
    let tidies = &clients[(victims[0] + 1) % clients.len()];
    writing.push(tokio::spawn(ledger.clone().tidy(tidies.clone(), round, stop.clone())));
    for victim in &victims {
        let mut disk = machines[*victim].disk.lock();
        let operations = disk.below(300);
        disk.cut_after(operations);
    }
    let deadline = Instant::now() + CUT_BY;
    let is_dead = |machines: &[Machine]| victims.iter().all(|victim| machines[*victim].is_dead());
    while !is_dead(machines) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // The remaining servers continue if they have a quorum.
    tokio::time::sleep(Duration::from_millis(200)).await;
    victims.iter().for_each(|victim| machines[*victim].stop());
    done.rounds[victims.len() - 1] += 1;
    for victim in &victims {
        let machine = &mut machines[*victim];
        if restarts {
            let mut disk = machine.disk.lock();
            let operations = disk.below(200);
            disk.cut_after(operations);
        }
        machine.start();
    }
    for victim in victims {
        let machine = &mut machines[victim];
        while machine.begun().await == Began::Cut {
            machine.stop();
            done.at_start += 1;
            machine.start();
        }
        machine.disk.lock().spare();
    }
    stop.cancel();
    for writer in writing {
        writer.await.expect("the writer finishes");
    }
}
