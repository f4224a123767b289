//! The rules that keep a pod from forging the source address by which policies know it. Pure.
//!
//! They are in a table of the family `bridge`, because only that family sees the port at which a frame has arrived.
//! A pod that is isolated for egress may send only with its own addresses. Any other pod may route for others, so it is
//! kept only from the addresses of other pods. No pod may attract what is sent to another one. A port that the table
//! does not know is not filtered.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use nftables::expr::{Expression, MetaKey};
use nftables::schema::SetType;
use nftables::stmt::Statement;
use nftables::types::{NfChainType, NfFamily, NfHook};

use super::model::{Direction, Model};
use super::ruleset::LINK_LOCAL;
use crate::cni::Attachment;
use crate::netlink::Mac;
use crate::nft::expr::{
    address, advertises, arp_sender, concat, ether_source, ether_type, icmpv6_type, is, is_not, meta, named, network,
    number, set, source, text,
};
use crate::nft::{Family, Rules, Table, Transaction};
use skiff_client::Snapshot;
use skiff_object::view::NetworkPolicy;

const PREROUTING: &str = "prerouting";
const INPUT: &str = "input";
/// The chain runs before br_netfilter passes a packet to conntrack and to the policies.
const PRIORITY: i32 = -300;
const PORTS: &str = "ports";
const PINNED: &str = "pinned";
const OWN_IPV4: &str = "own4";
const OWN_IPV6: &str = "own6";
const MACS: &str = "macs";
const OWN_MACS: &str = "own_macs";
const ARP: u16 = 0x0806;
/// These are the EtherTypes of 802.1Q and 802.1ad.
const VLAN_TAGS: [u16; 2] = [0x8100, 0x88a8];
/// IPv6 sends these messages from a link-local address, or from none: the multicast listener's report and its end, the
/// neighbour solicitation and advertisement, and the report of MLDv2.
const LINK_MESSAGES: [u16; 5] = [131, 132, 135, 136, 143];
const NEIGHBOUR_ADVERTISEMENT: u16 = 136;
/// The solicitations of routers and neighbours teach their receiver the sender's MAC address.
const SOLICITATIONS: [u16; 2] = [133, 135];
/// Only a router sends router advertisements and redirects.
const ROUTER_MESSAGES: [u16; 2] = [134, 137];

/// The desired content of the table.
#[derive(Clone, Debug)]
pub struct SourceRules {
    table: Arc<str>,
    /// No pod may use or claim an address of these networks, except its own.
    pod_networks: Vec<IpNet>,
    content: Content,
}

#[derive(Clone, Debug, Default)]
struct Content {
    ports: BTreeSet<String>,
    /// These ports may use no other address than their own.
    pinned: BTreeSet<String>,
    own: BTreeSet<(String, IpAddr)>,
}

/// What the rules have to protect.
pub struct Protected {
    /// These are the addresses of the pods that are isolated for egress.
    isolated: BTreeSet<IpAddr>,
    pod_networks: Vec<IpNet>,
    /// Whether any node has a policy that a forged packet could get around.
    pub has_policies: bool,
}

impl Protected {
    pub(crate) fn of(cluster: &Snapshot, model: &Model, cluster_cidrs: &[IpNet]) -> Self {
        let isolated = model.pods.iter().filter(|pod| pod.direction == Direction::Egress);
        Self {
            isolated: isolated.flat_map(|pod| pod.ips.iter().copied()).collect(),
            pod_networks: cluster_cidrs.to_vec(),
            has_policies: !model.pods.is_empty() || !cluster.list::<NetworkPolicy>("").is_empty(),
        }
    }
}

/// Returns the table of this name in the kernel.
pub fn table(name: &str) -> Table<SourceRules> {
    Table::new(NfFamily::Bridge, name, PREROUTING)
}

impl SourceRules {
    pub fn new(table: &Arc<str>, protected: Protected, sandboxes: &[Attachment]) -> Self {
        let mut content = Content::default();
        for Attachment { ports, ips } in sandboxes {
            content.ports.extend(ports.iter().cloned());
            if ips.iter().any(|ip| protected.isolated.contains(ip)) {
                content.pinned.extend(ports.iter().cloned());
            }
            // A pod with several interfaces answers through the first that has a route, from any of its addresses.
            content.own.extend(ports.iter().flat_map(|port| ips.iter().map(|ip| (port.clone(), *ip))));
        }
        Self { table: table.clone(), pod_networks: protected.pod_networks, content }
    }

