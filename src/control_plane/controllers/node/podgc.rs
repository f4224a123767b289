//! Pod GC: pods that no kubelet will ever finish deleting.
//!
//! Those bound to a node that does not exist, deleted ones on a node that is out of service, those deleted before they
//! were bound, and those whose deletion was interrupted.

use std::time::Duration;

use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::conditions::{condition, to_tree};
use skiff_client::{Change, DeleteOptions, ObjectView, Snapshot};
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::json;
use skiff_object::view::{Condition, Node, Pod};
use skiff_object::{Key, PatchKind, Timestamp, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "pod-garbage-collector",
    component: "pod-garbage-collector",
    kind: Some(&POD),
    woken_by: &[Wake::By(&NODE, pods_of_lost_node)],
    reconcile,
};

/// How long the API server gets to finish a deletion by itself.
const REMOVAL_WAIT: Duration = Duration::from_secs(3);
/// How long a deleted Node gets to be registered again, as upstream.
const QUARANTINE: Duration = Duration::from_secs(40);

fn pods_of_lost_node(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let is_lost = change.after.as_ref().is_none_or(|node| is_off(&node.view::<Node>()));
    let lost = change.latest().filter(|_| is_lost);
    let pods = lost.map(|node| snap.pods_on_node(node.key().name())).unwrap_or_default();
    pods.iter().map(|pod| pod.key().clone()).collect()
}

/// The taint alone is not enough: a kubelet that still reports would go on running the pod.
fn is_off(node: &Node) -> bool {
    node.is_out_of_service() && !node.is_ready()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let orphaned_at = plan.take_memo::<Option<Timestamp>>();
    let Some(pod) = snap.get::<Pod>(key) else { return };
    if is_force_deleted(&pod) && pod.meta().finalizers.is_empty() {
        return finish_deletion(snap, &pod, plan);
    }
    // The write that removes the last finalizer removes the pod.
    if is_force_deleted(&pod) && pod.is_terminal() {
        return;
    }

    let Some(node_name) = pod.object().node_name() else {
        if pod.is_deleting() {
            fail_and_delete(&pod, None, plan);
        }
        return;
    };
    if let Some(node) = snap.find::<Node>("", node_name) {
        if pod.is_deleting() && is_off(&node) {
            fail_and_delete(&pod, None, plan);
        }
        return;
    }

    // A terminating pod waits too: it may still run, and a StatefulSet would start its successor beside it.
    let orphaned_at = orphaned_at.map_or(snap.now(), |at| at.min(snap.now()));
    plan.keep_memo(Some(orphaned_at));
    let due = orphaned_at + QUARANTINE;
    if snap.now() < due {
        return plan.again_after(due.since(snap.now()));
    }

    // The cache may see the pod before its node: confirm with the API server that the node does not exist.
    plan.steps.push(Step::EndIfAny(vec![(NODE.clone(), NODE.key("", node_name), String::new())]));
    let target = condition("DisruptionTarget", "True", "DeletionByPodGC", "PodGC: node no longer exists", snap.now());
    fail_and_delete(&pod, Some(target), plan);
}

fn is_force_deleted(pod: &ObjectView<Pod>) -> bool {
    pod.is_deleting() && pod.meta().deletion_grace_period_seconds() == Some(0)
}

/// The API server marks a pod and removes it in two writes, so that watchers see both. A crash, a change of the leader
/// or a client that hangs up can come between them.
fn finish_deletion(snap: &Snapshot, pod: &ObjectView<Pod>, plan: &mut Plan) {
    let marked_at = pod.meta().deletion_timestamp().filter(|at| *at <= snap.now());
    match marked_at.map(|at| at + REMOVAL_WAIT) {
        Some(due) if due > snap.now() => plan.again_after(due.since(snap.now())),
        _ => delete_now(pod, plan),
    }
}

/// No kubelet will report the pod's end, and the holder of a finalizer, such as a Job, may wait for it.
pub(super) fn fail_and_delete(pod: &ObjectView<Pod>, cause: Option<Condition>, plan: &mut Plan) {
    if !pod.is_terminal() {
        let observed_generation = pod.meta().generation;
        let mut status = json!({"phase": "Failed", "observedGeneration": observed_generation});
        if let Some(cause) = cause {
            status.set("conditions", vec![to_tree(&Condition { observed_generation, ..cause })]);
        }
        let body = json!({"metadata": {"uid": pod.uid()}, "status": status});
        plan.patch_status(&POD, pod.key(), PatchKind::Strategic, body);
    }
    if !is_force_deleted(pod) {
        delete_now(pod, plan);
    }
}

