//! Endpoint slices of services with a selector.
//!
//! One group of slices for each address family and each set of port numbers among the pods. A
//! service without any endpoint keeps one empty slice per family.

use super::write::{Group, Groups, Slices};
use super::{
    HEADLESS, MANAGED_BY, SERVICE_NAME, ZONE, canonical, hostname, is_headless, is_ipv6, managed_slices,
    named_by_slice, pods_of, ports, refusal, services_of_pod, topology,
};
use crate::gc;
use crate::node::autonomy;
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::ownership::controller_ref;
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_failover::suspicion::is_silent;
use skiff_object::kind::{ENDPOINT_SLICE, NODE, POD, SERVICE};
use skiff_object::tree::{Map, json};
use skiff_object::view::{EndpointSlice, Node, Pod, Service};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "endpointslice-controller",
    component: "endpoint-slice-controller",
    kind: Some(&SERVICE),
    woken_by: &[
        Wake::By(&POD, services_of_pod),
        Wake::By(&ENDPOINT_SLICE, service_of_slice),
        Wake::By(&NODE, services_near_node),
        Wake::By(&NODE, topology::services_of_node),
    ],
    reconcile,
};

const OURS: &str = "endpointslice-controller.k8s.io";

fn service_of_slice(_: &Snapshot, change: &Change) -> Vec<Key> {
    named_by_slice(change, OURS, &SERVICE)
}

/// Adding or removing a node, or changing its zone, autonomy or silence, affects the endpoints of its pods.
fn services_near_node(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let read = |node: &Option<_>| {
        let node = node.as_ref().and_then(ObjectView::<Node>::new)?;
        Some((node.meta().label(ZONE).map(str::to_owned), autonomy::is_autonomous(&node), is_silent(&node)))
    };
    if read(&change.before) == read(&change.after) {
        return Vec::new();
    }
    let Some(node) = change.latest() else { return Vec::new() };
    let pods = snap.pods_on_node(node.key().name());
    let states = pods.iter().map(|pod| Change { before: None, after: Some(pod.object().clone()) });
    states.flat_map(|change| services_of_pod(snap, &change)).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(service) = snap.get::<Service>(key) else { return }; // its slices are garbage collected
    if service.is_external_name() || service.spec.selector.is_none() {
        return;
    }
    if let Some(refusal) = refusal(plan) {
        let message = format!("Cannot {} an EndpointSlice: {}", refusal.verb, refusal.message);
        plan.event(&service, EventType::Warning, "FailedToUpdateEndpointSlices", message);
    }

    // Slices that an earlier Service of this name has orphaned would get traffic for ever.
    let families = families(&service);
    let (existing, stale): (Vec<_>, Vec<_>) = managed_slices(snap, key, OURS).into_iter().partition(|slice| {
        slice.meta().is_controlled_by(service.uid()) && families.contains(&slice.address_type.as_str())
    });

    let pods = pods_of(snap, &service, true);
    for family in families {
        let mine: Vec<_> = existing.iter().filter(|slice| slice.address_type == family).cloned().collect();
        reconcile_family(snap, &service, family, &pods, mine, plan);
    }

    // Unless this Service is orphaning its own.
    if !(service.is_deleting() && service.meta().has_finalizer(gc::ORPHAN)) {
        stale.iter().for_each(|slice| plan.delete(slice, None));
    }
}

fn families(service: &Service) -> Vec<&'static str> {
    let of = |family: &str| if family == "IPv6" { "IPv6" } else { "IPv4" };
    match service.spec.ip_families.as_slice() {
        [] if is_ipv6(&service.spec.cluster_ip) => vec!["IPv6"],
        [] => vec!["IPv4"],
        families => families.iter().map(|family| of(family)).collect(),
    }
}

fn reconcile_family(
    snap: &Snapshot,
    service: &ObjectView<Service>,
    family: &'static str,
    pods: &[ObjectView<Pod>],
    existing: Vec<ObjectView<EndpointSlice>>,
    plan: &mut Plan,
) {
    let mut groups = Groups::default();
    for pod in pods {
        if let Some(endpoint) = endpoint(snap, service, pod, family) {
            groups.add(ports::of_slice(pod, service), endpoint);
        }
    }
    // With the policy `Local`, each node has its own last endpoints.
    if !service.spec.publish_not_ready_addresses && service.spec.internal_traffic_policy.as_deref() != Some("Local") {
        groups.iter_mut().for_each(|group| leave_silent_machines(snap, service, group));
    }
    if topology::is_enabled(service) {
        if let Err(reason) = topology::add_hints(snap, groups.iter_mut().flat_map(|group| group.desired.values_mut())) {
            plan.event(
                service,
                EventType::Warning,
                "TopologyAwareHintsDisabled",
                format!("{reason}, addressType: {family}"),
            );
        }
    } else if let Some(traffic) = &service.spec.traffic_distribution {
        groups.iter_mut().for_each(|group| add_hints(group, traffic));
    }
    let slices = Slices {
        namespace: service.namespace().into(),
        prefix: format!("{}-", service.name()),
        owner: controller_ref(service),
        labels: labels(service),
        annotations: None,
        family,
        placeholder: true,
        may_create: !service.is_deleting(),
    };
    slices.write(groups, existing, plan);
}

