//! Which endpoints a node sends to.

use serde_json::{Value, json};

use super::*;
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp};

fn node() -> Node {
    Node {
        name: "n1".into(),
        ip: "192.0.2.1".parse().unwrap(),
        table: "skiff".into(),
        bridge: Some("skiff0".into()),
        cluster_cidr: "10.42.0.0/16".parse().unwrap(),
        service_cidr: "10.43.0.0/16".parse().unwrap(),
        cluster_dns: Some("10.43.0.10".parse().unwrap()),
        masquerades_pods: true,
        proxies_services: true,
        node_port_addresses: Vec::new(),
    }
}

fn model(snap: &Snapshot, node: &Node) -> Model {
    let mut builder = Builder::default();
    builder.update(snap, node, &[]);
    builder.model
}

fn object(resource: &str, name: &str, mut body: Value) -> ObjectRef {
    body["metadata"]["name"] = name.into();
    body["metadata"]["namespace"] = "shop".into();
    Object::new(Key::of(resource, "shop", name), Revision(1), body.to_string().into())
}

fn service(spec: Value) -> ObjectRef {
    service_with(spec, json!({}))
}

fn service_with(spec: Value, status: Value) -> ObjectRef {
    let mut spec = spec;
    spec["clusterIP"] = "10.43.0.7".into();
    if spec.get("ports").is_none() {
        spec["ports"] = json!([{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]);
    }
    object("services", "web", json!({ "spec": spec, "status": status }))
}

/// Endpoints as `ip@node state`.
fn slice(endpoints: &[&str]) -> ObjectRef {
    labelled_slice("example.com/team", endpoints)
}

fn labelled_slice(label: &str, endpoints: &[&str]) -> ObjectRef {
    let endpoint = |text: &&str| {
        let (place, state) = text.split_once(' ').unwrap();
        let (ip, node) = place.split_once('@').unwrap();
        json!({"addresses": [ip], "nodeName": node, "conditions": {
            "ready": state == "ready", "serving": state != "down", "terminating": state == "draining"}})
    };
    object(
        "endpointslices.discovery.k8s.io",
        "web-1",
        json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "web", label: ""}},
            "addressType": "IPv4",
            "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
            "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
        }),
    )
}

fn endpoints(spec: Value, endpoints: &[&str]) -> Endpoints {
    let protocol = spec["ports"][0]["protocol"].clone();
    changed_endpoints(spec, endpoints, |slice| slice["ports"][0]["protocol"] = protocol)
}

fn changed_endpoints(spec: Value, endpoints: &[&str], change: impl FnOnce(&mut Value)) -> Endpoints {
    let mut body: Value = serde_json::from_str(&slice(endpoints).tree().to_string()).unwrap();
    change(&mut body);
    let slice = object("endpointslices.discovery.k8s.io", "web-1", body);
    let snap = Snapshot::of([service(spec), slice], Timestamp::UNIX_EPOCH);
    model(&snap, &node()).services.remove(0).endpoints
}

/// Endpoints of the whole cluster, and those on node `n1`.
fn check(all: &[&str], cluster: &str, local: &str) {
    let show = |endpoints: &[Endpoint]| {
        endpoints.iter().map(|to| format!("{}:{}", to.ip, to.port)).collect::<Vec<_>>().join(" ")
    };
    let found = endpoints(json!({}), all);
    assert_eq!((show(&found.cluster).as_str(), show(&found.local).as_str()), (cluster, local));
}

#[test]
fn only_ready_endpoints_count() {
    check(&["10.42.0.2@n1 ready", "10.42.0.3@n1 down"], "10.42.0.2:8080", "10.42.0.2:8080");
}

#[test]
fn draining_endpoints_serve_when_nobody_else_does() {
    check(&["10.42.0.2@n1 draining", "10.42.1.3@n2 down"], "10.42.0.2:8080", "10.42.0.2:8080");
    check(&["10.42.0.2@n1 draining", "10.42.1.3@n2 ready"], "10.42.1.3:8080", "10.42.0.2:8080");
}

#[test]
fn services_are_left_to_another_proxy() {
    let snap = Snapshot::of([service(json!({})), slice(&["10.42.0.2@n1 ready"])], Timestamp::UNIX_EPOCH);
    assert_eq!(model(&snap, &Node { proxies_services: false, ..node() }), Model::default());
}

