//! The disruption controller: computes how many voluntary disruptions each PodDisruptionBudget allows.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use crate::runtime::{Controller, Plan, Wake};
use crate::shared::conditions::{Conditions, condition, to_tree};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{CUSTOM_RESOURCE_DEFINITION, POD, POD_DISRUPTION_BUDGET, REPLICA_SET};
use skiff_object::pick::pick;
use skiff_object::tree::json;
use skiff_object::view::IntOrPercent::{Int, Text};
use skiff_object::view::{
    Condition, Deployment, Pod, PodDisruptionBudget, ReplicaSet, ReplicationController, StatefulSet,
};
use skiff_object::{GroupResource, Key, Kind, ObjectRef, OwnerReference, Timestamp, Tree, TreePath, View};

pub static CONTROLLER: Controller = Controller {
    name: "disruption-controller",
    component: "controllermanager",
    kind: Some(&POD_DISRUPTION_BUDGET),
    woken_by: &[
        Wake::By(&POD, budgets_of_pod),
        Wake::Any(budgets_of_owner),
        Wake::By(&CUSTOM_RESOURCE_DEFINITION, all_budgets),
    ],
    reconcile,
};

/// How long an allowed eviction may take to be observed.
const EVICTION_MAX: Duration = Duration::from_secs(120);
const SUFFICIENT: &str = "SufficientPods";

fn budgets_of_pod(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let is_ready = |pod: &Option<ObjectRef>| pod.as_ref().is_some_and(|pod| pod.view::<Pod>().is_ready());
    if change.keeps_metadata() && is_ready(&change.before) == is_ready(&change.after) {
        return Vec::new();
    }
    change.states().flat_map(|pod| covering(snap, pod)).collect()
}

/// The budgets of the pods of any object whose scale may have changed.
fn budgets_of_owner(snap: &Snapshot, change: &Change) -> Vec<Key> {
    // A new scale is a new generation.
    let Some(owner) = change.latest().filter(|_| !change.keeps_metadata()) else { return Vec::new() };
    if snap.dependents(owner.meta().uid()).next().is_none() {
        return Vec::new();
    }
    let budgets = match owner.key().namespace() {
        "" => POD_DISRUPTION_BUDGET.resource().prefix(),
        namespace => POD_DISRUPTION_BUDGET.resource().namespace_prefix(namespace),
    };
    if snap.range(&budgets).next().is_none() {
        return Vec::new();
    }

    let owned = || snap.dependents(owner.meta().uid());
    let sets = owned().filter(|object| REPLICA_SET.is(object.key().resource()));
    let all = owned().chain(sets.flat_map(|set| snap.dependents(set.meta().uid())));
    let pods = all.filter(|object| POD.is(object.key().resource()));
    pods.flat_map(|pod| covering(snap, pod)).collect::<BTreeSet<Key>>().into_iter().collect()
}

/// A definition may add, move or remove a scale subresource.
fn all_budgets(snap: &Snapshot, change: &Change) -> Vec<Key> {
    if change.keeps_metadata() {
        return Vec::new();
    }
    snap.list::<PodDisruptionBudget>("").iter().map(|budget| budget.key().clone()).collect()
}

fn covering(snap: &Snapshot, pod: &ObjectRef) -> Vec<Key> {
    let labels = &pod.meta().labels;
    let budgets = snap.maybe_selecting::<PodDisruptionBudget>(pod.key().namespace(), labels);
    budgets.iter().filter(|budget| covers(budget, labels)).map(|budget| budget.key().clone()).collect()
}