/// Makes the endpoints on silent machines unready, unless no other endpoint is ready. The suspicion may be wrong.
fn leave_silent_machines(snap: &Snapshot, service: &Service, group: &mut Group) {
    let ready = group.desired.values_mut().filter(|endpoint| endpoint.flag("conditions.ready") == Some(true));
    let (silent, others): (Vec<_>, Vec<_>) = ready
        .partition(|endpoint| snap.find::<Node>("", endpoint.text("nodeName")).is_some_and(|node| is_silent(&node)));
    if others.is_empty() {
        return;
    }

    // A pod with a name of its own in DNS is the last endpoint of that name.
    for endpoint in silent.into_iter().filter(|endpoint| !(is_headless(service) && endpoint.has("hostname"))) {
        endpoint.set("conditions.ready", false);
    }
}

/// The Service's labels, plus those that identify the slice's Service and manager.
fn labels(service: &ObjectView<Service>) -> Tree {
    let reserved = |key: &str| [MANAGED_BY, SERVICE_NAME, HEADLESS].contains(&key);
    let inherited = service.meta().labels.iter().filter(|(key, _)| !reserved(key));
    let mut labels: Map = inherited.map(|(key, value)| (key.to_owned(), Tree::from(value))).collect();
    if is_headless(service) {
        labels.insert(HEADLESS.into(), "".into());
    }
    labels.insert(SERVICE_NAME.into(), service.name().into());
    labels.insert(MANAGED_BY.into(), OURS.into());
    Tree::Object(labels)
}

fn endpoint(snap: &Snapshot, service: &ObjectView<Service>, pod: &ObjectView<Pod>, family: &str) -> Option<Tree> {
    let wants_v6 = family == "IPv6";
    let addresses: Vec<String> =
        pod.status.pod_ips.iter().map(|ip| canonical(&ip.ip)).filter(|ip| is_ipv6(ip) == wants_v6).collect();
    let node = snap.find::<Node>("", &pod.spec.node_name);
    let published = service.spec.publish_not_ready_addresses;
    if addresses.is_empty() || (node.is_none() && !published) {
        return None;
    }

    // The nodes of a site return one by one, and the first must not lose the pods of the others. Proxies use a serving
    // endpoint only if none is ready. DNS has no such fallback, so the pod keeps its records.
    let is_cut_off = autonomy::was_ready(pod) && node.as_ref().is_some_and(autonomy::is_autonomous);
    let serving = pod.is_ready() || is_cut_off;
    let ready = if is_headless(service) { serving } else { pod.is_ready() };
    let terminating = pod.is_deleting();

    let mut endpoint = json!({
        "addresses": addresses,
        "conditions": {
            "ready": published || (ready && !terminating), "serving": serving, "terminating": terminating,
        },
        "targetRef": {"kind": "Pod", "namespace": pod.namespace(), "name": pod.name(), "uid": pod.uid()},
    });
    if pod.is_scheduled() {
        endpoint.set("nodeName", pod.spec.node_name.as_str());
    }
    if let Some(zone) = node.as_ref().and_then(|node| node.meta().label(ZONE)).filter(|zone| !zone.is_empty()) {
        endpoint.set("zone", zone);
    }
    if let Some(hostname) = hostname(pod, service) {
        endpoint.set("hostname", hostname);
    }
    Some(endpoint)
}

