//! Kills a writing process at random points and checks that acknowledged writes survive and revisions never decrease.
//! `SKIFF_CRASH_KILLS` sets the number of kills (default 20).

use std::io::{BufRead, BufReader};

use skiff_base::rand::SystemRand;

use super::writer::{self, Seen};

#[test]
fn acknowledged_writes_survive_random_kills() {
    // The child process runs this test too, and stays in this call.
    writer::write_if_asked();

    let kills: u64 = std::env::var("SKIFF_CRASH_KILLS").ok().map_or(20, |text| text.parse().expect("a number"));
    let dir = tempfile::tempdir().expect("a directory");
    let rand = SystemRand::shared();
    let mut seen = Seen::default();
    for _ in 0..kills {
        let mut child = writer::start("crash::acknowledged_writes_survive_random_kills", &dir.path().join("store"));
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        // Some kills happen during startup, most during writes.
        let mut left = rand.next_u64() % 400;
        for line in lines.map_while(Result::ok) {
            seen.line(&line);
            left = left.saturating_sub(1);
            if left == 0 {
                child.kill().expect("a running child"); // its buffered output is still read
            }
        }
        child.wait().expect("the child exits");
    }
    println!("{kills} kills, {} writes acknowledged, revision {}", seen.acknowledged, seen.revision);
    assert!(seen.acknowledged > kills, "too few writes succeeded");
}
