//! NetworkPolicies as nftables chains, sets and maps.
//!
//! A verdict map selects the pod's chain, which jumps to the chain of each policy and drops what none allows. The
//! source's egress is checked first, then the destination's ingress. Pod addresses are in sets, so pod changes update
//! elements and no rules. Packets for the node itself pass the same egress check, after the verdicts of its own services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use nftables::expr::{Expression, MetaKey};
use nftables::schema::SetType;
use nftables::stmt::{NAT, NATFamily, Statement};
use nftables::types::{NfChainType, NfFamily, NfHook};
use sha2::{Digest, Sha256};

use super::ingress::SourceNat;
use super::model::{Allowed, Direction, IsolatedPod, Model, Peers, Ports, Protocol};
use super::services::Listener;
use crate::nft::expr::{
    address, concat, destination, destination_port, goto, goto_verdict, hop_limit, icmpv6_type, is, is_connection,
    jump, look_up, meta, named, network, number, range, set, source, text,
};
use crate::nft::{Family, Rules, Table, Transaction};
use skiff_base::hex::hex;

/// The base chain for forwarded packets.
const FORWARD: &str = "forward";
/// The base chain for packets to the node.
const INPUT: &str = "input";
/// The chain with the verdicts for the node's own services.
const NODE: &str = "node";
/// The chain for packets that passed the egress check.
const INGRESS: &str = "ingress";
/// Pairs of a pod's address with itself: a pod may always reach itself through a service.
const LOOPS: [&str; 2] = ["loops4", "loops6"];
const PODS: [[&str; 2]; 2] = [["ingress4", "ingress6"], ["egress4", "egress6"]];
const FILTER: i32 = 0;
/// Neighbour discovery is sent with this hop limit, which every router lowers.
const ON_LINK: u16 = 255;
pub(super) const LINK_LOCAL: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10);
/// The base chain for the connections of the built-in ingress. It exists only while it has rules.
const POSTROUTING: &str = "postrouting";
/// Before the masquerading of the service proxy.
const SOURCE_NAT: i32 = 99;
/// Leaves room for suffixes within the kernel's limit of 255 bytes.
const NAME_BYTES_MAX: usize = 200;

/// The desired content of the table.
#[derive(Clone, Debug)]
pub struct Ruleset {
    table: Arc<str>,
    bridge: Option<String>,
    content: Content,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Content {
    chains: BTreeMap<String, Vec<Rule>>,
    sets: BTreeMap<String, Set>,
    /// The chain of each isolated pod.
    pods: BTreeMap<(Direction, IpAddr), String>,
    source_nats: Vec<SourceNat>,
    node_rules: Vec<NodeRule>,
}

static EMPTY: Content = Content {
    chains: BTreeMap::new(),
    sets: BTreeMap::new(),
    pods: BTreeMap::new(),
    source_nats: Vec::new(),
    node_rules: Vec::new(),
};

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    Jump(String),
    Drop,
    Allow { direction: Direction, peers: PeerMatch, ports: PortMatch },
}

/// The verdict for a set of pods at a port of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeRule {
    family: Family,
    clients: String,
    ip: Option<IpAddr>,
    protocol: Protocol,
    port: u16,
    is_allowed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PeerMatch {
    All,
    Family(Family),
    In(Family, String),
    Blocks(Family, Vec<IpNet>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PortMatch {
    All,
    Protocol(Protocol),
    Numbers(Protocol, Vec<(u16, u16)>),
    /// The destination with its port.
    In(Family, String),
}

/// A set of addresses, or of addresses with ports.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Set {
    Ips(Family, BTreeSet<IpAddr>),
    Ports(Family, BTreeSet<(IpAddr, Protocol, u16)>),
}

/// The table of this name in the kernel.
pub fn table(name: &str) -> Table<Ruleset> {
    Table::new(NfFamily::INet, name, FORWARD)
}

/// Builds the ruleset of `model` for a node with this bridge and these services of its own.
pub(super) fn of_node(table: &Arc<str>, model: &Model, bridge: Option<&str>, listeners: &[Listener]) -> Ruleset {
    let mut content = Content { source_nats: model.source_nats.clone(), ..Content::default() };
    listeners.iter().for_each(|listener| content.guard(listener));
    for ((direction, policy), allowed) in &model.policies {
        let chain = policy_chain(*direction, policy);
        let rules = allowed.iter().enumerate();
        let rules = rules.flat_map(|(index, allowed)| content.allow(*direction, &format!("{chain}/{index}"), allowed));
        let rules = rules.collect();
        content.chains.insert(chain, rules);
    }
    for IsolatedPod { pod, ips, direction, policies } in &model.pods {
        let chain = short(format!("{}/pod/{pod}", name_of(*direction)));
        let mut rules: Vec<Rule> = policies.iter().map(|policy| Rule::Jump(policy_chain(*direction, policy))).collect();
        rules.push(Rule::Drop);
        content.chains.insert(chain.clone(), rules);
        content.pods.extend(ips.iter().map(|ip| ((*direction, *ip), chain.clone())));
    }
    Ruleset { table: table.clone(), bridge: bridge.map(str::to_owned), content }
}

fn name_of(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    }
}

