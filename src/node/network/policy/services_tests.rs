//! Tests of what one egress rule opens on the pod's own node.

use serde_json::{Value, json};

use super::*;
use crate::policy::model::{PeerPods, Starting};
use skiff_object::{Key, Object, Revision, Timestamp};

const RELAY_PORT: u16 = 40_000;

fn object(resource: &str, namespace: &str, name: &str, mut body: Value) -> ObjectRef {
    body["metadata"]["name"] = name.into();
    body["metadata"]["namespace"] = namespace.into();
    Object::new(Key::of(resource, namespace, name), Revision(1), body.to_string().into())
}

fn cluster(rules: Value) -> Snapshot {
    let policy = json!({"spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": rules}});
    let servers = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "kubernetes"}},
        "ports": [{"port": 6443}], "endpoints": [{"addresses": ["192.0.2.1"]}],
    });
    let gateway = json!({
        "metadata": {"labels": {PROXY_LABEL: "ingress"}}, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.80"}]}},
    });
    let objects = [
        object("namespaces", "", "kube-system", json!({"metadata": {"labels": {"name": "kube-system"}}})),
        object("nodes", "", "n1", json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}})),
        object("pods", "shop", "web", json!({"spec": {"nodeName": "n2"}, "status": {"podIP": "10.42.1.2"}})),
        object("services", "shop", "gateway", gateway),
        object("endpointslices.discovery.k8s.io", "default", "kubernetes", servers),
        object("networkpolicies.networking.k8s.io", "shop", "p", policy),
    ];
    Snapshot::of(objects, Timestamp::UNIX_EPOCH)
}

fn built_in_dns() -> Dns {
    Dns { ips: vec![[10, 43, 0, 10].into()], cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()] }
}

fn evaluate(snap: &Snapshot) -> (Model, Vec<Listener>) {
    let services = Services {
        own: snap,
        cluster: snap,
        dns: &built_in_dns(),
        ingress_ports: &[80, 443].into(),
        ingress_proxy_name: "ingress",
        relay_port: Some(RELAY_PORT),
    };
    let mut model = model::model(snap, snap, &PeerPods::new(), None, "n2", &Starting::new());
    let policies = policies(snap, &model, &[]);
    services.allow_remote_ingress(&mut model, &policies);
    let listeners = services.listeners(&model, &policies);
    (model, listeners)
}

/// `expected` names the services that the rule opens. `skiff check` has to come to the same verdicts.
#[track_caller]
fn check(rule: Value, expected: &str) {
    let snap = cluster(json!([rule]));
    let mut open = Vec::new();
    for Listener { protocol, port, allowed, refused, .. } in evaluate(&snap).1 {
        let is_ingress = [80, 443].contains(&port);
        assert_eq!(refused.is_empty(), is_ingress || !allowed.is_empty(), "port {port}");
        open.extend((!allowed.is_empty()).then(|| match port {
            dns::LISTEN_PORT => format!("dns/{protocol}"),
            RELAY_PORT => "api".to_owned(),
            _ => port.to_string(),
        }));
    }
    assert_eq!(open.join(" "), expected);

    let pod = snap.find("shop", "web").unwrap();
    let wanted = Blocked { dns: !expected.contains("dns/udp"), api: !expected.contains("api") };
    assert_eq!(blocked(&snap, &built_in_dns(), &pod), wanted);
}

fn system(labels: Value) -> Value {
    json!([{"namespaceSelector": {"matchLabels": {"name": "kube-system"}}, "podSelector": {"matchLabels": labels}}])
}

fn block(cidr: &str, except: &[&str]) -> Value {
    json!([{"ipBlock": {"cidr": cidr, "except": except}}])
}

#[test]
fn dns_counts_as_the_pod_of_coredns() {
    let coredns = system(json!({"k8s-app": "kube-dns"}));
    check(json!({"to": coredns}), "dns/udp dns/tcp");
    check(json!({"to": coredns, "ports": [{"protocol": "UDP", "port": 53}]}), "dns/udp");
    check(json!({"to": coredns, "ports": [{"port": "dns-tcp"}]}), "dns/tcp");
    check(json!({"to": coredns, "ports": [{"port": 9153}]}), "");
    check(json!({"to": [{"podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}]}), "");
    check(json!({"ports": [{"protocol": "UDP", "port": 53}, {"port": 53}]}), "dns/udp dns/tcp");
}

#[test]
fn a_block_allows_dns_by_its_address_or_by_the_range_of_pods() {
    check(json!({"to": block("10.43.0.10/32", &[])}), "dns/udp dns/tcp");
    check(json!({"to": block("10.42.0.0/16", &[])}), "dns/udp dns/tcp");
    check(json!({"to": block("10.42.1.0/24", &[])}), "");
    check(json!({"to": block("10.0.0.0/8", &["10.43.0.10/32"])}), "");
    check(json!({"to": block("0.0.0.0/0", &["10.0.0.0/8"])}), "api");
}

#[test]
fn the_relay_counts_as_the_servers() {
    check(json!({"to": block("192.0.2.1/32", &[]), "ports": [{"port": 6443}]}), "api");
    check(json!({"ports": [{"port": 6443}]}), "api");
    check(json!({"to": block("192.0.2.2/32", &[])}), "");
    check(json!({"ports": [{"port": 443}]}), "");
}

#[test]
fn the_ports_on_which_dns_and_the_relay_really_listen_open_nothing() {
    check(json!({"ports": [{"port": 10_000, "endPort": 65_535}, {"protocol": "UDP", "port": 10_253}]}), "");
}

#[test]
fn the_ingress_counts_as_the_pod_of_traefik() {
    let traefik = system(json!({"app.kubernetes.io/name": "traefik"}));
    check(json!({"to": traefik}), "80 443");
    for port in [json!(443), json!(8443), json!("websecure")] {
        check(json!({"to": traefik, "ports": [{"port": port}]}), "443");
    }
    check(json!({"ports": [{"port": 8000}]}), "");
    check(json!({"to": system(json!({}))}), "dns/udp dns/tcp 80 443");
}

#[test]
fn a_rule_for_traefik_allows_the_ingress_at_all_of_its_addresses() {
    let rule = json!({"to": system(json!({"app.kubernetes.io/name": "traefik"})), "ports": [{"port": "web"}]});
    let (model, _) = evaluate(&cluster(json!([rule])));
    let added = model.policies.values().flatten().last().unwrap().ports.clone().unwrap();
    assert_eq!(added.named, [1, 80].map(|host| (IpAddr::from([192, 0, 2, host]), Protocol::Tcp, 80)).into());
}

#[test]
fn a_sandbox_without_a_pod_keeps_what_its_last_policy_allowed() {
    let snap = cluster(json!([{"ports": [{"protocol": "UDP", "port": 53}]}]));
    let saved = vec![("shop/p/1".to_owned(), snap.find("shop", "p").unwrap())];
    let held = [Held { sandbox: "s".into(), ips: Vec::new(), direction: Direction::Egress, policies: saved }];
    assert_eq!(Vec::from_iter(policies(&snap, &Model::default(), &held).into_keys()), ["shop/p/1"]);
}
