//! The home of new settings of servers and agents; see `docs/development/adding.md`.
//!
//! Programs can write literals of `ServerFlags`, `ServerConfig` and the other released structs, so those take no new field.
//! The two structs here can grow, because the root library gives them no path. They travel from the flags to the
//! configuration in the released fields `load_balancer` and `containment`, which are named after their first settings.

use std::net::IpAddr;

use clap::Args;

use crate::addresses::Hints;
use crate::alerts::AlertFlags;
use crate::containment::ContainmentFlags;
use crate::failures::{FailureFlags, NodeFailureFlags};
use crate::{NodeConfig, ServerConfig};
use skiff_controllers::load_balancer::pools::PoolRange;
use skiff_transport::listener::Limits;

/// Settings that only `skiff server` takes.
#[derive(Debug, Args)]
#[command(next_help_heading = "Load balancer")]
pub struct ControlPlaneSettings {
    // Releases have these two as direct fields. Every other area is a flattened struct with its own heading.
    /// Unused addresses of the nodes' network for LoadBalancer Services, as FIRST-LAST or CIDR [default: Services
    /// use the addresses of the nodes]
    #[arg(long, value_name = "[NAME=]RANGE", env = "SKIFF_SERVICELB_POOL", value_delimiter = ',')]
    pub servicelb_pool: Vec<PoolRange>,
    /// Virtual IP of the API: an unused address of the servers' network, which one healthy server holds
    #[arg(long, value_name = "IP", env = "SKIFF_CONTROL_PLANE_VIP", value_delimiter = ',')]
    pub control_plane_vip: Vec<IpAddr>,
    #[command(flatten)]
    pub alerts: AlertFlags,
    #[command(flatten)]
    pub failures: FailureFlags,
}

/// Settings that both `skiff server` and `skiff agent` take.
#[derive(Clone, Debug, Args)]
pub struct NodeSettings {
    #[command(flatten)]
    pub containment: ContainmentFlags,
    #[command(flatten)]
    pub failures: NodeFailureFlags,
    /// This field has no flag: it is derived from other settings.
    #[arg(skip)]
    pub(crate) address_hints: Hints,
}

impl ServerConfig {
    pub fn settings(&self) -> &ControlPlaneSettings {
        &self.load_balancer
    }
}

impl NodeConfig {
    pub fn settings(&self) -> &NodeSettings {
        &self.containment
    }
}

/// The methods that releases have on `NodeConfig::containment`.
impl NodeSettings {
    pub fn connection_limits(&self) -> Limits {
        self.containment.connection_limits()
    }

    pub fn child_memory_bytes(&self) -> u64 {
        self.containment.child_memory_bytes()
    }
}
