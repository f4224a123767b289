//! The scanner that escapes HTTP/1 request targets for the ingress, in front of hyper.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    skiff_ingress::testing::compare_escaped_requests(input);
});
