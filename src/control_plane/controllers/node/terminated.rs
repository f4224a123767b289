//! Deletes terminated pods once the cluster has more than `--terminated-pod-gc-threshold` of them.
//!
//! Evicted pods go first, then the oldest, as upstream.

use std::num::NonZeroUsize;
use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_client::{Change, Indexer, ObjectView, Snapshot};
use skiff_object::kind::POD;
use skiff_object::view::Pod;
use skiff_object::{Key, Revision, View};

use crate::runtime::{Controller, Plan, Wake};
use crate::shared::replacement;

pub static CONTROLLER: Controller = Controller {
    name: "pod-garbage-collector",
    component: "pod-garbage-collector",
    kind: None,
    woken_by: &[Wake::BySpecialPod(if_terminated)],
    reconcile,
};

/// The terminated pods that are not being deleted, under the empty value.
pub(crate) static COLLECTABLE: Indexer = Indexer {
    resource: Pod::RESOURCE,
    values: |pod| ObjectView::new(pod).filter(is_collectable).map(|_| String::new()).into_iter().collect(),
};

/// A pass reads all terminated pods, so the pods that end within this time share one.
const PERIOD: Duration = Duration::from_secs(20);
const PASS: &str = "pass";

/// One key stands for all pods.
fn if_terminated(_: &Snapshot, change: &Change) -> Vec<Key> {
    let pod = change.after.as_ref().and_then(ObjectView::<Pod>::new);
    pod.filter(is_collectable).map(|_| POD.key("", "terminated")).into_iter().collect()
}

fn is_collectable(pod: &ObjectView<Pod>) -> bool {
    pod.is_terminal() && !pod.is_deleting()
}

fn reconcile(snap: &Snapshot, _: &Key, plan: &mut Plan) {
    let Some(threshold) = plan.settings().terminated_pods_max.map(NonZeroUsize::get) else { return };
    let wait = plan.attempts.wait(PASS, Backoff::new(PERIOD, PERIOD), snap.now());
    if !wait.is_zero() {
        return plan.again_after(wait);
    }
    plan.attempts.record(PASS, Revision::ZERO, snap.now());

    let index = snap.index(&COLLECTABLE);
    let excess = index.count("").saturating_sub(threshold);
    if excess == 0 {
        return;
    }
    let mut pods: Vec<ObjectView<Pod>> = index.keys("").filter_map(|key| snap.get(key)).collect();

    // Deleting the pod that a workload's back-off waits on would end the back-off.
    pods.retain(|pod| {
        pod.meta().controller().is_none() || !replacement::is_recent(snap, pod) || pod.status.phase != "Failed"
    });
    if pods.len() < excess {
        plan.again_after(PERIOD);
    }

    pods.sort_by_cached_key(|pod| (pod.unread().status.reason != "Evicted", pod.meta().creation_timestamp));
    for pod in pods.iter().take(excess) {
        plan.delete(pod, None);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::runtime::Settings;
    use crate::testing::snapshot;

    const PODS: &str = "
        rs web
        pod running ready age=9000
        pod going phase=Failed age=9000 deleting
        pod rejected owner=web phase=Failed age=5
        pod new phase=Failed age=5
        pod old phase=Succeeded age=900
        pod evicted phase=Failed status.reason=Evicted age=10
    ";

    fn pass(threshold: usize) -> Plan {
        let settings = Settings { terminated_pods_max: NonZeroUsize::new(threshold), ..Settings::default() };
        let mut plan = Plan::new(Arc::new(settings), None);
        reconcile(&snapshot(PODS), &POD.key("", "terminated"), &mut plan);
        plan
    }

    #[test]
    fn evicted_and_old_pods_go_first() {
        assert_eq!(pass(4).to_string(), "");
        assert_eq!(pass(2).to_string(), "delete pod/evicted\ndelete pod/old\n");
        assert_eq!(pass(1).to_string(), "delete pod/evicted\ndelete pod/old\ndelete pod/new\n");
        assert_eq!(pass(0).to_string(), "", "0 disables the collection");
    }

    #[test]
    fn passes_keep_their_distance() {
        let mut plan = pass(4);
        reconcile(&snapshot(PODS), &POD.key("", "terminated"), &mut plan);
        assert_eq!(plan.again_after, Some(PERIOD));
    }
}
