//! etcd's database.
#![no_main]

mod database;

use libfuzzer_sys::fuzz_target;

/// In the first page. The checksum follows.
const META: std::ops::Range<usize> = 16..72;

fuzz_target!(|input: &[u8]| {
    let mut file = input.to_vec();
    // A fuzzer would never find the checksum of a changed page size or root.
    if let Some(sum) = file.get_mut(META.end..META.end + 8) {
        let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        sum.copy_from_slice(&input[META].iter().fold(0xcbf2_9ce4_8422_2325, fnv).to_le_bytes());
    }
    database::read(&file);
});
