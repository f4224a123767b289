//! Disk usage under repeated writes.

use std::path::Path;

use super::*;

/// Divisor for the default limits.
const SCALE: u64 = 32;

fn space(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
    sizes.map(|(path, data)| if data.is_dir() { space(&path) } else { data.blocks() * 512 }).sum()
}

#[tokio::test]
async fn updates_of_one_key_do_not_fill_the_disk() {
    let fixture = TestStore::with(|options| {
        options.log.bytes /= SCALE;
        options.history.bytes /= SCALE as usize;
    })
    .await;
    let value = "v".repeat(2_000);
    let mut most = 0;
    for n in 0..200 {
        let updates: Vec<String> = (0..50).map(|at| format!("put a/x{} {n}{value}", at % 2)).collect();
        futures_util::future::join_all(updates.iter().map(|line| fixture.run(line))).await;
        most = most.max(space(&fixture.options.dir));
    }
    let live = fixture.store.state().object_bytes();
    let written = 200 * 50 * 2_000u64;
    let database = 2 << 20; // sled takes space in segments of 512 KiB
    let allowed = 4 * live + (64 << 20) / SCALE + database;
    assert!(written > 3 * allowed, "the test must write far more than the limit");
    assert!(most <= allowed, "{most} bytes on disk for {live} live bytes");
    let before = fixture.shown();
    assert_eq!(fixture.restart().await.shown(), before);
}
