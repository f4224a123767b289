//! Endpoint slices of services with a selector.
//!
//! One group of slices for each address family and each set of port numbers among the pods. A
//! service without any endpoint keeps one empty slice per family.

use super::write::{Group, Groups, Slices};
use super::{
    HEADLESS, MANAGED_BY, SERVICE_NAME, ZONE, hostname, is_headless, is_ipv6, pods_of, ports, services_of_pod, topology,
};
use crate::node::autonomy;
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::ownership::controller_ref;
use skiff_client::{Change, EventType, ObjectView, Snapshot};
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
    let slice = change.latest().filter(|slice| slice.meta().label(MANAGED_BY) == Some(OURS));
    let service = slice.and_then(|slice| Some(SERVICE.key(slice.key().namespace(), slice.meta().label(SERVICE_NAME)?)));
    service.into_iter().collect()
}

/// Adding or removing a node, or changing its zone or autonomy, affects the endpoints of its pods.
fn services_near_node(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let read = |node: &Option<_>| {
        let node = node.as_ref().and_then(ObjectView::<Node>::new)?;
        Some((node.meta().label(ZONE).map(str::to_owned), autonomy::is_autonomous(&node)))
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
    if service.is_deleting() || service.is_external_name() || service.spec.selector.is_none() {
        return;
    }
    let pods = pods_of(snap, &service, true);
    let existing = slices_of(snap, &service);
    let families = families(&service);
    for slice in existing.iter().filter(|slice| !families.contains(&slice.address_type.as_str())) {
        plan.delete(slice, None);
    }
    for family in families {
        let mine: Vec<_> = existing.iter().filter(|slice| slice.address_type == family).cloned().collect();
        reconcile_family(snap, &service, family, &pods, mine, plan);
    }
}

fn slices_of(snap: &Snapshot, service: &ObjectView<Service>) -> Vec<ObjectView<EndpointSlice>> {
    let mut slices: Vec<ObjectView<EndpointSlice>> =
        snap.dependents(service.uid()).filter_map(ObjectView::new).collect();
    slices.retain(|slice: &ObjectView<EndpointSlice>| {
        slice.meta().label(MANAGED_BY) == Some(OURS) && !slice.is_deleting()
    });
    slices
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
    };
    slices.write(groups, existing, plan);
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
    let addresses: Vec<&str> =
        pod.status.pod_ips.iter().map(|ip| ip.ip.as_str()).filter(|ip| is_ipv6(ip) == wants_v6).collect();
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
    if let Some(zone) = node.as_ref().and_then(|node| node.meta().label(ZONE)) {
        endpoint.set("zone", zone);
    }
    if let Some(hostname) = hostname(pod, service) {
        endpoint.set("hostname", hostname);
    }
    Some(endpoint)
}

/// Adds topology hints if the location of every ready endpoint is known.
fn add_hints(group: &mut Group, traffic: &str) {
    let same_node = traffic == "PreferSameNode";
    let is_ready = |endpoint: &Tree| endpoint.flag("conditions.ready") == Some(true);
    let all_placed = group
        .desired
        .values()
        .filter(|endpoint| is_ready(endpoint))
        .all(|endpoint| if same_node { endpoint.has("nodeName") } else { endpoint.has("zone") });
    if !all_placed {
        return;
    }
    for endpoint in group.desired.values_mut().filter(|endpoint| is_ready(endpoint)) {
        let (zone, node) = (endpoint.text("zone").to_owned(), endpoint.text("nodeName").to_owned());
        if !zone.is_empty() {
            endpoint.set("hints.forZones", json!([{"name": zone}]));
        }
        if same_node {
            endpoint.set("hints.forNodes", json!([{"name": node}]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check;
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
}
