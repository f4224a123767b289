//! Shows on standard error how an upload advances.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt};

use crate::registry::Chunks;
use skiff_admin::sizes;
use skiff_runtime::images::cluster::api::Digest;

const TERMINAL_PERIOD: Duration = Duration::from_millis(200);
/// A log gets a line this often.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Shows the share of `chunks` that has been read.
pub fn shown(digest: &Digest, size: u64, chunks: Chunks) -> Chunks {
    let is_terminal = std::io::stderr().is_terminal();
    let (period, end) = if is_terminal { (TERMINAL_PERIOD, '\r') } else { (LOG_PERIOD, '\n') };
    let layer = describe(digest, size);

    let mut sent = 0;
    let mut shown_at = Instant::now();
    let counted = chunks.inspect_ok(move |chunk| {
        sent += chunk.len() as u64;
        if shown_at.elapsed() >= period {
            shown_at = Instant::now();
            write(&format!("{layer}: {} %{end}", sent * 100 / size.max(1)));
        }
    });
    counted.boxed()
}

pub fn ended(digest: &Digest, size: u64, outcome: &str) {
    write(&format!("{}: {outcome}\n", describe(digest, size)));
}

/// A closed standard error does not stop the import.
pub fn write(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

fn describe(digest: &Digest, size: u64) -> String {
    format!("Layer {:.12} ({})", digest.digits(), sizes::bytes(size))
}
