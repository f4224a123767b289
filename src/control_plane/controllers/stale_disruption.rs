//! Withdraws the condition `DisruptionTarget` from a pod whose deletion never followed.
//!
//! Evictions and preemptions set it in one write and delete in another. If it stayed, a Job's failure policy would take
//! a later failure of the pod for a disruption.

use std::time::Duration;

use crate::runtime::{Controller, Plan, Wake};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::POD;
use skiff_object::tree::json;
use skiff_object::view::{Condition, Pod};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "disruption-controller",
    component: "controllermanager",
    kind: None,
    woken_by: &[Wake::By(&POD, if_targeted)],
    reconcile,
};

const CONDITION: &str = "DisruptionTarget";
const STALE_AFTER: Duration = Duration::from_secs(120);

fn if_targeted(_: &Snapshot, change: &Change) -> Vec<Key> {
    // Every change of every pod comes here, and a search costs far less than parsing.
    let pod = change.after.as_ref().filter(|pod| str::from_utf8(&pod.bytes()).is_ok_and(|it| it.contains(CONDITION)));
    let pod = pod.and_then(ObjectView::<Pod>::new);
    pod.filter(|pod| pending_disruption(pod).is_some()).map(|pod| pod.key().clone()).into_iter().collect()
}

/// A kubelet stops a pod without deleting it, and may take any time for that.
fn pending_disruption(pod: &ObjectView<Pod>) -> Option<&Condition> {
    pod.condition(CONDITION).filter(|it| it.is_true() && it.reason != "TerminationByKubelet" && pod.is_active())
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(pod) = snap.get::<Pod>(key) else { return };
    let Some(pending) = pending_disruption(&pod) else { return };
    if let Some(due) = pending.last_transition_time.map(|at| at + STALE_AFTER).filter(|due| *due > snap.now()) {
        return plan.again_after(due.since(snap.now()));
    }

    plan.update_status(&pod, |object| {
        let conditions = object.at_mut("status.conditions").and_then(Tree::as_array_mut).into_iter().flatten();
        for condition in conditions.filter(|condition| condition.text("type") == CONDITION) {
            *condition = json!({
                "type": CONDITION, "status": "False", "lastTransitionTime": snap.now(),
                "observedGeneration": pod.meta().generation,
            });
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ago_secs, plan_of};

    fn plan(reason: &str, age_secs: u64, marks: &str) -> String {
        let target =
            json!({"type": CONDITION, "status": "True", "reason": reason, "lastTransitionTime": ago_secs(age_secs)});
        plan_of(&CONTROLLER, &POD.key("default", "web"), &format!("pod web status.conditions=[{target}] {marks}"))
    }

    #[test]
    fn the_condition_of_an_interrupted_eviction_ends_after_two_minutes() {
        assert_eq!(plan("EvictionByEvictionAPI", 100, ""), "again after 20s\n");
        assert_eq!(plan("EvictionByEvictionAPI", 120, ""), "status pod/web DisruptionTarget=False\n");
        assert_eq!(plan("EvictionByEvictionAPI", 120, "deleting"), "");
        assert_eq!(plan("EvictionByEvictionAPI", 120, "phase=Failed"), "");
        assert_eq!(plan("TerminationByKubelet", 120, ""), "");
    }

    #[test]
    fn only_a_pod_with_the_condition_is_looked_at() {
        for (kind, keys) in [(CONDITION, 1), ("Ready", 0)] {
            let pod = format!("pod web status.conditions=[{}]", json!({"type": kind, "status": "True"}));
            let change = Change { before: None, after: crate::testing::situation(&pod).pop() };
            assert_eq!(if_targeted(&crate::testing::snapshot(&pod), &change).len(), keys);
        }
    }
}
