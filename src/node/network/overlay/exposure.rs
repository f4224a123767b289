//! Which nodes' packets may cross the Internet. VXLAN neither encrypts nor authenticates them. Pure.
//!
//! A public address in the node's own subnet counts too: a hosting provider shares that subnet among its customers.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use super::peer::Peer;
use skiff_client::ObjectView;
use skiff_object::view::Node;
use skiff_settings::Backend;

/// What both a running node and `skiff check` advise.
pub const REMEDY: &str = "start all servers with --flannel-backend=wireguard-native, and then restart the agents. If you \
    trust the network between the machines, --flannel-backend=vxlan sends pod traffic without encryption";

/// The shared space that Tailscale and similar VPNs use, and the ranges that labs use for their machines.
const UNROUTED: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 0, 2, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];

pub fn is_public(ip: IpAddr) -> bool {
    let is_private = match ip {
        IpAddr::V4(v4) => v4.is_private() || v4.is_link_local() || UNROUTED.iter().any(|range| range.contains(&v4)),
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    };
    !is_private && !ip.is_loopback()
}

/// Returns the address at which the node takes VXLAN, if that address is public.
pub fn public_endpoint(node: &ObjectView<Node>) -> Option<IpAddr> {
    let peer = Peer::of(node);
    peer.endpoints.first().copied().filter(|ip| peer.backend == Backend::Vxlan.name() && is_public(*ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_the_internet_does_not_route_are_private() {
        let is_public = |ip: &str| is_public(ip.parse().unwrap());
        for ip in ["10.0.0.1", "172.31.0.1", "192.168.1.1", "169.254.1.1", "100.127.0.1", "198.19.0.1", "fd00::1"] {
            assert!(!is_public(ip), "{ip}");
        }
        for ip in ["172.32.0.1", "100.128.0.1", "198.20.0.1", "203.0.113.1", "2001:db8::1"] {
            assert!(is_public(ip), "{ip}");
        }
    }
}
