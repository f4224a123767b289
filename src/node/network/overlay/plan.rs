//! Computes the routes and tunnel entries of one node, and detects conflicts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use super::exposure::{self, is_public};
use super::peer::Peer;
use crate::netlink::Mac;
use crate::netlink::wireguard::Key;
use skiff_settings::Backend;

/// The node that the plan is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalNode {
    pub name: String,
    pub pod_cidrs: Vec<IpNet>,
    /// The first is the primary one and determines the underlay's family.
    pub endpoints: Vec<IpAddr>,
    pub backend: Backend,
    pub needs_private_addresses: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Next hops, by network. A WireGuard link needs none.
    pub routes: BTreeMap<IpNet, Option<IpAddr>>,
    /// Hardware addresses of next hops on a VXLAN link.
    pub neighbours: BTreeMap<IpAddr, Mac>,
    /// VXLAN forwarding entries.
    pub remotes: BTreeMap<Mac, IpAddr>,
    /// WireGuard peers by public key.
    pub tunnels: BTreeMap<Key, (IpAddr, BTreeSet<IpNet>)>,
    pub problems: Vec<Problem>,
}

/// A connectivity problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The reason of the Event.
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// Plans for `peers`, which come in order of their names; the node itself may be among them.
pub fn plan<'a>(own: &LocalNode, peers: impl IntoIterator<Item = &'a Peer>) -> Plan {
    let mut plan = Plan::default();
    let mut ranges: BTreeMap<IpNet, &str> = own.pod_cidrs.iter().map(|cidr| (*cidr, own.name.as_str())).collect();
    let mut machines: BTreeMap<IpAddr, &str> = own.endpoints.iter().map(|ip| (*ip, own.name.as_str())).collect();
    for peer in peers.into_iter().filter(|peer| peer.name != own.name) {
        if !peer.backend.is_empty() && peer.backend != own.backend.name() {
            plan.problems.push(other_backend(own, peer));
            continue;
        }
        if let Some((node, ip)) = own.exposure(peer) {
            plan.problems.push(public_address(node, ip));
            continue;
        }
        for ip in &peer.endpoints {
            if let Some(other) = machines.insert(*ip, &peer.name) {
                plan.problems.push(same_address(*ip, other, &peer.name));
            }
        }
        for cidr in &peer.pod_cidrs {
            match overlapping(&ranges, cidr) {
                Some(other) => plan.problems.push(same_range(cidr, other, &peer.name)),
                None => {
                    ranges.insert(*cidr, &peer.name);
                    plan.reach(own, peer, *cidr);
                }
            }
        }
    }
    plan
}

impl LocalNode {
    /// Returns the node, of this one and `peer`, whose public address keeps them apart, and that address.
    pub fn exposure<'a>(&'a self, peer: &'a Peer) -> Option<(&'a str, IpAddr)> {
        let main = *self.endpoints.first().filter(|_| self.needs_private_addresses)?;
        let ends = [(peer.name.as_str(), peer.endpoint(main.is_ipv4())?), (self.name.as_str(), main)];
        ends.into_iter().find(|(_, ip)| is_public(*ip))
    }
}

impl Plan {
    fn reach(&mut self, own: &LocalNode, peer: &Peer, cidr: IpNet) {
        let Some(main) = own.endpoints.first() else { return };
        let is_ipv4 = match own.backend {
            Backend::Vxlan | Backend::Wireguard => main.is_ipv4(),
            Backend::HostGw | Backend::None => cidr.addr().is_ipv4(),
        };
        let Some(machine) = peer.endpoint(is_ipv4) else {
            // A node that has just been registered has no address yet.
            if !peer.endpoints.is_empty() {
                self.problems.push(no_address(is_ipv4, &peer.name));
            }
            return;
        };
        match own.backend {
            Backend::Vxlan => {
                let Some(mac) = peer.mac else { return }; // not published yet
                self.remotes.insert(mac, machine);
                self.neighbours.insert(cidr.network(), mac);
                self.routes.insert(cidr, Some(cidr.network()));
            }
            Backend::Wireguard => {
                let Some(key) = peer.key else { return };
                self.tunnels.entry(key).or_insert((machine, BTreeSet::new())).1.insert(cidr);
                self.routes.insert(cidr, None);
            }
            Backend::HostGw => _ = self.routes.insert(cidr, Some(machine)),
            Backend::None => (),
        }
    }
}

/// The node whose range overlaps `cidr`. The ranges are disjoint, so only adjacent entries need checking.
fn overlapping<'a>(ranges: &BTreeMap<IpNet, &'a str>, cidr: &IpNet) -> Option<&'a str> {
    let neighbours = ranges.range::<IpNet, _>(..=cidr).next_back().into_iter();
    let mut neighbours = neighbours.chain(ranges.range::<IpNet, _>(cidr..).next());
    let found = neighbours.find(|(range, _)| range.contains(cidr) || cidr.contains(*range));
    found.map(|(_, name)| *name)
}

fn same_range(cidr: &IpNet, first: &str, second: &str) -> Problem {
    let message = format!(
        "nodes {first} and {second} share pod addresses of {cidr}, and pods of {second} cannot be reached: delete the \
         Node object of {second} and restart skiff there, so that it gets a range of its own"
    );
    Problem::new("PodCIDRConflict", message)
}

fn same_address(ip: IpAddr, first: &str, second: &str) -> Problem {
    let message = format!(
        "nodes {first} and {second} have the same address {ip}, and packets for one get to the other: give each machine \
         its own address, or name it with --node-ip"
    );
    Problem::new("NodeAddressConflict", message)
}

fn other_backend(own: &LocalNode, peer: &Peer) -> Problem {
    let (here, there, name) = (own.backend, &peer.backend, &peer.name);
    let message = format!(
        "node {name} uses the backend {there} and this one {here}, so that their pods cannot reach each other: start \
         all servers with the same --flannel-backend, then restart the agents"
    );
    Problem::new("PodNetworkBackendMismatch", message)
}

fn public_address(node: &str, ip: IpAddr) -> Problem {
    let message = format!(
        "node {node} has the public address {ip}, so its pods are not connected to those of other nodes: {}",
        exposure::REMEDY
    );
    Problem::new("PodNetworkUnencrypted", message)
}

fn no_address(is_ipv4: bool, name: &str) -> Problem {
    let family = if is_ipv4 { "IPv4" } else { "IPv6" };
    let message =
        format!("node {name} has no {family} address, which this one needs to reach its pods: add it to --node-ip");
    Problem::new("NodeAddressMissing", message)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