fn delete_now(pod: &ObjectView<Pod>, plan: &mut Plan) {
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::of_uid(pod.uid()) };
    plan.delete_with(pod, options, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, check, situation, snapshot};
    use expect_test::expect;

    const HELD: &str = "deleting metadata.deletionGracePeriodSeconds=0 finalizer=a/b";

    /// The plan for a pod whose node has been missing for `secs`.
    fn plan_without_node(marks: &str, secs: i64) -> String {
        let mut plan = Plan::default();
        plan.keep_memo(Some(Timestamp::from_secs(NOW - secs)));
        reconcile(&snapshot(&format!("pod web node=gone {marks}")), &POD.key("default", "web"), &mut plan);
        plan.to_string()
    }

    #[test]
    fn pods_of_missing_nodes_are_failed_and_deleted() {
        expect![[r#"
            abort if exists: node/gone
            patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"conditions":[{"lastTransitionTime":"2027-01-15T08:00:00Z","message":"PodGC: node no longer exists","observedGeneration":1,"reason":"DeletionByPodGC","status":"True","type":"DisruptionTarget"}],"observedGeneration":1,"phase":"Failed"}}
            delete pod/web grace=0
        "#]].assert_eq(&plan_without_node("phase=Running", 40));
        check(&CONTROLLER, "pod web node=n1 phase=Running\n node n1", expect![[""]]);
    }

    #[test]
    fn terminating_pods_also_wait_for_their_node_to_return() {
        assert_eq!(plan_without_node("phase=Running deleting", 39), "again after 1s\n");
        assert!(plan_without_node("phase=Running deleting", 40).contains("delete pod/web grace=0"));
    }

    #[test]
    fn unscheduled_terminating_pods_are_failed_and_deleted_immediately() {
        check(
            &CONTROLLER,
            "pod web deleting",
            expect![[r#"
            patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"observedGeneration":1,"phase":"Failed"}}
            delete pod/web grace=0
        "#]],
        );
        check(&CONTROLLER, "pod web", expect![[""]]);
    }

    #[test]
    fn a_pod_that_only_a_finalizer_holds_fails_if_no_kubelet_can_end_it() {
        let plan = |marks: &str| {
            crate::testing::plan_of(
                &CONTROLLER,
                &POD.key("default", "web"),
                &format!("node n1\n pod web {HELD} {marks}"),
            )
        };
        assert!(plan("").contains("Failed") && !plan("").contains("delete"));
        assert!(plan_without_node(HELD, 40).contains("Failed"));
        assert_eq!(plan("phase=Failed"), "");
        assert_eq!(plan("node=n1"), "");
    }

    #[test]
    fn a_deleted_pod_is_removed_from_a_node_that_is_off_and_out_of_service() {
        const TAINT: &str = r#"spec.taints=[{"key":"node.kubernetes.io/out-of-service","effect":"NoExecute"}]"#;
        for (node, pod, is_removed) in [
            (TAINT, "deleting", true),
            (TAINT, "", false),
            ("", "deleting", false),
            (&format!("{TAINT} ready"), "deleting", false),
        ] {
            let situation = format!("node n1 {node}\n pod p node=n1 {pod}");
            let plan = crate::testing::plan_of(&CONTROLLER, &POD.key("default", "p"), &situation);
            assert_eq!(plan.contains("delete pod/p"), is_removed, "{situation}: {plan}");
        }
    }

    #[test]
    fn an_interrupted_deletion_is_finished() {
        for (marked_at, expected) in [
            ("07:59:59", "again after 2s\n"),
            ("07:59:57", "delete pod/web grace=0\n"),
            ("09:00:00", "delete pod/web grace=0\n"),
        ] {
            for node in ["", "node=n1", "node=gone"] {
                let marks =
                    format!("metadata.deletionGracePeriodSeconds=0 metadata.deletionTimestamp=2027-01-15T{marked_at}Z");
                let situation = format!("node n1\n pod web {node} {marks}");
                assert_eq!(crate::testing::plan_of(&CONTROLLER, &POD.key("default", "web"), &situation), expected);
            }
        }
    }

    #[test]
    fn a_deleted_node_gets_time_to_return_each_time() {
        let mut plan = Plan::default();
        for (secs, node) in [(0, ""), (39, ""), (40, "node n1"), (50, ""), (89, ""), (90, "")] {
            assert!(plan.steps.is_empty(), "before {secs} s: {plan}");
            let objects = situation(&format!("pod web node=n1 phase=Running\n {node}"));
            reconcile(&Snapshot::of(objects, Timestamp::from_secs(NOW + secs)), &POD.key("default", "web"), &mut plan);
        }
        assert!(["DeletionByPodGC", "delete pod/web grace=0"].iter().all(|step| plan.to_string().contains(step)));
    }

    #[test]
    fn the_pods_of_a_node_are_looked_at_when_it_is_deleted() {
        let woken = |after: &str| {
            let change = Change { before: situation("node n1").pop(), after: situation(after).pop() };
            pods_of_lost_node(&snapshot("pod web node=n1\n pod other node=n2"), &change)
        };
        assert_eq!(woken(""), [POD.key("default", "web")]);
        assert_eq!(woken("node n1 ready"), []);
    }
}