fn covers(budget: &PodDisruptionBudget, labels: &skiff_object::StringMap) -> bool {
    budget.spec.selector.as_ref().is_some_and(|selector| selector.matches(labels))
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(budget) = snap.get::<PodDisruptionBudget>(key) else { return };
    let selector = budget.spec.selector.as_ref();
    let pods = selector.map(|selector| snap.select::<Pod>(budget.namespace(), selector)).unwrap_or_default();
    if pods.is_empty() {
        plan.event(&budget, EventType::Normal, "NoPods", "No matching pods found");
    }
    let expected = match expected(snap, &budget, &pods) {
        Ok(expected) => expected,
        Err(message) => return fail(snap, &budget, &message, plan),
    };
    warn_of_pods(snap, &budget, &pods, plan);

    let (disrupted, next) = still_disrupted(&budget, &pods, snap.now());
    let healthy = pods.iter().filter(|pod| pod.is_ready() && !pod.is_deleting() && !disrupted.contains_key(pod.name()));
    let healthy = healthy.count() as i64;
    let allowed = if expected.pods == 0 { 0 } else { (healthy - expected.healthy).max(0) };
    let mut conditions = Conditions::of(&budget.status.conditions);
    let reason = if allowed > 0 { SUFFICIENT } else { "InsufficientPods" };
    conditions.set_in_place(verdict(&budget, reason, "", snap));
    let mut status = json!({
        "observedGeneration": budget.meta().generation, "disruptionsAllowed": allowed, "currentHealthy": healthy,
        "desiredHealthy": expected.healthy, "expectedPods": expected.pods, "conditions": with_messages(&conditions),
    });
    if !disrupted.is_empty() {
        let times = disrupted.into_iter().map(|(name, since)| (name, Tree::from(since)));
        status.set("disruptedPods", Tree::Object(times.collect()));
    }
    plan.status(&budget, status);
    if let Some(next) = next {
        plan.again_after(next);
    }
}

fn warn_of_pods(snap: &Snapshot, budget: &ObjectView<PodDisruptionBudget>, pods: &[ObjectView<Pod>], plan: &mut Plan) {
    let needs_scale = budget.spec.max_unavailable.is_some() || matches!(budget.spec.min_available, Some(Text(_)));
    if let Some(pod) = pods.iter().find(|pod| needs_scale && pod.meta().controller().is_none()) {
        let message = format!(
            "The pod {} has no controller, so it is not among the expected pods. Set minAvailable to a number to count it",
            pod.name()
        );
        plan.event(budget, EventType::Warning, "UnmanagedPods", message);
    }

    for (name, since) in &budget.status.disrupted_pods {
        let pod = snap.find::<Pod>(budget.namespace(), name).filter(|pod| !pod.is_deleting());
        if let Some(pod) = pod.filter(|_| *since + EVICTION_MAX <= snap.now()) {
            let message =
                format!("The budget {} allowed the eviction of this pod, but it was not deleted", budget.name());
            plan.event(&pod, EventType::Warning, "NotDeleted", message);
        }
    }
}

fn verdict(budget: &ObjectView<PodDisruptionBudget>, reason: &str, message: &str, snap: &Snapshot) -> Condition {
    let status = if reason == SUFFICIENT { "True" } else { "False" };
    let verdict = condition("DisruptionAllowed", status, reason, message, snap.now());
    Condition { observed_generation: budget.meta().generation, ..verdict }
}

/// These conditions always have `message`, even if it is empty.
fn with_messages(conditions: &Conditions) -> Tree {
    let list = conditions.iter().map(|condition| {
        let mut tree = to_tree(condition);
        tree.set("message", condition.message.as_str());
        tree
    });
    Tree::Array(list.collect())
}

fn fail(snap: &Snapshot, budget: &ObjectView<PodDisruptionBudget>, message: &str, plan: &mut Plan) {
    plan.event(
        budget,
        EventType::Warning,
        "CalculateExpectedPodCountFailed",
        format!("Failed to calculate the number of expected pods: {message}"),
    );
    let mut conditions = Conditions::of(&budget.status.conditions);
    let observed_generation = budget.status.observed_generation;
    conditions.set_in_place(Condition { observed_generation, ..verdict(budget, "SyncFailed", message, snap) });
    plan.update_status(budget, |object| {
        object.set("status.disruptionsAllowed", 0);
        object.set("status.conditions", with_messages(&conditions));
    });
}

