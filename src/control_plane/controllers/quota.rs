//! ResourceQuota: recalculates a namespace's usage.
//!
//! Admission checks writes against the usage and raises it atomically; this controller corrects it when objects are
//! deleted. A cached quota may already include an object that is not cached yet, so the controller checks with the API
//! server before it writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::status::sparse;
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{API_SERVICE, CUSTOM_RESOURCE_DEFINITION, RESOURCE_QUOTA};
use skiff_object::quantity::Quantity;
use skiff_object::quota;
use skiff_object::sums::{Sum, add};
use skiff_object::tree::{Tree, json};
use skiff_object::view::{ApiService, DeviceClass, Pod, ResourceClaim, ResourceQuota};
use skiff_object::{Key, Kind, ObjectRef, Revision, TreePath, View};

pub static CONTROLLER: Controller = Controller {
    name: "resourcequota-controller",
    component: "resourcequota-controller",
    kind: Some(&RESOURCE_QUOTA),
    woken_by: &[Wake::Any(quotas_nearby)],
    reconcile,
};

/// The usage of each object as of the last reconcile, so that only changed objects are parsed.
#[derive(Default)]
struct Memo {
    /// Of the quota; its scopes decide which objects count.
    spec: Option<Tree>,
    by_resource: BTreeMap<String, Vec<Counted>>,
}

struct Counted {
    key: Key,
    /// `None` if the usage can change without a write to the object.
    revision: Option<Revision>,
    /// Shared with equal neighbours, as the pods of one owner are.
    usage: Arc<Sum>,
}

/// Usage changes when objects are created or deleted, and when pods finish.
fn quotas_nearby(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(object) = change.latest() else { return Vec::new() };
    let (namespace, resource) = (object.key().namespace(), object.key().resource());
    let came_or_went = change.before.is_none() != change.after.is_none();
    let counts_by_content = matches!(resource, "pods" | "services" | "persistentvolumeclaims");
    let renames_devices = resource == DeviceClass::RESOURCE;
    let changes_resources = came_or_went && (CUSTOM_RESOURCE_DEFINITION.is(resource) || API_SERVICE.is(resource));
    if !renames_devices && !changes_resources && (namespace.is_empty() || !(came_or_went || counts_by_content)) {
        return Vec::new();
    }

    let quotas = snap.list::<ResourceQuota>(namespace);
    if quotas.is_empty() || (resource == Pod::RESOURCE && keeps_pod_usage(snap, change)) {
        return Vec::new();
    }
    quotas.iter().map(|quota| quota.key().clone()).collect()
}

/// Whether a pod counts the same as before, for the same scopes. That of a terminating pod also depends on the time.
fn keeps_pod_usage(snap: &Snapshot, change: &Change) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else { return false };
    if change.states().any(|pod| pod.meta().is_deleting()) {
        return false;
    }
    let [before, after] = [before, after].map(|pod| pod.tree());
    let usage = |pod: &Tree| quota::use_of(Pod::RESOURCE, pod, &|_| None, snap.now());
    before.get("spec") == after.get("spec") && usage(&before) == usage(&after)
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(seen) = snap.get::<ResourceQuota>(key) else { return };
    let mut quota = seen.object().tree();
    quota.set("status.hard", json!(seen.spec.hard));
    let resources: BTreeSet<&str> = seen.spec.hard.keys().flat_map(|name| quota::resources_of(name)).collect();
    let mut used = Sum::new();
    let mut memo = plan.take_memo::<Memo>();
    if memo.spec.as_ref() != quota.get("spec") {
        memo = Memo { spec: quota.get("spec").cloned(), ..Memo::default() };
    }
    for resource in resources {
        let counted = memo.by_resource.entry(resource.to_owned()).or_default();
        *counted = count(snap, &quota, resource, std::mem::take(counted));
        for equal in counted.chunk_by(|a, b| Arc::ptr_eq(&a.usage, &b.usage)) {
            add_times(&mut used, &equal[0].usage, equal.len());
        }
    }
    plan.keep_memo(memo);

    let amount = |name: &str| used.get(name).copied().unwrap_or(Quantity::ZERO).to_string();
    let reported = |name: &str| quota.at("status.used").and_then(|used| used.get(name)).and_then(Tree::as_str);
    let usage = |name: &str| match name.strip_prefix("count/") {
        Some(resource) if !is_countable(snap, resource) => None,
        // Zero would free what admission has charged, and a check with the API server would hold up all other names.
        Some(resource) if is_unlisted(snap, resource) => {
            Some(reported(name).map_or_else(|| amount(name), str::to_owned))
        }
        _ => (!quota::resources_of(name).is_empty()).then(|| amount(name)),
    };
    let used: BTreeMap<&str, String> = seen.spec.hard.keys().filter_map(|name| Some((name, usage(name)?))).collect();

    let changed = used.iter().filter(|(name, number)| reported(name) != Some(number.as_str()));
    let changed: BTreeSet<&str> = changed.flat_map(|(name, _)| quota::resources_of(name)).collect();
    changed.into_iter().for_each(|resource| confirm(snap, &seen, resource, plan));
    plan.status(&seen, sparse(json!({"hard": seen.spec.hard, "used": used}), &[]));
}