    fn rules(&self) -> Vec<Vec<Statement<'static>>> {
        let port = || meta(MetaKey::Iifname);
        let mut rules = vec![vec![is_not(port(), named(PORTS)), Statement::Accept(None)]];

        // br_netfilter keeps tagged frames from the policies, and the receiving pod takes VLAN 0 for no VLAN.
        rules.extend(VLAN_TAGS.map(|tag| vec![is(ether_type(), number(tag)), Statement::Drop(None)]));
        rules.push(mac_rule());
        rules.extend(self.discovery_rules());

        for family in Family::ALL {
            rules.push(vec![is(concat(vec![port(), source(family)]), named(own_set(family))), Statement::Accept(None)]);
        }
        for cidr in &self.pod_networks {
            rules.push(vec![is(source(Family::of_network(cidr)), network(*cidr)), Statement::Drop(None)]);
        }

        // A pod that claims a neighbour's or the gateway's address in ARP would receive what is sent there.
        rules.push(vec![is(concat(vec![port(), arp_sender()]), named(OWN_IPV4)), Statement::Accept(None)]);
        for cidr in self.pod_networks.iter().filter(|cidr| cidr.addr().is_ipv4()) {
            rules.push(vec![is(arp_sender(), network(*cidr)), Statement::Drop(None)]);
        }

        rules.push(vec![is_not(port(), named(PINNED)), Statement::Accept(None)]);
        rules.push(vec![is(ether_type(), number(ARP)), Statement::Accept(None)]);
        for sender in [network(LINK_LOCAL), address(Ipv6Addr::UNSPECIFIED.into())] {
            let is_link_message = is(icmpv6_type(), set(LINK_MESSAGES.map(number)));
            rules.push(vec![is(source(Family::V6), sender), is_link_message, Statement::Accept(None)]);
        }
        rules.push(vec![Statement::Drop(None)]);
        rules
    }

    /// Keeps a pod from claiming the IPv6 address of a neighbour or of the gateway.
    fn discovery_rules(&self) -> Vec<Vec<Statement<'static>>> {
        let port = || meta(MetaKey::Iifname);
        let is_advertisement = || is(icmpv6_type(), number(NEIGHBOUR_ADVERTISEMENT));
        let mut rules = vec![vec![is(icmpv6_type(), set(ROUTER_MESSAGES.map(number))), Statement::Drop(None)]];

        // nft cannot look the target up in a set, so each address has a rule. Linux sends from the target's address.
        for (name, ip) in self.content.own_ipv6() {
            let is_port = is(port(), text(name.clone()));
            let is_from_target = is(source(Family::V6), address(ip.into()));
            rules.push(vec![
                is_advertisement(),
                is_port,
                is_from_target,
                advertises(ip.into()),
                Statement::Accept(None),
            ]);
        }

        for cidr in &self.pod_networks {
            let IpNet::V6(ipv6) = cidr else { continue };
            rules.push(vec![is_advertisement(), advertises(*ipv6), Statement::Drop(None)]);
            rules.push(vec![
                is(icmpv6_type(), set(SOLICITATIONS.map(number))),
                is(source(Family::V6), network(*cidr)),
                is_not(concat(vec![port(), source(Family::V6)]), named(OWN_IPV6)),
                Statement::Drop(None),
            ]);
        }
        rules
    }
}

/// The bridge would send a pod's frames to the port that has last used its MAC address.
fn mac_rule() -> Vec<Statement<'static>> {
    let sender = concat(vec![meta(MetaKey::Iifname), ether_source()]);
    vec![is(ether_source(), named(MACS)), is_not(sender, named(OWN_MACS)), Statement::Drop(None)]
}

/// The plugin derives the MAC address of an interface from one of its IP addresses.
fn mac_of(ip: IpAddr) -> Expression<'static> {
    text(Mac::derived_from(&ip.to_string()).to_string())
}

fn own_set(family: Family) -> &'static str {
    match family {
        Family::V4 => OWN_IPV4,
        Family::V6 => OWN_IPV6,
    }
}

impl Content {
    fn own_ipv6(&self) -> impl Iterator<Item = (&String, Ipv6Addr)> {
        self.own.iter().filter_map(|(port, ip)| match ip {
            IpAddr::V6(ip) => Some((port, *ip)),
            IpAddr::V4(_) => None,
        })
    }

