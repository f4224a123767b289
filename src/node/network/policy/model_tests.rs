//! Tests of the policy model in a small cluster.

use serde_json::{Value, json};

use super::*;
use crate::policy::ingress::Ingress;
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp};
use skiff_settings::Backend;

fn object(resource: &str, namespace: &str, name: &str, mut body: Value) -> ObjectRef {
    body["metadata"]["name"] = name.into();
    body["metadata"]["namespace"] = namespace.into();
    body["metadata"]["uid"] = format!("{namespace}-{name}").into();
    Object::new(Key::of(resource, namespace, name), Revision(1), body.to_string().into())
}

/// A pod with the label `app` as its name, and a port called `http`.
fn pod(namespace: &str, name: &str, node: &str, ip: &str, port: u16) -> ObjectRef {
    object(
        "pods",
        namespace,
        name,
        json!({
            "metadata": {"labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": port}]}]},
            "status": {"podIP": ip, "podIPs": [{"ip": ip}]},
        }),
    )
}

fn cluster(policy: Value) -> Vec<ObjectRef> {
    vec![
        object("namespaces", "", "shop", json!({"metadata": {"labels": {"team": "shop"}}})),
        object("namespaces", "", "ops", json!({"metadata": {"labels": {"team": "ops"}}})),
        pod("shop", "web", "n1", "10.42.0.2", 8080),
        pod("shop", "db", "n1", "10.42.0.3", 5432),
        pod("shop", "cart", "n2", "10.42.1.4", 8081),
        pod("ops", "web", "n2", "10.42.1.5", 9090),
        object("networkpolicies.networking.k8s.io", "shop", "p", json!({ "spec": policy })),
    ]
}

fn model_of(objects: Vec<ObjectRef>, starting: &Starting) -> Model {
    let snap = Snapshot::of(objects.clone(), Timestamp::UNIX_EPOCH);
    let of_server = model(&snap, &snap, &[(String::new(), snap.clone())].into(), None, "n1", starting);

    // An agent has only the pods of the namespaces that it asks for.
    if let PeerNamespaces::Only(names) = peer_namespaces(&snap, &snap, "n1") {
        let pods = |name: &str| objects.iter().filter(|it| it.key().namespace() == name).cloned().collect::<Vec<_>>();
        let peers = names.iter().map(|name| (name.clone(), Snapshot::of(pods(name), Timestamp::UNIX_EPOCH))).collect();
        assert_eq!(model(&snap, &snap, &peers, None, "n1", starting), of_server);
    }
    of_server
}

/// The pods that the policy selects on node `n1`, and the traffic that it allows them.
fn check(policy: Value, expected: &str) {
    let model = model_of(cluster(policy), &Starting::new());
    let mut text = String::new();
    for pod in &model.pods {
        text += &format!("{:?} {}", pod.direction, pod.pod);
        for policy in &pod.policies {
            for allowed in &model.policies[&(pod.direction, policy.clone())] {
                text += &format!(" | {}", show(allowed));
            }
        }
        text += "\n";
    }
    assert_eq!(text.trim_end(), expected);
}

fn show(allowed: &Allowed) -> String {
    let mut words = Vec::new();
    match &allowed.peers {
        None => words.push("all".to_owned()),
        Some(peers) => {
            words.extend(peers.pods.iter().map(ToString::to_string));
            words.extend(peers.blocks.iter().map(ToString::to_string));
        }
    }
    if let Some(ports) = &allowed.ports {
        words.extend(ports.numbers.iter().map(|(protocol, ranges)| format!("{protocol:?}{ranges:?}")));
        words.extend(ports.named.iter().map(|(ip, protocol, port)| format!("{protocol:?}:{ip}:{port}")));
    }
    words.join(" ")
}

#[test]
fn an_empty_policy_isolates_its_namespace_for_ingress() {
    check(json!({"podSelector": {}, "policyTypes": ["Ingress"]}), "Ingress shop/db\nIngress shop/web");
}

