//! The header of the PROXY protocol.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| skiff_ingress::testing::read_proxy_protocol(input));
