//! Ingresses, routes, Services, webhooks and policies.

use super::*;

fn service(port: i64, target: i64) -> ObjectRef {
    let ports = json!([{"port": port, "targetPort": target}]);
    object(&SERVICE, "s", json!({"spec": {"selector": {"app": "x"}, "ports": ports}}))
}

fn ingress() -> ObjectRef {
    object(&INGRESS, "i", json!({"spec": {"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}}}))
}

fn scaled_to_zero() -> ObjectRef {
    object(&DEPLOYMENT, "d", json!({"spec": {"replicas": 0, "template": {"metadata": {"labels": {"app": "x"}}}}}))
}

#[test]
fn an_ingress_that_leads_nowhere_gets_its_cause() {
    check(&[ingress()], "ServiceMissing i");
    check(&[ingress(), service(80, 80)], "SelectorMatchesNothing s");
    check(&[ingress(), service(8, 81), ready_pod("p")], "WrongTargetPort s, ServicePortMissing i");
    check(&[ingress(), service(80, 80), ready_pod("p")], "");

    let unplaced = object(&POD, "p", json!({"metadata": {"labels": {"app": "x"}}}));
    let all = [ingress(), service(80, 80), unplaced];
    assert_eq!(summary(explain(&everything(&all), &all[0], time(400))), "NotScheduled i>s>p");
}

#[test]
fn a_workload_without_replicas_is_a_problem_only_for_what_sends_to_it() {
    check(&[service(80, 80), scaled_to_zero()], "");
    check(&[ingress(), service(80, 80), scaled_to_zero()], "ScaledToZero i>s>d");
    assert_eq!(found(&visible(&[service(80, 80), scaled_to_zero()], &[&SERVICE, &POD]), 200), "");
}

#[test]
fn only_those_who_may_list_secrets_learn_that_one_is_missing() {
    let all = [object(&INGRESS, "i", json!({"spec": {"tls": [{"secretName": "t"}]}}))];
    assert_eq!(found(&everything(&all), 400), "CertificateMissing i");
    assert_eq!(found(&visible(&all, &[&INGRESS]), 400), "");
}

fn gateway() -> ObjectRef {
    object(&GATEWAY, "g", json!({"status": {"conditions": [{"type": "Programmed", "status": "True"}]}}))
}

fn route(backend_namespace: &str) -> ObjectRef {
    let parent = json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "g"});
    let backend = json!({"group": "", "kind": "Service", "namespace": backend_namespace, "name": "s", "port": 80});
    object(&HTTP_ROUTE, "r", json!({"spec": {"parentRefs": [parent], "rules": [{"backendRefs": [backend]}]}}))
}

#[test]
fn a_route_that_leads_nowhere_gets_its_cause() {
    let refused = |kind: &str| {
        changed(&route("a"), "status.parents", json!([{"conditions": [{"type": kind, "status": "False"}]}]))
    };

    check(&[route("a")], "GatewayMissing r");
    check(&[refused("Accepted"), gateway()], "RouteNotAccepted r");
    check(&[refused("ResolvedRefs"), gateway()], "ServiceMissing r");
    check(&[refused("ResolvedRefs"), gateway(), service(80, 80), ready_pod("p")], "BackendRefused r");
    check(&[route("a"), gateway(), service(80, 80), ready_pod("p")], "");
}

#[test]
fn nothing_is_concluded_about_another_namespace() {
    let mut objects = everything(&[route("b"), gateway()]);
    assert_eq!(found(&objects, 200), "ServiceMissing r");
    objects.namespace = "a".into();
    assert_eq!(found(&objects, 200), "");
}

#[test]
fn a_webhook_without_a_server_is_a_problem_unless_its_failures_are_ignored() {
    let configuration = |policy: &str| {
        let webhook = json!({"failurePolicy": policy, "clientConfig": {"service": {"namespace": "a", "name": "s"}}});
        object(&VALIDATING_WEBHOOK_CONFIGURATION, "w", json!({"webhooks": [webhook]}))
    };

    check(&[configuration("Fail")], "WebhookUnavailable w");
    check(&[configuration("Fail"), service(443, 80), scaled_to_zero()], "ScaledToZero w>s>d");
    check(&[configuration("Fail"), service(443, 80), ready_pod("p")], "");
    check(&[configuration("Ignore")], "");
}

#[test]
fn a_policy_blocks_dns_only_if_no_other_allows_it() {
    let policy = |name: &str, egress: Tree| {
        object(&NETWORK_POLICY, name, json!({"spec": {"policyTypes": ["Egress"], "egress": egress}}))
    };
    let deny = policy("deny", json!([{"ports": [{"protocol": "TCP", "port": 53}]}]));
    let allow = policy("dns", json!([{"ports": [{"protocol": "UDP", "port": 53}]}]));
    let with_dns =
        |all: &[ObjectRef], dns: ObjectRef| found(&Objects { cluster_dns: Some(dns), ..everything(all) }, 200);

    let all = [ready_pod("p"), deny, allow];
    assert_eq!(with_dns(&all[..2], service(53, 53)), "PolicyBlocksDns deny");
    assert_eq!(with_dns(&all[..2], object(&SERVICE, "kube-dns", json!({}))), "PolicyBlocksDns deny");
    assert_eq!(with_dns(&all, service(53, 53)), "");
}

#[test]
fn the_built_in_dns_server_counts_as_the_pod_of_coredns() {
    let with = |egress: Tree| {
        let policy = object(&NETWORK_POLICY, "n", json!({"spec": {"policyTypes": ["Egress"], "egress": egress}}));
        let dns = object(&SERVICE, "kube-dns", json!({"spec": {"clusterIP": "10.43.0.10"}}));
        let pod = changed(&ready_pod("p"), "status.podIP", json!("10.42.0.5"));
        let all = [pod, policy, object(&NAMESPACE, "kube-system", json!({}))];
        found(&Objects { cluster_dns: Some(dns), ..everything(&all) }, 200)
    };
    let to = |peer: Tree| with(json!([{"to": [peer]}]));
    let labelled = |app: &str| json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": app}}});

    assert_eq!(to(labelled("kube-dns")), "");
    assert_eq!(to(json!({"ipBlock": {"cidr": "10.43.0.10/32"}})), "");
    assert_eq!(to(json!({"ipBlock": {"cidr": "10.42.0.0/16"}})), "");
    assert_eq!(with(json!([])), "", "a pod that works without any egress");

    assert_eq!(to(labelled("other")), "PolicyBlocksDns n");
    assert_eq!(to(json!({"podSelector": {}})), "PolicyBlocksDns n");
    assert_eq!(to(json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}})), "PolicyBlocksDns n");
}

