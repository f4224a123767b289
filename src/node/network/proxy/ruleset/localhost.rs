//! Lets connections to 127.0.0.1 reach the endpoints of a load balancer, also those on other nodes.
//!
//! The kernel routes no packet with a loopback address through another interface. `route_localnet` would lift that for
//! neighbours too (CVE-2020-8558). Instead, such packets carry the node's address while they are routed. Conntrack
//! never sees it: it records 127.0.0.1, and masquerades that.

use std::net::Ipv4Addr;

use nftables::expr::MetaKey;
use nftables::stmt::{Mangle, Statement};
use nftables::types::{NfChainType, NfHook};

use super::base::DNAT;
use super::expr::{is_marked, mark_for_masquerade};
use crate::nft::expr::{address, destination, is, is_not, meta, source, text};
use crate::nft::expr::{connection, has_status};
use crate::nft::{Family, Transaction};
use crate::proxy::model::Node;

/// Prepares the first packet of a connection, before its destination is translated.
pub const CHAIN: &str = "from-localhost";

pub fn write<'a>(node: &'a Node, to: &mut Transaction<'a>) {
    to.add_chain(CHAIN);
    if node.family() != Family::V4 || node.ip.is_unspecified() || !node.proxies_services {
        return;
    }
    let localhost = || address(Ipv4Addr::LOCALHOST.into());
    let from = || source(Family::V4);
    let at = || destination(Family::V4);
    let assign = |key, value| Statement::Mangle(Mangle { key, value });
    let is_reply = || is(connection("direction"), text("reply"));
    let is_masqueraded = || has_status("snat");

    to.add_rule(CHAIN, vec![is(from(), localhost()), assign(from(), address(node.ip))]);

    // The later packets, after conntrack and before the translation that routes them anew.
    let is_original = is(connection("direction"), text("original"));
    let request = vec![is(from(), localhost()), is_original, is_masqueraded(), assign(from(), address(node.ip))];
    to.add_base_chain("localhost-output", NfChainType::Filter, NfHook::Output, DNAT - 5);
    to.add_rule("localhost-output", request);

    // Replies have 127.0.0.1 again once the masquerading is undone. The bridge routes them as they are.
    let mut reply = vec![is(at(), localhost()), is_not(meta(MetaKey::Iifname), text("lo"))];
    reply.extend(node.bridge.iter().map(|bridge| is_not(meta(MetaKey::Iifname), text(bridge.as_str()))));
    reply.extend([is_reply(), is_masqueraded(), mark_for_masquerade(), assign(at(), address(node.ip))]);
    to.add_base_chain("localhost-prerouting", NfChainType::Filter, NfHook::Prerouting, DNAT + 5);
    to.add_rule("localhost-prerouting", reply);

    // Nothing else marks replies, and the mark has no effect on packets that stay on this node.
    let routed = vec![is_marked(), is(at(), address(node.ip)), is_reply(), is_masqueraded(), assign(at(), localhost())];
    to.add_base_chain("localhost-input", NfChainType::Filter, NfHook::Input, DNAT);
    to.add_rule("localhost-input", routed);
}