fn policy_chain(direction: Direction, policy: &str) -> String {
    short(format!("{}/policy/{policy}", name_of(direction)))
}

/// Truncates a name that is too long, and keeps it unique.
fn short(name: String) -> String {
    if name.len() <= NAME_BYTES_MAX {
        return name;
    }
    let digest = Sha256::digest(name.as_bytes());
    format!("{}~{}", &name[..NAME_BYTES_MAX - 20], hex(&digest[..8]))
}

impl Content {
    fn guard(&mut self, listener: &Listener) {
        let Listener { ip, protocol, port, .. } = *listener;
        // A name cannot contain colons.
        let at = ip.map_or_else(|| "any".to_owned(), |ip| ip.to_string().replace(':', "_"));

        for family in Family::ALL.into_iter().filter(|family| ip.is_none_or(|ip| Family::of(ip) == *family)) {
            for (is_allowed, word, pods) in
                [(true, "allowed", &listener.allowed), (false, "refused", &listener.refused)]
            {
                let pods: BTreeSet<IpAddr> = pods.iter().copied().filter(|ip| Family::of(*ip) == family).collect();
                if !pods.is_empty() {
                    let clients = format!("{NODE}/{at}/{protocol}/{port}/{word}{}", digit(family));
                    self.sets.insert(clients.clone(), Set::Ips(family, pods));
                    self.node_rules.push(NodeRule { family, clients, ip, protocol, port, is_allowed });
                }
            }
        }
    }

    /// The rules for what one rule of a policy allows, one for each combination of peers and ports. Sets get names
    /// that begin with `name`.
    fn allow(&mut self, direction: Direction, name: &str, allowed: &Allowed) -> Vec<Rule> {
        let peers = allowed.peers.as_ref().map_or_else(|| vec![PeerMatch::All], |peers| self.peers(name, peers));
        let ports = allowed.ports.as_ref().map_or_else(|| vec![PortMatch::All], |ports| self.ports(name, ports));
        let rule = |peers: &PeerMatch, ports: &PortMatch| {
            let rule = Rule::Allow { direction, peers: peers.clone(), ports: ports.clone() };
            peers.is_compatible_with(ports).then_some(rule)
        };
        peers.iter().flat_map(|peers| ports.iter().filter_map(move |ports| rule(peers, ports))).collect()
    }

    fn peers(&mut self, name: &str, peers: &Peers) -> Vec<PeerMatch> {
        let mut matches = Vec::new();
        for family in Family::ALL {
            let pods: BTreeSet<IpAddr> = peers.pods.iter().copied().filter(|ip| Family::of(*ip) == family).collect();
            if !pods.is_empty() {
                let set = format!("{name}/pods{}", digit(family));
                self.sets.insert(set.clone(), Set::Ips(family, pods));
                matches.push(PeerMatch::In(family, set));
            }
            let is_alike = |block: &&IpNet| Family::of_network(block) == family;
            let blocks: Vec<IpNet> = peers.blocks.iter().filter(is_alike).copied().collect();
            match blocks.as_slice() {
                [] => (),
                [all] if all.prefix_len() == 0 => matches.push(PeerMatch::Family(family)),
                _ => matches.push(PeerMatch::Blocks(family, blocks)),
            }
        }
        matches
    }

