//! Each test lists nodes, one per line, and checks the plan of the first.

use expect_test::{Expect, expect};

use super::*;

/// `NAME POD-CIDR… @ADDRESS… [BACKEND]`
fn peer(line: &str) -> Peer {
    let mut words = line.split_whitespace();
    let name = words.next().unwrap().to_owned();
    let mut peer = Peer {
        mac: Some(Mac([10, 0, 0, 0, 0, name.as_bytes()[1] - b'0'])),
        key: Some(Key([name.as_bytes()[1] - b'0'; 32])),
        name,
        pod_cidrs: Vec::new(),
        endpoints: Vec::new(),
        backend: String::new(),
        is_ready: true,
    };
    for word in words {
        match word.strip_prefix('@') {
            Some(address) => peer.endpoints.push(address.parse().unwrap()),
            None if word.contains('/') => peer.pod_cidrs.push(word.parse().unwrap()),
            None if word == "new" => (peer.mac, peer.key) = (None, None),
            None => peer.backend = word.into(),
        }
    }
    peer
}

fn check(backend: Backend, nodes: &str, expected: Expect) {
    let peers: Vec<Peer> = nodes.lines().map(str::trim).filter(|line| !line.is_empty()).map(peer).collect();
    let first = &peers[0];
    let own = LocalNode {
        name: first.name.clone(),
        pod_cidrs: first.pod_cidrs.clone(),
        endpoints: first.endpoints.clone(),
        backend,
        needs_private_addresses: false,
    };
    let plan = plan(&own, &peers);
    let mut text = String::new();
    for (to, via) in plan.routes {
        text += &via.map_or_else(|| format!("route {to}\n"), |via| format!("route {to} via {via}\n"));
    }
    for (ip, mac) in plan.neighbours {
        text += &format!("neighbour {ip} at {mac}\n");
    }
    for (mac, machine) in plan.remotes {
        text += &format!("frames for {mac} to {machine}\n");
    }
    for (key, (machine, networks)) in plan.tunnels {
        text += &format!("{networks:?} behind {key} at {machine}\n");
    }
    for problem in plan.problems {
        text += &format!("{}: {}\n", problem.reason, problem.message);
    }
    expected.assert_eq(&text);
}

#[test]
fn vxlan_needs_a_route_a_neighbour_and_a_forwarding_entry_per_node() {
    check(
        Backend::Vxlan,
        "
        n1 10.42.0.0/24 fd00:42::/64 @192.0.2.1 @2001:db8::1
        n2 10.42.1.0/24 fd00:42:0:1::/64 @192.0.2.2 @2001:db8::2 vxlan
        n3 10.42.2.0/24 @192.0.2.3 new
        n4 @192.0.2.4
        ",
        expect![[r#"
            route 10.42.1.0/24 via 10.42.1.0
            route fd00:42:0:1::/64 via fd00:42:0:1::
            neighbour 10.42.1.0 at 0a:00:00:00:00:02
            neighbour fd00:42:0:1:: at 0a:00:00:00:00:02
            frames for 0a:00:00:00:00:02 to 192.0.2.2
        "#]],
    );
}

#[test]
fn wireguard_needs_a_key_for_each_node() {
    check(
        Backend::Wireguard,
        "
        n1 10.42.0.0/24 @192.0.2.1
        n2 10.42.1.0/24 fd00:42:0:1::/64 @198.51.100.2 wireguard-native
        n3 10.42.2.0/24 @192.0.2.3 new
        ",
        expect![[r#"
            route 10.42.1.0/24
            route fd00:42:0:1::/64
            {10.42.1.0/24, fd00:42:0:1::/64} behind AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI= at 198.51.100.2
        "#]],
    );
}

#[test]
fn host_gw_routes_each_family_through_the_nodes_address_of_that_family() {
    check(
        Backend::HostGw,
        "
        n1 10.42.0.0/24 fd00:42::/64 @192.0.2.1 @2001:db8::1
        n2 10.42.1.0/24 fd00:42:0:1::/64 @192.0.2.2 @2001:db8::2
        n3 10.42.2.0/24 fd00:42:0:2::/64 @192.0.2.3
        ",
        expect![[r#"
            route 10.42.1.0/24 via 192.0.2.2
            route 10.42.2.0/24 via 192.0.2.3
            route fd00:42:0:1::/64 via 2001:db8::2
            NodeAddressMissing: node n3 has no IPv6 address, which this one needs to reach its pods: add it to --node-ip
        "#]],
    );
}

#[test]
fn conflicts_between_nodes_are_reported() {
    check(
        Backend::HostGw,
        "
        n1 10.42.0.0/24 @192.0.2.1
        n2 10.42.1.0/24 @192.0.2.2
        n3 10.42.0.0/23 @192.0.2.3
        n4 10.42.1.128/25 @192.0.2.2
        n5 10.42.4.0/24 @192.0.2.5 vxlan
        ",
        expect![[r#"
            route 10.42.1.0/24 via 192.0.2.2
            PodCIDRConflict: nodes n1 and n3 share pod addresses of 10.42.0.0/23, and pods of n3 cannot be reached: delete the Node object of n3 and restart skiff there, so that it gets a range of its own
            NodeAddressConflict: nodes n2 and n4 have the same address 192.0.2.2, and packets for one get to the other: give each machine its own address, or name it with --node-ip
            PodCIDRConflict: nodes n2 and n4 share pod addresses of 10.42.1.128/25, and pods of n4 cannot be reached: delete the Node object of n4 and restart skiff there, so that it gets a range of its own
            PodNetworkBackendMismatch: node n5 uses the backend vxlan and this one host-gw, so that their pods cannot reach each other: start all servers with the same --flannel-backend, then restart the agents
        "#]],
    );
}

#[test]
fn the_default_backend_connects_no_public_address() {
    let peers = ["n1 10.42.0.0/24 @10.0.0.1", "n2 10.42.1.0/24 @10.0.0.2 @2001:db8::2", "n3 10.42.2.0/24 @203.0.113.3"];
    let peers = peers.map(peer);
    let plan_of = |own: &Peer| {
        let Peer { name, pod_cidrs, endpoints, .. } = own.clone();
        plan(&LocalNode { name, pod_cidrs, endpoints, backend: Backend::Vxlan, needs_private_addresses: true }, &peers)
    };

    let (private, public) = (plan_of(&peers[0]), plan_of(&peers[2]));
    assert_eq!(Vec::from_iter(private.remotes.into_values()), [peers[1].endpoints[0]]);
    assert!(public.routes.is_empty() && public.remotes.is_empty());
    assert_eq!(private.problems[0], public.problems[0]);
    assert!(private.problems[0].message.starts_with("node n3 has the public address 203.0.113.3"));
}
