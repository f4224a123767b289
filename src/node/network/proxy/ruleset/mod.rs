//! Services as nftables chains and map elements, and the transaction that leads from one ruleset to the next.
//!
//! One verdict map lookup finds a packet's Service, regardless of the number of Services. The Service's chain then
//! picks an endpoint. Chains are named after their Service, so that `nft list table` is readable.

mod base;
mod expr;
mod localhost;
mod rule;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use nftables::expr::Expression;
use nftables::schema::SetType;

use self::rule::Rule;
use super::model::{Endpoint, HostPort, Model, Node, Protocol, ServicePort};
use crate::nft::expr::{address, concat, goto_verdict, network, number, text};
use crate::nft::{Family, Rules, Table, Transaction};

/// The set of all pods' addresses.
const CLUSTER: &str = "cluster";
/// The set of endpoints, each as source and destination: a packet from an endpoint to itself must be masqueraded.
const HAIRPINS: &str = "hairpins";
/// The set of addresses on which node ports are open, if they are the node's.
const NODE_PORT_ADDRESSES: &str = "node-port-addresses";
/// The set of addresses from pools. The node may hold them, but their ports are not its own.
const POOL_ADDRESSES: &str = "pool-addresses";
/// The set of cluster IPs from other ServiceCIDRs than the first. Packets to their other ports must not leave the node.
const ADDED_CLUSTER_IPS: &str = "added-cluster-ips";
/// The chain that refuses connections.
const REFUSE: &str = "refuse";
/// The chain that drops traffic without local endpoints.
const DISCARD: &str = "discard";
/// The DNAT chain.
const SERVICES: &str = "services";
/// Maximum clients in an endpoint's session affinity set.
const CLIENTS_MAX: u32 = 65_536;
/// How much of `namespace/name` a host port's chain has. The kernel refuses a transaction with a name of 256 bytes.
const POD_CHARS_MAX: usize = 190;

/// The desired ruleset for one IP family.
#[derive(Clone, Debug)]
pub struct Ruleset {
    node: Arc<Node>,
    /// By `namespace/name`. A copy of the ruleset shares them, so that unchanged ones need no comparison.
    services: BTreeMap<Arc<str>, Arc<ServiceRules>>,
    host_ports: ServiceRules,
    node_port_networks: BTreeSet<IpNet>,
    pool_addresses: BTreeSet<IpAddr>,
}

/// The rules of one Service, or of all host ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ServiceRules {
    chains: BTreeMap<String, Vec<Rule>>,
    /// The chain for packets to a port, by map.
    ports: BTreeMap<(PortMap, Port), String>,
    hairpins: BTreeSet<IpAddr>,
    cluster_ip: Option<IpAddr>,
    /// The session affinity sets, with their timeout in seconds.
    affinity: BTreeMap<String, u32>,
}

/// The rules of many Services together. Chains and sets have one Service; ports and hairpins can have several.
#[derive(Default)]
struct MergedRules<'a> {
    chains: BTreeMap<&'a str, &'a [Rule]>,
    ports: BTreeMap<(PortMap, Port), &'a str>,
    hairpins: BTreeSet<IpAddr>,
    node_port_networks: BTreeSet<IpNet>,
    pool_addresses: BTreeSet<IpAddr>,
    added_cluster_ips: BTreeSet<IpAddr>,
    affinity: BTreeMap<&'a str, u32>,
}

/// A destination port. Without an IP it applies to all node addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    ip: Option<IpAddr>,
    protocol: Protocol,
    port: u16,
}

/// Maps from ports to chains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PortMap {
    ServiceIps,
    NodePorts,
    HostPorts,
    HostIpPorts,
    /// Ports of load balancers that use the addresses of this node.
    LoadBalancerPorts,
    /// Load balancer IPs with source ranges.
    RestrictedIps,
    UnservedIps,
    UnservedNodePorts,
}

