//! Power cuts on a single server, during startup and under write load.

use std::time::{Duration, Instant};

use skiff_base::service::Scope;
use skiff_harness::wait;

use super::ledger::Ledger;
use super::server::{Began, Machine};
use super::{READY_MAX, TELL_EVERY, check_requirements, setting};

const WRITERS: usize = 6;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_on_one_server_survive_power_cuts() {
    check_requirements();
    let (cuts, seed) = (setting("SKIFF_POWER_CUTS", 10), setting("SKIFF_POWER_SEED", 1));
    let root = tempfile::tempdir().expect("a directory");
    let mut machine = Machine::new(root.path(), 0, seed);
    let ledger = Ledger::default();
    let (mut in_writing, mut at_start) = (0, 0);
    let begun = Instant::now();
    for round in 0..cuts {
        if machine.disk.lock().below(5) == 0 {
            let mut disk = machine.disk.lock();
            let operations = disk.below(200);
            disk.cut_after(operations);
        }
        machine.start();
        machine.begun().await;
        machine.disk.lock().spare();
        if machine.is_dead() {
            at_start += 1;
        } else {
            in_writing += 1;
            ledger.check(&machine.client()).await;
            cut_under_writers(&mut machine, &ledger, round).await;
        }
        machine.stop();
        if (round + 1) % TELL_EVERY == 0 || round + 1 == cuts {
            let (acknowledged, syncs, took) = (ledger.acknowledged(), machine.disk.lock().syncs, begun.elapsed());
            println!(
                "{} cuts of seed {seed}, {in_writing} under writers and {at_start} at the start: {acknowledged} writes \
                 acknowledged, none lost in {} looks, {syncs} fsyncs, {:.0} s",
                round + 1,
                ledger.checks(),
                took.as_secs_f64()
            );
        }
    }
    machine.start();
    assert_eq!(machine.begun().await, Began::Ready);
    ledger.check(&machine.client()).await;
    println!("after the last cut: none of {} writes lost, no human was needed", ledger.acknowledged());
    assert!(in_writing > 0, "every cut fell into a start");
}

async fn cut_under_writers(machine: &mut Machine, ledger: &Ledger, round: u64) {
    let (client, stop) = (machine.client(), Scope::root("writers"));
    let acknowledged_before = ledger.acknowledged();
    let mut writing: Vec<_> = (0..WRITERS)
        .map(|writer| tokio::spawn(ledger.clone().write(vec![client.clone()], writer, round, stop.clone())))
        .collect();
    writing.push(tokio::spawn(ledger.clone().tidy(client, round, stop.clone())));

    // On a busy machine, the server's own writes after its start would use up the operations before any writer is answered.
    let has_progress = async || {
        let acknowledged = ledger.acknowledged() - acknowledged_before;
        if acknowledged >= WRITERS as u64 { Ok(()) } else { Err(format!("{acknowledged} are acknowledged")) }
    };
    wait::DEFAULT.every_ms(5).until_ok("the first writes", has_progress).await;
    let operations = machine.disk.lock().below(400);
    machine.disk.lock().cut_after(operations);

    let deadline = Instant::now() + READY_MAX;
    while !machine.is_dead() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Keep writing briefly, to catch writes that are wrongly acknowledged after the cut.
    tokio::time::sleep(Duration::from_millis(30)).await;
    stop.cancel();
    machine.stop();
    for writer in writing {
        writer.await.expect("the writer finishes");
    }
}
