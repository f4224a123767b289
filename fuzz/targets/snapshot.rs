//! A snapshot at a destination: its encrypted blocks, and the snapshot inside them.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use skiff_base::seal::NoSeal;
use skiff_store::{SnapshotKey, encrypt_snapshot, read_encrypted_snapshot, read_snapshot_keys};

/// In memory, and of this process alone.
static DIR: LazyLock<tempfile::TempDir> = LazyLock::new(|| tempfile::tempdir_in("/dev/shm").expect("a directory"));

/// A fuzzer would never find a checksum, so each line of the input becomes a block: its kind, and then its body.
fn framed(input: &[u8]) -> Vec<u8> {
    let checksum = |bytes: &[u8]| {
        let mut sum = flate2::Crc::new();
        sum.update(bytes);
        sum.sum().to_le_bytes()
    };
    let mut file = [&b"SKIFFSN4"[..], &checksum(b"SKIFFSN4")].concat();
    for (kind, body) in input.split(|byte| *byte == b'\n').filter_map(<[u8]>::split_first) {
        file.extend([&[*kind][..], &(body.len() as u32).to_le_bytes(), &checksum(body), body].concat());
    }
    file
}

fuzz_target!(|input: &[u8]| {
    let (plain, encrypted) = (DIR.path().join("plain"), DIR.path().join("encrypted"));
    let key = SnapshotKey::of("fuzz");

    for content in [input, &framed(input)] {
        std::fs::write(&plain, content).expect("a file");
        let _ = read_snapshot_keys(&plain);
        assert!(read_encrypted_snapshot(&plain, &key, &NoSeal::shared()).is_err(), "forged without the key");

        encrypt_snapshot(&plain, &encrypted, b"keys", &key).expect("an encrypted file");
        let _ = read_encrypted_snapshot(&encrypted, &key, &NoSeal::shared());
    }
});