impl PortMap {
    const ALL: [Self; 8] = [
        Self::ServiceIps,
        Self::NodePorts,
        Self::HostPorts,
        Self::HostIpPorts,
        Self::LoadBalancerPorts,
        Self::RestrictedIps,
        Self::UnservedIps,
        Self::UnservedNodePorts,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::ServiceIps => "service-ips",
            Self::NodePorts => "node-ports",
            Self::HostPorts => "host-ports",
            Self::HostIpPorts => "host-ip-ports",
            Self::LoadBalancerPorts => "load-balancer-ports",
            Self::RestrictedIps => "restricted-ips",
            Self::UnservedIps => "unserved-ips",
            Self::UnservedNodePorts => "unserved-node-ports",
        }
    }

    fn has_addresses(self) -> bool {
        !matches!(self, Self::NodePorts | Self::HostPorts | Self::LoadBalancerPorts | Self::UnservedNodePorts)
    }

    fn key_types(self, family: Family) -> &'static [SetType] {
        const V4: &[SetType] = &[SetType::Ipv4Addr, SetType::InetProto, SetType::InetService];
        const V6: &[SetType] = &[SetType::Ipv6Addr, SetType::InetProto, SetType::InetService];
        let key = if family == Family::V4 { V4 } else { V6 };
        if self.has_addresses() { key } else { &key[1..] }
    }
}

fn pair_types(family: Family) -> &'static [SetType] {
    match family {
        Family::V4 => &[SetType::Ipv4Addr, SetType::Ipv4Addr],
        Family::V6 => &[SetType::Ipv6Addr, SetType::Ipv6Addr],
    }
}

fn address_types(family: Family) -> &'static [SetType] {
    &pair_types(family)[1..]
}

/// The table of `node` in the kernel.
pub fn table(node: &Node) -> Table<Ruleset> {
    Table::new(node.family().of_tables(), &node.table, SERVICES)
}

/// Builds the ruleset for `model`.
pub fn ruleset(node: &Arc<Node>, model: &Model) -> Ruleset {
    let mut services = BTreeMap::<Arc<str>, Arc<ServiceRules>>::new();
    for port in &model.services {
        Arc::make_mut(services.entry(port.service.as_str().into()).or_default()).add_service(port);
    }
    let mut ruleset = Ruleset {
        node: node.clone(),
        services,
        host_ports: ServiceRules::default(),
        node_port_networks: BTreeSet::new(),
        pool_addresses: BTreeSet::new(),
    };
    ruleset.update(model, &[]);
    ruleset
}

impl Ruleset {
    /// Takes from `model` these Services, and all that belongs to no Service.
    pub(super) fn update(&mut self, model: &Model, services: &[String]) {
        for name in services {
            let mut rules = ServiceRules::default();
            let ports = &model.services[model.ports_of(name)];
            ports.iter().for_each(|port| rules.add_service(port));
            if ports.is_empty() {
                self.services.remove(name.as_str());
            } else {
                self.services.insert(name.as_str().into(), Arc::new(rules));
            }
        }

        self.host_ports = ServiceRules::default();
        model.host_ports.iter().for_each(|port| self.host_ports.add_host_port(port));
        self.pool_addresses = model.pool_addresses.values().flatten().copied().collect();
        self.node_port_networks = match model.node_port_networks.as_slice() {
            [] => [IpNet::new_assert(self.node.service_cidr.addr(), 0).trunc()].into(),
            networks => networks.iter().copied().collect(),
        };
    }

    /// The rules of each Service in order, and whether `other` shares them.
    fn parts<'a>(&'a self, other: Option<&Self>) -> Vec<(&'a ServiceRules, bool)> {
        let mut others = other.into_iter().flat_map(|other| &other.services).peekable();
        let mut parts = vec![(&self.host_ports, false)];
        for (name, rules) in &self.services {
            while others.next_if(|(other, _)| *other < name).is_some() {}
            parts.push((&**rules, others.peek().is_some_and(|(_, other)| Arc::ptr_eq(rules, other))));
        }
        parts
    }

    /// Merges the `parts` that are not shared.
    fn merge<'a>(&self, parts: &[(&'a ServiceRules, bool)]) -> MergedRules<'a> {
        let mut merged = MergedRules {
            node_port_networks: self.node_port_networks.clone(),
            pool_addresses: self.pool_addresses.clone(),
            ..MergedRules::default()
        };
        for (rules, _) in parts.iter().filter(|(_, is_shared)| !is_shared) {
            merged.chains.extend(rules.chains.iter().map(|(name, rules)| (name.as_str(), rules.as_slice())));
            merged.ports.extend(rules.ports.iter().map(|(port, chain)| (*port, chain.as_str())));
            merged.hairpins.extend(&rules.hairpins);
            merged.added_cluster_ips.extend(rules.cluster_ip.filter(|ip| !self.node.service_cidr.contains(ip)));
            merged.affinity.extend(rules.affinity.iter().map(|(name, secs)| (name.as_str(), *secs)));
        }
        merged
    }
}

