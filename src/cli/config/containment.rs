//! Flags for the limits that keep clients from taking a machine down.

use clap::Args;

use skiff_base::memory;
use skiff_object::quantity::Quantity;
use skiff_transport::listener::{Limits, PER_SOURCE_DEFAULT};

const CHILD_BYTES_MIN: u64 = 32 << 20;
const CHILD_DEFAULT_BYTES_MIN: u64 = 128 << 20;

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Limits on clients")]
pub struct ContainmentFlags {
    /// Maximum number of connections from one address to the API server or the kubelet that have not authenticated.
    /// Raise it if many clients share a NAT or a proxy
    #[arg(long, value_name = "COUNT", env = "SKIFF_MAX_ANONYMOUS_CONNECTIONS_PER_IP", default_value_t = PER_SOURCE_DEFAULT,
          value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    max_anonymous_connections_per_ip: usize,
    /// Memory limit of the ingress process and of the DNS process, such as 512Mi [default: a quarter of the machine's
    /// memory or of the service's limit, and at least 128Mi]
    #[arg(long, value_name = "QUANTITY", env = "SKIFF_CHILD_MEMORY_LIMIT", value_parser = memory_limit)]
    child_memory_limit: Option<u64>,
}

impl ContainmentFlags {
    /// For the port of the API server, and for that of the kubelet.
    pub fn connection_limits(&self) -> Limits {
        Limits::authenticating(self.max_anonymous_connections_per_ip)
    }

    pub fn child_memory_bytes(&self) -> u64 {
        // Rounded, because a child with another limit is replaced, and the total of a virtual machine can vary.
        let quarter = (memory::available_bytes() / 4).min(1 << 40).next_multiple_of(CHILD_BYTES_MIN);
        self.child_memory_limit.unwrap_or(quarter.max(CHILD_DEFAULT_BYTES_MIN))
    }
}

fn memory_limit(text: &str) -> Result<u64, String> {
    let bytes = Quantity::parse(text).ok().and_then(|quantity| u64::try_from(quantity.value()).ok());
    bytes.filter(|bytes| *bytes >= CHILD_BYTES_MIN).ok_or_else(|| "expected at least 32Mi, such as 512Mi".into())
}
