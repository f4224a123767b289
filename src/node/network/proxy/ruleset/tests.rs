//! Tests of the generated commands, in nft syntax.

use expect_test::{Expect, expect};

use super::*;
use crate::nft::testing::written;
use crate::proxy::model::{Endpoints, LoadBalancer};

fn node() -> Node {
    Node {
        name: "n1".into(),
        ip: "192.0.2.1".parse().unwrap(),
        table: "t".into(),
        bridge: Some("br0".into()),
        cluster_cidr: "10.42.0.0/16".parse().unwrap(),
        service_cidr: "10.43.0.0/16".parse().unwrap(),
        cluster_dns: Some("10.43.0.10".parse().unwrap()),
        masquerades_pods: true,
        proxies_services: true,
        node_port_addresses: Vec::new(),
    }
}

fn check(before: &[ServicePort], after: &[ServicePort], expected: Expect) {
    let node = Arc::new(node());
    let rules = |services: &[ServicePort]| ruleset(&node, &Model { services: services.to_vec(), ..Model::default() });
    expected.assert_eq(&written(&rules(after).difference(&rules(before))));
}

fn web(endpoints: &[&str]) -> ServicePort {
    let endpoints: Vec<Endpoint> =
        endpoints.iter().map(|ip| Endpoint { ip: ip.parse().unwrap(), port: 8080 }).collect();
    ServicePort {
        service: "default/web".into(),
        protocol: Protocol::Tcp,
        port: 80,
        cluster_ips: vec!["10.43.0.7".parse().unwrap()],
        external_ips: Vec::new(),
        load_balancer: LoadBalancer::default(),
        node_port: None,
        endpoints: Endpoints { cluster: endpoints, ..Endpoints::default() },
        internal_local: false,
        external_local: false,
        affinity_secs: None,
    }
}

#[test]
fn a_host_port_takes_no_traffic_of_a_node_port() {
    let table = written(&ruleset(&Arc::new(node()), &Model::default()).replacement());
    let place = |map: &str| table.find(&format!("vmap @{map}")).unwrap();
    assert!(place("node-ports") < place("host-ip-ports").min(place("host-ports")), "{table}");
}

