//! ResourceQuota: recalculates a namespace's usage.
//!
//! Admission checks writes against the usage and raises it atomically; this controller corrects it when objects are
//! deleted. A cached quota may already include an object that is not cached yet, so the controller checks with the API
//! server before it writes.

use std::collections::{BTreeMap, BTreeSet};

use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::RESOURCE_QUOTA;
use skiff_object::quantity::Quantity;
use skiff_object::quota;
use skiff_object::sums::{Sum, add};
use skiff_object::tree::{Tree, json};
use skiff_object::view::{DeviceClass, ResourceQuota};
use skiff_object::{Key, TreePath, View};

pub static CONTROLLER: Controller = Controller {
    name: "resourcequota-controller",
    component: "resourcequota-controller",
    kind: Some(&RESOURCE_QUOTA),
    woken_by: &[Wake::Any(quotas_nearby)],
    reconcile,
};

/// Usage changes when objects are created or deleted, and when pods finish.
fn quotas_nearby(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(object) = change.latest() else { return Vec::new() };
    let (namespace, resource) = (object.key().namespace(), object.key().resource());
    let came_or_went = change.before.is_none() != change.after.is_none();
    let counts_by_content = matches!(resource, "pods" | "services" | "persistentvolumeclaims");
    let renames_devices = resource == DeviceClass::RESOURCE;
    if !renames_devices && (namespace.is_empty() || !(came_or_went || counts_by_content)) {
        return Vec::new();
    }
    snap.list::<ResourceQuota>(namespace).iter().map(|quota| quota.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(seen) = snap.get::<ResourceQuota>(key) else { return };
    let mut quota = seen.object().tree();
    quota.set("status.hard", json!(seen.spec.hard));
    let resources: BTreeSet<&str> = seen.spec.hard.keys().flat_map(|name| quota::resources_of(name)).collect();
    let mut used = Sum::new();
    for resource in &resources {
        add(&mut used, &use_of_all(snap, &quota, resource));
    }
    let counted = seen.spec.hard.keys().filter(|name| !quota::resources_of(name).is_empty());
    let used: BTreeMap<&str, String> =
        counted.map(|name| (name, used.get(name).copied().unwrap_or(Quantity::ZERO).to_string())).collect();
    let is_reported = |name: &str, number: &str| {
        quota.at("status.used").and_then(|reported| reported.get(name)).and_then(Tree::as_str) == Some(number)
    };
    let changed = used.iter().filter(|(name, number)| !is_reported(name, number));
    let changed: BTreeSet<&str> = changed.flat_map(|(name, _)| quota::resources_of(name)).collect();
    changed.into_iter().for_each(|resource| confirm(snap, &seen, resource, plan));
    plan.status(&seen, json!({"hard": seen.spec.hard, "used": used}));
}

/// Aborts the plan if the cached objects are stale relative to the quota's last write.
fn confirm(snap: &Snapshot, quota: &ObjectView<ResourceQuota>, resource: &str, plan: &mut Plan) {
    let (namespace, until) = (quota.namespace().to_owned(), quota.object().revision());
    let Some(kind) = snap.kinds().find(|kind| kind.is(resource)).cloned() else { return };
    let prefix = format!("{resource}/{namespace}/");
    let seen = snap.range(&prefix).map(|object| (object.key().clone(), object.revision())).collect();
    plan.steps.push(Step::AbortIfCacheStale { kind, namespace, until, seen });
}

/// The total usage of a resource's objects in the quota's namespace.
fn use_of_all(snap: &Snapshot, quota: &Tree, resource: &str) -> Sum {
    let lookup = |key: &Key| snap.object(key).map(|object| object.tree());
    let mut used = Sum::new();
    for object in snap.range(&format!("{resource}/{}/", quota.text("metadata.namespace"))) {
        let object = object.tree();
        if quota::covers(quota, resource, &object) {
            add(&mut used, &quota::use_of(resource, &object, &lookup, snap.now()));
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check;
    use expect_test::expect;

    #[test]
    fn objects_and_requests_are_added_up() {
        check(
            &CONTROLLER,
            r#"
            resourcequota q spec.hard={"pods":"5","count/configmaps":"9","requests.cpu":"2","memory":"2Gi"}
            configmap c
            pod a spec.containers=[{"name":"c","resources":{"requests":{"cpu":"300m","memory":"64Mi"}}}]
            pod b spec.containers=[{"name":"c","resources":{"requests":{"cpu":"1"}}}] phase=Succeeded
            "#,
            expect![[r#"
                abort if cache of configmaps in default is older than 1
                abort if cache of pods in default is older than 1
                status resourcequota/q hard={"count/configmaps":"9","memory":"2Gi","pods":"5","requests.cpu":"2"} used={"count/configmaps":"1","memory":"64Mi","pods":"1","requests.cpu":"300m"}
            "#]],
        );
    }

    #[test]
    fn usage_that_is_charged_but_not_yet_cached_is_kept() {
        let charged = r#"resourcequota q spec.hard={"pods":"1"} status.hard={"pods":"1"} status.used={"pods":"1"}"#;
        check(
            &CONTROLLER,
            charged,
            expect![[r#"
                abort if cache of pods in default is older than 1
                status resourcequota/q hard={"pods":"1"} used={"pods":"0"}
            "#]],
        );
        check(&CONTROLLER, &format!("{charged}\n pod a"), expect![[""]]);
    }

    #[test]
    fn only_resources_with_changed_usage_are_verified() {
        check(
            &CONTROLLER,
            r#"
            resourcequota q spec.hard={"pods":"5","count/configmaps":"9"} status.hard={"pods":"5"} status.used={"pods":"1","count/configmaps":"2","count/secrets":"1"}
            configmap c
            pod a
            "#,
            expect![[r#"
                abort if cache of configmaps in default is older than 1
                status resourcequota/q hard={"count/configmaps":"9","pods":"5"} used={"count/configmaps":"1","pods":"1"}
            "#]],
        );
    }
}
