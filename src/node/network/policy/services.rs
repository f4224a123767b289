//! What egress policies allow of the services that a node runs itself: DNS, the ingress and the relay to the API. Pure.
//!
//! A policy cannot name the ports on which the DNS server and the relay really listen. So these are judged here, as
//! what they stand for: k3s's CoreDNS, and the endpoints of the Service `kubernetes`. The ingress also counts as k3s's
//! Traefik. All other traffic to the node is judged by its address and port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use super::model::{self, Allowed, Direction, Held, Model, Ports, Protocol};
use super::system_pod::SystemPod;
use crate::dns;
use skiff_client::{ObjectView, Snapshot, quarantine};
use skiff_object::ObjectRef;
use skiff_object::view::{IntOrPercent, IpBlock, NetworkPolicy, Node, Pod, PolicyPort, PolicyRule, Service, servicelb};

/// The namespace and the name of the Service of the API.
pub const API_SERVICE: (&str, &str) = ("default", "kubernetes");
const PROXY_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// CoreDNS's pod gives these names to port 53.
const DNS_PORTS: [(Protocol, &str); 2] = [(Protocol::Udp, "dns"), (Protocol::Tcp, "dns-tcp")];
/// The usual ports of the ingress, each with the number and the name that it has in Traefik's pod.
pub(crate) const TRAEFIK_PORTS: [(u16, u16, &str); 2] = [(80, 8000, "web"), (443, 8443, "websecure")];

/// The built-in DNS server.
#[derive(Clone, Debug, Default)]
pub struct Dns {
    /// The list is empty if the server is disabled.
    pub ips: Vec<IpAddr>,
    pub cluster_cidrs: Vec<IpNet>,
}

/// The services of this node, as they are now.
pub(super) struct Services<'a> {
    /// Contains Nodes, Services and EndpointSlices.
    pub own: &'a Snapshot,
    /// Contains policies and namespaces.
    pub cluster: &'a Snapshot,
    pub dns: &'a Dns,
    pub ingress_ports: &'a BTreeSet<u16>,
    pub ingress_proxy_name: &'a str,
    pub relay_port: Option<u16>,
}

/// A port of this node, with the verdicts that come before the rules of the pods' policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Listener {
    /// Without an address, the verdicts hold for every address of the node.
    pub ip: Option<IpAddr>,
    pub protocol: Protocol,
    pub port: u16,
    pub allowed: BTreeSet<IpAddr>,
    pub refused: BTreeSet<IpAddr>,
}

/// What the policies of a pod keep it from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Blocked {
    pub dns: bool,
    /// The policies keep the pod from at least one of the servers.
    pub api: bool,
}

/// Egress policies, by the names that they have in the model.
pub(super) type Policies = BTreeMap<String, ObjectView<NetworkPolicy>>;

/// `cluster` contains policies, namespaces and the EndpointSlices of the API.
pub fn blocked(cluster: &Snapshot, dns: &Dns, pod: &ObjectView<Pod>) -> Blocked {
    let policies = model::selecting(cluster, pod.namespace(), &pod.meta().labels, Direction::Egress);
    if policies.is_empty() || !model::has_own_network(pod) {
        return Blocked::default();
    }

    let coredns = SystemPod::coredns(cluster);
    let resolves_at = |ip: &IpAddr| policies.iter().any(|policy| dns.is_allowed(&coredns, policy, *ip, DNS_PORTS[0]));
    let reaches = |server: &(IpAddr, u16)| policies.iter().any(|policy| allows_server(policy, *server));
    Blocked {
        dns: !dns.ips.is_empty() && !dns.ips.iter().any(resolves_at),
        api: !api_servers(cluster).iter().all(reaches),
    }
}

/// The egress policies of the pods in `model`, and of `held`.
pub(super) fn policies(cluster: &Snapshot, model: &Model, held: &[Held]) -> Policies {
    let names = model.policies.keys().filter(|(direction, _)| *direction == Direction::Egress);
    let current = names.filter_map(|(_, full_name)| {
        let (namespace, name) = full_name.split_once('/')?;
        Some((full_name.clone(), cluster.find(namespace, name)?))
    });
    let held = held.iter().filter(|it| it.direction == Direction::Egress).flat_map(|it| it.policies.iter().cloned());

    // A policy that has to be skipped allows nothing.
    let mut policies: Policies = current.chain(held).collect();
    policies.retain(|_, policy| quarantine::enter("network policies", policy.object()).is_some());
    policies
}

