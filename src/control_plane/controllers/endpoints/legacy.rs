//! Legacy `Endpoints` for Services with a selector.

use super::subsets::{self, Subset};
use super::{HEADLESS, canonical, hostname, is_headless, is_ipv6, pods_of, ports, refusal, services_of_pod};
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::{Change, ObjectEvent, ObjectView, Snapshot};
use skiff_object::kind::{ENDPOINTS, POD, SERVICE};
use skiff_object::tree::json;
use skiff_object::view::{Endpoints, Pod, Reference, Service};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "endpoint-controller",
    component: "endpoint-controller",
    kind: Some(&SERVICE),
    woken_by: &[
        Wake::By(&POD, services_of_pod),
        Wake::By(&ENDPOINTS, service_of_endpoints),
        Wake::By(&SERVICE, endpoints_of_deleted),
    ],
    reconcile,
};

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const OURS: &str = "endpoint-controller";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const ADDRESSES_MAX: usize = 1000;

fn service_of_endpoints(_: &Snapshot, change: &Change) -> Vec<Key> {
    change.latest().map(|object| SERVICE.key(object.key().namespace(), object.key().name())).into_iter().collect()
}

/// Unlike the key of the Service, that of its Endpoints says that the Service was seen to be deleted.
fn endpoints_of_deleted(_: &Snapshot, change: &Change) -> Vec<Key> {
    let deleted = change.before.iter().filter(|_| change.after.is_none());
    deleted.map(|service| ENDPOINTS.key(service.key().namespace(), service.key().name())).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let was_deleted = ENDPOINTS.is(key.resource());
    let current = snap.find::<Endpoints>(key.namespace(), key.name());
    let service_key = SERVICE.key(key.namespace(), key.name());
    let Some(service) = snap.get::<Service>(&service_key) else {
        // A user's Endpoints go with their Service too, but they may be created before it or without one.
        if let Some(left) = current.filter(|left| was_deleted || left.meta().label(MANAGED_BY) == Some(OURS)) {
            plan.steps.push(Step::EndIfAny(vec![(SERVICE.clone(), service_key, String::new())]));
            plan.delete(&left, None);
        }
        return;
    };

    // A terminating Service keeps its address, and so needs current endpoints, until its finalizers are gone.
    if was_deleted || service.is_external_name() || service.spec.selector.is_none() {
        return;
    }
    warn_of_refusal(&service, plan);

    let (subsets, truncated) = subsets(snap, &service);
    let fill = |object: &mut Tree| {
        object.set("metadata.labels", labels(&service));
        if truncated {
            object["metadata"]["annotations"][OVER_CAPACITY] = "truncated".into();
        } else if let Some(Tree::Object(annotations)) = object.at_mut("metadata.annotations") {
            annotations.remove(OVER_CAPACITY);
        }
        if object.items("subsets") != subsets.as_slice() {
            object.set("subsets", subsets.clone());
        }
    };
    match current {
        Some(current) => plan.update(&current, fill),
        None => {
            let mut object = json!({"metadata": {"name": service.name(), "namespace": service.namespace()}});
            fill(&mut object);
            plan.create(&ENDPOINTS, object);
        }
    }
}

fn warn_of_refusal(service: &ObjectView<Service>, plan: &mut Plan) {
    let Some(refusal) = refusal(plan) else { return };
    let endpoints = Reference {
        api_version: ENDPOINTS.api_version(),
        kind: ENDPOINTS.kind.to_string(),
        namespace: service.namespace().into(),
        name: service.name().into(),
        ..Reference::default()
    };
    let reason = if refusal.verb == "create" { "FailedToCreateEndpoint" } else { "FailedToUpdateEndpoint" };
    plan.note(ObjectEvent::warning(
        endpoints,
        reason,
        format!("Cannot {} the Endpoints: {}", refusal.verb, refusal.message),
    ));
}

fn labels(service: &ObjectView<Service>) -> Tree {
    let mut labels = service.meta().labels.clone();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS, "");
    }
    labels.insert(MANAGED_BY, OURS);
    json!(labels)
}

