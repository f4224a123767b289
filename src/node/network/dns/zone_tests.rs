//! Lookups in the zone of a small cluster.

use serde_json::{Value, json};

use super::*;
use skiff_object::{Key, Object, Revision, Timestamp};

fn object(resource: &str, namespace: &str, name: &str, mut body: Value) -> skiff_object::ObjectRef {
    body["metadata"]["name"] = name.into();
    body["metadata"]["namespace"] = namespace.into();
    Object::new(Key::of(resource, namespace, name), Revision(1), body.to_string().into())
}

fn cluster() -> Snapshot {
    let endpoint = |ip: &str, hostname: Value, ready: bool| json!({"addresses": [ip], "hostname": hostname, "conditions": {"ready": ready}});
    Snapshot::of(
        [
            object("namespaces", "", "shop", json!({})),
            object(
                "nodes",
                "",
                "edge-1",
                json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.5"}, {"type": "InternalIP", "address": "2001:db8::5"}]}}),
            ),
            object(
                "services",
                "shop",
                "web",
                json!({"spec": {
                "clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.7", "fd43::7"], "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}}),
            ),
            object("services", "shop", "db", json!({"spec": {"clusterIP": "None", "clusterIPs": ["None"]}})),
            object("services", "shop", "empty", json!({"spec": {"clusterIP": "None"}})),
            object(
                "services",
                "shop",
                "far",
                json!({"spec": {"type": "ExternalName", "externalName": "db.example.com"}}),
            ),
            object(
                "endpointslices.discovery.k8s.io",
                "shop",
                "db-x1",
                json!({
                "metadata": {"labels": {"kubernetes.io/service-name": "db"}},
                "addressType": "IPv4",
                "ports": [{"name": "sql", "port": 5432, "protocol": "TCP"}],
                "endpoints": [
                    endpoint("10.42.0.5", json!("db-0"), true),
                    endpoint("10.42.0.6", Value::Null, true),
                    endpoint("10.42.0.7", json!("db-2"), false),
                ]}),
            ),
            object(
                "endpointslices.discovery.k8s.io",
                "shop",
                "db-x2",
                json!({
                "metadata": {"labels": {"kubernetes.io/service-name": "db"}},
                "addressType": "IPv6",
                "endpoints": [endpoint("fd42::5", json!("db-0"), true), endpoint("fd42::6", Value::Null, true)]}),
            ),
        ],
        Timestamp::UNIX_EPOCH,
    )
}

fn resolve(name: &str, qtype: Lookup) -> String {
    let zone = Zone {
        domain: "cluster.local".into(),
        own_addresses: ["10.42.0.0/15", "fd42::/15"].map(|net| net.parse().unwrap()).to_vec(),
        servers: Vec::new(),
    };
    match zone.answer(&cluster(), name, qtype) {
        Answer::Known(records) => {
            let show = |record: &Record| format!("{:?}", record.data);
            let all: Vec<String> = records.answers.iter().map(show).collect();
            if all.is_empty() { "no data".into() } else { all.join(", ") }
        }
        Answer::NoSuchName => "no such name".into(),
        Answer::Alias { target, .. } => format!("see {target}"),
        Answer::Elsewhere => "elsewhere".into(),
        other => format!("{other:?}"),
    }
}

#[test]
fn services_have_their_cluster_address() {
    assert_eq!(resolve("web.shop.svc.cluster.local", Lookup::A), "A(10.43.0.7)");
    assert_eq!(resolve("web.shop.svc.cluster.local", Lookup::Other), "no data");
    assert_eq!(resolve("nope.shop.svc.cluster.local", Lookup::A), "no such name");
    assert_eq!(resolve("far.shop.svc.cluster.local", Lookup::A), "see db.example.com");
}

#[test]
fn headless_services_have_their_ready_endpoints() {
    assert_eq!(resolve("db.shop.svc.cluster.local", Lookup::A), "A(10.42.0.5), A(10.42.0.6)");
    assert_eq!(resolve("db-0.db.shop.svc.cluster.local", Lookup::A), "A(10.42.0.5)");
    assert_eq!(resolve("10-42-0-6.db.shop.svc.cluster.local", Lookup::A), "A(10.42.0.6)");
    assert_eq!(resolve("db-2.db.shop.svc.cluster.local", Lookup::A), "no such name");
    assert_eq!(resolve("empty.shop.svc.cluster.local", Lookup::A), "no such name");
}

#[test]
fn named_ports_have_srv_records() {
    // Each address counts, as in CoreDNS.
    assert_eq!(
        resolve("_http._tcp.web.shop.svc.cluster.local", Lookup::Srv),
        r#"Srv { port: 80, weight: 50, target: "web.shop.svc.cluster.local" }"#
    );
    assert_eq!(
        resolve("_sql._tcp.db.shop.svc.cluster.local", Lookup::Srv),
        r#"Srv { port: 5432, weight: 50, target: "db-0.db.shop.svc.cluster.local" }, Srv { port: 5432, weight: 50, target: "10-42-0-6.db.shop.svc.cluster.local" }"#
    );
    assert_eq!(resolve("_sql._udp.db.shop.svc.cluster.local", Lookup::Srv), "no such name");
}

#[test]
fn a_service_and_its_endpoints_have_srv_records_without_a_port_in_the_name() {
    let srv = |name| resolve(name, Lookup::Srv);
    assert_eq!(
        srv("web.shop.svc.cluster.local"),
        r#"Srv { port: 80, weight: 50, target: "web.shop.svc.cluster.local" }"#
    );
    assert_eq!(
        srv("db-0.db.shop.svc.cluster.local"),
        r#"Srv { port: 5432, weight: 50, target: "db-0.db.shop.svc.cluster.local" }"#
    );
    assert_eq!(resolve("_http._tcp.web.shop.svc.cluster.local", Lookup::A), "A(10.43.0.7)");
}

#[test]
fn reverse_lookups_resolve() {
    assert_eq!(resolve("7.0.43.10.in-addr.arpa", Lookup::Ptr), r#"Ptr("web.shop.svc.cluster.local")"#);
    assert_eq!(resolve("5.0.42.10.in-addr.arpa", Lookup::Ptr), r#"Ptr("db-0.db.shop.svc.cluster.local")"#);
    assert_eq!(resolve("99.0.42.10.in-addr.arpa", Lookup::Ptr), "no such name");
    assert_eq!(resolve("8.8.8.8.in-addr.arpa", Lookup::Ptr), "elsewhere");
}

#[test]
fn addresses_of_both_families_have_names() {
    assert_eq!(resolve("web.shop.svc.cluster.local", Lookup::Aaaa), "Aaaa(fd43::7)");
    assert_eq!(resolve("db.shop.svc.cluster.local", Lookup::Aaaa), "Aaaa(fd42::5), Aaaa(fd42::6)");
    assert_eq!(resolve("fd42--6.db.shop.svc.cluster.local", Lookup::Aaaa), "Aaaa(fd42::6)");
    assert_eq!(resolve("fd42--9.shop.pod.cluster.local", Lookup::Aaaa), "Aaaa(fd42::9)");
    let reverse = |last: u8| format!("{last}{}2.4.d.f.ip6.arpa", ".0".repeat(27) + ".");
    assert_eq!(resolve(&reverse(5), Lookup::Ptr), r#"Ptr("db-0.db.shop.svc.cluster.local")"#);
    assert_eq!(resolve(&reverse(9), Lookup::Ptr), "no such name");
}

#[test]
fn other_names_of_the_zone() {
    assert_eq!(resolve("10-42-0-9.shop.pod.cluster.local", Lookup::A), "A(10.42.0.9)");
    assert_eq!(resolve("10-42-0-9.nope.pod.cluster.local", Lookup::A), "no such name");
    assert_eq!(resolve("dns-version.cluster.local", Lookup::Txt), r#"Txt("1.1.0")"#);
    assert_eq!(resolve("shop.svc.cluster.local", Lookup::A), "no data");
    assert_eq!(resolve("cluster.local", Lookup::A), "no data");
    assert_eq!(resolve("example.com", Lookup::A), "elsewhere");
    assert_eq!(
        (resolve("edge-1", Lookup::A), resolve("edge-1", Lookup::Aaaa)),
        ("A(192.0.2.5)".into(), "Aaaa(2001:db8::5)".into())
    );
    assert_eq!(resolve("notcluster.local", Lookup::A), "elsewhere");
}
