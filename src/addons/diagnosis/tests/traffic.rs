//! Ports, policies, and the addresses in pod templates.

use super::*;
use crate::addresses::found_in;

fn service(ports: Tree) -> ObjectRef {
    object(&SERVICE, "s", json!({"spec": {"selector": {"app": "x"}, "ports": ports}}))
}

fn web_service() -> ObjectRef {
    service(json!([{"port": 8, "targetPort": 80}]))
}

/// It declares the port 80.
fn server(name: &str) -> ObjectRef {
    changed(
        &ready_pod(name),
        "status.conditions",
        json!([{"type": "Ready", "status": "True", "lastTransitionTime": time(0)}]),
    )
}

/// `listening` has the TCP addresses of each pod.
fn observing(all: &[ObjectRef], listening: &[(&str, &str)]) -> Objects {
    let mut objects = everything(all);
    for (pod, addresses) in listening {
        let tcp = addresses.split_whitespace().map(|it| it.parse().unwrap()).collect();
        objects.observed.sockets.insert((*pod).to_owned(), Sockets { tcp, udp: Vec::new() });
    }
    objects
}

#[test]
fn the_sockets_of_a_pod_count_more_than_the_ports_that_it_declares() {
    for (target, listening, expected) in [
        (80_i64, "0.0.0.0:80", ""),
        (80, "127.0.0.1:80 [::]:80", ""),
        (81, "[::]:81", ""),
        (80, "0.0.0.0:81", "WrongTargetPort s"),
        (80, "127.0.0.1:80 [::1]:80", "ListensOnLoopback s"),
        (81, "", "NothingListens s"),
        (80, "", ""),
    ] {
        let all = [service(json!([{"port": 8, "targetPort": target}])), server("p")];
        assert_eq!(found(&observing(&all, &[("p", listening)]), 200), expected, "{listening}");
    }
}

#[test]
fn a_program_gets_two_minutes_to_open_its_first_port() {
    let objects = observing(&[changed(&web_service(), "spec.type", json!("NodePort")), server("p")], &[("p", "")]);
    assert_eq!([found(&objects, 100), found(&objects, 200)], ["", "NothingListens s"]);
}

#[test]
fn one_of_several_ports_may_be_unused_unless_the_pod_listens_at_another_one_instead() {
    let all = [service(json!([{"port": 8, "targetPort": 80}, {"port": 9, "targetPort": 90}])), server("p")];
    assert_eq!(found(&observing(&all, &[("p", "[::]:80")]), 200), "");
    assert_eq!(found(&observing(&all, &[("p", "[::]:80 [::]:91")]), 200), "WrongTargetPort s");
}

#[test]
fn one_pod_of_each_workload_is_asked_for_its_sockets() {
    let of = |name: &str, owner: &str| owned(&server(name), "ReplicaSet", owner);
    let worker = changed(&of("q", "worker"), "spec.containers", json!([{"name": "c"}]));
    let all = [web_service(), of("p1", "web"), of("p2", "web"), worker];
    let asked = diagnose(&everything(&all), time(200)).questions.sockets;
    assert_eq!(asked.iter().map(|pod| pod.key().name()).collect::<Vec<_>>(), ["p1", "q"]);
    assert_eq!(found(&observing(&all, &[("p1", "[::]:80"), ("q", "")]), 200), "SelectorTooWide s");
}