/// Groups addresses by ports. Also returns whether they were truncated.
fn subsets(snap: &Snapshot, service: &ObjectView<Service>) -> (Vec<Tree>, bool) {
    let published = service.spec.publish_not_ready_addresses;
    let of_pod = |pod: ObjectView<Pod>| {
        let ports = ports::of_endpoints(&pod, service);
        if ports.is_empty() && !(service.spec.ports.is_empty() && is_headless(service)) {
            return None;
        }
        let mut subset = Subset { ports, ..Subset::default() };
        let list = if published || pod.is_ready() { &mut subset.ready } else { &mut subset.not_ready };
        list.push(address(service, &pod)?);
        Some(subset)
    };

    let mut subsets = subsets::repack(pods_of(snap, service, published).into_iter().filter_map(of_pod));
    let truncated = subsets::truncate(&mut subsets, ADDRESSES_MAX);
    (subsets.into_iter().map(Subset::into_tree).collect(), truncated)
}

fn address(service: &ObjectView<Service>, pod: &ObjectView<Pod>) -> Option<Tree> {
    let family = service.spec.ip_families.first().map(String::as_str);
    let wants_v6 = match family {
        Some(family) => family == "IPv6",
        None => is_ipv6(&service.spec.cluster_ip),
    };
    let ip = pod.status.pod_ips.iter().map(|ip| canonical(&ip.ip)).find(|ip| is_ipv6(ip) == wants_v6)?;
    let mut address = json!({
        "ip": ip,
        "nodeName": pod.spec.node_name,
        "targetRef": {"kind": "Pod", "namespace": pod.namespace(), "name": pod.name(), "uid": pod.uid()},
    });
    if let Some(hostname) = hostname(pod, service) {
        address.set("hostname", hostname);
    }
    Some(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Failure;
    use crate::testing::{check, plan_of, situation, snapshot};
    use expect_test::expect;
    use skiff_object::Reason;

    #[test]
    fn ready_and_unready_addresses_are_kept_apart() {
        let service =
            r#"svc web spec.selector={"app":"web"} spec.clusterIP=10.43.0.9 spec.ports=[{"port":80,"protocol":"TCP"}]"#;
        check(
            &CONTROLLER,
            &format!(
                "{service}
                pod a labels=app:web node=n1 ip=10.42.0.2 ready
                pod b labels=app:web node=n1 ip=10.42.0.3"
            ),
            expect![[r#"
                create endpoints/web endpoints.kubernetes.io/managed-by=endpoint-controller subsets=[{"addresses":[{"ip":"10.42.0.2","nodeName":"n1","targetRef":{"kind":"Pod","name":"a","namespace":"default","uid":"pod-a"}}],"notReadyAddresses":[{"ip":"10.42.0.3","nodeName":"n1","targetRef":{"kind":"Pod","name":"b","namespace":"default","uid":"pod-b"}}],"ports":[{"port":80,"protocol":"TCP"}]}]
            "#]],
        );
    }

    #[test]
    fn endpoints_go_with_their_service_but_those_of_a_user_need_none() {
        let deleted = "abort if exists: service/web\ndelete endpoints/web\n";
        let service = SERVICE.key("default", "web");
        assert_eq!(plan_of(&CONTROLLER, &service, &format!("endpoints web labels={MANAGED_BY}:{OURS}")), deleted);
        assert_eq!(plan_of(&CONTROLLER, &service, "endpoints web"), "");

        let keys = endpoints_of_deleted(&snapshot(""), &Change { before: situation("svc web").pop(), after: None });
        assert_eq!(plan_of(&CONTROLLER, &keys[0], "endpoints web"), deleted);
        assert_eq!(plan_of(&CONTROLLER, &keys[0], "endpoints web\n svc web"), "");
    }

    const HEADLESS_SERVICE: &str = r#"svc web spec.selector={"app":"web"} spec.clusterIP=None"#;

    #[test]
    fn a_terminating_service_follows_its_pods() {
        let situation = format!("{HEADLESS_SERVICE} deleting\n endpoints web\n pod a labels=app:web ip=10.42.0.2");
        assert!(plan_of(&CONTROLLER, &SERVICE.key("default", "web"), &situation).contains("10.42.0.2"));
    }

    #[test]
    fn a_refused_write_is_reported() {
        for (reason, is_reported) in [(Reason::Forbidden, true), (Reason::AlreadyExists, false)] {
            let mut plan = Plan::new(Default::default(), Some(Failure::new("create", reason, "no")));
            reconcile(&snapshot(HEADLESS_SERVICE), &SERVICE.key("default", "web"), &mut plan);
            assert_eq!(plan.to_string().starts_with("event endpoints/web Warning FailedToCreateEndpoint"), is_reported);
        }
    }
}
