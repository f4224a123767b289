//! Flags for the limits that keep clients from taking a machine down.

use clap::Args;

use skiff_base::listener::{Limits, PER_SOURCE_DEFAULT};

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Limits on clients")]
pub struct ContainmentFlags {
    /// Maximum number of connections from one address to the API server or the kubelet that have not authenticated.
    /// Raise it if many clients share a NAT or a proxy
    #[arg(long, value_name = "COUNT", env = "SKIFF_MAX_ANONYMOUS_CONNECTIONS_PER_IP", default_value_t = PER_SOURCE_DEFAULT,
          value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    max_anonymous_connections_per_ip: usize,
}

impl ContainmentFlags {
    /// For the port of the API server, and for that of the kubelet.
    pub fn connection_limits(&self) -> Limits {
        Limits::authenticating(self.max_anonymous_connections_per_ip)
    }
}