impl<'a> MergedRules<'a> {
    /// Adds what unchanged Services contribute to these ports and hairpins. Of several with one port, the last has it.
    fn add_shared(
        &mut self,
        parts: &[(&'a ServiceRules, bool)],
        ports: &BTreeSet<(PortMap, Port)>,
        hairpins: &BTreeSet<IpAddr>,
    ) {
        for (rules, _) in parts {
            let contested = rules.ports.iter().filter(|(port, _)| ports.contains(port));
            self.ports.extend(contested.map(|(port, chain)| (*port, chain.as_str())));
            self.hairpins.extend(rules.hairpins.intersection(hairpins));
        }
    }
}

impl ServiceRules {
    fn add_service(&mut self, service: &ServicePort) {
        let ServicePort { protocol, port, load_balancer, endpoints, .. } = service;
        let name = format!("{}/{protocol}/{port}", service.service);
        let at = |ip: &IpAddr| Port { ip: Some(*ip), protocol: *protocol, port: *port };
        let (cluster, local) = (format!("svc/{name}"), format!("local/{name}"));
        let is_public =
            service.node_port.is_some() || !service.external_ips.is_empty() || !load_balancer.ips.is_empty();

        self.cluster_ip = service.cluster_ips.first().copied();

        // Everything is refused while there are no endpoints at all.
        let is_served = !endpoints.cluster.is_empty();
        if is_served && (is_public || !service.internal_local) {
            // These may be on other nodes, which cannot route replies to external clients.
            self.add_endpoints(service, &name, &cluster, &endpoints.cluster, vec![Rule::MasqueradeOutsiders]);
        }
        if !endpoints.local.is_empty() && (service.internal_local || (is_public && service.external_local)) {
            self.add_endpoints(service, &name, &local, &endpoints.local, Vec::new());
        }
        let (map, chain) = match service.internal_local {
            _ if !is_served => (PortMap::UnservedIps, REFUSE),
            false => (PortMap::ServiceIps, cluster.as_str()),
            true if endpoints.local.is_empty() => (PortMap::UnservedIps, DISCARD),
            true => (PortMap::ServiceIps, local.as_str()),
        };
        for ip in &service.cluster_ips {
            self.map(map, at(ip), chain);
        }

        let external = format!("ext/{name}");
        let (ip_map, node_port_map, chain) = if is_served {
            (PortMap::ServiceIps, PortMap::NodePorts, external.as_str())
        } else {
            (PortMap::UnservedIps, PortMap::UnservedNodePorts, REFUSE)
        };
        for ip in service.external_ips.iter().chain(&load_balancer.ips) {
            self.map(ip_map, at(ip), chain);
        }
        if let Some(port) = service.node_port {
            self.map(node_port_map, Port { ip: None, protocol: *protocol, port }, chain);
        }
        if is_served && load_balancer.is_on_node {
            let mut rules = vec![Rule::Jump(localhost::CHAIN)];
            if !load_balancer.sources.is_empty() {
                rules.push(Rule::DropUnlessFrom(load_balancer.sources.clone()));
            }
            rules.push(Rule::Goto(external.clone()));

            let chain = format!("node/{name}");
            self.map(PortMap::LoadBalancerPorts, Port { ip: None, protocol: *protocol, port: *port }, &chain);
            self.chains.insert(chain, rules);
        }
        if is_served && is_public {
            self.chains.insert(external, external_rules(service, cluster, local));
        }
        if !load_balancer.sources.is_empty() && !load_balancer.ips.is_empty() {
            let chain = format!("from/{name}");
            for ip in &load_balancer.ips {
                self.map(PortMap::RestrictedIps, at(ip), &chain);
            }
            self.chains.insert(chain, vec![Rule::DropUnlessFrom(load_balancer.sources.clone())]);
        }
    }

    /// A chain that sends its packets to one of `endpoints`, after `rules`.
    fn add_endpoints(
        &mut self,
        service: &ServicePort,
        name: &str,
        chain: &str,
        endpoints: &[Endpoint],
        mut rules: Vec<Rule>,
    ) {
        match service.affinity_secs {
            Some(secs) => rules.extend(self.sticky_rules(name, service.protocol, endpoints, secs)),
            None => rules.push(Rule::SendToOneOf(service.protocol, endpoints.to_vec())),
        }
        self.hairpins.extend(endpoints.iter().map(|endpoint| endpoint.ip));
        self.chains.insert(chain.to_owned(), rules);
    }

    /// Session affinity rules, shared by all chains of a Service: reuse a client's last endpoint and record the chosen
    /// one.
    fn sticky_rules(&mut self, name: &str, protocol: Protocol, endpoints: &[Endpoint], secs: u32) -> Vec<Rule> {
        let mut rules = Vec::new();
        let mut chains = Vec::new();
        for endpoint in endpoints {
            let at = format!("{}_{}", plain(endpoint.ip), endpoint.port);
            let (chain, set) = (format!("to/{name}/{at}"), format!("clients/{name}/{at}"));
            self.affinity.insert(set.clone(), secs);
            let remember = Rule::Remember { set: set.clone() };
            self.chains.insert(chain.clone(), vec![remember, Rule::SendToOneOf(protocol, vec![*endpoint])]);
            rules.push(Rule::GotoIfIn { set, chain: chain.clone() });
            chains.push(chain);
        }
        rules.push(Rule::GotoOneOf(chains));
        rules
    }

    fn add_host_port(&mut self, host: &HostPort) {
        let HostPort { protocol, port, host_ip: ip, .. } = *host;
        let at = ip.map_or_else(|| "any".to_owned(), plain);
        // The port and the address make the name unique.
        let chain = format!("host/{:.POD_CHARS_MAX$}/{protocol}/{port}_{at}", host.pod);
        let map = if ip.is_some() { PortMap::HostIpPorts } else { PortMap::HostPorts };
        self.map(map, Port { ip, protocol, port }, &chain);
        self.hairpins.insert(host.to.ip);
        self.chains.insert(chain, vec![Rule::SendToOneOf(protocol, vec![host.to])]);
    }

    fn map(&mut self, map: PortMap, port: Port, chain: &str) {
        self.ports.insert((map, port), chain.to_owned());
    }
}

/// Formats an address for an nftables name, which cannot contain colons.
fn plain(ip: IpAddr) -> String {
    ip.to_string().replace(':', "_")
}

/// The rules for node ports, external IPs and load balancer IPs.
fn external_rules(service: &ServicePort, cluster: String, local: String) -> Vec<Rule> {
    if !service.external_local {
        return vec![Rule::Masquerade, Rule::Goto(cluster)];
    }
    let last = if service.endpoints.local.is_empty() { Rule::Drop } else { Rule::Goto(local) };
    // Traffic from pods and from the node is internal, so the policy does not apply.
    vec![Rule::GotoFromPods(cluster.clone()), Rule::GotoFromNode(cluster), last]
}

impl Port {
    fn key(self) -> Expression<'static> {
        let protocol_and_port = [text(self.protocol.name()), number(self.port)];
        concat(self.ip.map(address).into_iter().chain(protocol_and_port).collect())
    }
}

impl Rules for Ruleset {
    fn replacement(&self) -> Transaction<'_> {
        let family = self.node.family();
        let mut transaction = Transaction::new(family.of_tables(), &self.node.table);
        base::write(&self.node, &mut transaction);
        write_difference(family, &MergedRules::default(), &self.merge(&self.parts(None)), &mut transaction);
        transaction
    }