/// Whether namespaces have objects of the resource. A name without a usage shows its author that it limits nothing.
fn is_countable(snap: &Snapshot, resource: &str) -> bool {
    if let Some(kind) = snap.kinds().find(|kind| kind.is(resource)) {
        return kind.namespaced && quota::is_counted(resource);
    }
    let group = resource.split_once('.').map_or("", |(_, group)| group);
    let is_aggregated = |api: &ObjectView<ApiService>| api.spec.service.is_some() && api.spec.group == group;
    is_defined(snap, resource) || snap.list::<ApiService>("").iter().any(is_aggregated)
}

fn is_defined(snap: &Snapshot, resource: &str) -> bool {
    snap.object(&CUSTOM_RESOURCE_DEFINITION.key("", resource)).is_some()
}

/// Whether it is a custom resource whose objects the cache lacks, as at the start or without its conversion webhook.
fn is_unlisted(snap: &Snapshot, resource: &str) -> bool {
    let is_listed = |kind: &Kind| kind.is(resource) && snap.has_reached(&kind.resource(), Revision(1));
    is_defined(snap, resource) && !snap.kinds().any(is_listed)
}

/// Aborts the plan if the cached objects are stale relative to the quota's last write.
fn confirm(snap: &Snapshot, quota: &ObjectView<ResourceQuota>, resource: &str, plan: &mut Plan) {
    let (namespace, until) = (quota.namespace().to_owned(), quota.object().revision());
    let Some(kind) = snap.kinds().find(|kind| kind.is(resource)).cloned() else { return };
    let prefix = format!("{resource}/{namespace}/");
    let seen = snap.range(&prefix).map(|object| (object.key().clone(), object.revision())).collect();
    plan.steps.push(Step::AbortIfCacheStale { kind, namespace, until, seen });
}

/// The usage of each of a resource's objects in the quota's namespace. Both lists are sorted by key.
fn count(snap: &Snapshot, quota: &Tree, resource: &str, known: Vec<Counted>) -> Vec<Counted> {
    let mut all: Vec<Counted> = Vec::with_capacity(known.len() + 1);
    let mut known = known.into_iter().peekable();
    for object in snap.range(&format!("{resource}/{}/", quota.text("metadata.namespace"))) {
        while known.next_if(|gone| gone.key < *object.key()).is_some() {}
        let unchanged = known.next_if(|it| it.revision == Some(object.revision()) && it.key == *object.key());
        let mut counted = unchanged.unwrap_or_else(|| count_one(snap, quota, object));
        if let Some(last) = all.last().filter(|last| !Arc::ptr_eq(&last.usage, &counted.usage))
            && last.usage == counted.usage
        {
            counted.usage = last.usage.clone();
        }
        all.push(counted);
    }
    all
}

