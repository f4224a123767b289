//! Mirrors user-managed `Endpoints` of Services without a selector to EndpointSlices.

use super::subsets::{self, Subset};
use super::write::{Groups, Slices};
use super::{MANAGED_BY, SERVICE_NAME, canonical, is_ipv6, managed_slices, named_by_slice};
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::ownership::controller_ref;
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{ENDPOINT_SLICE, ENDPOINTS, SERVICE};
use skiff_object::tree::json;
use skiff_object::view::{EndpointSlice, Endpoints, Service};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "endpointslicemirroring-controller",
    component: "endpoint-slice-mirroring-controller",
    kind: Some(&ENDPOINTS),
    woken_by: &[Wake::By(&SERVICE, endpoints_of_service), Wake::By(&ENDPOINT_SLICE, endpoints_of_slice)],
    reconcile,
};

const OURS: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Annotations that are not copied to the slices.
const NOT_MIRRORED: &[&str] =
    &["endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration"];
const ADDRESSES_MAX: usize = 1000;

fn endpoints_of_service(_: &Snapshot, change: &Change) -> Vec<Key> {
    change.latest().map(|service| ENDPOINTS.key(service.key().namespace(), service.key().name())).into_iter().collect()
}

fn endpoints_of_slice(_: &Snapshot, change: &Change) -> Vec<Key> {
    named_by_slice(change, OURS, &ENDPOINTS)
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let slices = managed_slices(snap, key, OURS);
    let Some(endpoints) = snap.get::<Endpoints>(key).filter(|endpoints| is_wanted(snap, endpoints)) else {
        return slices.iter().for_each(|slice| plan.delete(slice, None));
    };
    let (existing, orphaned): (Vec<_>, Vec<_>) =
        slices.into_iter().partition(|slice| slice.meta().is_controlled_by(endpoints.uid()));

    let subsets = subsets::repack(endpoints.object().tree().items("subsets").iter().map(read_subset));
    let skipped: usize = subsets.iter().map(|subset| subset.len().saturating_sub(ADDRESSES_MAX)).sum();
    if skipped > 0 {
        let message = format!("{skipped} addresses get no traffic: only {ADDRESSES_MAX} of each subset are mirrored");
        plan.event(&endpoints, EventType::Warning, "TooManyAddressesToMirror", message);
    }

    for family in ["IPv4", "IPv6"] {
        let mine = existing.iter().filter(|slice| slice.address_type == family).cloned().collect();
        write_family(&endpoints, &subsets, family, mine, plan);
    }
    orphaned.iter().for_each(|slice| plan.delete(slice, None));
}

fn is_wanted(snap: &Snapshot, endpoints: &ObjectView<Endpoints>) -> bool {
    let service = snap.find::<Service>(endpoints.namespace(), endpoints.name());
    let meta = endpoints.meta();
    service.is_some_and(|service| service.spec.selector.is_none())
        && meta.label(SKIP) != Some("true")
        && meta.annotation("control-plane.alpha.kubernetes.io/leader").is_none()
}

fn read_subset(subset: &Tree) -> Subset {
    Subset {
        ports: subset.items("ports").to_vec(),
        ready: subset.items("addresses").to_vec(),
        not_ready: subset.items("notReadyAddresses").to_vec(),
    }
}

fn write_family(
    endpoints: &ObjectView<Endpoints>,
    subsets: &[Subset],
    family: &'static str,
    existing: Vec<ObjectView<EndpointSlice>>,
    plan: &mut Plan,
) {
    let mut groups = Groups::default();
    for subset in subsets {
        for endpoint in mirrored(subset, family) {
            groups.add(subset.ports.iter().map(port).collect(), endpoint);
        }
    }
    let mut labels = endpoints.meta().labels.clone();
    labels.insert(SERVICE_NAME, endpoints.name());
    labels.insert(MANAGED_BY, OURS);
    let mut annotations = endpoints.meta().annotations.clone();
    annotations.retain(|key, _| !NOT_MIRRORED.contains(&key));
    let slices = Slices {
        namespace: endpoints.namespace().into(),
        prefix: format!("{}-", endpoints.name()),
        owner: controller_ref(endpoints),
        labels: json!(labels),
        annotations: Some(annotations),
        family,
        placeholder: false,
        may_create: !endpoints.is_deleting(),
    };
    slices.write(groups, existing, plan);
}