    fn dynamic_sets(&self) -> Vec<&str> {
        self.services.values().flat_map(|rules| rules.affinity.keys()).map(String::as_str).collect()
    }

    fn difference<'a>(&'a self, old: &'a Self) -> Transaction<'a> {
        let family = self.node.family();
        let mut transaction = Transaction::new(family.of_tables(), &self.node.table);

        let old_parts = old.parts(Some(self));
        let new_parts = self.parts(Some(old));
        let mut before = old.merge(&old_parts);
        let mut after = self.merge(&new_parts);
        let ports = before.ports.keys().chain(after.ports.keys()).copied().collect();
        let hairpins = before.hairpins.symmetric_difference(&after.hairpins).copied().collect();
        before.add_shared(&old_parts, &ports, &hairpins);
        after.add_shared(&new_parts, &ports, &hairpins);

        write_difference(family, &before, &after, &mut transaction);
        transaction
    }
}

/// Order matters in the transaction: objects are added before their references and deleted after them.
fn write_difference<'a>(family: Family, old: &MergedRules<'a>, new: &MergedRules<'a>, to: &mut Transaction<'a>) {
    for (&set, secs) in new.affinity.iter().filter(|(set, secs)| old.affinity.get(*set) != Some(secs)) {
        to.add_memory(set, address_types(family), *secs, CLIENTS_MAX);
    }
    for chain in new.chains.keys().copied().filter(|chain| !old.chains.contains_key(*chain)) {
        to.add_chain(chain);
    }
    for (&chain, &rules) in new.chains.iter().filter(|(chain, rules)| old.chains.get(*chain) != Some(rules)) {
        if old.chains.contains_key(chain) {
            to.flush_chain(chain);
        }
        for rule in rules {
            to.add_rule(chain, rule.statements(family));
        }
    }
    let pair = |ip: &IpAddr| concat(vec![address(*ip), address(*ip)]);
    to.delete_elements(HAIRPINS, old.hairpins.difference(&new.hairpins).map(pair).collect());
    to.add_elements(HAIRPINS, new.hairpins.difference(&old.hairpins).map(pair).collect());
    let [before, after] = [old, new].map(|ruleset| &ruleset.node_port_networks);
    to.delete_elements(NODE_PORT_ADDRESSES, before.difference(after).copied().map(network).collect());
    to.add_elements(NODE_PORT_ADDRESSES, after.difference(before).copied().map(network).collect());
    let [before, after] = [old, new].map(|ruleset| &ruleset.pool_addresses);
    to.delete_elements(POOL_ADDRESSES, before.difference(after).copied().map(address).collect());
    to.add_elements(POOL_ADDRESSES, after.difference(before).copied().map(address).collect());
    let [before, after] = [old, new].map(|ruleset| &ruleset.added_cluster_ips);
    to.delete_elements(ADDED_CLUSTER_IPS, before.difference(after).copied().map(address).collect());
    to.add_elements(ADDED_CLUSTER_IPS, after.difference(before).copied().map(address).collect());
    for map in PortMap::ALL {
        let only_in = |one: &MergedRules<'a>, other: &MergedRules<'a>| -> Vec<(Port, &'a str)> {
            let ports = one.ports.iter().filter(|(port, chain)| port.0 == map && other.ports.get(port) != Some(chain));
            ports.map(|((_, port), chain)| (*port, *chain)).collect()
        };
        to.delete_elements(map.name(), only_in(old, new).into_iter().map(|(port, _)| port.key()).collect());
        let element = |(port, chain): (Port, &'a str)| Expression::List(vec![port.key(), goto_verdict(chain)]);
        to.add_elements(map.name(), only_in(new, old).into_iter().map(element).collect());
    }
    let gone = || old.chains.keys().copied().filter(|chain| !new.chains.contains_key(*chain));
    gone().for_each(|chain| to.flush_chain(chain));
    gone().for_each(|chain| to.delete_chain(chain));
    for set in old.affinity.keys().copied().filter(|set| !new.affinity.contains_key(*set)) {
        to.delete_set(set);
    }
}

#[cfg(test)]
mod tests;
