//! Slows down the replacement of pods that end soon after their creation, such as those that a kubelet rejects.
//!
//! The first replacement is immediate, and each further one waits twice as long. A change of the workload's spec may
//! have removed the cause, so it starts anew. Jobs have a back-off of their own.

use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_client::{EventType, ObjectView, Snapshot};
use skiff_object::View;
use skiff_object::view::Pod;

use crate::runtime::Plan;
use crate::runtime::attempts::MEMORY;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// Whether the pod is so new that its end counts as a failure to start.
pub fn is_recent(snap: &Snapshot, pod: &ObjectView<Pod>) -> bool {
    pod.meta().creation_timestamp.is_some_and(|created| snap.now().since(created) < MEMORY)
}

/// Whether the terminated `pod` may be replaced now, which the caller must then do. Otherwise the plan says why not,
/// and is made again in time. Each `place`, such as a node or an ordinal, has its own back-off.
pub fn is_due<V: View>(
    snap: &Snapshot,
    owner: &ObjectView<V>,
    place: &str,
    pod: &ObjectView<Pod>,
    plan: &mut Plan,
) -> bool {
    if !is_recent(snap, pod) {
        return true;
    }

    let action = action(owner, place);
    let wait = plan.attempts.wait(&action, BACKOFF, snap.now());
    if wait.is_zero() {
        plan.attempts.record(&action, pod.object().revision(), snap.now());
        return true;
    }

    let why = if pod.status.message.is_empty() { &pod.status.phase } else { &pod.status.message };
    plan.event(owner, EventType::Warning, "BackOff", format!("Back-off replacing terminated pods: {why}"));
    plan.again_after(wait);
    false
}

/// For workloads that keep their terminated pods: how many of these must wait for their replacement. The others are
/// replaced together, as one attempt.
pub fn waiting<V: View>(
    snap: &Snapshot,
    owner: &ObjectView<V>,
    terminated: &[ObjectView<Pod>],
    plan: &mut Plan,
) -> usize {
    let replaced = plan.attempts.cause(&action(owner, ""));
    let open = terminated.iter().filter(|pod| pod.object().revision() > replaced && is_recent(snap, pod));

    match open.clone().max_by_key(|pod| pod.object().revision()) {
        Some(newest) if !is_due(snap, owner, "", newest, plan) => open.count(),
        _ => 0,
    }
}

fn action<V: View>(owner: &ObjectView<V>, place: &str) -> String {
    format!("{}/{}/{place}", owner.uid(), owner.meta().generation)
}

#[cfg(test)]
mod tests {
    use skiff_object::Timestamp;

    use super::*;
    use crate::runtime::Controller;
    use crate::runtime::attempts::Attempts;
    use crate::testing::{NOW, situation};
    use crate::{daemonset, replicaset, statefulset};

    /// Reconciles the first object again and again.
    struct Workload {
        controller: &'static Controller,
        attempts: Attempts,
    }

    impl Workload {
        fn new(controller: &'static Controller) -> Self {
            Self { controller, attempts: Attempts::default() }
        }

        /// The number of pods that are created or deleted `secs` from now, and the delay until the next reconcile.
        fn at(&mut self, secs: i64, text: &str) -> (usize, Option<u64>) {
            let objects = situation(text);
            let key = objects[0].key().clone();
            let snap = Snapshot::of(objects, Timestamp::from_secs(NOW + secs));

            let mut plan = Plan::default();
            plan.attempts = std::mem::take(&mut self.attempts);
            plan.attempts.expire(snap.now());
            (self.controller.reconcile)(&snap, &key, &mut plan);

            let is_about_pod = |step: &String| step.starts_with("create pod/") || step.starts_with("delete pod/");
            let steps = plan.steps.iter().map(ToString::to_string).filter(is_about_pod).count();
            self.attempts = plan.attempts;
            (steps, plan.again_after.map(|delay| delay.as_secs()))
        }
    }

    /// `count` pods of the workload `w` that were rejected one after the other.
    fn rejected(count: usize) -> String {
        (0..count).map(|number| format!("\n pod w-{number} owner=w node=n1 phase=Failed")).collect()
    }

    #[test]
    fn each_replacement_waits_twice_as_long() {
        for (controller, kind, keeps_pods) in [
            (&replicaset::REPLICA_SETS, "rs", true),
            (&replicaset::REPLICATION_CONTROLLERS, "rc", true),
            (&daemonset::CONTROLLER, "ds", false),
            (&statefulset::CONTROLLER, "sts", false),
        ] {
            let mut workload = Workload::new(controller);
            let after = |failures, generation| {
                let pods = rejected(if keeps_pods { failures } else { 1 });
                format!("{kind} w metadata.generation={generation}\n node n1{pods}")
            };

            assert_eq!(workload.at(0, &after(1, 1)), (1, None), "{kind}");
            assert_eq!(workload.at(0, &after(2, 1)), (0, Some(1)), "{kind}");
            assert_eq!(workload.at(1, &after(2, 1)), (1, None), "{kind}");
            assert_eq!(workload.at(1, &after(3, 1)), (0, Some(2)), "{kind}");
            assert_eq!(workload.at(1, &after(3, 2)), (1, None), "{kind}: the spec has changed");
            assert_eq!(workload.at(-3600, &after(4, 2)), (1, None), "{kind}: the clock was set back");
        }
    }

    #[test]
    fn only_pods_that_ended_early_wait() {
        let mut workload = Workload::new(&replicaset::REPLICA_SETS);
        workload.at(0, &format!("rs w replicas=3{}", rejected(1)));

        let evicted = "pod old owner=w node=n1 phase=Failed age=3600";
        assert_eq!(workload.at(0, &format!("rs w replicas=3{}\n {evicted}", rejected(2))), (2, Some(1)));
    }

    #[test]
    fn a_rejected_surge_pod_waits_too() {
        let text = r#"
            ds d spec.updateStrategy={"type":"RollingUpdate","rollingUpdate":{"maxSurge":1,"maxUnavailable":0}}
            node n1
            pod old owner=d node=n1 ready
            pod new owner=d node=n1 phase=Failed labels=app:d,controller-revision-hash:7cdf7fdbdb
        "#;
        let mut workload = Workload::new(&daemonset::CONTROLLER);
        assert_eq!(workload.at(0, text), (1, None));
        assert_eq!(workload.at(0, text), (0, Some(1)));
    }
}