    fn ports(&mut self, name: &str, ports: &Ports) -> Vec<PortMatch> {
        let mut matches = Vec::new();
        for (protocol, ranges) in &ports.numbers {
            matches.push(match ranges.as_slice() {
                [(0, u16::MAX)] => PortMatch::Protocol(*protocol),
                _ => PortMatch::Numbers(*protocol, ranges.clone()),
            });
        }
        for family in Family::ALL {
            let of_family = ports.named.iter().copied().filter(|(ip, ..)| Family::of(*ip) == family);
            let named: BTreeSet<(IpAddr, Protocol, u16)> = of_family.collect();
            if !named.is_empty() {
                let set = format!("{name}/ports{}", digit(family));
                self.sets.insert(set.clone(), Set::Ports(family, named));
                matches.push(PortMatch::In(family, set));
            }
        }
        matches
    }
}

fn digit(family: Family) -> char {
    if family == Family::V4 { '4' } else { '6' }
}

fn index(family: Family) -> usize {
    usize::from(family == Family::V6)
}

impl PeerMatch {
    /// Whether any packet can match both.
    fn is_compatible_with(&self, ports: &PortMatch) -> bool {
        match (self, ports) {
            (Self::Family(mine) | Self::In(mine, _) | Self::Blocks(mine, _), PortMatch::In(family, _)) => {
                mine == family
            }
            _ => true,
        }
    }

    fn statement(&self, direction: Direction) -> Option<Statement<'_>> {
        let side = |family| if direction == Direction::Ingress { source(family) } else { destination(family) };
        Some(match self {
            Self::All => return None,
            Self::Family(family) => {
                is(meta(MetaKey::Nfproto), text(if *family == Family::V4 { "ipv4" } else { "ipv6" }))
            }
            Self::In(family, name) => is(side(*family), named(name)),
            Self::Blocks(family, blocks) => is(side(*family), set(blocks.iter().map(|block| network(*block)))),
        })
    }
}

impl PortMatch {
    fn statements(&self) -> Vec<Statement<'_>> {
        match self {
            Self::All => Vec::new(),
            Self::Protocol(protocol) => vec![is(meta(MetaKey::L4proto), text(protocol.name()))],
            Self::Numbers(protocol, ranges) => {
                let port = |(first, last): &(u16, u16)| match first == last {
                    true => number(*first),
                    false => range(number(*first), number(*last)),
                };
                let ports = set(ranges.iter().map(port));
                vec![is(meta(MetaKey::L4proto), text(protocol.name())), is(destination_port(), ports)]
            }
            Self::In(family, name) => {
                let key = concat(vec![destination(*family), meta(MetaKey::L4proto), destination_port()]);
                vec![is(key, named(name))]
            }
        }
    }
}

impl Rule {
    fn statements(&self) -> Vec<Statement<'_>> {
        match self {
            Self::Jump(chain) => vec![jump(chain)],
            Self::Drop => vec![Statement::Drop(None)],
            Self::Allow { direction, peers, ports } => {
                let verdict = match direction {
                    Direction::Ingress => Statement::Accept(None),
                    Direction::Egress => goto(INGRESS),
                };
                peers.statement(*direction).into_iter().chain(ports.statements()).chain([verdict]).collect()
            }
        }
    }
}

impl NodeRule {
    fn statements(&self) -> Vec<Statement<'_>> {
        let mut statements = vec![is(source(self.family), named(&self.clients))];
        statements.extend(self.ip.map(|ip| is(destination(self.family), address(ip))));
        statements.push(is(meta(MetaKey::L4proto), text(self.protocol.name())));
        statements.push(is(destination_port(), number(self.port)));
        statements.push(if self.is_allowed { Statement::Accept(None) } else { Statement::Drop(None) });
        statements
    }
}

