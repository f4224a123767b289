//! The rule of an IngressRoute, and a request to the table that it becomes.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|rule: &str| {
    skiff_ingress::testing::route_by_traefik_rule(rule, "a.test", "/api/1?q=x");
});
