//! ReplicaSet and ReplicationController: keep `spec.replicas` pods matching the selector alive.
//!
//! Touches only pods that it controls or may adopt. The status reports observed pods, not desired ones.

use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::burst;
use crate::shared::conditions::{Conditions, condition};
use crate::shared::ownership::{claim, would_adopt};
use crate::shared::pods::{availability, deletion_order, from_template, name_prefix};
use crate::shared::replacement;
use crate::shared::status::sparse;
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{POD, REPLICA_SET, REPLICATION_CONTROLLER};
use skiff_object::tree::{from_tree, json};
use skiff_object::view::{LabelSelector, Pod, Raw, ReplicaSet, ReplicaSetStatus, ReplicationController};
use skiff_object::{Key, StringMap, Tree, TreePath, View};

pub static REPLICA_SETS: Controller = Controller {
    name: "replicaset-controller",
    component: "replicaset-controller",
    kind: Some(&REPLICA_SET),
    woken_by: &[Wake::OwnerOf(&POD), Wake::By(&POD, adopters::<ReplicaSet>)],
    reconcile: |snap, key, plan| reconcile::<ReplicaSet>(snap, key, plan),
};

pub static REPLICATION_CONTROLLERS: Controller = Controller {
    name: "replication-controller",
    component: "replication-controller",
    kind: Some(&REPLICATION_CONTROLLER),
    woken_by: &[Wake::OwnerOf(&POD), Wake::By(&POD, adopters::<ReplicationController>)],
    reconcile: |snap, key, plan| reconcile::<ReplicationController>(snap, key, plan),
};

/// Maximum pods deleted per reconcile. The rest follow once these are observed.
const BURST_MAX: usize = 500;
/// How many rejected pods are kept to show the cause.
const REJECTED_PODS_MAX: usize = 10;

/// What the two kinds have in common.
trait Replicated: View {
    fn replicas(&self) -> usize;
    fn selector(&self) -> LabelSelector;
    fn template(&self) -> &Raw;
    fn min_ready_secs(&self) -> i64;
    fn status(&self) -> &ReplicaSetStatus;
    const COUNTS_TERMINATING: bool;
}

impl Replicated for ReplicaSet {
    const COUNTS_TERMINATING: bool = true;

    fn replicas(&self) -> usize {
        usize::try_from(self.spec.replicas.unwrap_or(1)).unwrap_or(0)
    }

    fn selector(&self) -> LabelSelector {
        self.spec.selector.clone()
    }

    fn template(&self) -> &Raw {
        &self.spec.template
    }

    fn min_ready_secs(&self) -> i64 {
        self.spec.min_ready_seconds
    }

    fn status(&self) -> &ReplicaSetStatus {
        &self.status
    }
}

impl Replicated for ReplicationController {
    const COUNTS_TERMINATING: bool = false;

    fn replicas(&self) -> usize {
        usize::try_from(self.spec.replicas.unwrap_or(1)).unwrap_or(0)
    }

    fn selector(&self) -> LabelSelector {
        LabelSelector::of(self.spec.selector.clone())
    }

    fn template(&self) -> &Raw {
        &self.spec.template
    }

    fn min_ready_secs(&self) -> i64 {
        self.spec.min_ready_seconds
    }

    fn status(&self) -> &ReplicaSetStatus {
        &self.status
    }
}

fn adopters<V: Replicated>(snap: &Snapshot, change: &Change) -> Vec<Key> {
    would_adopt::<V>(snap, change, V::selector)
}

fn reconcile<V: Replicated>(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(set) = snap.get::<V>(key) else { return }; // its pods are garbage collected
    let pods = claim::<V, Pod>(snap, &set, &set.selector(), |pod| pod.is_active(), plan);
    if !set.is_deleting() {
        close_gap(snap, &set, &pods, plan);
    }
    plan.status(&set, status_of(snap, &set, &pods, plan));
    if let Some(soonest) = next_available(snap, &set, &pods) {
        plan.again_after(soonest);
    }
}

fn close_gap<V: Replicated>(snap: &Snapshot, set: &ObjectView<V>, pods: &[ObjectView<Pod>], plan: &mut Plan) {
    let wanted = set.replicas();
    let mut terminated = snap.owned_by::<Pod>(set.uid());
    terminated.retain(|pod| pod.is_terminal() && !pod.is_deleting() && pod.namespace() == set.namespace());

    let mut waiting = 0;
    if pods.len() < wanted {
        waiting = replacement::waiting(snap, set, &terminated, plan);
        let mut pod = from_template(set, &set.template().tree());
        pod.set("metadata.generateName", name_prefix(set.name()));
        // Subtracted last: a huge set always lacks more pods than wait for their replacement.
        for _ in 0..burst::allowed(set, pods, wanted - pods.len(), plan).saturating_sub(waiting) {
            plan.create_with_events(&POD, pod.clone(), StepEvents::pod_created(set));
        }
    } else if pods.len() > wanted {
        let extra = (pods.len() - wanted).min(BURST_MAX);
        for pod in deletion_order(snap, pods.to_vec(), &pods_of_siblings(snap, set)).iter().take(extra) {
            plan.delete(pod, Some(StepEvents::pod_deleted(set)));
        }
    }

    // A pod that waits for its replacement holds that place only while it exists.
    if waiting == 0 {
        plan.resume();
        delete_rejected(terminated, plan);
    }
}