#[test]
fn the_verdict_of_the_ingress_counts() {
    let with = |all: &[ObjectRef], verdict: Verdict| {
        found(&Objects { verdicts: [(ingress().key().clone(), verdict)].into(), ..everything(all) }, 200)
    };
    let closed = Verdict { faults: vec![("InvalidAuthentication", "no Secret".into())], answers_itself: false };
    assert_eq!(with(&[ingress(), service(80, 80), ready_pod("p")], closed), "InvalidAuthentication i");
    assert_eq!(with(&[ingress()], Verdict { faults: Vec::new(), answers_itself: true }), "");
}

#[test]
fn a_backend_that_serves_nothing_is_a_problem_until_the_ingress_says_otherwise() {
    let at = |event: ObjectRef, secs: i64| changed(&event, "lastTimestamp", json!(time(secs)));
    let all = [ingress(), service(80, 80), ready_pod("p"), at(event("i", 1, "NothingServed", "404"), 100)];
    check(&all, "NothingServed i");
    assert_eq!(found(&everything(&all), 800), "");
    check(&[&all[..], &[at(event("i", 2, "Served", ""), 100)]].concat(), "");
}

#[test]
fn a_request_that_the_route_cannot_serve_is_a_problem_for_a_while() {
    for (reason, expected) in
        [("AssetNotRouted", "AssetNotRouted i"), ("BodyTooLarge", "BodyTooLarge i"), ("BackendUnreachable", "")]
    {
        let event = changed(&event("i", 1, reason, ""), "lastTimestamp", json!(time(100)));
        let all = [ingress(), service(80, 80), ready_pod("p"), event];
        check(&all, expected);
        assert_eq!(found(&everything(&all), 800), "");
    }
}

