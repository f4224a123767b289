//! The rules at the edge of the pod network, for one IP family. Pure.
//!
//! A packet comes from inside if it arrives on the bridge or a tunnel. Only `host-gw` has to go by source addresses.
//! Published ports need no rule: they are on addresses that are neither a pod's nor a cluster IP.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use nftables::expr::{Expression, FibFlag, MetaKey, NamedExpression, Payload, PayloadBase, PayloadRaw};
use nftables::schema::SetType;
use nftables::stmt::Statement;
use nftables::types::{NfChainType, NfHook};

use super::Config;
use crate::nft::expr::{
    address, destination, destination_port, has_status, is, is_connection, is_local, is_not, meta, named, network,
    number, set, source, text,
};
use crate::nft::{Family, Rules, Table, Transaction};
use crate::overlay::{VXLAN_ID, VXLAN_PORT};
use skiff_settings::Backend;

const PREROUTING: &str = "prerouting";
const FORWARD: &str = "forward";
const INPUT: &str = "input";
const NODES: &str = "nodes";
const ADDED_CLUSTER_IPS: &str = "added-cluster-ips";
/// After conntrack, and before a cluster IP is translated.
const BEFORE_DNAT: i32 = -120;
/// The kinds of links that VPNs make.
const VPN_KINDS: [&str; 6] = ["tun", "wireguard", "ovpn", "ovpn-dco", "xfrm", "vti"];

type Rule = Vec<Statement<'static>>;

/// What changes while skiff runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The addresses of nodes that may send to pods.
    pub nodes: BTreeSet<IpAddr>,
    /// The families in which any node has an address.
    pub families: Vec<Family>,
    /// The cluster IPs from ServiceCIDR objects, which are outside of `--service-cidr`.
    pub added_cluster_ips: BTreeSet<IpAddr>,
    /// Another cluster on this machine may use VXLAN while this one has a single node.
    pub has_tunnel: bool,
    /// The links to the machine's own network. Such a bridge or VPN carries strangers, not guests of this machine.
    /// This is `None` until the kernel has named the uplinks.
    pub uplinks: Option<BTreeSet<String>>,
    /// Somebody else wants this machine to forward between its networks.
    pub is_router: bool,
}

pub struct Boundary {
    pub config: Arc<Config>,
    pub family: Family,
    pub facts: Facts,
}

pub fn table(name: &str, family: Family) -> Table<Boundary> {
    Table::new(family.of_tables(), name, PREROUTING)
}