fn count_one(snap: &Snapshot, quota: &Tree, object: &ObjectRef) -> Counted {
    let resource = object.key().resource();
    let tree = object.tree();
    let lookup = |key: &Key| snap.object(key).map(|object| object.tree());
    let is_covered = quota::covers(quota, resource, &tree);
    let usage = if is_covered { quota::use_of(resource, &tree, &lookup, snap.now()) } else { Sum::new() };

    // A terminating pod stops counting at its deadline, and a ResourceClaim depends on other objects.
    let is_stable = !object.meta().is_deleting() && resource != ResourceClaim::RESOURCE;
    Counted { key: object.key().clone(), revision: is_stable.then(|| object.revision()), usage: Arc::new(usage) }
}

/// Multiplies by doubling.
fn add_times(sum: &mut Sum, each: &Sum, mut times: usize) {
    let mut power = each.clone();
    loop {
        if times % 2 == 1 {
            add(sum, &power);
        }
        times /= 2;
        if times == 0 {
            return;
        }
        power.values_mut().for_each(|amount| *amount = *amount + *amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check, plan_of, situation, snapshot};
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

    #[test]
    fn remembered_usage_follows_pods_and_scopes() {
        let pod = |name: &str, cpu: &str| {
            format!(r#"pod {name} spec.containers=[{{"name":"c","resources":{{"requests":{{"cpu":"{cpu}"}}}}}}]"#)
        };
        let mut plan = Plan::default();
        let mut assert_used = |scopes: &str, pods: &[String], expected: &str| {
            let quota = format!(r#"resourcequota q spec.hard={{"cpu":"9"}} spec.scopes=[{scopes}]"#);
            plan.steps.clear();
            reconcile(
                &snapshot(&format!("{quota}\n{}", pods.join("\n"))),
                &RESOURCE_QUOTA.key("default", "q"),
                &mut plan,
            );
            assert!(plan.to_string().contains(&format!(r#"used={{"cpu":"{expected}"}}"#)), "{plan}");
        };

        // An object's revision is its line.
        let [a, b, c, d, e] = ["a", "b", "c", "d", "e"].map(|name| pod(name, "100m"));
        assert_used("", &[a.clone(), b, c.clone(), d, e], "500m");
        let pods = [a, pod("f", "1"), c, pod("b", "2")];
        assert_used("", &pods, "3200m");
        assert_used(r#""Terminating""#, &pods, "0");
    }

    #[test]
    fn a_pod_wakes_the_quota_only_if_its_usage_or_scope_changes() {
        let snap = snapshot("resourcequota q");
        let wakes = |marks: &str| {
            let [before, after] = ["", marks].map(|marks| situation(&format!("pod a {marks}")).pop());
            !quotas_nearby(&snap, &Change { before, after }).is_empty()
        };
        assert!(!wakes("ready annotations=a:b"));
        assert!(wakes("phase=Failed") && wakes("deleting") && wakes("spec.activeDeadlineSeconds=5"));
    }

    #[test]
    fn a_quota_without_limits_needs_no_write() {
        check(&CONTROLLER, "resourcequota q status={}", expect![""]);
    }

    #[test]
    fn only_what_namespaces_can_have_is_counted() {
        let plan = |resource: &str, others: &str| {
            let situation = format!("resourcequota q spec.hard={{\"count/{resource}\":\"1\"}}\n {others}");
            plan_of(&CONTROLLER, &RESOURCE_QUOTA.key("default", "q"), &situation)
        };
        for resource in ["deployments", "nodes", "events", "dbs.x.io"] {
            assert!(!plan(resource, "").contains("used"), "{resource}");
        }
        assert!(plan("dbs.x.io", "customresourcedefinition dbs.x.io").contains(r#"used={"count/dbs.x.io":"0"}"#));

        let defined = Change { before: None, after: situation("customresourcedefinition dbs.x.io").pop() };
        assert_eq!(quotas_nearby(&snapshot("resourcequota q"), &defined).len(), 1);
    }

    #[test]
    fn custom_resources_that_are_not_cached_keep_their_usage() {
        let limits = r#"{"count/dbs.x.io":"5"}"#;
        let quota = format!("resourcequota q spec.hard={limits} status.hard={limits} status.used={limits}");
        check(&CONTROLLER, &format!("{quota}\n customresourcedefinition dbs.x.io"), expect![""]);
    }
}
