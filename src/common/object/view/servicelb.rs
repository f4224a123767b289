//! How the built-in load balancer marks its Services. The controller writes the mark, nodes read it.
//!
//! The mark is a condition whose message lists the assigned addresses. If the status has other addresses, another
//! controller wrote them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{EndpointSlice, Service, condition};

/// The `loadBalancerClass` that selects the built-in controller even if another one is active.
pub const CLASS: &str = "skiff.io/servicelb";
pub const POOL_ANNOTATION: &str = "skiff.io/address-pool";
/// Requested addresses, separated by commas: `spec.loadBalancerIP` has room for one family.
pub const IPS_ANNOTATION: &str = "skiff.io/load-balancer-ips";
/// The pool of Services that name none.
pub const DEFAULT_POOL: &str = "default";
/// In place of a pool's name: use node addresses.
pub const NODES_POOL: &str = "nodes";

pub const CONDITION: &str = "skiff.io/LoadBalancer";
/// Reason of the condition: the addresses are those of nodes.
pub const NODE_ADDRESSES: &str = "NodeAddresses";
/// Reason of the condition: the addresses are from a pool, and nodes announce them.
pub const ADDRESS_POOL: &str = "AddressPool";
/// Reason of the condition: another controller changed the addresses, and the Service is left to it.
pub const OTHER_CONTROLLER: &str = "OtherController";
/// Nodes with this label receive no load balancer traffic.
pub const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Names the Service of an EndpointSlice.
pub const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// A second condition, which is present only while something is wrong with the Service's address from a pool.
pub const PROBLEM_CONDITION: &str = "skiff.io/AddressProblem";
/// Reason of that condition: a machine outside the cluster answers for the address.
pub const ADDRESS_IN_USE: &str = "AddressInUse";
/// Reason of that condition: no Ready node can hold the address.
pub const ADDRESS_NOT_HELD: &str = "AddressNotHeld";
/// Reason of that condition: the leading server has no pool with the address.
pub const POOL_MISSING: &str = "PoolMissing";
/// A node lists its [`Obstacles`] here, as JSON.
pub const OBSTACLES_ANNOTATION: &str = "skiff.io/address-obstacles";

pub type Obstacles = BTreeMap<IpAddr, Obstacle>;

/// What is wrong with a floating address, as one machine sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// The machine with this hardware address uses the address.
    InUse(String),
    OwnAddress,
    EndOfNetwork,
    NoInterface,
    /// The machine cannot send heartbeats or change its addresses.
    Failure,
}

impl Obstacle {
    pub fn explanation(&self) -> &'static str {
        match self {
            Self::InUse(_) => "another machine uses it; the event AddressInUse has that machine's hardware address",
            Self::OwnAddress => "it is one of the machine's own addresses; choose an unused one",
            Self::EndOfNetwork => "it is the first or last address of its network; choose another one",
            Self::NoInterface => "no connected Ethernet interface is in its network; `ip address` lists the networks",
            Self::Failure => "the machine cannot announce addresses; its log says why",
        }
    }
}

/// The message of an [`ADDRESS_IN_USE`]. Nodes report `mac`, so its length is limited here.
pub fn in_use_message(ip: IpAddr, mac: &str) -> String {
    format!("Another machine uses the address {ip}. It has the hardware address {mac:.17}")
}

/// The reason that the condition has, or is about to get. `None` if the Service is not marked.
pub fn state(service: &Service) -> Option<&str> {
    let mark = condition(&service.status.conditions, CONDITION)?;
    let is_intact = match mark.is_true() {
        true => mark.message == message(&addresses(service)),
        false => service.status.load_balancer.ingress.is_empty(),
    };
    Some(if is_intact { &mark.reason } else { OTHER_CONTROLLER })
}

/// Message of the condition of a Service with these addresses.
pub fn message(ips: &[IpAddr]) -> String {
    ips.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The load balancer addresses in the status.
pub fn addresses(service: &Service) -> Vec<IpAddr> {
    service.status.load_balancer.ingress.iter().filter_map(|ingress| ingress.ip.parse().ok()).collect()
}

/// The nodes of the ready endpoints.
pub fn ready_nodes(slice: &EndpointSlice) -> impl Iterator<Item = &str> {
    let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.ready.unwrap_or(true));
    ready.filter_map(|endpoint| endpoint.node_name.as_deref())
}
