//! Tests of the generated rules, in nft syntax.

use expect_test::{Expect, expect};

use super::*;
use crate::nft::testing::written;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A pod that policy `shop/web` isolates.
fn isolated(name: &str, ips: &[&str], direction: Direction) -> IsolatedPod {
    let ips = ips.iter().map(|text| ip(text)).collect();
    IsolatedPod { pod: format!("shop/{name}"), ips, direction, policies: vec!["shop/web".into()] }
}

fn allowed(pods: &[&str], blocks: &[&str], ports: &[(u16, u16)]) -> Allowed {
    let peers = Peers {
        pods: pods.iter().map(|text| ip(text)).collect(),
        blocks: blocks.iter().map(|text| text.parse().unwrap()).collect(),
    };
    let ports = Ports { numbers: [(Protocol::Tcp, ports.to_vec())].into(), named: BTreeSet::new() };
    Allowed {
        peers: (peers != Peers::default()).then_some(peers),
        ports: (!ports.numbers[&Protocol::Tcp].is_empty()).then_some(ports),
    }
}

fn rules(pods: Vec<IsolatedPod>, allowed: Vec<Allowed>) -> Ruleset {
    let policies = pods.iter().map(|pod| ((pod.direction, "shop/web".to_owned()), allowed.clone())).collect();
    of_node(&"t".into(), &Model { pods, policies, source_nats: Vec::new() }, None, &[])
}

fn check(before: &Ruleset, after: &Ruleset, expected: Expect) {
    expected.assert_eq(&written(&after.difference(before)));
}