impl Boundary {
    fn of_family<'a>(&self, networks: &'a [IpNet]) -> impl Iterator<Item = Expression<'static>> + use<'a> {
        let family = self.family;
        networks.iter().filter(move |it| Family::of_network(it) == family).map(|it| network(*it))
    }

    fn inner_links(&self) -> Expression<'static> {
        let names = &self.config.names;
        set(names.tunnels.all().chain([&names.bridge]).map(|name| text(name.clone())))
    }

    fn admitted(&self) -> impl Iterator<Item = Rule> {
        self.of_family(&self.config.admitted).map(|from| accept([is(source(self.family), from)]))
    }

    fn is_overlay(&self) -> [Statement<'static>; 3] {
        // The network identifier follows the UDP header and four bytes of flags.
        let id = Payload::PayloadRaw(PayloadRaw { base: PayloadBase::TH, offset: 96, len: 24 });
        [
            is(meta(MetaKey::L4proto), text("udp")),
            is(destination_port(), number(VXLAN_PORT)),
            is(Expression::Named(NamedExpression::Payload(id)), Expression::Number(VXLAN_ID)),
        ]
    }

    /// Keeps other machines from pods, cluster IPs and the DNS server.
    fn arriving(&self) -> Vec<Rule> {
        let (config, family) = (&self.config, self.family);
        let mut rules = vec![
            accept([is_connection(&["established", "related"])]),
            accept([is(meta(MetaKey::Iifname), self.inner_links())]),
            accept([is(meta(MetaKey::Iifname), text("lo"))]),
        ];
        rules.extend(self.admitted());
        if config.backend == Backend::HostGw {
            let inside = self.of_family(&config.cluster_cidrs).chain([named(NODES)]);
            rules.extend(inside.map(|from| accept([is(source(family), from)])));
        }

        let dns = config.dns_ips.iter().filter(|ip| Family::of(**ip) == family);
        rules.extend(dns.map(|ip| refuse([is(destination(family), address(*ip))])));
        // A machine that has moved to a network in the cluster's ranges must stay reachable.
        rules.push(accept([is_local(FibFlag::Daddr)]));
        let ranges = self.of_family(&config.cluster_cidrs).chain(self.of_family(&config.service_cidrs));
        rules.extend(ranges.chain([named(ADDED_CLUSTER_IPS)]).map(|to| refuse([is(destination(family), to)])));
        rules
    }

    /// Takes VXLAN only from nodes. A pod could forge a node's address.
    fn received(&self) -> Vec<Rule> {
        if !self.facts.has_tunnel {
            return Vec::new();
        }
        let from_pod = is(meta(MetaKey::Iifname), self.inner_links());
        let mut rules = vec![refuse(self.is_overlay().into_iter().chain([from_pod]))];
        rules.extend(self.admitted());
        rules.push(refuse(self.is_overlay().into_iter().chain([is_not(source(self.family), named(NODES))])));
        rules
    }

    fn forwarded(&self) -> Vec<Rule> {
        let (config, family) = (&self.config, self.family);
        let from_pod = || is(meta(MetaKey::Iifname), text(config.names.bridge.clone()));
        let leaves = || is_not(meta(MetaKey::Oifname), self.inner_links());
        let mut rules = Vec::new();
        if self.facts.has_tunnel {
            // Masqueraded, it would arrive from a node.
            rules.push(refuse(self.is_overlay().into_iter().chain([from_pod(), leaves()])));
        }
        if config.backend != Backend::HostGw {
            // Without a route to another node's pods, their packets would take the default route, unencrypted.
            let pods = self.of_family(&config.cluster_cidrs);
            rules.extend(pods.map(|to| refuse([from_pod(), is(destination(family), to), leaves()])));
        }
        if self.facts.is_router {
            return rules;
        }

        rules.extend([
            accept([is_connection(&["established", "related"])]),
            accept([has_status("dnat")]),
            accept([is(meta(MetaKey::Iifname), self.inner_links())]),
            // `arriving` has judged what goes to a pod, of this cluster or of another one on the machine.
            accept([is(meta(MetaKey::Oifname), text("skiff*"))]),
            accept([is(meta(MetaKey::Oifname), text("virbr*"))]),
        ]);
        rules.extend(self.admitted());

        // Any bridge or VPN might be an uplink.
        let Some(uplinks) = &self.facts.uplinks else {
            rules.push(refuse([]));
            return rules;
        };
        let from_bridge = || is(meta(MetaKey::Iifkind), text("bridge"));
        for uplink in uplinks {
            let from_uplink = || is(meta(MetaKey::Iifname), text(uplink.clone()));
            // With br_netfilter, the frames between the ports of a bridge pass this chain too.
            rules.push(accept([from_uplink(), from_bridge(), is(meta(MetaKey::Oifname), text(uplink.clone()))]));
            rules.push(refuse([from_uplink()]));
        }
        // Docker, libvirt and VPNs may start later, and then find forwarding on without leaving a trace.
        rules.push(accept([from_bridge()]));
        rules.push(accept([is(meta(MetaKey::Iifkind), set(VPN_KINDS.map(text)))]));
        rules.push(refuse([]));
        rules
    }

    fn sets(&self) -> [(&'static str, &BTreeSet<IpAddr>); 2] {
        [(NODES, &self.facts.nodes), (ADDED_CLUSTER_IPS, &self.facts.added_cluster_ips)]
    }

    fn elements<'a>(&self, ips: impl Iterator<Item = &'a IpAddr>) -> Vec<Expression<'static>> {
        ips.copied().filter(|ip| Family::of(*ip) == self.family).map(address).collect()
    }
}

impl Rules for Boundary {
    fn replacement(&self) -> Transaction<'_> {
        let mut to = Transaction::new(self.family.of_tables(), &self.config.names.boundary_table);
        to.replace_table();
        for (name, ips) in self.sets() {
            to.add_set(name, if self.family == Family::V4 { &[SetType::Ipv4Addr] } else { &[SetType::Ipv6Addr] });
            to.add_elements(name, self.elements(ips.iter()));
        }

        let chains = [
            (PREROUTING, NfHook::Prerouting, BEFORE_DNAT, self.arriving()),
            (INPUT, NfHook::Input, 0, self.received()),
            (FORWARD, NfHook::Forward, 0, self.forwarded()),
        ];
        for (chain, hook, priority, rules) in chains.into_iter().filter(|(.., rules)| !rules.is_empty()) {
            to.add_base_chain(chain, NfChainType::Filter, hook, priority);
            rules.into_iter().for_each(|rule| to.add_rule(chain, rule));
        }
        to
    }

    fn difference<'a>(&'a self, old: &'a Self) -> Transaction<'a> {
        let new = &self.facts;
        let former = &old.facts;
        if (new.has_tunnel, new.is_router, &new.uplinks) != (former.has_tunnel, former.is_router, &former.uplinks) {
            return self.replacement();
        }
        let mut to = Transaction::new(self.family.of_tables(), &self.config.names.boundary_table);
        for ((name, new), (_, old)) in self.sets().into_iter().zip(old.sets()) {
            to.delete_elements(name, self.elements(old.difference(new)));
            to.add_elements(name, self.elements(new.difference(old)));
        }
        to
    }
}

fn accept(conditions: impl IntoIterator<Item = Statement<'static>>) -> Rule {
    conditions.into_iter().chain([Statement::Accept(None)]).collect()
}

fn refuse(conditions: impl IntoIterator<Item = Statement<'static>>) -> Rule {
    conditions.into_iter().chain([Statement::Drop(None)]).collect()
}
