//! The cluster DNS server, one per node. It is authoritative for the cluster's zone and forwards other queries.
//!
//! [`config`] parses the ConfigMap `coredns-custom`, [`resolver`] resolves queries, [`server`] is the
//! process that runs both, and [`feed`] sends it objects.

mod cache;
pub mod config;
mod corefile;
pub mod feed;
mod forward;
mod hosts;
pub mod message;
pub mod resolver;
mod rewrite;
mod scrapes;
pub mod server;
mod template;
pub mod zone;

use std::net::IpAddr;

pub const PORT: u16 = 53;
/// Where the server listens. A rule redirects port 53, which a name server of the host may have on all addresses.
pub const LISTEN_PORT: u16 = 10_253;
/// Monitoring expects the metrics of CoreDNS at this port of the Service.
const METRICS_PORT: u16 = 9153;

/// Whether `name` is `zone` or below it; all names are in the root, which is empty.
fn in_zone(name: &str, zone: &str) -> bool {
    zone.is_empty() || name.strip_suffix(zone).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// The address that a name such as `1.2.0.192.in-addr.arpa` stands for.
fn reversed(name: &str) -> Option<IpAddr> {
    if let Some(parts) = name.strip_suffix(".in-addr.arpa") {
        let parts: Vec<&str> = parts.rsplit('.').collect();
        return parts.join(".").parse().ok().map(IpAddr::V4);
    }
    let digits: String = name.strip_suffix(".ip6.arpa")?.rsplit('.').collect();
    let is_whole = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let number = is_whole.then(|| u128::from_str_radix(&digits, 16).ok()).flatten()?;
    Some(IpAddr::V6(number.into()))
}