#[test]
fn the_table_without_policies_lets_everything_through() {
    expect![[r#"
        add table t
        delete table t
        add table t
        add set loops4 type=ipv4_addr,ipv4_addr
        add map ingress4 map=verdict type=ipv4_addr
        add map egress4 map=verdict type=ipv4_addr
        add set loops6 type=ipv6_addr,ipv6_addr
        add map ingress6 map=verdict type=ipv6_addr
        add map egress6 map=verdict type=ipv6_addr
        add chain ingress
        add chain node
        add chain forward hook=forward policy=accept prio=0 type=filter
        add rule forward ct state established,related accept
        add rule forward icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept
        add chain input hook=input policy=accept prio=0 type=filter
        add rule input ct state established,related accept
        add rule input icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept
        add rule input meta iifname skiff0 ip6 saddr fe80::/10 drop
        add rule forward meta iifname skiff0 ip6 saddr fe80::/10 drop
        add rule forward meta iifname skiff0 ip6 daddr fe80::/10 drop
        add rule input jump node
        add rule input ip saddr vmap @egress4
        add rule input ip6 saddr vmap @egress6
        add rule forward ip saddr . ip daddr @loops4 accept
        add rule forward ip6 saddr . ip6 daddr @loops6 accept
        add rule forward ip saddr vmap @egress4
        add rule forward ip6 saddr vmap @egress6
        add rule forward goto ingress
        add rule ingress ip daddr vmap @ingress4
        add rule ingress ip6 daddr vmap @ingress6
        add rule ingress accept
    "#]]
    .assert_eq(&written(&of_node(&"t".into(), &Model::default(), Some("skiff0"), &[]).replacement()));
}

#[test]
fn an_isolated_pod_gets_what_its_policies_allow() {
    let open = rules(Vec::new(), Vec::new());
    let web = rules(
        vec![isolated("web-0", &["10.42.0.5", "fd00:42::5"], Direction::Ingress)],
        vec![allowed(&["10.42.1.7", "fd00:42::7"], &["192.0.2.0/24"], &[(80, 80), (8000, 8099)])],
    );
    check(
        &open,
        &web,
        expect![[r#"
            add set ingress/policy/shop/web/0/pods4 type=ipv4_addr
            add element ingress/policy/shop/web/0/pods4 { 10.42.1.7 }
            add set ingress/policy/shop/web/0/pods6 type=ipv6_addr
            add element ingress/policy/shop/web/0/pods6 { fd00:42::7 }
            add chain ingress/pod/shop/web-0
            add chain ingress/policy/shop/web
            add rule ingress/pod/shop/web-0 jump ingress/policy/shop/web
            add rule ingress/pod/shop/web-0 drop
            add rule ingress/policy/shop/web ip saddr @ingress/policy/shop/web/0/pods4 meta l4proto tcp th dport { 80, 8000-8099 } accept
            add rule ingress/policy/shop/web ip saddr { 192.0.2.0/24 } meta l4proto tcp th dport { 80, 8000-8099 } accept
            add rule ingress/policy/shop/web ip6 saddr @ingress/policy/shop/web/0/pods6 meta l4proto tcp th dport { 80, 8000-8099 } accept
            add element loops4 { 10.42.0.5 . 10.42.0.5 }
            add element ingress4 { 10.42.0.5 : goto ingress/pod/shop/web-0 }
            add element loops6 { fd00:42::5 . fd00:42::5 }
            add element ingress6 { fd00:42::5 : goto ingress/pod/shop/web-0 }
        "#]],
    );
}

#[test]
fn pod_changes_update_only_set_elements() {
    let with = |peers: &[&str]| {
        rules(vec![isolated("web-0", &["10.42.0.5"], Direction::Ingress)], vec![allowed(peers, &[], &[])])
    };
    check(
        &with(&["10.42.1.7", "10.42.1.8"]),
        &with(&["10.42.1.8", "10.42.1.9"]),
        expect![[r#"
            add element ingress/policy/shop/web/0/pods4 { 10.42.1.9 }
            delete element ingress/policy/shop/web/0/pods4 { 10.42.1.7 }
        "#]],
    );
}

#[test]
fn allowed_egress_is_still_checked_for_ingress() {
    let all =
        Allowed { peers: Some(Peers { blocks: vec!["0.0.0.0/0".parse().unwrap()], ..Peers::default() }), ports: None };
    let named = Ports { named: [(ip("10.42.1.7"), Protocol::Udp, 53)].into(), ..Ports::default() };
    let dns = Allowed { peers: None, ports: Some(named) };
    check(
        &rules(Vec::new(), Vec::new()),
        &rules(vec![isolated("web-0", &["10.42.0.5"], Direction::Egress)], vec![all, dns]),
        expect![[r#"
            add set egress/policy/shop/web/1/ports4 type=ipv4_addr,inet_proto,inet_service
            add element egress/policy/shop/web/1/ports4 { 10.42.1.7 . udp . 53 }
            add chain egress/pod/shop/web-0
            add chain egress/policy/shop/web
            add rule egress/pod/shop/web-0 jump egress/policy/shop/web
            add rule egress/pod/shop/web-0 drop
            add rule egress/policy/shop/web meta nfproto ipv4 goto ingress
            add rule egress/policy/shop/web ip daddr . meta l4proto . th dport @egress/policy/shop/web/1/ports4 goto ingress
            add element loops4 { 10.42.0.5 . 10.42.0.5 }
            add element egress4 { 10.42.0.5 : goto egress/pod/shop/web-0 }
        "#]],
    );
}

#[test]
fn deleting_a_policy_removes_its_chains_and_sets() {
    let web =
        rules(vec![isolated("web-0", &["10.42.0.5"], Direction::Ingress)], vec![allowed(&["10.42.1.7"], &[], &[])]);
    check(
        &web,
        &rules(Vec::new(), Vec::new()),
        expect![[r#"
            delete element loops4 { 10.42.0.5 . 10.42.0.5 }
            delete element ingress4 { 10.42.0.5 }
            flush chain ingress/pod/shop/web-0
            flush chain ingress/policy/shop/web
            delete chain ingress/pod/shop/web-0
            delete chain ingress/policy/shop/web
            delete set ingress/policy/shop/web/0/pods4
        "#]],
    );
}

#[test]
fn the_ingress_has_its_own_source_address_only_while_that_is_needed() {
    let nat = SourceNat { user_id: 65_520, destinations: "10.42.0.0/16".parse().unwrap(), address: ip("10.42.3.1") };
    let with_nat = of_node(&"t".into(), &Model { source_nats: vec![nat], ..Model::default() }, None, &[]);
    let open = rules(Vec::new(), Vec::new());
    check(
        &open,
        &with_nat,
        expect![[r#"
        add chain postrouting hook=postrouting policy=accept prio=99 type=nat
        add rule postrouting meta skuid 65520 meta mark 0 ip daddr 10.42.0.0/16 snat
    "#]],
    );
    check(&with_nat, &with_nat, expect![""]);
    check(
        &with_nat,
        &open,
        expect![[r#"
            flush chain postrouting
            delete chain postrouting
        "#]],
    );
}

#[test]
fn a_service_of_the_node_has_a_verdict_for_each_isolated_pod() {
    let with = |allowed: &[&str], refused: &[&str]| {
        let [allowed, refused] = [allowed, refused].map(|ips| ips.iter().map(|text| ip(text)).collect());
        let dns = Listener { ip: Some(ip("fd00:43::a")), protocol: Protocol::Udp, port: 10_253, allowed, refused };
        of_node(&"t".into(), &Model::default(), None, &[dns])
    };
    check(
        &with(&[], &["10.42.0.5", "fd00:42::5"]),
        &with(&["10.42.0.5", "fd00:42::5"], &[]),
        expect![[r#"
            add set node/fd00_43__a/udp/10253/allowed6 type=ipv6_addr
            add element node/fd00_43__a/udp/10253/allowed6 { fd00:42::5 }
            flush chain node
            add rule node ip6 saddr @node/fd00_43__a/udp/10253/allowed6 ip6 daddr fd00:43::a meta l4proto udp th dport 10253 accept
            delete set node/fd00_43__a/udp/10253/refused6
        "#]],
    );
}

#[test]
fn long_names_are_truncated_and_stay_unique() {
    let long = |end: &str| short(format!("ingress/pod/shop/{}{end}", "a".repeat(250)));
    assert!(long("x").len() <= NAME_BYTES_MAX);
    assert_ne!(long("x"), long("y"));
}
