//! One node's model of Services and their endpoints.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::Range;
use std::str::FromStr;

use ipnet::IpNet;

use crate::nft::Family;

/// The node and the networks that its rules depend on, for one IP family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// Its primary address.
    pub ip: IpAddr,
    /// The nftables table that holds the rules.
    pub table: String,
    /// The bridge of the node's pods; none if another CNI plugin connects them.
    pub bridge: Option<String>,
    /// The cluster's pod CIDR.
    pub cluster_cidr: IpNet,
    pub service_cidr: IpNet,
    /// The address of this node's DNS server. Host ports and node ports do not apply to it.
    pub cluster_dns: Option<IpAddr>,
    /// Whether pod traffic that leaves the cluster is masqueraded.
    pub masquerades_pods: bool,
    /// False if another program implements Services. Host ports and masquerading remain.
    pub proxies_services: bool,
    /// Where node ports are open. Without an entry for this family, they are open on all of its addresses.
    pub node_port_addresses: Vec<NodePortAddress>,
}

impl Node {
    /// The IP family of all its addresses.
    pub(crate) fn family(&self) -> Family {
        Family::of_network(&self.service_cidr)
    }
}

/// A value of `--nodeport-addresses`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodePortAddress {
    /// The first address of each family in the node's status.
    Primary,
    Within(IpNet),
}

impl FromStr for NodePortAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim() {
            text if text.eq_ignore_ascii_case("primary") => Ok(Self::Primary),
            text => text.parse().map(Self::Within).or(Err("expected primary, or a CIDR range such as 192.168.1.0/24")),
        }
    }
}

/// All Service ports and host ports that this node proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Model {
    /// Sorted by Service.
    pub services: Vec<ServicePort>,
    pub host_ports: Vec<HostPort>,
    /// Node ports are open on the node's addresses in these disjoint networks; on all if empty.
    pub node_port_networks: Vec<IpNet>,
    /// The addresses from pools, by Service. A node that holds one does not serve other load balancers there.
    pub pool_addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The Service and its local endpoint count, by health check node port.
    pub health: BTreeMap<u16, Health>,
}

impl Model {
    /// Where `services` has the ports of `namespace/name`, or would have them.
    pub(crate) fn ports_of(&self, service: &str) -> Range<usize> {
        let start = self.services.partition_point(|port| port.service.as_str() < service);
        start..self.services.partition_point(|port| port.service.as_str() <= service)
    }
}

/// A Service's health check response on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// `namespace/name`.
    pub service: String,
    pub local_endpoints: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    /// The name in nftables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One port of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    /// `namespace/name`, for people who read the ruleset.
    pub service: String,
    pub protocol: Protocol,
    pub port: u16,
    pub cluster_ips: Vec<IpAddr>,
    pub external_ips: Vec<IpAddr>,
    pub load_balancer: LoadBalancer,
    pub node_port: Option<u16>,
    pub endpoints: Endpoints,
    /// `internalTrafficPolicy: Local`: cluster IP traffic stays on this node.
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`: external traffic stays on this node and keeps its source address.
    pub external_local: bool,
    /// The session affinity timeout.
    pub affinity_secs: Option<u32>,
}

/// A load balancer that forwards packets to nodes without changing their destination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadBalancer {
    pub ips: Vec<IpAddr>,
    /// Clients that may use these addresses (`loadBalancerSourceRanges`); all if empty.
    pub sources: Vec<IpNet>,
    /// Whether the port is also open on all other addresses of this node, and on 127.0.0.1.
    pub is_on_node: bool,
}

/// Endpoints that can take connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoints {
    pub cluster: Vec<Endpoint>,
    /// Endpoints on this node. Not always a subset of `cluster`: if all are terminating, they still serve local
    /// traffic.
    pub local: Vec<Endpoint>,
    /// UDP only: the ready, draining and chosen endpoints, or without any, all. Existing flows to them continue, even if
    /// new ones go elsewhere.
    pub serving: Vec<Endpoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    pub ip: IpAddr,
    pub port: u16,
}

/// A port of the node that belongs to one of its pods (`hostPort`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    pub pod: String,
    /// Unset for every address of the node.
    pub host_ip: Option<IpAddr>,
    pub protocol: Protocol,
    pub port: u16,
    pub to: Endpoint,
}
