//! The ConfigMap `coredns-custom`, and queries under its configuration.
#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_client::Snapshot;
use skiff_network::dns::{config, resolver::Resolver, zone::Zone};
use skiff_object::Timestamp;

const QUERIES: [&[u8]; 2] =
    [b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03nas\x03lan\0\0\x01\0\x01", b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\0\0\xff\0\x01"];

fuzz_target!(|text: &str| {
    let zone = Zone { domain: "cluster.local".into(), own_addresses: Vec::new(), servers: Vec::new() };
    let resolver = Resolver::new(zone, || Snapshot::new(Default::default(), Timestamp::UNIX_EPOCH));
    for key in ["a.override", "a.server"] {
        let (config, warnings) = config::parse(&[(key.into(), text.into())]);
        warnings.iter().for_each(|warning| drop(warning.to_string()));
        resolver.configure(config);
        for query in QUERIES {
            resolver.answer_now(query, false, ([192, 0, 2, 9], 1).into());
        }
    }
});