/// The pods of the other sets of a Deployment. Without them, a rollout can leave a node with no pod and another with two.
fn pods_of_siblings<V: Replicated>(snap: &Snapshot, set: &ObjectView<V>) -> Vec<ObjectView<Pod>> {
    let Some(owner) = set.meta().controller() else { return Vec::new() };
    let siblings = snap.owned_by::<V>(&owner.uid).into_iter().filter(|other| other.uid() != set.uid());
    siblings.flat_map(|other| snap.owned_by::<Pod>(other.uid())).collect()
}

/// Deletes all but the newest of the pods that never ran. They have neither logs nor data.
fn delete_rejected(mut terminated: Vec<ObjectView<Pod>>, plan: &mut Plan) {
    terminated.retain(|pod| pod.status.phase == "Failed" && !may_have_run(pod));
    terminated.sort_by_key(|pod| std::cmp::Reverse(pod.object().revision()));
    for pod in terminated.iter().skip(REJECTED_PODS_MAX).take(BURST_MAX) {
        plan.delete(pod, None);
    }
}

fn may_have_run(pod: &Pod) -> bool {
    let statuses = pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses);
    let mut states = statuses.flat_map(|status| [&status.state, &status.last_state]);
    states.any(|state| state.running.is_some() || state.terminated.as_ref().is_some_and(|end| end.started_at.is_some()))
}

fn status_of<V: Replicated>(snap: &Snapshot, set: &ObjectView<V>, pods: &[ObjectView<Pod>], plan: &Plan) -> Tree {
    let now = snap.now();
    let labels: StringMap = template_labels(&set.template().tree());
    let count = |holds: &dyn Fn(&ObjectView<Pod>) -> bool| pods.iter().filter(|pod| holds(pod)).count();
    let available =
        |pod: &ObjectView<Pod>| availability(pod, set.min_ready_secs(), now).is_some_and(|left| left.is_zero());
    let labelled = |pod: &ObjectView<Pod>| labels.iter().all(|(key, value)| pod.meta().labels.get(key) == Some(value));
    let terminating = || {
        let mine = snap.owned_by::<Pod>(set.uid());
        mine.iter().filter(|pod| pod.is_deleting() && !pod.is_terminal() && labels_match(set, pod)).count()
    };
    let mut status = json!({
        "replicas": pods.len(),
        "fullyLabeledReplicas": count(&labelled),
        "readyReplicas": count(&|pod| pod.is_ready()),
        "availableReplicas": count(&available),
        "observedGeneration": set.meta().generation,
        "conditions": conditions(snap, set, pods, plan).to_tree(),
    });
    if V::COUNTS_TERMINATING {
        status.set("terminatingReplicas", terminating());
    }
    sparse(status, &["replicas", "terminatingReplicas"])
}

fn labels_match<V: Replicated>(set: &ObjectView<V>, pod: &ObjectView<Pod>) -> bool {
    set.selector().matches(&pod.meta().labels)
}

/// `ReplicaFailure` says why the last attempt to create or delete pods failed, until one succeeds.
fn conditions<V: Replicated>(
    snap: &Snapshot,
    set: &ObjectView<V>,
    pods: &[ObjectView<Pod>],
    plan: &Plan,
) -> Conditions {
    let mut conditions = Conditions::of(&set.status().conditions);
    let failure = plan.failure().filter(|failure| matches!(failure.verb, "create" | "delete"));
    match failure.filter(|_| pods.len() != set.replicas()) {
        None => conditions.remove("ReplicaFailure"),
        Some(failure) if conditions.get("ReplicaFailure").is_none() => {
            let reason = if pods.len() < set.replicas() { "FailedCreate" } else { "FailedDelete" };
            conditions.set(condition("ReplicaFailure", "True", reason, &failure.message, snap.now()));
        }
        Some(_) => (),
    }
    conditions
}

/// When the next ready pod becomes available.
fn next_available<V: Replicated>(
    snap: &Snapshot,
    set: &ObjectView<V>,
    pods: &[ObjectView<Pod>],
) -> Option<std::time::Duration> {
    let left = pods.iter().filter_map(|pod| availability(pod, set.min_ready_secs(), snap.now()));
    left.filter(|left| !left.is_zero()).min()
}