/// Whether the ingress serves the addresses of this Service, as it does for a Gateway with addresses of its own.
pub(super) fn is_of_ingress(service: &ObjectRef, proxy_name: &str) -> bool {
    service.meta().label(PROXY_LABEL) == Some(proxy_name)
}

impl Dns {
    fn is_allowed(
        &self,
        coredns: &SystemPod,
        policy: &ObjectView<NetworkPolicy>,
        ip: IpAddr,
        (protocol, port_name): (Protocol, &str),
    ) -> bool {
        policy.spec.egress.iter().any(|rule| {
            let is_peer = rule.peers.is_empty()
                || coredns.is_among(policy.namespace(), &rule.peers)
                || ip_blocks(rule).any(|block| self.is_in(block, ip));
            is_peer && covers(rule, protocol, dns::PORT, Some(port_name))
        })
    }

    /// In k3s, a rule reaches DNS through the range of pods. A block that has the server's own address decides by that.
    fn is_in(&self, block: &IpBlock, ip: IpAddr) -> bool {
        let Ok(cidr) = block.cidr.parse::<IpNet>() else { return false };
        if cidr.contains(&ip) {
            return contains(block, ip);
        }
        let mut of_family = self.cluster_cidrs.iter().filter(|pods| pods.addr().is_ipv4() == ip.is_ipv4());
        of_family.any(|pods| cidr.contains(pods) && contains(block, pods.network()))
    }
}

impl Services<'_> {
    /// Returns no listeners if no pod of `model` is isolated for egress.
    pub fn listeners(&self, model: &Model, policies: &Policies) -> Vec<Listener> {
        if model.pods.iter().all(|pod| pod.direction != Direction::Egress) {
            return Vec::new();
        }
        let mut listeners = Vec::new();

        let coredns = SystemPod::coredns(self.cluster);
        for ip in self.dns.ips.iter().copied() {
            for port @ (protocol, _) in DNS_PORTS {
                let (allowed, refused) = clients(model, policies, |it| self.dns.is_allowed(&coredns, it, ip, port));
                listeners.push(Listener { ip: Some(ip), protocol, port: dns::LISTEN_PORT, allowed, refused });
            }
        }

        if let Some(port) = self.relay_port {
            let servers = api_servers(self.own);
            let (allowed, mut refused) =
                clients(model, policies, |policy| servers.iter().any(|server| allows_server(policy, *server)));
            // On a server, the port is the API's own, which a rule may also allow by another address of the node.
            if servers.iter().any(|(_, of_api)| *of_api == port) {
                refused.clear();
            }
            listeners.push(Listener { ip: None, protocol: Protocol::Tcp, port, allowed, refused });
        }

        let traefik = SystemPod::traefik(self.cluster);
        for port in self.ingress_ports.iter().copied() {
            // Nobody is refused here: a rule may also allow the ingress by the node's address.
            let (allowed, _) = clients(model, policies, |policy| allows_ingress(&traefik, policy, port));
            listeners.push(Listener { ip: None, protocol: Protocol::Tcp, port, allowed, refused: BTreeSet::new() });
        }
        listeners
    }

    /// A host name of an Ingress leads to any node, so a policy that allows the ingress has to allow all of them.
    pub fn allow_remote_ingress(&self, model: &mut Model, policies: &Policies) {
        let traefik = SystemPod::traefik(self.cluster);
        let mut addresses = None;
        for (name, policy) in policies {
            let mut named = BTreeSet::new();
            for port in self.ingress_ports.iter().filter(|port| allows_ingress(&traefik, policy, **port)) {
                let addresses = addresses.get_or_insert_with(|| self.ingress_addresses());
                named.extend(addresses.iter().map(|ip| (*ip, Protocol::Tcp, *port)));
            }

            if let Some(rules) = model.policies.get_mut(&(Direction::Egress, name.clone()))
                && !named.is_empty()
            {
                rules.push(Allowed { peers: None, ports: Some(Ports { named, ..Ports::default() }) });
            }
        }
    }

    fn ingress_addresses(&self) -> Vec<IpAddr> {
        let mut addresses = Vec::new();
        for node in self.own.list::<Node>("") {
            addresses.extend(node.status.addresses.iter().filter_map(|it| it.address.parse::<IpAddr>().ok()));
        }
        for service in self.own.list::<Service>("") {
            if is_of_ingress(service.object(), self.ingress_proxy_name) {
                addresses.extend(servicelb::addresses(&service));
            }
        }
        addresses
    }
}

