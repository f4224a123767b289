//! When a machine is back, workloads whose replicas all run on one node get ready for the next failure.
//!
//! It evicts one pod at a time, and each workload loses at most one. The API server enforces the disruption budgets.

use std::time::Duration;

use super::failover::Setting;
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan};
use skiff_client::{EventType, ObjectView, Snapshot};
use skiff_failover::crowding::{Return, crowded};
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::json;
use skiff_object::view::{Node, Pod};
use skiff_object::{Key, PatchKind, Timestamp};

pub static CONTROLLER: Controller = Controller {
    name: "node-controller",
    component: "failover-controller",
    kind: Some(&NODE),
    woken_by: &[],
    reconcile,
};

/// A Node has this annotation from its return until the spreading ends.
pub(super) const RETURNED_AT: &str = "failover.skiff.io/returned-at";
/// The annotation has this value from the fail-over of the node's pods until the return.
pub(super) const STILL_AWAY: &str = "not-yet";
/// The machine has to stay for this long before it gets a pod, and between two pods.
const PAUSE: Duration = Duration::from_secs(30);
/// A budget or an unready pod may stay in the way for ever. `skiff status` goes on naming such a workload.
const ATTEMPTS_MAX: usize = 120;

#[derive(Default)]
struct Memo {
    next_at: Option<Duration>,
    attempts: usize,
    /// The UID of the controller whose pod was evicted last.
    last_owner: Option<String>,
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let mut memo: Memo = plan.take_memo();
    let Some(node) = snap.get::<Node>(key) else { return };
    let Some(time) = node.meta().annotation(RETURNED_AT).and_then(Timestamp::parse) else { return };

    // With a time in the future, the successor of an evicted pod would be evicted too.
    if plan.failover != Setting::On || memo.attempts >= ATTEMPTS_MAX || time > snap.now() {
        return plan.patch(&NODE, key, PatchKind::Merge, json!({"metadata": {"annotations": {RETURNED_AT: null}}}));
    }

    let next_at = memo.next_at.get_or_insert(plan.elapsed + PAUSE);
    if plan.elapsed < *next_at {
        plan.again_after(*next_at - plan.elapsed);
        return plan.keep_memo(memo);
    }
    *next_at = plan.elapsed + PAUSE;
    memo.attempts += 1;
    plan.again_after(PAUSE);

    // If the last successor does not get ready on this node, the next ones would not either.
    let siblings = memo.last_owner.as_ref().map(|owner| snap.owned_by::<Pod>(owner)).unwrap_or_default();
    if siblings.iter().all(|pod| pod.is_terminal() || (pod.is_ready() && !pod.is_deleting())) {
        let prefix = POD.resource().prefix();
        let returns = [Return { node: &node, time }];
        let pods = crowded(snap.range(&prefix), &snap.list::<Node>(""), &returns, &|key| snap.object(key).cloned());
        // They take turns, so that a budget holds up only its own workload.
        if let Some(pod) = pods.iter().cycle().nth(memo.attempts) {
            memo.last_owner = pod.meta().controller().map(|owner| owner.uid.clone());
            evict(pod, &node, plan);
        }
    }
    plan.keep_memo(memo);
}

fn evict(pod: &ObjectView<Pod>, node: &ObjectView<Node>, plan: &mut Plan) {
    let body = json!({
        "apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"namespace": pod.namespace(), "name": pod.name()},
        "deleteOptions": {"preconditions": {"uid": pod.uid()}},
    });
    plan.steps.push(Step::Post { kind: POD.clone(), key: pod.key().clone(), subresource: "eviction", body });
    let message = format!("All replicas run on one node, and node {} is back", node.name());
    plan.event(pod, EventType::Normal, "SpreadingReplicas", message);
}