#[test]
fn node_port_addresses_follow_the_node_and_apply_to_their_family() {
    let networks = |addresses: &[&str]| {
        let status = json!({"metadata": {"name": "n1"}, "status": {"addresses": [{"address": "192.0.2.9"}]}});
        let own = Object::new(Key::of("nodes", "", "n1"), Revision(1), status.to_string().into());
        let node_port_addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
        let model = model(&Snapshot::of([own], Timestamp::UNIX_EPOCH), &Node { node_port_addresses, ..node() });
        format!("{:?}", model.node_port_networks)
    };
    assert_eq!(networks(&["primary"]), "[192.0.2.9/32]");
    assert_eq!(networks(&["10.1.2.3/8", "10.1.0.0/16", "fd00::/8"]), "[10.0.0.0/8]");
    assert_eq!(networks(&["fd00::/8"]), "[]");
}

#[test]
fn traffic_policies_are_read() {
    let local = |spec| {
        let snap = Snapshot::of([service(spec)], Timestamp::UNIX_EPOCH);
        let port = &model(&snap, &node()).services[0];
        (port.internal_local, port.external_local)
    };
    assert_eq!(local(json!({})), (false, false));
    assert_eq!(local(json!({"internalTrafficPolicy": "Local", "externalTrafficPolicy": "Cluster"})), (true, false));
    assert_eq!(local(json!({"internalTrafficPolicy": "Cluster", "externalTrafficPolicy": "Local"})), (false, true));
}

#[test]
fn existing_udp_flows_may_stay_at_draining_endpoints() {
    let all = ["10.42.0.2@n1 draining", "10.42.1.3@n2 ready", "10.42.1.4@n2 down"];
    assert_eq!(endpoints(json!({}), &all).serving, []);
    let port = json!([{"name": "http", "port": 80, "protocol": "UDP"}]);
    assert_eq!(endpoints(json!({"ports": port}), &all).serving.len(), 2);
    assert_eq!(endpoints(json!({"ports": port}), &all[2..]).serving.len(), 1, "the last one may recover");
}

#[test]
fn the_dns_service_is_answered_by_the_node_itself() {
    let snap = Snapshot::of([service(json!({}))], Timestamp::UNIX_EPOCH);
    assert!(model(&snap, &Node { cluster_dns: "10.43.0.7".parse().ok(), ..node() }).services.is_empty());
}

#[test]
fn load_balancers_are_told_how_many_endpoints_are_ready_here() {
    let endpoints = ["10.42.0.2@n1 ready", "10.42.0.4@n1 down", "10.42.1.3@n2 ready"];
    let count = |policy: &str| {
        let spec = json!({"externalTrafficPolicy": policy, "healthCheckNodePort": 32000});
        let snap = Snapshot::of([service(spec), slice(&endpoints)], Timestamp::UNIX_EPOCH);
        model(&snap, &node()).health.get(&32000).map(|health| health.local_endpoints)
    };
    assert_eq!((count("Local"), count("Cluster")), (Some(1), None));
}

#[test]
fn source_ranges_are_read_as_kube_proxy_does() {
    let check = |ranges: &[&str], expected: &str| {
        let status = json!({"loadBalancer": {"ingress": [
            {"ip": "203.0.113.7", "ipMode": "VIP"}, {"ip": "203.0.113.8", "ipMode": "Proxy"}, {"hostname": "lb"}]}});
        let balanced = service_with(json!({"loadBalancerSourceRanges": ranges}), status);
        let snap = Snapshot::of([balanced], Timestamp::UNIX_EPOCH);
        let balancer = &model(&snap, &node()).services[0].load_balancer;
        assert_eq!(balancer.ips, ["203.0.113.7".parse::<IpAddr>().unwrap()]);
        let sources: Vec<String> = balancer.sources.iter().map(IpNet::to_string).collect();
        assert_eq!(sources.join(" "), expected, "{ranges:?}");
    };
    check(&[], "");
    check(&["10.0.0.0/8", " 172.16.0.0/12\t"], "10.0.0.0/8 172.16.0.0/12");
    check(&["", "  ", "nonsense", "2001:db8::/32"], "");
    check(&["10.0.0.0/8", "", "2001:db8::/32"], "10.0.0.0/8");
    check(&["10.0.0.0/8", "0.0.0.0/0"], "");
    // The range includes the node, whose requests may come from the load balancer's IP.
    check(&["192.0.2.0/24"], "192.0.2.0/24 203.0.113.7/32");
}

#[test]
fn slices_for_dns_and_for_other_proxies_are_ignored() {
    let served = |label: &str| {
        let slice = labelled_slice(label, &["10.42.0.2@n1 ready"]);
        let snap = Snapshot::of([service(json!({})), slice], Timestamp::UNIX_EPOCH);
        model(&snap, &node()).services[0].endpoints.cluster.len()
    };
    assert_eq!(served("team"), 1);
    assert_eq!(served("service.kubernetes.io/headless"), 0);
    assert_eq!(served("service.kubernetes.io/service-proxy-name"), 0);
}

