//! The namespace controller: empties a terminating namespace, reports the remaining content and finalizes it.
//!
//! Pods are deleted first, so that their dependencies outlive them. Objects in aggregated APIs are deleted too; an
//! unavailable one blocks finalization. Events are not cached and are deleted last.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::gc;
use crate::runtime::plan::Step;
use crate::runtime::purge::{Leftovers, Purge};
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::conditions::{Conditions, condition};
use crate::shared::unlisted;
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{API_SERVICE, EVENT, NAMESPACE, POD};
use skiff_object::view::{self, ApiService, Condition, Namespace};
use skiff_object::{Key, Kind, ObjectRef, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "namespace-controller",
    component: "namespace-controller",
    kind: Some(&NAMESPACE),
    woken_by: &[Wake::Any(ending_namespace), Wake::By(&API_SERVICE, all_ending)],
    reconcile,
};

/// The spec finalizer that remains until the namespace is empty.
const FINALIZER: &str = "kubernetes";
/// The poll interval for aggregated objects with finalizers, which are not watched.
const HELD_AGAIN: Duration = Duration::from_secs(8);
/// A creation that was admitted just before the namespace's deletion gets this long to be stored. Otherwise its object
/// would outlive the namespace, and appear in the next one of that name.
const LATE_WRITES_WAIT: Duration = Duration::from_secs(5);

/// Maps a changed or deleted object to its namespace, if that is terminating.
fn ending_namespace(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let namespace = change.latest().map(|object| object.key().namespace()).filter(|namespace| !namespace.is_empty());
    let key = namespace.map(|namespace| NAMESPACE.key("", namespace));
    key.filter(|key| snap.object(key).is_some_and(|namespace| namespace.meta().is_deleting())).into_iter().collect()
}

