//! The store without the rest of the server. Its log is truncated after every few writes, so most cuts come while it
//! writes a snapshot or updates its state database.

use std::io::{BufRead, BufReader};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::disk::Disk;
use super::fuse::Mounted;
use super::server::unmount;
use super::writer::{self, Seen};
use super::{READY_MAX, TELL_EVERY, check_requirements, setting};

#[test]
fn frequent_checkpoints_survive_power_cuts() {
    // The child process runs this test too, and stays in this call.
    writer::write_if_asked();

    check_requirements();
    let (cuts, seed) = (setting("SKIFF_POWER_CUTS", 10), setting("SKIFF_POWER_SEED", 1));
    let root = tempfile::tempdir().expect("a directory");
    let disk = Mounted(Arc::new(Mutex::new(Disk::new(seed))));
    let mut seen = Seen::default();
    let begun = Instant::now();
    for round in 0..cuts {
        let session = disk.mount(root.path()).expect("a mount");
        let operations = disk.lock().below(1_500);
        disk.lock().cut_after(operations);
        run_until_cut(&disk, root.path(), &mut seen);
        unmount(session);
        disk.lock().restart();
        if (round + 1) % TELL_EVERY == 0 || round + 1 == cuts {
            let took = begun.elapsed().as_secs_f64();
            println!("{} cuts of seed {seed}: none of {} writes lost, {took:.0} s", round + 1, seen.acknowledged);
        }
    }
    assert!(seen.acknowledged > cuts, "too few writes succeeded");
}

fn run_until_cut(disk: &Mounted, root: &std::path::Path, seen: &mut Seen) {
    let mut child = writer::start("store::frequent_checkpoints_survive_power_cuts", &root.join("store"));
    let output = BufReader::new(child.stdout.take().expect("piped"));
    let reading = std::thread::spawn(move || output.lines().map_while(Result::ok).collect::<Vec<_>>());
    let deadline = Instant::now() + READY_MAX;
    while !disk.lock().is_dead() {
        assert!(Instant::now() < deadline, "the store writes nothing");
        std::thread::sleep(Duration::from_millis(5));
        let ended = child.try_wait().expect("a child");
        assert!(ended.is_none() || disk.lock().is_dead(), "the store failed to recover: {ended:?}");
    }
    std::thread::sleep(Duration::from_millis(30)); // nothing may be acknowledged from here on
    let _ = child.kill(); // it may have exited
    child.wait().expect("the child exits");
    reading.join().expect("lines").iter().for_each(|line| seen.line(line));
}