#[test]
fn each_family_has_its_own_addresses() {
    let node = Node {
        ip: "2001:db8::1".parse().unwrap(),
        cluster_cidr: "fd00:42::/56".parse().unwrap(),
        service_cidr: "fd00:43::/112".parse().unwrap(),
        cluster_dns: None,
        ..node()
    };
    let status = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}, {"ip": "2001:db8::7"}]}});
    let spec = json!({"clusterIPs": ["10.43.0.7", "fd00:43::7"], "externalIPs": ["198.51.100.1"]});
    let other = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv6",
        "ports": [{"name": "http", "port": 8080}], "endpoints": [{"addresses": ["fd00:42::2"]}],
    });
    let slices = [slice(&["10.42.0.2@n1 ready"]), object("endpointslices.discovery.k8s.io", "web-2", other)];
    let snap = Snapshot::of(slices.into_iter().chain([service_with(spec, status)]), Timestamp::UNIX_EPOCH);
    let port = model(&snap, &node).services.remove(0);
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    assert_eq!(port.cluster_ips, [ip("fd00:43::7")]);
    assert_eq!((port.external_ips, port.load_balancer.ips), (vec![], vec![ip("2001:db8::7")]));
    assert_eq!(port.endpoints.cluster, [Endpoint { ip: ip("fd00:42::2"), port: 8080 }]);
}

/// Node `n1` in zone `a`, behind NAT.
fn node_object() -> ObjectRef {
    let addresses =
        json!([{"type": "InternalIP", "address": "192.0.2.1"}, {"type": "ExternalIP", "address": "203.0.113.1"}]);
    let node = json!({"metadata": {"name": "n1", "labels": {ZONE_LABEL: "a"}}, "status": {"addresses": addresses}});
    Object::new(Key::of("nodes", "", "n1"), Revision(1), node.to_string().into())
}