#[test]
fn a_dropped_path_counts_only_while_the_rewrite_is_there() {
    let event = changed(&event("i", 1, "PathDropped", ""), "lastTimestamp", json!(time(100)));
    let rewriting =
        changed(&ingress(), "metadata.annotations", json!({"nginx.ingress.kubernetes.io/rewrite-target": "/"}));
    check(&[rewriting, service(80, 80), ready_pod("p"), event.clone()], "PathDropped i");
    check(&[ingress(), service(80, 80), ready_pod("p"), event], "");
}

#[test]
fn a_rewrite_to_a_missing_group_drops_the_path() {
    let with = |path: &str, kind: &str, target: &str| {
        let metadata = json!({"annotations": {"nginx.ingress.kubernetes.io/rewrite-target": target}});
        let rules = json!([{"http": {"paths": [{"path": path, "pathType": kind}]}}]);
        let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        let spec = json!({"ingressClassName": "nginx", "rules": rules});
        [object(&INGRESS, "i", json!({"metadata": metadata, "spec": spec, "status": status}))]
    };
    check(&[changed(&with("/api/", "Prefix", "/$1")[0], "spec.ingressClassName", json!("haproxy"))], "");
    check(&with("/status", "Prefix", "/"), "");
    check(&with("/", "Prefix", "/$1"), "PathDropped i");
    check(&with("/api", "Exact", "/$1"), "");
    check(&with("/api(/|$)(.*)", "ImplementationSpecific", "/$2"), "");
}

#[test]
fn the_service_for_the_replicas_of_a_single_database_may_be_empty() {
    let with = |app: &str, role: &str| changed(&service(80, 80), "spec.selector", json!({"app": app, "role": role}));
    check(&[with("x", "replica"), ready_pod("p")], "");
    check(&[with("x", "replica"), ready_pod("p"), ingress()], "SelectorMatchesNothing i>s");
    check(&[with("x", "primary"), ready_pod("p")], "SelectorMatchesNothing s");
    check(&[with("y", "replica"), ready_pod("p")], "SelectorMatchesNothing s");
}

#[test]
fn written_endpoints_need_the_names_of_the_ports_of_their_service() {
    let service = object(&SERVICE, "s", json!({"spec": {"ports": [{"name": "web", "port": 80}]}}));
    let slice = |port: &str| {
        let metadata = json!({"labels": {"kubernetes.io/service-name": "s"}});
        object(&ENDPOINT_SLICE, "e", json!({"metadata": metadata, "ports": [{"name": port}]}))
    };
    check(&[service.clone(), slice("web")], "");
    check(&[service, slice("")], "NoEndpoints s");
}

#[test]
fn an_alias_needs_the_whole_name_of_a_service_that_exists() {
    let with = |target: &str| {
        let alias = object(&SERVICE, "alias", json!({"spec": {"type": "ExternalName", "externalName": target}}));
        [alias, service(80, 80), ready_pod("p")]
    };
    check(&with("s.a.svc.cluster.local."), "");
    check(&with("db.example.com"), "");
    check(&with("192.0.2.7"), "NoEndpoints alias");
    check(&with("s.a.svc"), "ServiceMissing alias");
    check(&with("t.a.svc.cluster.local"), "ServiceMissing alias");
}

#[test]
fn a_rule_of_a_route_needs_a_backend_or_a_redirect() {
    let with = |rule: Tree| [object(&HTTP_ROUTE, "r", json!({"spec": {"rules": [rule]}}))];
    check(&with(json!({"matches": []})), "BackendMissing r");
    check(&with(json!({"filters": [{"type": "RequestRedirect"}]})), "");
}