    fn addresses(&self) -> BTreeSet<IpAddr> {
        self.own.iter().map(|(_, ip)| *ip).collect()
    }

    /// Returns the name of each set, with its elements that `other` does not have.
    fn without(&self, other: &Self) -> [(&'static str, Vec<Expression<'static>>); 6] {
        let name = |port: &String| text(port.clone());
        let own = |family| {
            let pairs = self.own.difference(&other.own).filter(|(_, ip)| Family::of(*ip) == family);
            (own_set(family), pairs.map(|(port, ip)| concat(vec![name(port), address(*ip)])).collect())
        };
        [
            (PORTS, self.ports.difference(&other.ports).map(name).collect()),
            (PINNED, self.pinned.difference(&other.pinned).map(name).collect()),
            own(Family::V4),
            own(Family::V6),
            (MACS, self.addresses().difference(&other.addresses()).copied().map(mac_of).collect()),
            (
                OWN_MACS,
                self.own.difference(&other.own).map(|(port, ip)| concat(vec![name(port), mac_of(*ip)])).collect(),
            ),
        ]
    }
}

impl Rules for SourceRules {
    fn replacement(&self) -> Transaction<'_> {
        let mut to = Transaction::new(NfFamily::Bridge, &self.table);
        to.replace_table();
        to.add_set(PORTS, &[SetType::Ifname]);
        to.add_set(PINNED, &[SetType::Ifname]);
        to.add_set(OWN_IPV4, &[SetType::Ifname, SetType::Ipv4Addr]);
        to.add_set(OWN_IPV6, &[SetType::Ifname, SetType::Ipv6Addr]);
        to.add_set(MACS, &[SetType::EtherAddr]);
        to.add_set(OWN_MACS, &[SetType::Ifname, SetType::EtherAddr]);
        for (set, elements) in self.content.without(&Content::default()) {
            to.add_elements(set, elements);
        }

        to.add_base_chain(PREROUTING, NfChainType::Filter, NfHook::Prerouting, PRIORITY);
        for rule in self.rules() {
            to.add_rule(PREROUTING, rule);
        }

        // Frames for the bridge's own protocols skip that chain, and the bridge learns from them too.
        to.add_base_chain(INPUT, NfChainType::Filter, NfHook::Input, PRIORITY);
        to.add_rule(INPUT, mac_rule());
        to
    }

    fn difference<'a>(&'a self, old: &'a Self) -> Transaction<'a> {
        if self.pod_networks != old.pod_networks || self.content.own_ipv6().ne(old.content.own_ipv6()) {
            return self.replacement();
        }

        let mut to = Transaction::new(NfFamily::Bridge, &self.table);
        for (set, elements) in old.content.without(&self.content) {
            to.delete_elements(set, elements);
        }
        for (set, elements) in self.content.without(&old.content) {
            to.add_elements(set, elements);
        }
        to
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::nft::testing::written;

    fn rules(sandboxes: &[(&str, &str)], isolated: &str) -> SourceRules {
        let attach = |(port, ip): &(&str, &str)| Attachment {
            ports: [(*port).to_owned()].into(),
            ips: vec![ip.parse().unwrap()],
        };
        let protected =
            Protected { isolated: [isolated.parse().unwrap()].into(), has_policies: true, pod_networks: Vec::new() };
        SourceRules::new(&"t".into(), protected, &sandboxes.iter().map(attach).collect::<Vec<_>>())
    }

    #[test]
    fn the_pin_follows_an_address_to_its_next_sandbox() {
        let before = rules(&[("old", "10.42.0.2"), ("router", "10.42.0.3")], "10.42.0.2");
        let after = rules(&[("new", "10.42.0.2"), ("router", "10.42.0.3")], "10.42.0.2");
        expect![[r#"
            delete element ports { old }
            delete element pinned { old }
            delete element own4 { old . 10.42.0.2 }
            delete element own_macs { old . MAC }
            add element ports { new }
            add element pinned { new }
            add element own4 { new . 10.42.0.2 }
            add element own_macs { new . MAC }
        "#]]
        .assert_eq(&written(&after.difference(&before)).replace(&Mac::derived_from("10.42.0.2").to_string(), "MAC"));
        assert!(after.difference(&after).is_empty());
    }
}