#[test]
fn hints_prefer_the_node_then_the_zone_if_all_endpoints_have_them() {
    let hint = |node: &str, zone: &str| json!({"forNodes": [{"name": node}], "forZones": [{"name": zone}]});
    for (hints, expected) in [
        ([hint("n1", "a"), hint("n2", "a")], "10.42.0.1"),
        ([hint("n3", "b"), hint("n2", "a")], "10.42.0.2"),
        ([hint("n3", "b"), hint("n2", "b")], "10.42.0.1 10.42.0.2"),
        ([hint("n1", "a"), json!({})], "10.42.0.1 10.42.0.2"),
    ] {
        let plain = slice(&["10.42.0.1@n1 ready", "10.42.0.2@n2 ready"]);
        let mut body: Value = serde_json::from_str(&plain.tree().to_string()).unwrap();
        [body["endpoints"][0]["hints"], body["endpoints"][1]["hints"]] = hints;
        let hinted = object("endpointslices.discovery.k8s.io", "web-1", body);
        let snap = Snapshot::of([service(json!({})), hinted, node_object()], Timestamp::UNIX_EPOCH);
        let chosen = model(&snap, &node()).services.remove(0).endpoints.cluster;
        assert_eq!(chosen.iter().map(|to| to.ip.to_string()).collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn a_node_behind_nat_serves_its_load_balancer_at_the_internal_address() {
    for (ip, expected) in [("203.0.113.1", "192.0.2.1, 203.0.113.1"), ("203.0.113.2", "203.0.113.2")] {
        let mark = json!({"type": servicelb::CONDITION, "status": "True", "reason": "NodeAddresses", "message": ip});
        let status = json!({"loadBalancer": {"ingress": [{"ip": ip}]}, "conditions": [mark]});
        let snap = Snapshot::of([service_with(json!({}), status), node_object()], Timestamp::UNIX_EPOCH);
        assert_eq!(servicelb::message(&model(&snap, &node()).services[0].load_balancer.ips), expected);
    }
}

#[test]
fn an_update_reads_only_the_changed_services_and_equals_a_new_model() {
    let service = |name: &str, port: u16| {
        let spec = json!({
            "clusterIP": "10.43.0.7", "ports": [{"port": port}, {"name": "b", "port": 1}],
            "externalTrafficPolicy": "Local", "healthCheckNodePort": port,
        });
        object("services", name, json!({ "spec": spec }))
    };
    let slice = |service: &str| {
        let body = json!({
            "metadata": {"labels": {SERVICE_NAME_LABEL: service}}, "addressType": "IPv4", "ports": [{"port": 8080}],
            "endpoints": [{"addresses": ["10.42.0.2"], "nodeName": "n1"}],
        });
        object("endpointslices.discovery.k8s.io", "s", body)
    };
    let [a, b, c] = [service("a", 80), service("b", 81), service("c", 82)];
    let (slice_key, b_key) = (slice("").key().clone(), b.key().clone());

    let mut builder = Builder::default();
    for (objects, changed, expected) in [
        (vec![a.clone(), c.clone(), slice("a")], vec![], "shop/a shop/c"),
        (vec![a.clone(), b.clone(), c.clone(), slice("a")], vec![b_key.clone()], "shop/b"),
        (vec![a.clone(), b.clone(), c.clone(), slice("c")], vec![slice_key.clone()], "shop/a shop/c"),
        (vec![a.clone(), b, c.clone()], vec![slice_key], "shop/c"),
        (vec![a, c], vec![b_key], "shop/b"),
    ] {
        let snap = Snapshot::of(objects, Timestamp::UNIX_EPOCH);
        assert_eq!(builder.update(&snap, &node(), &changed).join(" "), expected);
        assert_eq!(builder.model, model(&snap, &node()));
    }
}

#[test]
fn the_built_in_load_balancer_is_on_the_node_or_in_a_pool_and_reads_annotated_ranges() {
    for (reason, ip, is_on_node, pooled) in [
        ("NodeAddresses", "203.0.113.1", true, 0),
        ("NodeAddresses", "203.0.113.2", false, 0),
        ("AddressPool", "192.0.2.9", false, 1),
    ] {
        let mark = json!({"type": servicelb::CONDITION, "status": "True", "reason": reason, "message": ip});
        let body = json!({
            "metadata": {"annotations": {SOURCE_RANGES_ANNOTATION: "10.0.0.0/8, 172.16.0.0/12"}},
            "spec": {"clusterIP": "10.43.0.7", "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": [{"ip": ip}]}, "conditions": [mark]},
        });
        let snap = Snapshot::of([object("services", "web", body), node_object()], Timestamp::UNIX_EPOCH);
        let model = model(&snap, &node());
        let balancer = &model.services[0].load_balancer;
        assert_eq!((balancer.is_on_node, balancer.sources.len(), model.pool_addresses.len()), (is_on_node, 2, pooled));
    }
}

#[test]
fn udp_flows_leave_an_unreachable_endpoint_unless_it_is_the_last() {
    let all = ["10.42.2.2@n3 unreachable", "10.42.1.3@n2 ready"];
    for some in [&all[..], &all[..1]] {
        let found = endpoints(json!({"ports": [{"name": "http", "port": 80, "protocol": "UDP"}]}), some);
        assert_eq!(found.serving.len(), 1);
        assert_eq!(found.serving, found.cluster);
    }
}

#[test]
fn a_running_pod_wins_over_a_terminating_one_with_its_address() {
    let others = "10.42.1.3@n2 ready";
    for all in [
        ["10.42.0.2@n1 draining", "10.42.0.2@n1 ready", others],
        [others, "10.42.0.2@n1 ready", "10.42.0.2@n1 draining"],
    ] {
        check(&all, "10.42.0.2:8080 10.42.1.3:8080", "10.42.0.2:8080");
    }
}

#[test]
fn a_port_of_another_protocol_or_without_a_number_has_no_endpoints() {
    for (field, value, expected) in
        [("protocol", json!("TCP"), 1), ("protocol", json!("UDP"), 0), ("port", json!(0), 0)]
    {
        let found = changed_endpoints(json!({}), &["10.42.0.2@n1 ready"], |slice| slice["ports"][0][field] = value);
        assert_eq!(found.cluster.len(), expected, "{field}");
    }
}

#[test]
fn a_terminating_endpoint_serves_unless_it_says_otherwise() {
    let unset = |slice: &mut Value| slice["endpoints"][0]["conditions"]["serving"] = Value::Null;
    assert_eq!(changed_endpoints(json!({}), &["10.42.0.2@n1 draining"], unset).cluster.len(), 1);
    assert_eq!(changed_endpoints(json!({}), &["10.42.0.2@n1 down"], unset).cluster.len(), 0);
}

#[test]
fn a_service_of_the_other_family_gets_no_rules_and_no_health_check() {
    let spec = json!({"externalIPs": ["2001:db8::7"], "externalTrafficPolicy": "Local", "healthCheckNodePort": 32000});
    let node = Node { service_cidr: "fd00:43::/112".parse().unwrap(), cluster_dns: None, ..node() };
    assert_eq!(model(&Snapshot::of([service(spec)], Timestamp::UNIX_EPOCH), &node), Model::default());
}