impl Set {
    fn types(&self) -> &'static [SetType] {
        const PORTS: [&[SetType]; 2] = [
            &[SetType::Ipv4Addr, SetType::InetProto, SetType::InetService],
            &[SetType::Ipv6Addr, SetType::InetProto, SetType::InetService],
        ];
        match self {
            Self::Ips(family, _) => &PORTS[index(*family)][..1],
            Self::Ports(family, _) => PORTS[index(*family)],
        }
    }

    /// The elements that `other` does not have.
    fn without(&self, other: Option<&Self>) -> Vec<Expression<'static>> {
        let port = |(ip, protocol, port): &(IpAddr, Protocol, u16)| {
            concat(vec![address(*ip), text(protocol.name()), number(*port)])
        };
        match (self, other) {
            (Self::Ips(_, mine), Some(Self::Ips(_, theirs))) => {
                mine.difference(theirs).map(|ip| address(*ip)).collect()
            }
            (Self::Ips(_, mine), _) => mine.iter().map(|ip| address(*ip)).collect(),
            (Self::Ports(_, mine), Some(Self::Ports(_, theirs))) => mine.difference(theirs).map(port).collect(),
            (Self::Ports(_, mine), _) => mine.iter().map(port).collect(),
        }
    }
}

impl Rules for Ruleset {
    fn replacement(&self) -> Transaction<'_> {
        let mut transaction = Transaction::new(NfFamily::INet, &self.table);
        write_base(self.bridge.as_deref(), &mut transaction);
        write_difference(&EMPTY, &self.content, &mut transaction);
        transaction
    }

    fn difference<'a>(&'a self, old: &'a Self) -> Transaction<'a> {
        let mut transaction = Transaction::new(NfFamily::INet, &self.table);
        write_difference(&old.content, &self.content, &mut transaction);
        transaction
    }
}

/// The table without any policy.
fn write_base<'a>(bridge: Option<&'a str>, to: &mut Transaction<'a>) {
    const PAIRS: [&[SetType]; 2] = [&[SetType::Ipv4Addr, SetType::Ipv4Addr], &[SetType::Ipv6Addr, SetType::Ipv6Addr]];
    to.replace_table();
    for family in Family::ALL {
        to.add_set(LOOPS[index(family)], PAIRS[index(family)]);
        for maps in PODS {
            to.add_verdict_map(maps[index(family)], &PAIRS[index(family)][1..]);
        }
    }
    to.add_chain(INGRESS);
    to.add_chain(NODE);
    let [ingress, egress] = PODS;
    for (chain, hook) in [(FORWARD, NfHook::Forward), (INPUT, NfHook::Input)] {
        to.add_base_chain(chain, NfChainType::Filter, hook, FILTER);
        to.add_rule(chain, vec![is_connection(&["established", "related"]), Statement::Accept(None)]);
        // IPv6 neighbour discovery on the bridge. A routed packet of these types could carry a pod's data anywhere.
        let discovery = set(["nd-neighbor-solicit", "nd-neighbor-advert"].map(text));
        to.add_rule(
            chain,
            vec![is(icmpv6_type(), discovery), is(hop_limit(), number(ON_LINK)), Statement::Accept(None)],
        );
    }

    // Every pod also has a link-local address, even in a cluster without IPv6. No map knows whose such an address is.
    if let Some(bridge) = bridge {
        for (chain, side) in
            [(INPUT, source(Family::V6)), (FORWARD, source(Family::V6)), (FORWARD, destination(Family::V6))]
        {
            let is_from_pod = is(meta(MetaKey::Iifname), text(bridge));
            to.add_rule(chain, vec![is_from_pod, is(side, network(LINK_LOCAL)), Statement::Drop(None)]);
        }
    }

    to.add_rule(INPUT, vec![jump(NODE)]);
    for family in Family::ALL {
        to.add_rule(INPUT, vec![look_up(source(family), egress[index(family)])]);
    }

    for family in Family::ALL {
        let pair = concat(vec![source(family), destination(family)]);
        to.add_rule(FORWARD, vec![is(pair, named(LOOPS[index(family)])), Statement::Accept(None)]);
    }
    for family in Family::ALL {
        to.add_rule(FORWARD, vec![look_up(source(family), egress[index(family)])]);
    }
    to.add_rule(FORWARD, vec![goto(INGRESS)]);
    for family in Family::ALL {
        to.add_rule(INGRESS, vec![look_up(destination(family), ingress[index(family)])]);
    }
    to.add_rule(INGRESS, vec![Statement::Accept(None)]);
}

