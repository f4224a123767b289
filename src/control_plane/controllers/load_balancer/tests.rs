//! Which Services get which addresses.

use std::sync::Arc;

use super::*;
use crate::runtime::Settings;
use crate::runtime::plan::Step;
use crate::testing::snapshot;

/// Node `nN` at 192.0.2.N.
fn node(number: u8, marks: &str) -> String {
    format!(r#"node n{number} ready status.addresses=[{{"type":"InternalIP","address":"192.0.2.{number}"}}] {marks}"#)
}

fn service(name: &str, port: u16, marks: &str) -> String {
    let ports = format!(r#"spec.ports=[{{"protocol":"TCP","port":{port}}}]"#);
    format!(r#"svc {name} spec.type=LoadBalancer spec.ipFamilies=["IPv4"] {ports} {marks}"#)
}

fn ingress(ip: &str) -> String {
    format!(r#"status.loadBalancer.ingress=[{{"ip":"{ip}"}}]"#)
}

fn assigned(reason: &str, ip: &str) -> String {
    let mark = json!([{"type": CONDITION, "status": "True", "reason": reason, "message": ip}]);
    format!("{} status.conditions={mark}", ingress(ip))
}

/// Compares the status updates, as name, reason and addresses. Without `pools` the controller is disabled.
#[track_caller]
fn check(pools: Option<&str>, objects: &[String], expected: &[&str]) {
    let load_balancer = pools.map(|pools| Config {
        pools: pools.split_whitespace().map(|range| range.parse().unwrap()).collect(),
        control_plane_vips: vec!["192.0.2.100".parse().unwrap()],
        api_port: 6443,
        datastore_ports: vec![2379],
    });
    let mut plan = Plan::new(Arc::new(Settings { load_balancer, ..Settings::default() }), None);
    reconcile(&snapshot(&objects.join("\n")), &SERVICE.key("", ""), &mut plan);
    let written = plan.steps.iter().filter_map(|step| {
        let Step::Status { object, .. } = step else { return None };
        let mut words = vec![object.text("metadata.name")];
        words.extend(object.items("status.conditions").iter().map(|it| it.text("reason")));
        words.extend(object.items("status.loadBalancer.ingress").iter().map(|it| it.text("ip")));
        Some(words.join(" "))
    });
    assert_eq!(written.collect::<Vec<_>>(), expected);
}

#[test]
fn ready_nodes_are_used_and_external_addresses_preferred() {
    let web = || service("web", 80, "");
    let down = node(3, "status.conditions=[]");
    check(Some(""), &[node(1, ""), node(2, ""), down, web()], &["web NodeAddresses 192.0.2.1 192.0.2.2"]);
    let public = node(2, r#"status.addresses=[{"type":"ExternalIP","address":"203.0.113.2"}]"#);
    check(Some(""), &[node(1, ""), public, web()], &["web NodeAddresses 203.0.113.2"]);
}

#[test]
fn a_pool_address_outlasts_the_flag_until_the_service_asks_for_nodes() {
    let pooled = assigned(ADDRESS_POOL, "192.0.2.201");
    check(Some(""), &[node(1, ""), service("web", 80, &pooled)], &["web AddressPool PoolMissing 192.0.2.201"]);
    let moved = format!(r#"{pooled} metadata.annotations={{"{POOL_ANNOTATION}":"nodes"}}"#);
    check(Some(""), &[node(1, ""), service("web", 80, &moved)], &["web NodeAddresses 192.0.2.1"]);
}

const POOL: Option<&str> = Some("192.0.2.200-192.0.2.209");

/// A node that reports this JSON as its obstacle to 192.0.2.201.
fn node_with_obstacle(number: u8, obstacle: &str) -> String {
    node(
        number,
        &format!("metadata.annotations={}", json!({OBSTACLES_ANNOTATION: format!(r#"{{"192.0.2.201":{obstacle}}}"#)})),
    )
}

#[test]
fn an_address_is_reported_if_no_ready_node_can_hold_it() {
    let web = || service("web", 80, &assigned(ADDRESS_POOL, "192.0.2.201"));
    let elsewhere = || node_with_obstacle(1, r#""NoInterface""#);
    let reported = ["web AddressPool AddressNotHeld 192.0.2.201"];

    check(POOL, &[elsewhere(), node(2, ""), web()], &[]);
    check(POOL, &[elsewhere(), node(2, "status.conditions=[]"), web()], &reported);
    check(POOL, &[node(2, &format!("labels={}:true", servicelb::EXCLUDE_LABEL)), web()], &reported);
}

#[test]
fn one_node_suffices_to_report_an_address_as_in_use() {
    let web = service("web", 80, &assigned(ADDRESS_POOL, "192.0.2.201"));
    let witness = node_with_obstacle(1, r#"{"InUse":"02:00:00:00:00:01"}"#);
    check(POOL, &[witness, node(2, ""), web], &["web AddressPool AddressInUse 192.0.2.201"]);
}

#[test]
fn the_condition_of_a_problem_ends_with_the_problem() {
    let mark = json!({"type": CONDITION, "status": "True", "reason": ADDRESS_POOL, "message": "192.0.2.201"});
    let problem = json!({"type": PROBLEM_CONDITION, "status": "True", "reason": "AddressInUse"});
    let web = || {
        service(
            "web",
            80,
            &format!("{} status.conditions={}", ingress("192.0.2.201"), json!([mark.clone(), problem.clone()])),
        )
    };
    check(POOL, &[node(1, ""), web()], &["web AddressPool 192.0.2.201"]);
    check(None, &[node(1, ""), web()], &["web"]);
}

#[test]
fn labels_select_nodes() {
    let (enable, pool) = ("svccontroller.k3s.cattle.io/enablelb:true", "svccontroller.k3s.cattle.io/lbpool");
    let objects = [
        node(1, ""),
        node(2, &format!("labels={enable}")),
        node(3, &format!("labels={enable},{pool}:x")),
        node(4, &format!("labels={enable},{}", servicelb::EXCLUDE_LABEL)),
        service("a", 80, &format!("labels={pool}:x")),
        service("b", 80, ""),
        service("c", 81, &format!("labels={pool}:y")),
    ];
    check(Some(""), &objects, &["a NodeAddresses 192.0.2.3", "b NodeAddresses 192.0.2.2", "c NoNodeSelected"]);
}

#[test]
fn ports_in_use_are_not_taken() {
    let pod = r#"pod p node=n1 spec.containers=[{"ports":[{"protocol":"TCP","hostPort":443}]}]"#;
    for port in [22, 80, 443, 2379, 6443, 10253] {
        let holder = service("web", 80, &assigned(NODE_ADDRESSES, "192.0.2.1"));
        check(Some(""), &[node(1, ""), pod.into(), holder, service("old", port, "age=900")], &["old PortInUse"]);
    }
}

#[test]
fn pool_addresses_are_kept_and_given_once() {
    let objects = [
        node(99, ""),
        service("a", 80, ""),
        service("b", 80, &assigned(ADDRESS_POOL, "192.0.2.101")),
        service("c", 80, ""),
    ];
    check(Some("192.0.2.99-192.0.2.102"), &objects, &["a AddressPool 192.0.2.102", "c AllocationFailed"]);
}

#[test]
fn services_choose_pools_and_addresses() {
    for (marks, expected) in [
        (r#"spec.ipFamilies=["IPv6","IPv4"]"#, "a AddressPool 2001:db8::1 192.0.2.17"),
        ("annotations=skiff.io/address-pool:dmz", "a AddressPool 203.0.113.5"),
        ("annotations=skiff.io/address-pool:nodes", "a NodeAddresses 192.0.2.1"),
        ("annotations=skiff.io/address-pool:typo", "a AllocationFailed"),
        ("annotations=skiff.io/load-balancer-ips:192.0.2.20", "a AddressPool 192.0.2.20"),
        ("annotations=metallb.io/address-pool:dmz", "a AddressPool 203.0.113.5"),
        ("annotations=metallb.universe.tf/loadBalancerIPs:192.0.2.20", "a AddressPool 192.0.2.20"),
        ("annotations=kube-vip.io/loadbalancerIPs:192.0.2.20", "a AddressPool 192.0.2.20"),
        ("annotations=kube-vip.io/loadbalancerIPs:0.0.0.0", "a AddressPool 192.0.2.17"),
        ("spec.loadBalancerIP=203.0.113.5", "a AddressPool 203.0.113.5"),
        ("spec.loadBalancerIP=192.0.2.254", "a AllocationFailed"),
    ] {
        check(
            Some("192.0.2.16/28 2001:db8::/64 DMZ=203.0.113.5"),
            &[node(1, ""), service("a", 80, marks)],
            &[expected],
        );
    }
}

#[test]
fn another_controller_keeps_its_services_and_gets_new_ones() {
    let objects = [
        node(1, ""),
        service("a", 80, &format!("{} {}", assigned(NODE_ADDRESSES, "192.0.2.1"), ingress("203.0.113.1"))),
        service("b", 81, &ingress("203.0.113.2")),
        service("c", 82, ""),
        service("d", 83, "spec.loadBalancerClass=example.com/lb"),
        service("e", 84, "spec.loadBalancerClass=skiff.io/servicelb"),
    ];
    check(Some(""), &objects, &["a OtherController 203.0.113.1", "e NodeAddresses 192.0.2.1"]);
    let cleared = format!("{} status.loadBalancer={{}}", assigned(NODE_ADDRESSES, "192.0.2.1"));
    check(Some(""), &[node(1, ""), service("a", 80, &cleared)], &["a OtherController"]);
}

#[test]
fn disabling_removes_only_own_addresses() {
    let own = service("a", 80, &assigned(NODE_ADDRESSES, "192.0.2.1"));
    check(None, &[node(1, ""), own, service("b", 81, &ingress("203.0.113.2"))], &["a"]);
}

#[test]
fn services_share_an_address_if_both_allow_it_and_fit_together() {
    let key = "annotations=metallb.universe.tf/allow-shared-ip:k";
    let kube_vip = "annotations=kube-vip.io/loadbalancerIPs:192.0.2.20";
    let local = format!("{key} spec.externalTrafficPolicy=Local");
    let same_pods = format!(r#"{local} spec.selector={{"app":"a"}}"#);
    for (first, second, port, is_shared) in [
        (key, "annotations=skiff.io/allow-shared-ip:k", 81, true),
        (kube_vip, kube_vip, 81, true),
        (&same_pods, &same_pods, 81, true),
        (key, key, 80, false),
        (key, "annotations=metallb.io/allow-shared-ip:other", 81, false),
        (key, "", 81, false),
        ("", kube_vip, 81, false),
        (key, &local, 81, false),
    ] {
        let holder = service("a", 80, &format!("{first} {}", assigned(ADDRESS_POOL, "192.0.2.20")));
        let other = service("b", port, &format!("{second} spec.loadBalancerIP=192.0.2.20"));
        let expected = if is_shared { "b AddressPool 192.0.2.20" } else { "b AllocationFailed" };
        check(Some("192.0.2.16/28"), &[node(1, ""), holder, other], &[expected]);
    }
}

#[test]
fn a_key_finds_its_address_and_a_later_conflict_ends_the_sharing() {
    let key = "annotations=metallb.io/allow-shared-ip:k";
    let holder = |name| service(name, 80, &format!("{key} {}", assigned(ADDRESS_POOL, "192.0.2.20")));
    check(Some("192.0.2.16/28"), &[holder("a"), service("b", 81, key)], &["b AddressPool 192.0.2.20"]);
    check(Some("192.0.2.16/28"), &[holder("a"), holder("b")], &["b AddressPool 192.0.2.17"]);
}

#[test]
fn requested_addresses_are_given_to_others_last() {
    let objects = [service("a", 80, ""), service("b", 80, "spec.loadBalancerIP=192.0.2.17")];
    check(Some("192.0.2.16/28"), &objects, &["a AddressPool 192.0.2.18", "b AddressPool 192.0.2.17"]);
}

#[test]
fn without_pools_the_annotations_of_metallb_leave_node_addresses() {
    let web = service("a", 80, "annotations=metallb.io/address-pool:lan");
    check(Some(""), &[node(1, ""), web], &["a NodeAddresses 192.0.2.1"]);
}

#[test]
fn a_request_that_cannot_be_met_takes_no_port_from_the_ingress() {
    let kept = assigned(NODE_ADDRESSES, "192.0.2.9");
    for (port, marks, expected) in [
        (80, "spec.loadBalancerIP=192.0.2.200", "a PortInUse"),
        (443, "annotations=metallb.io/address-pool:lan", "a PortInUse"),
        (81, "spec.loadBalancerIP=192.0.2.200", "a NodeAddresses 192.0.2.1"),
        (80, "spec.loadBalancerIP=192.0.2.1", "a NodeAddresses 192.0.2.1"),
        (80, "spec.loadBalancerIP=192.0.2.200 annotations=skiff.io/address-pool:nodes", "a NodeAddresses 192.0.2.1"),
        (80, &format!("spec.loadBalancerIP=192.0.2.200 {kept}"), "a NodeAddresses 192.0.2.1"),
    ] {
        check(Some(""), &[node(1, ""), "ingressclass skiff".into(), service("a", port, marks)], &[expected]);
    }
}