/// The addresses of the pods that are isolated for egress: those with a policy that `allows`, and the others.
fn clients(
    model: &Model,
    policies: &Policies,
    allows: impl Fn(&ObjectView<NetworkPolicy>) -> bool,
) -> (BTreeSet<IpAddr>, BTreeSet<IpAddr>) {
    let allowing: BTreeSet<&String> = policies.iter().filter(|(_, it)| allows(it)).map(|(name, _)| name).collect();

    // Of two pods with one address the last counts, as in the ruleset.
    let mut verdicts = BTreeMap::new();
    for pod in model.pods.iter().filter(|pod| pod.direction == Direction::Egress) {
        let is_allowed = pod.policies.iter().any(|name| allowing.contains(name));
        verdicts.extend(pod.ips.iter().map(|ip| (*ip, is_allowed)));
    }
    verdicts.keys().copied().partition(|ip| verdicts[ip])
}

fn allows_ingress(traefik: &SystemPod, policy: &ObjectView<NetworkPolicy>, port: u16) -> bool {
    let in_pod = TRAEFIK_PORTS.iter().find(|(usual, ..)| *usual == port);
    policy.spec.egress.iter().filter(|rule| traefik.is_among(policy.namespace(), &rule.peers)).any(|rule| {
        covers(rule, Protocol::Tcp, port, None)
            || in_pod.is_some_and(|(_, number, name)| covers(rule, Protocol::Tcp, *number, Some(name)))
    })
}

fn allows_server(policy: &ObjectView<NetworkPolicy>, (ip, port): (IpAddr, u16)) -> bool {
    policy.spec.egress.iter().any(|rule| {
        let is_peer = rule.peers.is_empty() || ip_blocks(rule).any(|block| contains(block, ip));
        is_peer && covers(rule, Protocol::Tcp, port, None)
    })
}

fn api_servers(snap: &Snapshot) -> Vec<(IpAddr, u16)> {
    let mut servers = Vec::new();
    for slice in snap.slices_of_service(API_SERVICE.0, API_SERVICE.1) {
        let Some(port) = slice.ports.iter().find_map(|port| port.port) else { continue };
        let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        servers.extend(addresses.filter_map(|address| Some((address.parse::<IpAddr>().ok()?, port))));
    }
    servers
}

fn ip_blocks(rule: &PolicyRule) -> impl Iterator<Item = &IpBlock> {
    rule.peers.iter().filter_map(|peer| peer.ip_block.as_ref())
}

fn contains(block: &IpBlock, ip: IpAddr) -> bool {
    let has_ip = |cidr: &String| cidr.parse::<IpNet>().is_ok_and(|cidr| cidr.contains(&ip));
    has_ip(&block.cidr) && !block.except.iter().any(has_ip)
}

/// Whether the ports of a rule include one with this number and name.
fn covers(rule: &PolicyRule, protocol: Protocol, number: u16, name: Option<&str>) -> bool {
    let is_meant = |port: &PolicyPort| match &port.port {
        None => true,
        Some(IntOrPercent::Int(first)) => {
            u16::try_from(*first).is_ok_and(|first| (first..=port.end_port.unwrap_or(first)).contains(&number))
        }
        Some(IntOrPercent::Text(wanted)) => name == Some(wanted.as_str()),
    };
    rule.ports.is_empty()
        || rule.ports.iter().any(|port| Protocol::parse(&port.protocol) == Some(protocol) && is_meant(port))
}

#[cfg(test)]
#[path = "services_tests.rs"]
mod tests;