/// Order matters in the transaction: objects are added before their references and deleted after them.
fn write_difference<'a>(old: &'a Content, new: &'a Content, to: &mut Transaction<'a>) {
    for (name, set) in &new.sets {
        let before = old.sets.get(name);
        if before.is_none() {
            to.add_set(name, set.types());
        }
        to.add_elements(name, set.without(before));
        if let Some(before) = before {
            to.delete_elements(name, before.without(Some(set)));
        }
    }
    for chain in new.chains.keys().filter(|chain| !old.chains.contains_key(*chain)) {
        to.add_chain(chain);
    }
    for (chain, rules) in new.chains.iter().filter(|(chain, rules)| old.chains.get(*chain) != Some(rules)) {
        if old.chains.contains_key(chain) {
            to.flush_chain(chain);
        }
        for rule in rules {
            to.add_rule(chain, rule.statements());
        }
    }
    if old.node_rules != new.node_rules {
        to.flush_chain(NODE);
        new.node_rules.iter().for_each(|rule| to.add_rule(NODE, rule.statements()));
    }
    write_pods(old, new, to);
    write_source_nats(&old.source_nats, &new.source_nats, to);
    let gone = || old.chains.keys().filter(|chain| !new.chains.contains_key(*chain));
    gone().for_each(|chain| to.flush_chain(chain));
    gone().for_each(|chain| to.delete_chain(chain));
    for name in old.sets.keys().filter(|name| !new.sets.contains_key(*name)) {
        to.delete_set(name);
    }
}

fn write_source_nats(old: &[SourceNat], new: &[SourceNat], to: &mut Transaction<'_>) {
    if old == new {
        return;
    }
    if old.is_empty() {
        to.add_base_chain(POSTROUTING, NfChainType::NAT, NfHook::Postrouting, SOURCE_NAT);
    } else {
        to.flush_chain(POSTROUTING);
    }

    for nat in new {
        let family = Family::of(nat.address);
        let nat_family = if family == Family::V4 { NATFamily::IP } else { NATFamily::IP6 };
        let source = NAT { addr: Some(address(nat.address)), family: Some(nat_family), port: None, flags: None };
        let rule = vec![
            is(meta(MetaKey::Skuid), Expression::Number(nat.user_id)),
            // The service proxy has to see the packets that it has marked.
            is(meta(MetaKey::Mark), number(0)),
            is(destination(family), network(nat.destinations)),
            Statement::SNAT(Some(source)),
        ];
        to.add_rule(POSTROUTING, rule);
    }
    if new.is_empty() {
        to.delete_chain(POSTROUTING);
    }
}

fn write_pods<'a>(old: &'a Content, new: &'a Content, to: &mut Transaction<'a>) {
    let ips = |content: &Content| content.pods.keys().map(|(_, ip)| *ip).collect::<BTreeSet<IpAddr>>();
    let (before, after) = (ips(old), ips(new));
    for family in Family::ALL {
        let pair = |ip: &IpAddr| (Family::of(*ip) == family).then(|| concat(vec![address(*ip), address(*ip)]));
        to.delete_elements(LOOPS[index(family)], before.difference(&after).filter_map(pair).collect());
        to.add_elements(LOOPS[index(family)], after.difference(&before).filter_map(pair).collect());
        for (direction, maps) in [Direction::Ingress, Direction::Egress].into_iter().zip(PODS) {
            let is_of_map = |(at, ip): &(Direction, IpAddr)| *at == direction && Family::of(*ip) == family;
            let gone = old.pods.iter().filter(|(pod, chain)| is_of_map(pod) && new.pods.get(pod) != Some(chain));
            to.delete_elements(maps[index(family)], gone.map(|((_, ip), _)| address(*ip)).collect());
            let fresh = new.pods.iter().filter(|(pod, chain)| is_of_map(pod) && old.pods.get(pod) != Some(chain));
            let element = |((_, ip), chain): (&(Direction, IpAddr), &'a String)| {
                Expression::List(vec![address(*ip), goto_verdict(chain)])
            };
            to.add_elements(maps[index(family)], fresh.map(element).collect());
        }
    }
}

#[cfg(test)]
#[path = "ruleset_tests.rs"]
mod tests;
