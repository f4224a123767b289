//! The SQLite database of k3s, with its write-ahead log and that log's index.
#![no_main]

mod database;

use libfuzzer_sys::fuzz_target;

const SEPARATOR: &[u8] = b"NEXTFILE";

fuzz_target!(|input: &[u8]| {
    let mut rest = input;
    for name in ["db-shm", "db-wal"] {
        let at = rest.windows(SEPARATOR.len()).rposition(|bytes| bytes == SEPARATOR);
        std::fs::write(database::path(name), at.map_or(&[][..], |at| &rest[at + SEPARATOR.len()..])).expect("a file");
        rest = &rest[..at.unwrap_or(rest.len())];
    }
    database::read(rest);
});