/// Gives each ready endpoint the hints that its location allows. Proxies ignore hints that some endpoints lack.
fn add_hints(group: &mut Group, traffic: &str) {
    let same_node = traffic == "PreferSameNode";
    let is_ready = |endpoint: &Tree| endpoint.flag("conditions.ready") == Some(true);
    for endpoint in group.desired.values_mut().filter(|endpoint| is_ready(endpoint)) {
        let (zone, node) = (endpoint.text("zone").to_owned(), endpoint.text("nodeName").to_owned());
        if !zone.is_empty() {
            endpoint.set("hints.forZones", json!([{"name": zone}]));
        }
        if same_node && !node.is_empty() {
            endpoint.set("hints.forNodes", json!([{"name": node}]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check, plan_of};
    use expect_test::expect;

    const SERVICE: &str = r#"svc web spec.selector={"app":"web"} spec.clusterIP=10.43.0.9 spec.ports=[{"name":"http","port":80,"targetPort":8080,"protocol":"TCP"}]"#;

    #[test]
    fn pods_with_an_address_become_endpoints() {
        check(
            &CONTROLLER,
            &format!(
                "{SERVICE}
                node n1
                pod a labels=app:web node=n1 ip=10.42.0.2 ready
                pod b labels=app:web node=n1 ip=10.42.0.3
                pod c labels=app:other node=n1 ip=10.42.0.4 ready
                pod d labels=app:web node=n1 ip=10.42.0.5 phase=Failed"
            ),
            expect![[r#"
                create endpointslice/web-* endpointslice.kubernetes.io/managed-by=endpointslice-controller.k8s.io kubernetes.io/service-name=web endpoints=[{"addresses":["10.42.0.2"],"conditions":{"ready":true,"serving":true,"terminating":false},"nodeName":"n1","targetRef":{"kind":"Pod","name":"a","namespace":"default","uid":"pod-a"}},{"addresses":["10.42.0.3"],"conditions":{"ready":false,"serving":false,"terminating":false},"nodeName":"n1","targetRef":{"kind":"Pod","name":"b","namespace":"default","uid":"pod-b"}}]
            "#]],
        );
    }

    #[test]
    fn no_pods_leave_one_empty_slice() {
        check(
            &CONTROLLER,
            SERVICE,
            expect![[r#"
                create endpointslice/web-* endpointslice.kubernetes.io/managed-by=endpointslice-controller.k8s.io kubernetes.io/service-name=web endpoints=[]
            "#]],
        );
    }

    #[test]
    fn services_without_selector_are_left_to_their_users() {
        check(&CONTROLLER, "svc web spec.clusterIP=10.43.0.9", expect![[""]]);
    }

    #[test]
    fn a_pod_of_an_unreachable_autonomous_node_is_the_last_resort() {
        for (cluster_ip, is_autonomous, reason, ready_and_serving) in [
            ("10.43.0.9", true, autonomy::UNREACHABLE, [false, true]),
            ("None", true, autonomy::UNREACHABLE, [true, true]),
            ("None", false, autonomy::UNREACHABLE, [false, false]),
            ("None", true, "ContainersNotReady", [false, false]),
        ] {
            let snap = crate::testing::snapshot(&format!(
                r#"
                svc web spec.clusterIP={cluster_ip}
                node n1 labels=node-restriction.kubernetes.io/autonomous:{is_autonomous}
                pod web node=n1 ip=10.42.0.5 status.conditions=[{{"type":"Ready","status":"False","reason":"{reason}"}}]
                "#
            ));
            let found = endpoint(&snap, &snap.list("")[0], &snap.list("")[0], "IPv4").unwrap();
            assert_eq!(["conditions.ready", "conditions.serving"].map(|it| found.flag(it).unwrap()), ready_and_serving);
        }
    }

    fn plan(marks: &str, others: &str) -> String {
        plan_of(&CONTROLLER, &Key::of("services", "default", "web"), &format!("{SERVICE} {marks}\n {others}"))
    }

    fn slice(marks: &str) -> String {
        format!("endpointslice old labels={MANAGED_BY}:{OURS},{SERVICE_NAME}:web .addressType=IPv4 {marks}")
    }

    #[test]
    fn orphaned_slices_are_replaced() {
        let replaced = plan("", &slice(""));
        assert!(replaced.starts_with("create") && replaced.ends_with("delete endpointslice/old\n"), "{replaced}");
        assert_eq!(plan("", &slice("owner=web")), "");
        assert_eq!(plan("deleting finalizer=orphan", &slice("")), "");
        assert_eq!(plan("deleting", &slice("")), "delete endpointslice/old\n");
    }

    #[test]
    fn a_slice_that_is_taken_over_wakes_its_service() {
        let [before, after] = [slice(""), "endpointslice old".into()].map(|it| crate::testing::situation(&it).pop());
        assert_eq!(service_of_slice(&crate::testing::snapshot(""), &Change { before, after }).len(), 1);
    }

    #[test]
    fn a_terminating_service_follows_its_pods_but_gets_no_new_slice() {
        let pod = "node n1\n pod a labels=app:web node=n1 ip=10.42.0.2";
        assert!(plan("deleting", &format!("{pod}\n {}", slice("owner=web"))).contains("10.42.0.2"));
        assert_eq!(plan("deleting", pod), "");
    }

    #[test]
    fn endpoints_without_a_zone_take_no_hints_from_the_others() {
        let pods = format!(
            "node n1 labels={ZONE}:a
            node n2 labels={ZONE}:
            pod a labels=app:web node=n1 ip=10.42.0.2 ready
            pod b labels=app:web node=n2 ip=10.42.0.3 ready"
        );
        let plan = plan("spec.trafficDistribution=PreferSameZone", &pods);
        assert_eq!(["forZones", r#""zone""#].map(|field| plan.matches(field).count()), [1, 1], "{plan}");
    }

    #[test]
    fn addresses_are_written_in_canonical_form() {
        let plan = plan(r#"spec.ipFamilies=["IPv6"]"#, "node n1\n pod a labels=app:web node=n1 ip=FD00:0::01");
        assert!(plan.contains(r#"["fd00::1"]"#), "{plan}");
    }

    #[test]
    fn a_refused_write_is_reported() {
        let failure = crate::runtime::Failure::new("create", skiff_object::Reason::Forbidden, "no");
        let mut plan = Plan::new(Default::default(), Some(failure));
        reconcile(&crate::testing::snapshot(SERVICE), &Key::of("services", "default", "web"), &mut plan);
        assert!(plan.to_string().starts_with("event service/web Warning FailedToUpdateEndpointSlices"));
    }
}