struct Expected {
    pods: i64,
    healthy: i64,
}

/// The expected pod count and the desired healthy count.
fn expected(
    snap: &Snapshot,
    budget: &ObjectView<PodDisruptionBudget>,
    pods: &[ObjectView<Pod>],
) -> Result<Expected, String> {
    let spec = &budget.spec;
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(max), _) => {
            let total = scale_of_all(snap, pods)?;
            Ok(Expected { pods: total, healthy: (total - max.of(total, true).unwrap_or(0)).max(0) })
        }
        (None, Some(Int(min))) => Ok(Expected { pods: pods.len() as i64, healthy: *min }),
        (None, Some(min @ Text(_))) => {
            let total = scale_of_all(snap, pods)?;
            Ok(Expected { pods: total, healthy: min.of(total, true).unwrap_or(0) })
        }
        (None, None) => Ok(Expected { pods: 0, healthy: 0 }),
    }
}

/// The scales of all controllers of the pods, each counted once.
fn scale_of_all(snap: &Snapshot, pods: &[ObjectView<Pod>]) -> Result<i64, String> {
    let mut owners = HashSet::new();
    let mut seen = HashSet::new();
    let mut total = 0;
    for pod in pods {
        let Some(owner) = pod.meta().controller() else {
            continue; // does not count, and is not protected by a percentage
        };
        if !owners.insert(owner.uid.as_str()) {
            continue;
        }

        // Leaving out an owner that is gone would lower the desired count, and allow more evictions.
        let (uid, scale) = scale_of(snap, pod, owner)?.ok_or_else(|| no_controller(pod))?;
        if seen.insert(uid) {
            total += scale;
        }
    }
    Ok(total)
}

/// The UID and the desired replicas of the workload that a pod belongs to. `None` if its controller is gone.
fn scale_of(snap: &Snapshot, pod: &ObjectView<Pod>, owner: &OwnerReference) -> Result<Option<(String, i64)>, String> {
    let namespace = pod.namespace();
    let built_in = Kind::of_reference(&owner.api_version, &owner.kind).map(Kind::resource);
    let replicas = match built_in.as_ref().map(GroupResource::as_str) {
        Some(ReplicaSet::RESOURCE) => {
            let set = referenced::<ReplicaSet>(snap, namespace, owner);
            if let Some(deployment) = set.as_ref().and_then(|set| of_deployment(snap, set)) {
                return Ok(Some(deployment));
            }
            set.map(|set| set.spec.replicas)
        }
        Some(StatefulSet::RESOURCE) => referenced::<StatefulSet>(snap, namespace, owner).map(|it| it.spec.replicas),
        Some(Deployment::RESOURCE) => referenced::<Deployment>(snap, namespace, owner).map(|it| it.spec.replicas),
        Some(ReplicationController::RESOURCE) => {
            referenced::<ReplicationController>(snap, namespace, owner).map(|it| it.spec.replicas)
        }
        Some(resource) => return Err(no_scale(resource)),
        None => return Ok(Some((owner.uid.clone(), custom_scale(snap, pod, owner)?))),
    };
    Ok(replicas.map(|replicas| (owner.uid.clone(), replicas.unwrap_or(1))))
}

fn referenced<V: View>(snap: &Snapshot, namespace: &str, owner: &OwnerReference) -> Option<ObjectView<V>> {
    snap.find::<V>(namespace, &owner.name).filter(|object| object.uid() == owner.uid)
}