#[test]
fn a_pod_that_can_forward_packets_needs_no_socket() {
    let containers = json!([{"name": "c", "securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}}]);
    let all = [web_service(), changed(&server("p"), "spec.containers", containers)];
    assert_eq!(found(&observing(&all, &[("p", "")]), 200), "");
}

#[test]
fn a_service_without_a_selector_needs_written_endpoints() {
    check(&[object(&SERVICE, "s", json!({}))], "");
    let service = object(&SERVICE, "s", json!({"spec": {"ports": [{"port": 80}]}}));
    let slice = object(&ENDPOINT_SLICE, "e", json!({"metadata": {"labels": {"kubernetes.io/service-name": "s"}}}));
    check(std::slice::from_ref(&service), "NoEndpoints s");
    check(&[service, slice], "");
}

fn policy(rules: Tree) -> ObjectRef {
    object(&NETWORK_POLICY, "n", json!({"spec": {"policyTypes": ["Ingress"], "ingress": rules}}))
}

#[test]
fn a_policy_has_to_admit_the_port_of_the_pod() {
    let with = |port: i64| [web_service(), server("p"), policy(json!([{"ports": [{"port": port}]}]))];
    check(&with(80), "");
    check(&with(8), "PolicyBlocksTraffic s>n");
}

#[test]
fn a_single_machine_serves_its_node_ports_through_any_policy() {
    let node =
        |name: &str| object(&NODE, name, json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    let mut all =
        vec![changed(&web_service(), "spec.type", json!("NodePort")), server("p"), policy(json!([])), node("n1")];
    check(&all, "");
    all.push(node("n2"));
    check(&all, "PolicyBlocksTraffic s>n");
}

#[test]
fn a_peer_that_is_nobody_is_a_problem_only_if_somebody_nearly_matches() {
    let labelled = |pod: ObjectRef| changed(&pod, "metadata.labels", json!({"app": "frontend"}));
    let from = |peer: Tree| policy(json!([{"from": [peer]}]));
    let from_pods = |app: &str| from(json!({"podSelector": {"matchLabels": {"app": app}}}));

    check(&[labelled(server("p")), from_pods("frontend")], "");
    check(&[labelled(server("p")), from_pods("prometheus")], "");
    check(&[labelled(server("p")), from_pods("front-end")], "PolicyPeerMissing n");
    let of_jobs =
        json!({"matchLabels": {"app": "frontend"}, "matchExpressions": [{"key": "job", "operator": "Exists"}]});
    check(&[labelled(server("p")), from(json!({"podSelector": of_jobs}))], "");
    check(&[moved(&labelled(server("p")), &POD, "b"), from_pods("frontend")], "PolicyPeerMissing n");

    let namespace = object(&NAMESPACE, "b", json!({"metadata": {"labels": {"kubernetes.io/metadata.name": "b"}}}));
    let from_namespace = from(json!({"namespaceSelector": {"matchLabels": {"name": "b"}}}));
    check(std::slice::from_ref(&from_namespace), "");
    check(&[from_namespace, namespace], "PolicyPeerMissing n");
    let by_label_of_pod = from(json!({"namespaceSelector": {"matchLabels": {"app": "x"}}}));
    check(&[by_label_of_pod, server("p")], "PolicyPeerMissing n");
}

#[test]
fn only_what_must_be_a_host_is_taken_for_an_address() {
    let listed = |text: &str, is_host: bool| {
        let all = found_in(text, is_host).into_iter();
        let all = all.map(|it| format!("{}/{}:{}", it.namespace.unwrap_or_default(), it.name, it.port.unwrap_or(0)));
        all.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(listed("wget -O- http://web/ä; nc db-0.db.shop.svc.cluster.local 5432", false), "/web:80 shop/db:0");
    assert_eq!(listed("postgres://user:1234@db.shop:5432/name", false), "shop/db:5432");
    assert_eq!(listed("redis:7 s3://bucket me@host $(NAME)-a.shop.svc https://www.example.com *.shop.svc", false), "");
    assert_eq!(listed("redis:7", true), "/redis:7");
}

/// A Deployment and its pod.
fn client(url: &str, mut spec: Tree) -> Vec<ObjectRef> {
    spec.set("containers", json!([{"env": [{"name": "URL", "value": url}]}]));
    let spec = json!({"selector": {"matchLabels": {"app": "client"}}, "template": {"spec": spec}});
    let deployment = object(&DEPLOYMENT, "d", json!({"spec": spec, "status": {"readyReplicas": 1}}));
    vec![deployment, changed(&server("c"), "metadata.labels", json!({"app": "client"}))]
}

#[test]
fn a_workload_has_to_reach_the_services_that_it_names() {
    let only_for = |app: &str| policy(json!([{"from": [{"podSelector": {"matchLabels": {"app": app}}}]}]));
    let on_host = json!({"hostNetwork": true, "dnsPolicy": "ClusterFirst"});
    let elsewhere = moved(&object(&SERVICE, "db", json!({"spec": {"type": "ExternalName"}})), &SERVICE, "b");
    for (url, spec, other, expected) in [
        ("http://s:8", json!({}), Some(only_for("client")), ""),
        ("http://s:8", json!({}), Some(only_for("x")), "PolicyBlocksTraffic d>n"),
        ("http://s", json!({}), None, "ServicePortMissing d"),
        ("http://s:8", on_host, None, "NoClusterDns d"),
        ("http://db", json!({}), None, ""),
        ("http://db", json!({}), Some(elsewhere), "ServiceMissing d"),
        ("db.a.svc", json!({}), None, "ServiceMissing d"),
        ("jaeger.tracing.svc", json!({}), None, ""),
    ] {
        let all: Vec<ObjectRef> =
            client(url, spec).into_iter().chain([web_service(), server("p")]).chain(other).collect();
        check(&all, expected);
    }
}

#[test]
fn many_ports_on_both_sides_end_at_the_limit_of_work() {
    let ports = vec![json!({"name": "other", "targetPort": "web"}); 2_000];
    let pod = changed(&server("p"), "spec.containers", json!([{"ports": ports.clone()}]));
    assert!(diagnose(&everything(&[service(json!(ports)), pod]), time(200)).incomplete);
}

fn egress_policy(rules: Tree) -> ObjectRef {
    let spec = json!({"podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"], "egress": rules});
    object(&NETWORK_POLICY, "n", json!({"spec": spec}))
}

#[test]
fn a_rule_for_the_pods_of_a_service_has_to_name_their_port() {
    let with = |rule: Tree| {
        let client = changed(&server("c"), "metadata.labels", json!({"app": "client"}));
        [web_service(), server("p"), client, egress_policy(json!([rule]))]
    };
    let to = json!([{"podSelector": {"matchLabels": {"app": "x"}}}]);
    check(&with(json!({"to": to.clone(), "ports": [{"port": 80}]})), "");
    check(&with(json!({"to": to, "ports": [{"port": 8}]})), "PolicyBlocksTraffic n");
    check(&with(json!({"ports": [{"port": 8}]})), "");
}

#[test]
fn a_pod_with_a_role_has_to_reach_the_api_server_also_on_its_own_node() {
    let with = |port: i64, host: &str, account: &str| {
        let spec = json!({"serviceAccountName": "bot", "volumes": [{"name": "kube-api-access-x"}]});
        let pod = json!({"metadata": {"labels": {"app": "client"}}, "spec": spec, "status": {"hostIP": host}});
        let subjects = json!([{"kind": "ServiceAccount", "name": account, "namespace": "a"}]);
        let binding =
            object(&ROLE_BINDING, "b", json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": subjects}));
        let policy = egress_policy(json!([{"ports": [{"port": port}]}]));
        let all = [object(&POD, "p", pod), binding, object(&ROLE, "r", json!({})), policy];

        let servers = json!({"ports": [{"port": 6443}], "endpoints": [{"addresses": ["192.0.2.1"]}]});
        found(&Objects { api_endpoints: Some(object(&ENDPOINT_SLICE, "kubernetes", servers)), ..everything(&all) }, 200)
    };
    assert_eq!([with(443, "192.0.2.2", "bot"), with(443, "192.0.2.1", "bot")], ["PolicyBlocksApi n"; 2]);
    assert_eq!([with(6443, "192.0.2.2", "bot"), with(443, "192.0.2.2", "x")], [""; 2]);
}

#[test]
fn the_client_of_a_headless_service_has_to_name_the_port_of_the_pods() {
    let headless = changed(&web_service(), "spec.clusterIP", json!("None"));
    let with = |url: &str| [client(url, json!({})), vec![headless.clone(), server("p")]].concat();
    check(&with("http://s:80"), "");
    check(&with("http://s:8"), "ServicePortMissing d");
}

#[test]
fn the_addresses_in_a_config_map_count_unless_they_are_comments() {
    let with = |text: &str| {
        let mut all = client("", json!({"volumes": [{"configMap": {"name": "m"}}]}));
        all.extend([web_service(), server("p"), object(&CONFIG_MAP, "m", json!({"data": {"app.conf": text}}))]);
        all
    };
    check(&with("listen 80;\nproxy_pass http://s:8;"), "");
    check(&with("listen 80;\nproxy_pass http://s:80;"), "ServicePortMissing d");
    check(&with("  # proxy_pass http://s:80;"), "");
    check(&with("upstream s { server s:8; }\nproxy_pass http://s;"), "");

    let mut all = with("proxy_pass http://s:80;");
    all[0] =
        changed(&all[0], "spec.template.spec.volumes", json!([{"configMap": {"name": "m", "items": [{"key": "tz"}]}}]));
    check(&all, "");
}

#[test]
fn a_port_that_is_open_only_in_the_other_protocol_is_a_mistake_beside_one_that_works() {
    let with = |ports: Tree| {
        let mut objects = observing(&[service(ports), server("p")], &[("p", "0.0.0.0:80")]);
        objects.observed.sockets.get_mut("p").unwrap().udp.push("0.0.0.0:53".parse().unwrap());
        found(&objects, 200)
    };
    let (web, tcp) = (json!({"targetPort": 80}), json!({"targetPort": 53}));
    assert_eq!(with(json!([web, tcp])), "WrongTargetPort s");
    assert_eq!(with(json!([web, tcp, {"targetPort": 53, "protocol": "UDP"}])), "");
}

#[test]
fn the_address_of_a_part_that_is_turned_off_does_not_count() {
    let with = |enabled: &str| {
        let env = json!([{"name": "CACHE_URL", "value": "http://s:80"}, {"name": "CACHE_ENABLED", "value": enabled}]);
        let workload = changed(&client("", json!({}))[0], "spec.template.spec.containers", json!([{"env": env}]));
        [workload, web_service(), server("p")]
    };
    check(&with("true"), "ServicePortMissing d");
    check(&with("false"), "");
}
