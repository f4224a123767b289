//! How a test says that it cannot run on this machine. Rust's test harness has no such result.

/// Makes `tests/run.sh` count the calling test as skipped, unless it fails.
pub fn skipped(reason: &str) {
    // With one test thread, the harness has not ended the line with the test's name.
    println!("\nSKIPPED: {reason}");
}