#[test]
fn a_rule_without_peers_allows_all() {
    let selector = json!({"matchLabels": {"app": "db"}});
    check(json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": [{}]}), "Ingress shop/db | all");
}

#[test]
fn peers_are_pods_of_the_same_namespace_unless_others_are_selected() {
    let from = |peer: Value| {
        json!({
            "podSelector": {"matchLabels": {"app": "db"}}, "policyTypes": ["Ingress"], "ingress": [{"from": [peer]}],
        })
    };
    let web = json!({"matchLabels": {"app": "web"}});
    check(from(json!({"podSelector": web})), "Ingress shop/db | 10.42.0.2");
    check(from(json!({"podSelector": {}})), "Ingress shop/db | 10.42.0.2 10.42.0.3 10.42.1.4");
    let ops = json!({"matchLabels": {"team": "ops"}});
    check(from(json!({"namespaceSelector": ops})), "Ingress shop/db | 10.42.1.5");
    check(from(json!({"namespaceSelector": {}, "podSelector": web})), "Ingress shop/db | 10.42.0.2 10.42.1.5");
    let block = json!({"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]}});
    check(from(block), "Ingress shop/db | 192.0.2.0/25");
}

#[test]
fn named_ports_resolve_on_the_destination_pod() {
    let http = json!([{"port": "http"}, {"port": 9000, "endPort": 9100}, {"protocol": "UDP"}, {"port": 9050}]);
    let selector = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["web"]}]});
    check(
        json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": [{"ports": http}]}),
        "Ingress shop/web | all Tcp[(9000, 9100)] Udp[(0, 65535)] Tcp:10.42.0.2:8080",
    );
    let to = json!([{"podSelector": {"matchLabels": {"app": "cart"}}}]);
    check(
        json!({"podSelector": selector, "policyTypes": ["Egress"], "egress": [{"to": to, "ports": [{"port": "http"}]}]}),
        "Egress shop/web | 10.42.1.4 Tcp:10.42.1.4:8081",
    );
}

#[test]
fn a_starting_pod_is_isolated_before_its_status_has_an_address() {
    let mut objects = cluster(json!({"podSelector": {"matchLabels": {"app": "new"}}, "policyTypes": ["Ingress"]}));
    let new = json!({"metadata": {"labels": {"app": "new"}}, "spec": {"nodeName": "n1"}});
    objects.push(object("pods", "shop", "new", new));
    let ip: IpAddr = "10.42.0.9".parse().unwrap();
    assert!(model_of(objects.clone(), &Starting::new()).pods[0].ips.is_empty());
    assert_eq!(model_of(objects, &[("shop-new".to_owned(), vec![ip])].into()).pods[0].ips, [ip]);
}

#[test]
fn a_node_needs_only_the_namespaces_that_the_policies_of_its_pods_name() {
    let needed = |policy: Value| {
        let snap = Snapshot::of(cluster(policy), Timestamp::UNIX_EPOCH);
        match peer_namespaces(&snap, &snap, "n1") {
            PeerNamespaces::All => "all".to_owned(),
            PeerNamespaces::Only(names) => Vec::from_iter(names).join(" "),
        }
    };
    let from =
        |app: &str, peer: Value| json!({"podSelector": {"matchLabels": {"app": app}}, "ingress": [{"from": [peer]}]});
    assert_eq!(needed(from("web", json!({"podSelector": {}}))), "shop");
    assert_eq!(needed(from("web", json!({"namespaceSelector": {"matchLabels": {"team": "ops"}}}))), "ops");
    assert_eq!(needed(from("web", json!({"ipBlock": {"cidr": "10.0.0.0/8"}}))), "");
    assert_eq!(needed(from("cart", json!({"namespaceSelector": {}}))), "");
    assert_eq!(needed(json!({"podSelector": {}, "egress": [{"ports": [{"port": 53}]}]})), "");
    assert_eq!(needed(json!({"podSelector": {}, "egress": [{"ports": [{"port": "http"}]}]})), "all");
}