/// What the scale subresource of a custom resource reports as its desired replicas.
fn custom_scale(snap: &Snapshot, pod: &ObjectView<Pod>, owner: &OwnerReference) -> Result<i64, String> {
    let unknown = || format!("no matches for kind {:?} in version {:?}", owner.kind, owner.api_version);
    let kind = snap.kind_named(&owner.api_version, &owner.kind).ok_or_else(unknown)?;
    let resource = kind.resource();
    let definition = snap.object(&CUSTOM_RESOURCE_DEFINITION.key("", resource.as_str())).ok_or_else(unknown)?;

    // The path has to fit the version in which the cache has the object, if that has one.
    let versions = pick(&definition.bytes(), "spec.versions").unwrap_or_default();
    let scalable = versions.as_array().into_iter().flatten().filter(|version| version.has("subresources.scale"));
    let version = scalable.max_by_key(|version| version.text("name") == &*kind.version);
    let path = version.ok_or_else(|| no_scale(resource.as_str()))?.text("subresources.scale.specReplicasPath");

    let object = snap.object(&kind.key(pod.namespace(), &owner.name)).filter(|it| it.meta().uid() == owner.uid);
    let object = object.ok_or_else(|| no_controller(pod))?;
    Ok(pick(&object.bytes(), path.trim_start_matches('.')).and_then(|replicas| replicas.as_i64()).unwrap_or(0))
}

fn no_controller(pod: &ObjectView<Pod>) -> String {
    format!("found no controllers for pod {:?}", pod.name())
}

fn no_scale(resource: &str) -> String {
    format!("{resource} does not implement the scale subresource")
}

fn of_deployment(snap: &Snapshot, set: &ObjectView<ReplicaSet>) -> Option<(String, i64)> {
    let owner = set.meta().controller().filter(|owner| owner.kind == "Deployment")?;
    let deployment = referenced::<Deployment>(snap, set.namespace(), owner)?;
    Some((deployment.uid().into(), deployment.spec.replicas.unwrap_or(1)))
}