/// Every namespace that is being deleted: it may wait for the API that changed.
fn all_ending(snap: &Snapshot, _: &Change) -> Vec<Key> {
    let ending = snap.list::<Namespace>("").into_iter().filter(ObjectView::is_deleting);
    ending.map(|namespace| namespace.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(namespace) = snap.get::<Namespace>(key) else { return };
    // The owners of other finalizers may wait for the content to go.
    if !namespace.is_deleting() || namespace.spec.finalizers.is_empty() {
        return;
    }
    let is_ours = namespace.spec.finalizers.iter().any(|name| name == FINALIZER);

    let (aggregated, stale) = aggregated_apis(snap);
    let mut content = Content::of(snap, namespace.name());
    let has_pods = content.kinds.iter().any(|left| left.kind == POD);
    let purge = Purge {
        namespace: namespace.name().into(),
        kinds: content.to_delete().cloned().collect(),
        aggregated: if has_pods || !is_ours { Vec::new() } else { aggregated },
    };
    if !purge.kinds.is_empty() || !purge.aggregated.is_empty() {
        plan.steps.push(Step::Purge(purge));
    }
    let is_empty = content.kinds.is_empty() && stale.is_empty();
    content.undiscovered = stale;
    if let Some(leftovers) = plan.failure().and_then(|failure| failure.leftovers.clone()) {
        if !leftovers.finalizers.is_empty() {
            plan.again_after(HELD_AGAIN);
        }
        content.add(&leftovers);
    }
    let mut conditions = Conditions::of(&namespace.status.conditions);
    for condition in content.conditions(snap) {
        conditions.set_in_place(condition);
    }
    let is_reported = conditions == Conditions::of(&namespace.status.conditions);
    if !is_reported {
        plan.update_status(&namespace, |object| {
            object.set("status.conditions", conditions.to_tree());
        });
    }
    if !is_empty || !is_ours {
        return;
    }

    let deleted_at = namespace.meta().deletion_timestamp().filter(|at| *at <= snap.now() + LATE_WRITES_WAIT);
    if let Some(due) = deleted_at.map(|at| at + LATE_WRITES_WAIT).filter(|due| *due > snap.now()) {
        return plan.again_after(due.since(snap.now()));
    }
    confirm_empty(snap, namespace.name(), plan);

    // The status update changes the resource version, and leads here again.
    if is_reported {
        finalize(&namespace, plan);
    }
}

/// Deletes what is not cached, and aborts the plan if the cache of any resource has missed an object.
fn confirm_empty(snap: &Snapshot, namespace: &str, plan: &mut Plan) {
    let uncached = unlisted::kinds(snap, namespace).chain([&EVENT]).cloned().collect();
    plan.steps.push(Step::Purge(Purge { namespace: namespace.into(), kinds: uncached, ..Purge::default() }));
    for kind in snap.kinds().filter(|kind| kind.namespaced && **kind != EVENT) {
        plan.confirm_none(kind, namespace);
    }
}

/// The available aggregated group versions, and the discovery errors of the others.
fn aggregated_apis(snap: &Snapshot) -> (Vec<(String, String)>, BTreeMap<String, String>) {
    let (mut reachable, mut stale) = (Vec::new(), BTreeMap::new());
    for api in snap.list::<ApiService>("").iter().filter(|api| api.spec.service.is_some()) {
        let (group, version) = (&api.spec.group, &api.spec.version);
        if view::condition(&api.status.conditions, "Available").is_some_and(Condition::is_true) {
            reachable.push((group.clone(), version.clone()));
        } else {
            let name = format!("{group}/{version}");
            stale.insert(name.clone(), format!("stale GroupVersion discovery: {name}"));
        }
    }
    (reachable, stale)
}

/// Removes this controller's finalizer. The namespace is then deleted unless it has others.
fn finalize(namespace: &ObjectView<Namespace>, plan: &mut Plan) {
    let mut object = namespace.object().tree();
    let others: Vec<&String> = namespace.spec.finalizers.iter().filter(|name| *name != FINALIZER).collect();
    object.set("spec.finalizers", skiff_object::tree::json!(others));
    plan.steps.push(Step::Put { kind: NAMESPACE.clone(), subresource: "finalize", object });
}

/// What is left in a namespace.
#[derive(Default)]
struct Content {
    kinds: Vec<RemainingObjects>,
    /// Objects of aggregated APIs, by `resource.group`.
    aggregated: BTreeMap<String, usize>,
    /// How many objects each finalizer holds.
    finalizers: BTreeMap<String, usize>,
    /// Discovery errors by group version.
    undiscovered: BTreeMap<String, String>,
    /// Deletion errors of the last attempt.
    errors: Vec<String>,
}

struct RemainingObjects {
    kind: Kind,
    count: usize,
    all_deleting: bool,
}

/// Deleting an object again drops the garbage collector's finalizers, with which two objects can wait for each other.
fn is_deleted_in_background(object: &ObjectRef) -> bool {
    let meta = object.meta();
    meta.is_deleting() && !meta.has_finalizer(gc::FOREGROUND) && !meta.has_finalizer(gc::ORPHAN)
}

impl Content {
    fn of(snap: &Snapshot, namespace: &str) -> Self {
        let mut content = Self::default();
        for kind in snap.kinds().filter(|kind| kind.namespaced) {
            let prefix = kind.resource().namespace_prefix(namespace);
            let objects: Vec<_> = snap.range(&prefix).collect();
            if objects.is_empty() {
                continue;
            }
            for finalizer in objects.iter().flat_map(|object| &object.meta().finalizers) {
                *content.finalizers.entry(finalizer.clone()).or_default() += 1;
            }
            let all_deleting = objects.iter().all(|object| is_deleted_in_background(object));
            content.kinds.push(RemainingObjects { kind: kind.clone(), count: objects.len(), all_deleting });
        }
        content
    }

    /// Kinds with objects that are not terminating yet. Only pods, while any exist.
    fn to_delete(&self) -> impl Iterator<Item = &Kind> {
        let has_pods = self.kinds.iter().any(|left| left.kind == POD);
        let due = self.kinds.iter().filter(move |left| !left.all_deleting && (!has_pods || left.kind == POD));
        due.map(|left| &left.kind)
    }

    /// Adds what the last attempt found that the snapshot does not show.
    fn add(&mut self, leftovers: &Leftovers) {
        for (finalizer, count) in &leftovers.finalizers {
            *self.finalizers.entry(finalizer.clone()).or_default() += count;
        }
        self.aggregated.clone_from(&leftovers.counts);
        self.errors.clone_from(&leftovers.errors);
        for (version, why) in &leftovers.undiscovered {
            self.undiscovered.entry(version.clone()).or_insert_with(|| why.clone());
        }
    }

    fn conditions(&self, snap: &Snapshot) -> Vec<Condition> {
        let make = |kind: &str, bad: Option<(&str, String)>, reason: &str, message: &str| match bad {
            Some((reason, message)) => condition(kind, "True", reason, message, snap.now()),
            None => condition(kind, "False", reason, message, snap.now()),
        };
        let remaining = (!self.kinds.is_empty() || !self.aggregated.is_empty()).then(|| {
            let aggregated =
                self.aggregated.iter().map(|(name, count)| format!("{name} has {count} resource instances"));
            let mut parts: Vec<String> = self.kinds.iter().map(RemainingObjects::describe).chain(aggregated).collect();
            parts.sort();
            ("SomeResourcesRemain", format!("Some resources are remaining: {}", parts.join(", ")))
        });
        let held = (!self.finalizers.is_empty()).then(|| {
            let parts: Vec<String> =
                self.finalizers.iter().map(|(name, count)| format!("{name} in {count} resource instances")).collect();
            let message = format!("Some content in the namespace has finalizers remaining: {}", parts.join(", "));
            ("SomeFinalizersRemain", message)
        });
        let failed = (!self.errors.is_empty()).then(|| {
            let (count, errors) = (self.errors.len(), self.errors.join(", "));
            ("ContentDeletionFailed", format!("Failed to delete all resource types, {count} remaining: {errors}"))
        });
        let unknown = (!self.undiscovered.is_empty()).then(|| {
            let versions: Vec<String> = self.undiscovered.iter().map(|(name, why)| format!("{name}: {why}")).collect();
            let message = format!(
                "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
                versions.len(),
                versions.join(", ")
            );
            ("DiscoveryFailed", message)
        });
        vec![
            make(
                "NamespaceDeletionDiscoveryFailure",
                unknown,
                "ResourcesDiscovered",
                "All resources successfully discovered",
            ),
            make(
                "NamespaceDeletionGroupVersionParsingFailure",
                None,
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
            make(
                "NamespaceDeletionContentFailure",
                failed,
                "ContentDeleted",
                "All content successfully deleted, may be waiting on finalization",
            ),
            make("NamespaceContentRemaining", remaining, "ContentRemoved", "All content successfully removed"),
            make(
                "NamespaceFinalizersRemaining",
                held,
                "ContentHasNoFinalizers",
                "All content-preserving finalizers finished",
            ),
        ]
    }
}

impl RemainingObjects {
    fn describe(&self) -> String {
        format!("{}.{} has {} resource instances", self.kind.plural, self.kind.group, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ago_secs, check, plan_of, snapshot};
    use expect_test::expect;

    const ENDING: &str = r#"ns a deleting spec.finalizers=["kubernetes"] phase=Terminating"#;

    #[test]
    fn pods_are_deleted_first() {
        check(
            &CONTROLLER,
            &format!("{ENDING}\n pod a/web\n configmap a/conf"),
            expect![[r#"
            delete all pods in a
            status namespace/a NamespaceDeletionDiscoveryFailure=False(ResourcesDiscovered) NamespaceDeletionGroupVersionParsingFailure=False(ParsedGroupVersions) NamespaceDeletionContentFailure=False(ContentDeleted) NamespaceContentRemaining=True(SomeResourcesRemain) NamespaceFinalizersRemaining=False(ContentHasNoFinalizers) phase=Terminating
        "#]],
        );
        check(
            &CONTROLLER,
            &format!("{ENDING}\n configmap a/conf finalizer=x/y"),
            expect![[r#"
            delete all configmaps in a
            status namespace/a NamespaceDeletionDiscoveryFailure=False(ResourcesDiscovered) NamespaceDeletionGroupVersionParsingFailure=False(ParsedGroupVersions) NamespaceDeletionContentFailure=False(ContentDeleted) NamespaceContentRemaining=True(SomeResourcesRemain) NamespaceFinalizersRemaining=True(SomeFinalizersRemain) phase=Terminating
        "#]],
        );
    }

    /// The steps for a namespace that was deleted a minute ago and has reported that it is empty, except for the
    /// status and the checks of the cache.
    fn steps(others: &str) -> Vec<String> {
        let plan = later_plan("", others).to_string();
        plan.lines()
            .filter(|line| !line.starts_with("status") && !line.starts_with("abort"))
            .map(str::to_owned)
            .collect()
    }

    fn later_plan(marks: &str, others: &str) -> Plan {
        let conditions = Conditions::of(&Content::default().conditions(&snapshot(""))).to_tree();
        let conditions = conditions.to_string().replace(' ', "\\u0020");
        let deleted = format!("metadata.deletionTimestamp={} status.conditions={conditions}", ago_secs(60));
        let mut plan = Plan::default();
        reconcile(&snapshot(&format!("{ENDING} {deleted} {marks}\n{others}")), &NAMESPACE.key("", "a"), &mut plan);
        plan
    }

    #[test]
    fn an_empty_namespace_is_finalized() {
        assert_eq!(steps("pod b/web"), ["delete all events in a", "put namespace/a/finalize"]);
    }

    #[test]
    fn late_writes_get_time_and_the_api_server_confirms_that_there_were_none() {
        let early = plan_of(&CONTROLLER, &NAMESPACE.key("", "a"), ENDING);
        assert!(early.ends_with("again after 4s\n") && !early.contains("finalize"), "{early}");

        let later = later_plan("", "").to_string();
        let (_, guarded) = later.split_once("abort if cache of secrets in a").expect(&later);
        assert!(guarded.contains("finalize"), "{later}");
    }

    #[test]
    fn finalizing_overwrites_no_concurrent_change() {
        let Some(Step::Put { object, .. }) = later_plan("", "").steps.pop() else { panic!("not finalized") };
        assert_eq!(object.text("metadata.resourceVersion"), "1");
        assert!(!later_plan("status.conditions=[]", "").to_string().contains("finalize"));
    }

    #[test]
    fn content_is_deleted_while_any_finalizer_is_left() {
        let foreign = r#"spec.finalizers=["x.io/y"]"#;
        assert!(later_plan(foreign, "configmap a/c").to_string().contains("delete all configmaps"));
        assert_eq!(later_plan(foreign, "").to_string(), "");
    }

    #[test]
    fn objects_that_wait_for_their_dependents_are_deleted_again() {
        assert_eq!(steps("configmap a/c deleting finalizer=foregroundDeletion"), ["delete all configmaps in a"]);
        assert!(steps("configmap a/c deleting finalizer=x.io/y").is_empty());
    }

    const API: &str = r#"apiservice v1.x.io spec={"group":"x.io","version":"v1","service":{"name":"x"}}"#;

    #[test]
    fn aggregated_objects_are_deleted_once_the_pods_are_gone() {
        let api = format!(r#"{API} status.conditions=[{{"type":"Available","status":"True"}}]"#);
        let steps = |others: &str| steps(&format!("{api}\n{others}"));
        assert_eq!(steps("pod a/web"), ["delete all pods in a"]);
        assert_eq!(steps("configmap a/c"), ["delete all configmaps, x.io/v1 in a"]);
        assert_eq!(steps(""), ["delete all x.io/v1 in a", "delete all events in a", "put namespace/a/finalize"]);
    }

    #[test]
    fn an_unavailable_api_blocks_finalization() {
        check(
            &CONTROLLER,
            &format!("{ENDING}\n{API}"),
            expect![[r#"
            status namespace/a NamespaceDeletionDiscoveryFailure=True(DiscoveryFailed) NamespaceDeletionGroupVersionParsingFailure=False(ParsedGroupVersions) NamespaceDeletionContentFailure=False(ContentDeleted) NamespaceContentRemaining=False(ContentRemoved) NamespaceFinalizersRemaining=False(ContentHasNoFinalizers) phase=Terminating
        "#]],
        );
    }

    #[test]
    fn conditions_report_remaining_aggregated_objects() {
        let leftovers = Leftovers {
            errors: vec!["a".into(), "b".into()],
            counts: BTreeMap::from([("things.x.io".into(), 2)]),
            finalizers: BTreeMap::from([("x/y".into(), 1)]),
            ..Leftovers::default()
        };
        let mut content = Content::default();
        content.add(&leftovers);
        let snap = snapshot("");
        let messages: Vec<String> = content.conditions(&snap).into_iter().skip(2).map(|one| one.message).collect();
        assert_eq!(
            messages,
            [
                "Failed to delete all resource types, 2 remaining: a, b",
                "Some resources are remaining: things.x.io has 2 resource instances",
                "Some content in the namespace has finalizers remaining: x/y in 1 resource instances",
            ]
        );
    }

    #[test]
    fn an_active_namespace_is_ignored() {
        check(&CONTROLLER, "ns a phase=Active\n pod a/web", expect![[""]]);
    }
}
