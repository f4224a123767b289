//! The part of the table that depends only on the node: base chains, and the sets and maps that they use.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nftables::expr::{Expression, FibFlag, MetaKey};
use nftables::stmt::{Reject, RejectType, Statement};
use nftables::types::{NfChainType, NfHook, RejectCode};

use super::expr::{self, look_up, masquerade_marked, translate_to_one_of};
use super::{
    ADDED_CLUSTER_IPS, CLUSTER, DISCARD, HAIRPINS, NODE_PORT_ADDRESSES, POOL_ADDRESSES, PortMap, REFUSE, SERVICES,
    localhost,
};
use crate::dns;
use crate::nft::expr::{
    address, concat, destination, destination_port, goto, has_status, is, is_connection, is_local, is_not,
    is_not_local, jump, meta, named, network, number, range, set, source, text,
};
use crate::nft::{Family, Transaction};
use crate::proxy::model::Node;

/// Service IPs. The DNS server's IP is also a node address, but the node publishes no ports on it.
const SERVICE_ADDRESSES: &str = "service-addresses";
const PUBLISHED: &str = "published";
const UNSERVED: &str = "unserved";

const RAW: i32 = -300;
pub(super) const DNAT: i32 = -100;
const FILTER: i32 = 0;
const SNAT: i32 = 100;

/// Recreates the table without Services.
pub fn write<'a>(node: &'a Node, to: &mut Transaction<'a>) {
    let family = node.family();
    to.replace_table();
    to.add_networks(CLUSTER, super::address_types(family), vec![network(node.cluster_cidr)]);
    let mut services = vec![network(node.service_cidr)];
    services.extend(node.cluster_dns.filter(|dns| !node.service_cidr.contains(dns)).map(address));
    to.add_networks(SERVICE_ADDRESSES, super::address_types(family), services);
    to.add_networks(NODE_PORT_ADDRESSES, super::address_types(family), Vec::new());
    to.add_set(POOL_ADDRESSES, super::address_types(family));
    to.add_set(ADDED_CLUSTER_IPS, super::address_types(family));
    to.add_set(HAIRPINS, super::pair_types(family));
    for map in PortMap::ALL {
        to.add_verdict_map(map.name(), map.key_types(family));
    }
    for chain in [REFUSE, DISCARD, SERVICES, PUBLISHED, UNSERVED] {
        to.add_chain(chain);
    }
    write_refuse(family, to);
    to.add_rule(DISCARD, vec![Statement::Drop(None)]);
    redirect_dns(node, to);
    write_services(family, to);
    write_unserved(node, to);
    write_hooks(node, to);
    localhost::write(node, to);
}

fn loopback(family: Family) -> Expression<'static> {
    match family {
        Family::V4 => network(IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8))),
        Family::V6 => address(Ipv6Addr::LOCALHOST.into()),
    }
}

fn write_refuse(family: Family, to: &mut Transaction) {
    let reject = |kind, code| Statement::Reject(Some(Reject::new(Some(kind), code)));
    let icmp = if family == Family::V4 { RejectType::ICMP } else { RejectType::ICMPv6 };
    to.add_rule(REFUSE, vec![is(meta(MetaKey::L4proto), text("tcp")), reject(RejectType::TCPReset, None)]);
    to.add_rule(REFUSE, vec![reject(icmp, Some(RejectCode::PortUnreach))]);
}

fn redirect_dns(node: &Node, to: &mut Transaction) {
    let Some(ip) = node.cluster_dns.filter(|_| node.bridge.is_some()) else { return };
    let is_for_dns = [
        is(destination(node.family()), address(ip)),
        is(meta(MetaKey::L4proto), set(["tcp", "udp"].map(text))),
        is(destination_port(), number(dns::PORT)),
    ];
    to.add_rule(SERVICES, is_for_dns.into_iter().chain([translate_to_one_of(&[(ip, dns::LISTEN_PORT)])]).collect());
}

/// Dispatches a packet to its DNAT chain: Services first, then the node's published ports.
fn write_services(family: Family, to: &mut Transaction) {
    to.add_rule(SERVICES, vec![look_up(family, PortMap::ServiceIps)]);
    to.add_rule(SERVICES, vec![is_not_service(family), is_local(FibFlag::Daddr), jump(PUBLISHED)]);

    // Before host ports: a pod chooses those freely, and could take the traffic of another namespace's Service.
    let is_not_loopback = is_not(destination(family), loopback(family));
    to.add_rule(PUBLISHED, vec![is_not_loopback, has_node_ports(family), look_up(family, PortMap::NodePorts)]);

    to.add_rule(PUBLISHED, vec![look_up(family, PortMap::HostIpPorts)]);
    let unpublished = if family == Family::V6 {
        // The kernel does not route packets for the loopback address to other hosts.
        loopback(family)
    } else {
        // The host's own resolver may listen at 127.0.0.53.
        range(address([127, 0, 0, 2].into()), address([127, 255, 255, 255].into()))
    };
    to.add_rule(PUBLISHED, vec![is(destination(family), unpublished), Statement::Return(None)]);

    let is_not_pooled = is_not(destination(family), named(POOL_ADDRESSES));
    to.add_rule(PUBLISHED, vec![is_not_pooled.clone(), look_up(family, PortMap::HostPorts)]);
    to.add_rule(PUBLISHED, vec![is_not_pooled, look_up(family, PortMap::LoadBalancerPorts)]);
}