#[test]
fn peers_that_are_not_known_are_not_allowed() {
    let policy = json!({"podSelector": {}, "ingress": [{"from": [{"namespaceSelector": {}}]}]});
    let snap = Snapshot::of(cluster(policy), Timestamp::UNIX_EPOCH);
    let model = model(&snap, &snap, &PeerPods::new(), None, "n1", &Starting::new());
    assert_eq!(model.pods.len(), 2);
    assert_eq!(
        Vec::from_iter(model.policies.into_values()),
        [[Allowed { peers: Some(Peers::default()), ports: None }]]
    );
}

/// What a policy with a rule for each of `peers` admits on `node`, and the source addresses of that node's ingress.
fn with_ingress(backend: Backend, node: &str, peers: &[Value]) -> (Vec<String>, Vec<String>) {
    let rules: Vec<Value> = peers.iter().map(|peer| json!({"from": [peer]})).collect();
    let mut objects = cluster(json!({"podSelector": {}, "ingress": rules}));
    objects.push(object("namespaces", "", "kube-system", json!({"metadata": {"labels": {"team": "system"}}})));
    for (number, cidr) in [(1, "10.42.0.0/24"), (2, "10.42.1.0/24"), (3, "10.42.2.0/24"), (4, "203.0.113.0/24")] {
        let addresses = json!([{"type": "InternalIP", "address": format!("192.0.2.{number}")}]);
        let body = json!({"spec": {"podCIDR": cidr}, "status": {"addresses": addresses}});
        objects.push(object("nodes", "", &format!("n{number}"), body));
    }

    let snap = Snapshot::of(objects, Timestamp::UNIX_EPOCH);
    let ingress = Ingress { user_id: 65_520, cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()], backend };
    let peer = ingress.as_peer(&snap, &snap, node);
    let model = model(&snap, &snap, &PeerPods::new(), peer.as_ref(), node, &Starting::new());
    let sources = model.source_nats.iter().map(|nat| nat.address.to_string()).collect();
    (model.policies.values().flatten().map(show).collect(), sources)
}

#[test]
fn a_policy_that_would_admit_the_traefik_of_k3s_admits_the_ingress_of_all_nodes() {
    let system = json!({"matchLabels": {"team": "system"}});
    let traefik = json!({"matchLabels": {"app.kubernetes.io/name": "traefik"}});
    for peer in [json!({"namespaceSelector": system, "podSelector": traefik}), json!({"namespaceSelector": system})] {
        let peers = [peer];
        let (admitted, sources) = with_ingress(Backend::Vxlan, "n1", &peers);
        assert_eq!(admitted, ["10.42.0.1 10.42.1.1 10.42.2.1"]);
        assert_eq!(sources, ["10.42.0.1"]);
        assert_eq!(with_ingress(Backend::Vxlan, "n3", &peers).1, ["10.42.2.1"], "a node without isolated pods");
    }

    let others = [
        json!({"podSelector": traefik}),
        json!({"namespaceSelector": {"matchLabels": {"team": "ops"}}, "podSelector": traefik}),
        json!({"namespaceSelector": system, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}),
    ];
    assert_eq!(with_ingress(Backend::Vxlan, "n1", &others), (vec![String::new(); 3], Vec::new()));
}

#[test]
fn a_rule_that_admits_a_node_by_its_address_keeps_admitting_its_ingress() {
    let block = |cidr: &str| json!({"ipBlock": {"cidr": cidr}});
    let peers = [block("10.42.1.0/32"), block("192.0.2.2/32"), json!({"namespaceSelector": {}})];
    assert_eq!(with_ingress(Backend::Vxlan, "n1", &peers).0[..2], ["10.42.1.1 10.42.1.0/32", "192.0.2.2/32"]);
    assert_eq!(with_ingress(Backend::HostGw, "n1", &peers).0[..2], ["10.42.1.0/32", "10.42.1.1 192.0.2.2/32"]);
}