fn mirrored(subset: &Subset, family: &str) -> Vec<Tree> {
    let ready = subset.ready.iter().map(|address| (address, true));
    let all = ready.chain(subset.not_ready.iter().map(|address| (address, false))).take(ADDRESSES_MAX);
    let endpoints = all.filter_map(|(address, ready)| {
        let ip = Some(canonical(address.text("ip"))).filter(|ip| is_ipv6(ip) == (family == "IPv6"))?;
        let mut endpoint = json!({"addresses": [ip], "conditions": {"ready": ready}});
        for field in ["targetRef", "nodeName", "hostname"] {
            if let Some(value) = address.get(field) {
                endpoint.set(field, value.clone());
            }
        }
        Some(endpoint)
    });
    endpoints.collect()
}

/// A slice spells out what `Endpoints` may omit.
fn port(port: &Tree) -> Tree {
    let mut port = port.clone();
    port.set_default("name", "");
    port.set_default("protocol", "TCP");
    port
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check, plan_of};
    use expect_test::expect;

    #[test]
    fn both_families_are_mirrored() {
        check(
            &CONTROLLER,
            r#"
            svc s
            endpoints s subsets=[{"addresses":[{"ip":"192.0.2.9"},{"ip":"2001:db8::1"}],"ports":[{"port":80}]}]
            "#,
            expect![[r#"
                create endpointslice/s-* endpointslice.kubernetes.io/managed-by=endpointslicemirroring-controller.k8s.io kubernetes.io/service-name=s endpoints=[{"addresses":["192.0.2.9"],"conditions":{"ready":true}}]
                create endpointslice/s-* endpointslice.kubernetes.io/managed-by=endpointslicemirroring-controller.k8s.io kubernetes.io/service-name=s endpoints=[{"addresses":["2001:db8::1"],"conditions":{"ready":true}}]
            "#]],
        );
    }

    #[test]
    fn services_with_a_selector_need_no_mirror() {
        check(
            &CONTROLLER,
            r#"
            svc s spec.selector={"app":"web"}
            endpoints s subsets=[{"addresses":[{"ip":"192.0.2.9"}]}]
            "#,
            expect![[""]],
        );
    }

    const SUBSETS: &str = r#"subsets=[{"addresses":[{"ip":"192.0.2.9"}]}]"#;

    /// The plan for these objects and a slice that mirrors [`SUBSETS`].
    fn plan(objects: &str, slice_marks: &str) -> String {
        let content = r#".addressType=IPv4 endpoints=[{"addresses":["192.0.2.9"],"conditions":{"ready":true}}]"#;
        let slice = format!("endpointslice old labels={MANAGED_BY}:{OURS},{SERVICE_NAME}:s {content} {slice_marks}");
        plan_of(&CONTROLLER, &ENDPOINTS.key("default", "s"), &format!("{objects}\n {slice}"))
    }

    #[test]
    fn terminating_objects_keep_their_slices() {
        assert_eq!(plan(&format!("endpoints s {SUBSETS} deleting\n svc s deleting"), "owner=s"), "");
    }

    #[test]
    fn orphaned_slices_are_deleted() {
        assert_eq!(plan("svc s", ""), "delete endpointslice/old\n");
        assert!(plan(&format!("endpoints s {SUBSETS}\n svc s"), "").ends_with("delete endpointslice/old\n"));
    }

    #[test]
    fn the_last_annotation_is_removed_too() {
        let plan = plan(&format!("endpoints s {SUBSETS}\n svc s"), "owner=s annotations=stale:1");
        assert!(plan.starts_with("update endpointslice/old") && !plan.contains("stale"), "{plan}");
    }

    #[test]
    fn addresses_become_canonical_and_too_many_get_a_warning() {
        let addresses: Vec<Tree> = (1..=1001).map(|number| json!({"ip": format!("FD00::{number:04X}")})).collect();
        let plan = plan(&format!("svc s\n endpoints s subsets={}", json!([{"addresses": addresses}])), "");
        assert!(plan.contains("TooManyAddressesToMirror"));
        assert_eq!(plan.matches("fd00::").count(), 1000);
    }
}