fn has_node_ports(family: Family) -> Statement<'static> {
    is(destination(family), named(NODE_PORT_ADDRESSES))
}

fn is_not_service(family: Family) -> Statement<'static> {
    is_not(destination(family), named(SERVICE_ADDRESSES))
}

/// Rejects connections to Services without endpoints, to their other ports, and to unallocated cluster IPs.
fn write_unserved(node: &Node, to: &mut Transaction) {
    let family = node.family();
    to.add_rule(UNSERVED, vec![look_up(family, PortMap::UnservedIps)]);
    let local = [is_not(destination(family), loopback(family)), is_not_service(family), is_local(FibFlag::Daddr)];
    let node_ports = [has_node_ports(family), look_up(family, PortMap::UnservedNodePorts)];
    to.add_rule(UNSERVED, local.into_iter().chain(node_ports).collect());
    if node.proxies_services {
        for services in [network(node.service_cidr), named(ADDED_CLUSTER_IPS)] {
            to.add_rule(UNSERVED, vec![is(destination(family), services), is_not_local(FibFlag::Daddr), goto(REFUSE)]);
        }
    }
}

fn write_hooks<'a>(node: &'a Node, to: &mut Transaction<'a>) {
    let (family, filter) = (node.family(), NfChainType::Filter);
    if let Some(bridge) = node.bridge.as_ref().filter(|_| family == Family::V4) {
        // Host ports on 127.0.0.1 need the bridge to route loopback addresses; pods must not send there.
        to.add_base_chain("martians", filter, NfHook::Prerouting, RAW);
        let is_from_pod = is(meta(MetaKey::Iifname), text(bridge.as_str()));
        to.add_rule("martians", vec![is_from_pod, is(destination(family), loopback(family)), Statement::Drop(None)]);
    }

    // Before DNAT, because source ranges apply to the load balancer's IP.
    for (chain, hook) in [("restrict-prerouting", NfHook::Prerouting), ("restrict-output", NfHook::Output)] {
        to.add_base_chain(chain, filter, hook, DNAT - 10);
        to.add_rule(chain, vec![is_connection(&["new"]), look_up(family, PortMap::RestrictedIps)]);
    }
    for (chain, hook) in [("prerouting", NfHook::Prerouting), ("output", NfHook::Output)] {
        to.add_base_chain(chain, NfChainType::NAT, hook, DNAT);
        if hook == NfHook::Prerouting {
            // Only a neighbour's packet arrives here for a loopback address. Untranslated, the kernel drops it.
            to.add_rule(chain, vec![is(destination(family), loopback(family)), Statement::Return(None)]);
        }
        to.add_rule(chain, vec![jump(SERVICES)]);
    }
    to.add_base_chain("postrouting", NfChainType::NAT, NfHook::Postrouting, SNAT);
    write_masquerade(node, to);

    let hooks = [("forward-unserved", NfHook::Forward), ("output-unserved", NfHook::Output)];
    for (chain, hook) in hooks.into_iter().chain([("input-unserved", NfHook::Input)]) {
        to.add_base_chain(chain, filter, hook, FILTER - 1);
        to.add_rule(chain, vec![is_connection(&["new"]), jump(UNSERVED)]);
    }
}

fn write_masquerade<'a>(node: &'a Node, to: &mut Transaction<'a>) {
    const CHAIN: &str = "postrouting";
    let family = node.family();
    let masquerade = || Statement::Masquerade(None);
    to.add_rule(CHAIN, masquerade_marked());
    // The node's address is an endpoint too, for pods on the host network. Its plain connections to itself are no hairpins.
    let is_hairpin = is(concat(vec![source(family), destination(family)]), named(HAIRPINS));
    to.add_rule(CHAIN, vec![has_status("dnat"), is_hairpin, expr::masquerade()]);
    // An external CNI plugin masquerades traffic that leaves the cluster itself.
    let Some(bridge) = &node.bridge else { return };
    let bridge = || text(bridge.as_str());
    if family == Family::V4 {
        to.add_rule(
            CHAIN,
            vec![is(source(family), loopback(family)), is(meta(MetaKey::Oifname), bridge()), masquerade()],
        );
    }
    if !node.masquerades_pods {
        return;
    }
    let multicast = match family {
        Family::V4 => network(IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4))),
        Family::V6 => network(IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8))),
    };
    let leaves = [
        is(source(family), named(CLUSTER)),
        is_not(destination(family), named(CLUSTER)),
        is_not(destination(family), multicast),
        is_not(meta(MetaKey::Oifname), bridge()),
    ];
    to.add_rule(CHAIN, leaves.into_iter().chain([masquerade()]).collect());
}