fn template_labels(template: &Tree) -> StringMap {
    template.at("metadata.labels").and_then(|labels| from_tree(labels).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Failure;
    use crate::testing;
    use expect_test::{Expect, expect};
    use skiff_object::Reason;

    #[track_caller]
    fn check(situation: &str, expect: Expect) {
        testing::check(&REPLICA_SETS, situation, expect);
    }

    #[test]
    fn missing_pods_are_created() {
        check(
            "
            rs  web    replicas=2
            pod web-a  owner=web node=n1 ready
            ",
            expect![[r#"
                create pod/web-* app=web
                status replicaset/web availableReplicas=1 fullyLabeledReplicas=1 observedGeneration=1 readyReplicas=1 replicas=1 terminatingReplicas=0
            "#]],
        );
    }

    #[test]
    fn extra_pods_go_unscheduled_first() {
        check(
            "
            rs  web    replicas=1
            pod web-a  owner=web node=n1 ready
            pod web-b  owner=web
            ",
            expect![[r#"
                delete pod/web-b
                status replicaset/web availableReplicas=1 fullyLabeledReplicas=2 observedGeneration=1 readyReplicas=1 replicas=2 terminatingReplicas=0
            "#]],
        );
    }

    #[test]
    fn orphans_are_adopted_and_non_matching_pods_released() {
        check(
            "
            rs  web    replicas=1
            pod web-a  owner=web labels=app:other
            pod lost   labels=app:web
            pod gone   labels=app:web phase=Succeeded
            ",
            expect![[r#"
                patch pod/web-a {"metadata":{"ownerReferences":[{"$patch":"delete","uid":"rs-web"}],"uid":"pod-web-a"}}
                abort unless alive: replicaset/web
                patch pod/lost {"metadata":{"ownerReferences":[{"apiVersion":"apps/v1","blockOwnerDeletion":true,"controller":true,"kind":"ReplicaSet","name":"web","uid":"rs-web"}],"uid":"pod-lost"}}
                status replicaset/web fullyLabeledReplicas=1 observedGeneration=1 replicas=1 terminatingReplicas=0
            "#]],
        );
    }

    #[test]
    fn ready_pods_become_available_later() {
        check(
            "
            rs  web    replicas=1 spec.minReadySeconds=40
            pod web-a  owner=web node=n1 ready=30
            ",
            expect![[r#"
                status replicaset/web fullyLabeledReplicas=1 observedGeneration=1 readyReplicas=1 replicas=1 terminatingReplicas=0
                again after 10s
            "#]],
        );
    }

    #[test]
    fn a_refused_create_shows_in_the_status() {
        let failure = Failure::new("create", Reason::Forbidden, "exceeded quota");
        testing::check_after(
            &REPLICA_SETS,
            "rs web replicas=1",
            Some(failure),
            expect![[r#"
                create pod/web-* app=web
                status replicaset/web ReplicaFailure=True(FailedCreate) observedGeneration=1 replicas=0 terminatingReplicas=0
            "#]],
        );
    }

    #[test]
    fn a_deleted_set_only_reports() {
        check(
            "
            rs  web    replicas=2 deleting
            pod web-a  owner=web
            ",
            expect![[r#"
                status replicaset/web fullyLabeledReplicas=1 observedGeneration=1 replicas=1 terminatingReplicas=0
            "#]],
        );
    }

    #[test]
    fn only_the_newest_rejected_pods_are_kept() {
        let ran = r#"status.containerStatuses=[{"state":{"terminated":{"startedAt":"2027-01-15T07:59:55Z"}}}]"#;
        let mut situation = format!("rs web replicas=0\n pod evicted owner=web phase=Failed {ran}");
        situation.extend((0..=REJECTED_PODS_MAX).map(|number| format!("\n pod web-{number} owner=web phase=Failed")));
        check(
            &situation,
            expect![[r#"
                delete pod/web-0
                status replicaset/web observedGeneration=1 replicas=0 terminatingReplicas=0
            "#]],
        );
    }

    #[test]
    fn a_pod_that_shares_its_node_with_the_next_revision_goes_first() {
        let situation = r#"
            rs old replicas=1 metadata.ownerReferences=[{"kind":"Deployment","name":"d","uid":"d","controller":true}]
            rs new replicas=1 metadata.ownerReferences=[{"kind":"Deployment","name":"d","uid":"d","controller":true}]
            pod a owner=old node=n1 ready
            pod b owner=old node=n2 ready
            pod c owner=new node=n2 ready
        "#;
        assert_eq!(testing::outline(&REPLICA_SETS, situation)[0], "delete pod/b");
    }

    #[test]
    fn a_pod_whose_sidecar_restarts_goes_first() {
        let situation = r#"
            rs web replicas=1
            pod a owner=web ready
            pod b owner=web ready spec.initContainers=[{"name":"s","restartPolicy":"Always"}] status.initContainerStatuses=[{"name":"s","restartCount":1}]
        "#;
        assert_eq!(testing::outline(&REPLICA_SETS, situation)[0], "delete pod/b");
    }

    #[test]
    fn a_set_that_lacks_no_pod_reports_no_failure() {
        testing::check_after(
            &REPLICA_SETS,
            "rs web replicas=0",
            Some(Failure::new("create", Reason::Forbidden, "exceeded quota")),
            expect![[r#"
                status replicaset/web observedGeneration=1 replicas=0 terminatingReplicas=0
            "#]],
        );
    }
}