#[test]
fn the_table_of_a_node_without_services() {
    expect![[r#"
        add table t
        delete table t
        add table t
        add set cluster elem=10.42.0.0/16 flags=interval type=ipv4_addr
        add set service-addresses elem=10.43.0.0/16 flags=interval type=ipv4_addr
        add set node-port-addresses flags=interval type=ipv4_addr
        add set pool-addresses type=ipv4_addr
        add set added-cluster-ips type=ipv4_addr
        add set hairpins type=ipv4_addr,ipv4_addr
        add map service-ips map=verdict type=ipv4_addr,inet_proto,inet_service
        add map node-ports map=verdict type=inet_proto,inet_service
        add map host-ports map=verdict type=inet_proto,inet_service
        add map host-ip-ports map=verdict type=ipv4_addr,inet_proto,inet_service
        add map load-balancer-ports map=verdict type=inet_proto,inet_service
        add map restricted-ips map=verdict type=ipv4_addr,inet_proto,inet_service
        add map unserved-ips map=verdict type=ipv4_addr,inet_proto,inet_service
        add map unserved-node-ports map=verdict type=inet_proto,inet_service
        add chain refuse
        add chain discard
        add chain services
        add chain published
        add chain unserved
        add rule refuse meta l4proto tcp reject with tcp reset
        add rule refuse reject with icmp type port-unreachable
        add rule discard drop
        add rule services ip daddr 10.43.0.10 meta l4proto { tcp, udp } th dport 53 dnat to 10.43.0.10:10253
        add rule services ip daddr . meta l4proto . th dport vmap @service-ips
        add rule services ip daddr != @service-addresses fib daddr type local jump published
        add rule published ip daddr != 127.0.0.0/8 ip daddr @node-port-addresses meta l4proto . th dport vmap @node-ports
        add rule published ip daddr . meta l4proto . th dport vmap @host-ip-ports
        add rule published ip daddr 127.0.0.2-127.255.255.255 return
        add rule published ip daddr != @pool-addresses meta l4proto . th dport vmap @host-ports
        add rule published ip daddr != @pool-addresses meta l4proto . th dport vmap @load-balancer-ports
        add rule unserved ip daddr . meta l4proto . th dport vmap @unserved-ips
        add rule unserved ip daddr != 127.0.0.0/8 ip daddr != @service-addresses fib daddr type local ip daddr @node-port-addresses meta l4proto . th dport vmap @unserved-node-ports
        add rule unserved ip daddr 10.43.0.0/16 fib daddr type != local goto refuse
        add rule unserved ip daddr @added-cluster-ips fib daddr type != local goto refuse
        add chain martians hook=prerouting policy=accept prio=-300 type=filter
        add rule martians meta iifname br0 ip daddr 127.0.0.0/8 drop
        add chain restrict-prerouting hook=prerouting policy=accept prio=-110 type=filter
        add rule restrict-prerouting ct state new ip daddr . meta l4proto . th dport vmap @restricted-ips
        add chain restrict-output hook=output policy=accept prio=-110 type=filter
        add rule restrict-output ct state new ip daddr . meta l4proto . th dport vmap @restricted-ips
        add chain prerouting hook=prerouting policy=accept prio=-100 type=nat
        add rule prerouting ip daddr 127.0.0.0/8 return
        add rule prerouting jump services
        add chain output hook=output policy=accept prio=-100 type=nat
        add rule output jump services
        add chain postrouting hook=postrouting policy=accept prio=100 type=nat
        add rule postrouting meta mark & 16384 != 0 meta mark set meta mark & 4294950911 masquerade fully-random
        add rule postrouting ct status dnat ip saddr . ip daddr @hairpins masquerade fully-random
        add rule postrouting ip saddr 127.0.0.0/8 meta oifname br0 masquerade
        add rule postrouting ip saddr @cluster ip daddr != @cluster ip daddr != 224.0.0.0/4 meta oifname != br0 masquerade
        add chain forward-unserved hook=forward policy=accept prio=-1 type=filter
        add rule forward-unserved ct state new jump unserved
        add chain output-unserved hook=output policy=accept prio=-1 type=filter
        add rule output-unserved ct state new jump unserved
        add chain input-unserved hook=input policy=accept prio=-1 type=filter
        add rule input-unserved ct state new jump unserved
        add chain from-localhost
        add rule from-localhost ip saddr 127.0.0.1 ip saddr set 192.0.2.1
        add chain localhost-output hook=output policy=accept prio=-105 type=filter
        add rule localhost-output ip saddr 127.0.0.1 ct direction original ct status snat ip saddr set 192.0.2.1
        add chain localhost-prerouting hook=prerouting policy=accept prio=-95 type=filter
        add rule localhost-prerouting ip daddr 127.0.0.1 meta iifname != lo meta iifname != br0 ct direction reply ct status snat meta mark set meta mark | 16384 ip daddr set 192.0.2.1
        add chain localhost-input hook=input policy=accept prio=-100 type=filter
        add rule localhost-input meta mark & 16384 != 0 ip daddr 192.0.2.1 ct direction reply ct status snat ip daddr set 127.0.0.1
        add element node-port-addresses { 0.0.0.0/0 }
    "#]].assert_eq(&written(&ruleset(&Arc::new(node()), &Model::default()).replacement()));
}

#[test]
fn a_service_spreads_over_its_endpoints() {
    check(
        &[],
        &[web(&["10.42.0.2", "10.42.0.3"])],
        expect![[r#"
        add chain svc/default/web/tcp/80
        add rule svc/default/web/tcp/80 ip saddr != @cluster meta mark set meta mark | 16384
        add rule svc/default/web/tcp/80 meta l4proto tcp dnat to numgen random mod 2 map { 0 : 10.42.0.2 . 8080, 1 : 10.42.0.3 . 8080 }
        add element hairpins { 10.42.0.2 . 10.42.0.2, 10.42.0.3 . 10.42.0.3 }
        add element service-ips { 10.43.0.7 . tcp . 80 : goto svc/default/web/tcp/80 }
    "#]],
    );
}

#[test]
fn losing_one_endpoint_touches_only_its_service() {
    let other = ServicePort {
        service: "default/db".into(),
        cluster_ips: vec!["10.43.0.8".parse().unwrap()],
        ..web(&["10.42.0.9"])
    };
    check(
        &[web(&["10.42.0.2", "10.42.0.3"]), other.clone()],
        &[web(&["10.42.0.2"]), other],
        expect![[r#"
        flush chain svc/default/web/tcp/80
        add rule svc/default/web/tcp/80 ip saddr != @cluster meta mark set meta mark | 16384
        add rule svc/default/web/tcp/80 meta l4proto tcp dnat to 10.42.0.2:8080
        delete element hairpins { 10.42.0.3 . 10.42.0.3 }
    "#]],
    );
}

#[test]
fn a_service_without_endpoints_refuses() {
    check(
        &[web(&["10.42.0.2"])],
        &[web(&[])],
        expect![[r#"
        delete element hairpins { 10.42.0.2 . 10.42.0.2 }
        delete element service-ips { 10.43.0.7 . tcp . 80 }
        add element unserved-ips { 10.43.0.7 . tcp . 80 : goto refuse }
        flush chain svc/default/web/tcp/80
        delete chain svc/default/web/tcp/80
    "#]],
    );
}

/// Pods and the node itself reach endpoints elsewhere, as they would through a load balancer.
#[test]
fn a_local_node_port_serves_clients_outside_from_this_node_alone() {
    let service = ServicePort { node_port: Some(30080), external_local: true, ..web(&["10.42.0.2", "10.42.1.3"]) };
    let here = Endpoints { local: service.endpoints.cluster[..1].to_vec(), ..service.endpoints.clone() };
    check(
        &[],
        std::slice::from_ref(&service),
        expect![[r#"
        add chain ext/default/web/tcp/80
        add chain svc/default/web/tcp/80
        add rule ext/default/web/tcp/80 ip saddr @cluster goto svc/default/web/tcp/80
        add rule ext/default/web/tcp/80 fib saddr type local goto svc/default/web/tcp/80
        add rule ext/default/web/tcp/80 drop
        add rule svc/default/web/tcp/80 ip saddr != @cluster meta mark set meta mark | 16384
        add rule svc/default/web/tcp/80 meta l4proto tcp dnat to numgen random mod 2 map { 0 : 10.42.0.2 . 8080, 1 : 10.42.1.3 . 8080 }
        add element hairpins { 10.42.0.2 . 10.42.0.2, 10.42.1.3 . 10.42.1.3 }
        add element service-ips { 10.43.0.7 . tcp . 80 : goto svc/default/web/tcp/80 }
        add element node-ports { tcp . 30080 : goto ext/default/web/tcp/80 }
    "#]],
    );
    check(
        std::slice::from_ref(&service),
        &[ServicePort { endpoints: here, ..service.clone() }],
        expect![[r#"
        add chain local/default/web/tcp/80
        flush chain ext/default/web/tcp/80
        add rule ext/default/web/tcp/80 ip saddr @cluster goto svc/default/web/tcp/80
        add rule ext/default/web/tcp/80 fib saddr type local goto svc/default/web/tcp/80
        add rule ext/default/web/tcp/80 goto local/default/web/tcp/80
        add rule local/default/web/tcp/80 meta l4proto tcp dnat to 10.42.0.2:8080
    "#]],
    );
}

#[test]
fn a_local_cluster_ip_drops_what_only_other_nodes_could_serve() {
    let local = ServicePort { internal_local: true, ..web(&["10.42.1.3"]) };
    check(
        &[web(&["10.42.1.3"])],
        &[local],
        expect![[r#"
        delete element hairpins { 10.42.1.3 . 10.42.1.3 }
        delete element service-ips { 10.43.0.7 . tcp . 80 }
        add element unserved-ips { 10.43.0.7 . tcp . 80 : goto discard }
        flush chain svc/default/web/tcp/80
        delete chain svc/default/web/tcp/80
    "#]],
    );
}

#[test]
fn a_sticky_service_remembers_its_clients() {
    let sticky = ServicePort { affinity_secs: Some(10800), ..web(&["10.42.0.2"]) };
    check(
        &[web(&["10.42.0.2"])],
        &[sticky],
        expect![[r#"
        add set clients/default/web/tcp/80/10.42.0.2_8080 flags=timeout size=65536 timeout=10800 type=ipv4_addr
        add chain to/default/web/tcp/80/10.42.0.2_8080
        flush chain svc/default/web/tcp/80
        add rule svc/default/web/tcp/80 ip saddr != @cluster meta mark set meta mark | 16384
        add rule svc/default/web/tcp/80 ip saddr @clients/default/web/tcp/80/10.42.0.2_8080 goto to/default/web/tcp/80/10.42.0.2_8080
        add rule svc/default/web/tcp/80 numgen random mod 1 vmap { 0 : goto to/default/web/tcp/80/10.42.0.2_8080 }
        add rule to/default/web/tcp/80/10.42.0.2_8080 update @clients/default/web/tcp/80/10.42.0.2_8080 { ip saddr }
        add rule to/default/web/tcp/80/10.42.0.2_8080 meta l4proto tcp dnat to 10.42.0.2:8080
    "#]],
    );
}

#[test]
fn a_load_balancer_drops_what_comes_from_elsewhere() {
    let balancer = LoadBalancer {
        ips: vec!["203.0.113.7".parse().unwrap()],
        sources: ["192.0.2.0/24", "198.51.100.7/32"].map(|range| range.parse().unwrap()).to_vec(),
        is_on_node: false,
    };
    let open =
        ServicePort { load_balancer: LoadBalancer { sources: Vec::new(), ..balancer.clone() }, ..web(&["10.42.0.2"]) };
    check(
        std::slice::from_ref(&open),
        &[ServicePort { load_balancer: balancer, ..open.clone() }],
        expect![[r#"
        add chain from/default/web/tcp/80
        add rule from/default/web/tcp/80 ip saddr != { 192.0.2.0/24, 198.51.100.7/32 } drop
        add element restricted-ips { 203.0.113.7 . tcp . 80 : goto from/default/web/tcp/80 }
    "#]],
    );
}

#[test]
fn updating_one_service_gives_the_transaction_of_a_full_comparison() {
    let node = Arc::new(node());
    // All have the same address and port, and share endpoints.
    let named = |name: &str, endpoints: &[&str]| ServicePort { service: name.into(), ..web(endpoints) };
    let [one, two, three] = ["10.42.0.2", "10.42.0.3", "10.42.0.4"];
    let mut model = Model { services: vec![named("x/b", &[one, two])], ..Model::default() };
    let mut rules = ruleset(&node, &model);
    for (name, endpoints) in [
        ("x/a", Some(&[two, three][..])),
        ("x/c", Some(&[one][..])),
        ("x/b", Some(&[three][..])),
        ("x/c", Some(&[][..])),
        ("x/b", None),
        ("x/c", None),
        ("x/a", None),
    ] {
        let (old, old_in_full) = (rules.clone(), ruleset(&node, &model));
        model.services.splice(model.ports_of(name), endpoints.map(|endpoints| named(name, endpoints)));
        rules.update(&model, &[name.to_owned()]);
        assert_eq!(written(&rules.difference(&old)), written(&ruleset(&node, &model).difference(&old_in_full)));
        assert!(!rules.difference(&old).is_empty());
    }
}

#[test]
fn other_ports_of_a_cluster_ip_from_an_added_range_are_refused() {
    let added = ServicePort { cluster_ips: vec!["10.99.0.7".parse().unwrap()], ..web(&[]) };
    check(
        &[web(&[])],
        &[added],
        expect![[r#"
        add element added-cluster-ips { 10.99.0.7 }
        delete element unserved-ips { 10.43.0.7 . tcp . 80 }
        add element unserved-ips { 10.99.0.7 . tcp . 80 : goto refuse }
    "#]],
    );
}

#[test]
fn the_longest_pod_name_fits_into_the_chain_of_a_host_port() {
    let ip = "2001:db80:1111:2222:3333:4444:5555:6666".parse().unwrap();
    let pod = format!("{}/{}", "n".repeat(63), "p".repeat(253));
    let to = Endpoint { ip, port: 80 };
    let mut rules = ServiceRules::default();
    rules.add_host_port(&HostPort { pod, host_ip: Some(ip), protocol: Protocol::Sctp, port: 65_535, to });
    assert!(rules.chains.keys().all(|name| name.len() < 256));
}

#[test]
fn the_clients_of_a_sticky_service_outlive_the_table() {
    let sticky = ServicePort { affinity_secs: Some(10800), ..web(&["10.42.0.2"]) };
    let rules = ruleset(&Arc::new(node()), &Model { services: vec![sticky], ..Model::default() });
    let set =
        |name: &str| serde_json::json!({"set": {"name": name, "elem": [{"elem": {"val": "192.0.2.9", "expires": 5}}]}});
    let kept = "clients/default/web/tcp/80/10.42.0.2_8080";
    let listing = serde_json::json!({"nftables": [{"metainfo": {}}, set(kept), set("clients/gone"), set(HAIRPINS)]});

    let mut transaction = Transaction::new(Family::V4.of_tables(), "t");
    transaction.restore_elements(&rules.dynamic_sets(), listing.to_string().as_bytes());
    assert_eq!(written(&transaction), format!("add element {kept} {{ 192.0.2.9 }}\n"));
}
