//! The API server's startup settings.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use ipnet::IpNet;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster IP ranges: one, or two of different families.
    pub service_cidrs: Vec<IpNet>,
    pub node_ports: RangeInclusive<u16>,
    /// Where clients reach this server.
    pub advertise_address: IpAddr,
    pub port: u16,
    /// The `iss` of service account tokens.
    pub issuer: String,
    /// The tokens that pods get by default last for a year.
    pub extends_tokens: bool,
    pub limits: Limits,
    pub admission: super::admission::Config,
}

/// Concurrency limits and timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The sum of the read and write limits is the number of seats that priority levels share.
    pub reads_max: u32,
    pub writes_max: u32,
    /// The default timeout of requests that are not long-running.
    pub request: Duration,
    /// The minimum duration of a watch that specifies no timeout.
    pub watch_min: Duration,
    /// How long the server keeps serving at shutdown while it reports not ready.
    pub shutdown_delay: Duration,
    /// How long events are kept after they last happened.
    pub event_ttl: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            reads_max: 400,
            writes_max: 200,
            request: Duration::from_secs(60),
            watch_min: Duration::from_secs(1_800),
            shutdown_delay: Duration::ZERO,
            event_ttl: Duration::from_secs(3_600),
        }
    }
}

impl Settings {
    /// `host:port`, as published in discovery.
    pub(crate) fn server_address(&self) -> String {
        std::net::SocketAddr::new(self.advertise_address, self.port).to_string()
    }
}