/// Pods whose allowed eviction has not been observed yet, and when the next one times out. `pods` are sorted by name.
fn still_disrupted(
    budget: &PodDisruptionBudget,
    pods: &[ObjectView<Pod>],
    now: Timestamp,
) -> (BTreeMap<String, Timestamp>, Option<Duration>) {
    let mut kept = budget.status.disrupted_pods.clone();
    kept.retain(|name, since| {
        let found = pods.binary_search_by(|pod| pod.name().cmp(name.as_str()));
        let waits = found.is_ok_and(|at| !pods[at].is_deleting());
        waits && *since + EVICTION_MAX > now
    });
    let next = kept.values().map(|since| (*since + EVICTION_MAX).since(now)).min();
    (kept, next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, ago_secs, check, plan_of, situation, snapshot};
    use expect_test::expect;
    use skiff_client::snapshot::State;
    use skiff_object::{Object, Revision};

    #[test]
    fn percentages_refer_to_the_desired_replicas() {
        check(
            &CONTROLLER,
            r#"
            pdb b spec.maxUnavailable="50%" spec.selector={"matchLabels":{"app":"web"}}
            rs web replicas=3
            pod a owner=web ready
            pod b owner=web ready
            pod c owner=web
            "#,
            expect![[r#"
                status poddisruptionbudget/b DisruptionAllowed=True(SufficientPods) currentHealthy=2 desiredHealthy=1 disruptionsAllowed=1 expectedPods=3 observedGeneration=1
            "#]],
        );
    }

    /// The plan for a budget over one pod of a custom resource whose `spec.size` is 3.
    fn plan_for_herd(subresources: &str, uid: &str) -> String {
        let mut objects = situation(&format!(
            r#"
            customresourcedefinition herds.lab.example spec.versions=[{{"name":"v1","subresources":{subresources}}}]
            pdb b spec.maxUnavailable=1 selector=of:herd
            pod p labels=of:herd metadata.ownerReferences=[{{"apiVersion":"lab.example/v1","kind":"Herd","name":"h","uid":"{uid}","controller":true}}]
            "#
        ));
        let kind = Kind {
            group: "lab.example".into(),
            version: "v1".into(),
            kind: "Herd".into(),
            plural: "herds".into(),
            namespaced: true,
        };
        objects.push(Object::new(
            kind.key("default", "h"),
            Revision(9),
            r#"{"metadata":{"uid":"h"},"spec":{"size":3}}"#.into(),
        ));

        let now = Timestamp::from_secs(NOW);
        let mut state = State::default();
        state.listed_at(&kind, Revision(9));
        for object in objects {
            state.replace(object, now);
        }
        let mut plan = Plan::default();
        reconcile(&Snapshot::new(state.into(), now), &POD_DISRUPTION_BUDGET.key("default", "b"), &mut plan);
        plan.to_string()
    }

    #[test]
    fn a_custom_resource_counts_by_its_scale_or_fails_the_budget() {
        let scale = r#"{"scale":{"specReplicasPath":".spec.size"}}"#;
        for (subresources, uid, expected) in [
            (scale, "h", "desiredHealthy=2 disruptionsAllowed=0 expectedPods=3"),
            (scale, "earlier", r#"found no controllers for pod "p""#),
            ("{}", "h", "herds.lab.example does not implement the scale subresource"),
        ] {
            let plan = plan_for_herd(subresources, uid);
            assert!(plan.contains(expected), "{plan}");
        }
    }

    #[test]
    fn a_scaled_deployment_wakes_only_the_budgets_of_its_pods() {
        let snap = snapshot(
            "
            pdb mine selector=app:web
            pdb other selector=app:db
            deployment web
            rs web-1 owner=web
            pod a owner=web-1 labels=app:web
            ",
        );
        let woken = |marks: &str| {
            let [before, after] = ["", marks].map(|marks| situation(&format!("deployment web {marks}")).pop());
            budgets_of_owner(&snap, &Change { before, after })
        };
        assert_eq!(woken("metadata.generation=2"), [POD_DISRUPTION_BUDGET.key("default", "mine")]);
        assert!(woken("status.replicas=1").is_empty());
    }

    #[test]
    fn a_cluster_scoped_owner_wakes_budgets_too() {
        let snap = snapshot("pdb b selector=app:web\n node n1\n pod a owner=n1 labels=app:web");
        let change = Change { before: None, after: situation("node n1").pop() };
        assert_eq!(budgets_of_owner(&snap, &change), [POD_DISRUPTION_BUDGET.key("default", "b")]);
    }

    fn plan_for(marks: &str, others: &str) -> String {
        let situation = format!("pdb b selector=app:web {marks}\n {others}");
        plan_of(&CONTROLLER, &POD_DISRUPTION_BUDGET.key("default", "b"), &situation)
    }

    #[test]
    fn a_controller_that_is_gone_or_replaced_allows_no_disruption() {
        for owner in ["rs", "sts", "rc"] {
            let others = format!("{owner} web replicas=3\n pod a owner=web ready\n {owner} web metadata.uid=new");
            let plan = plan_for("spec.maxUnavailable=1", &others);
            assert!(plan.contains("DisruptionAllowed=False(SyncFailed) disruptionsAllowed=0"), "{plan}");
        }
    }

    #[test]
    fn a_deployment_counts_only_for_its_own_replica_sets() {
        let others =
            "deployment d\n rs web owner=d replicas=3\n pod a owner=web\n deployment d metadata.uid=new replicas=9";
        assert!(plan_for("spec.maxUnavailable=1", others).contains("expectedPods=3"));
    }

    #[test]
    fn pods_that_do_not_count_or_outlive_their_eviction_get_a_warning() {
        let pod = "pod a labels=app:web ready";
        assert!(plan_for("spec.maxUnavailable=1", pod).contains("UnmanagedPods"));
        assert!(!plan_for("spec.minAvailable=1", pod).contains("event"));

        let evicted = |secs| plan_for(&format!("spec.minAvailable=1 status.disruptedPods.a={}", ago_secs(secs)), pod);
        assert!(!evicted(119).contains("NotDeleted") && evicted(120).contains("NotDeleted"));
    }
}
