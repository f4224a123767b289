//! The networks of a cluster.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;

use crate::Backend;

/// Networks and names of the cluster; the same on all servers.
#[derive(Clone, Debug, PartialEq)]
pub struct NetworkConfig {
    /// One network, or one of each address family.
    pub cluster_cidrs: Vec<IpNet>,
    pub service_cidrs: Vec<IpNet>,
    pub node_ports: RangeInclusive<u16>,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    pub backend: Backend,
    /// Nobody has chosen the backend, so it carries no packets from or to a node with a public address.
    pub needs_private_addresses: bool,
    /// Enforce network policies. Ignored with another CNI plugin.
    pub has_policies: bool,
    /// Pods leave the cluster with their node's address even if their own are global.
    pub masquerades_ipv6: bool,
}

impl NetworkConfig {
    /// Applies a server's own `--flannel-backend` to the networks of the cluster that it has joined.
    pub fn choose_backend(&mut self, chosen: Option<Backend>) {
        self.backend = chosen.unwrap_or(self.backend);
        self.needs_private_addresses = chosen.is_none() && self.backend == Backend::Vxlan;
    }

    /// Cluster IP of the `kubernetes` service: the first address of the first service CIDR.
    pub fn api_service_ip(&self) -> IpAddr {
        nth_address(&self.service_cidrs[0], 1)
    }
}

pub fn nth_address(network: &IpNet, n: u32) -> IpAddr {
    match network.network() {
        IpAddr::V4(base) => Ipv4Addr::from(u32::from(base) + n).into(),
        IpAddr::V6(base) => std::net::Ipv6Addr::from(u128::from(base) + u128::from(n)).into(),
    }
}
