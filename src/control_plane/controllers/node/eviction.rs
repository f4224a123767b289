//! Taint eviction: pods leave nodes whose `NoExecute` taints they do not tolerate (any longer).

use std::time::Duration;

use super::stateless::{self, Departure};
use super::{lifecycle, taints};
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::conditions::{condition, to_tree};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::json;
use skiff_object::view::{Condition, Node, Pod, Taint};
use skiff_object::{Key, PatchKind, Timestamp};

pub static CONTROLLER: Controller = Controller {
    name: "node-controller",
    component: "taint-eviction-controller",
    kind: Some(&POD),
    woken_by: &[Wake::By(&NODE, pods_on_retainted_node)],
    reconcile,
};

/// No change of another node wakes a pod that waits for a place there.
const PLACE_LOOK_INTERVAL: Duration = Duration::from_secs(15);

fn pods_on_retainted_node(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let taints = |node: &Option<_>| node.as_ref().and_then(ObjectView::<Node>::new).map(|node| no_execute(&node));
    let (before, after) = (taints(&change.before), taints(&change.after));
    let Some(node) = change.after.as_ref().filter(|_| before.unwrap_or_default() != after.unwrap_or_default()) else {
        return Vec::new();
    };
    snap.pods_on_node(node.key().name()).iter().map(|pod| pod.key().clone()).collect()
}

fn no_execute(node: &Node) -> Vec<Taint> {
    node.spec.taints.iter().filter(|taint| taint.effect == "NoExecute").cloned().collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    // The taints whose tolerations were running out at the last look, each with the time from which it counts.
    let counting = plan.take_memo::<Vec<Taint>>();
    let Some(pod) = snap.get::<Pod>(key) else { return };
    let Some(node) = pod.object().node_name().and_then(|name| snap.find::<Node>("", name)) else { return };

    // The node first, so that the pods of healthy nodes are not parsed.
    let mut taints = no_execute(&node);
    for taint in &mut taints {
        taint.time_added = Some(counts_from(taint, &counting, snap.now()));
        if let Some(earlier) = longer_countdown(&pod, taint, &counting, snap.now()) {
            taint.clone_from(earlier);
        }
    }
    taints.retain(|taint| tolerated_until(&pod, taint, snap.now()).is_some());
    if taints.is_empty() {
        if !counting.is_empty() && !pod.is_deleting() {
            let message = format!("Cancelling deletion of Pod {}/{}", pod.namespace(), pod.name());
            plan.event(&pod, EventType::Normal, "TaintManagerEviction", message);
        }
        return;
    }

    // A toleration may have run out while a node that has recovered could not say so.
    let reconnected_by = lifecycle::reconnected_by(snap, &node, plan);
    let ends = taints.iter().filter_map(|taint| {
        let end = tolerated_until(&pod, taint, snap.now())?;
        Some(reconnected_by.filter(|_| taints::is_evicting(taint)).map_or(end, |by| by.max(end)))
    });
    let early = taints.iter().filter_map(|taint| leaves_early(snap, &pod, &node, taint, reconnected_by)).min();
    let early = match early {
        Some(at) if at <= snap.now() && !stateless::can_move(snap, &pod) => {
            plan.again_after(PLACE_LOOK_INTERVAL);
            None
        }
        early => early,
    };
    if let Some(when) = ends.chain(early).min() {
        evict_at(snap, &pod, when, Cause::NodeTaint, plan);
    }
    plan.keep_memo(taints);
}

fn leaves_early(
    snap: &Snapshot,
    pod: &ObjectView<Pod>,
    node: &ObjectView<Node>,
    taint: &Taint,
    reconnected_by: Option<Timestamp>,
) -> Option<Timestamp> {
    match stateless::departure(snap, pod, node, taint)? {
        Departure::Shutdown => Some(snap.now()),
        Departure::After(wait) => reconnected_by.max(Some(taint.time_added? + wait)),
    }
}

/// `kubectl taint` sets no time. Such a taint counts from when this leader first saw it, as does one from the future.
fn counts_from(taint: &Taint, counting: &[Taint], now: Timestamp) -> Timestamp {
    // A node that alternates between not ready and unreachable gets a new taint each time, and would keep its pods.
    let continues = |old: &&Taint| old.key == taint.key || (taints::is_evicting(old) && taints::is_evicting(taint));
    let since = counting.iter().find(continues).map_or(taint.time_added, |old| old.time_added);
    since.map_or(now, |since| since.min(now))
}

/// The taint that `taint` has replaced, if the pod tolerates both and that one for longer. The shorter toleration must
/// not be charged with the time that has passed under the longer one.
fn longer_countdown<'c>(
    pod: &ObjectView<Pod>,
    taint: &Taint,
    counting: &'c [Taint],
    now: Timestamp,
) -> Option<&'c Taint> {
    if !taints::is_evicting(taint) || !pod.spec.tolerations.iter().any(|toleration| toleration.tolerates(taint)) {
        return None;
    }
    let earlier = counting.iter().find(|old| taints::is_evicting(old) && old.key != taint.key)?;
    (tolerated_until(pod, earlier, now)? > tolerated_until(pod, taint, now)?).then_some(earlier)
}

/// When the first toleration that matches the taint expires; `None` if it never does.
fn tolerated_until(pod: &ObjectView<Pod>, taint: &Taint, now: Timestamp) -> Option<Timestamp> {
    let Some(toleration) = pod.spec.tolerations.iter().find(|toleration| toleration.tolerates(taint)) else {
        return Some(now);
    };
    let seconds = toleration.toleration_seconds?;

    // A pod that comes to a tainted node gets its whole time too.
    let scheduled = pod.condition("PodScheduled").and_then(|scheduled| scheduled.last_transition_time);
    let arrived = scheduled.or(pod.meta().creation_timestamp).filter(|at| *at <= now);
    Some(taint.time_added.max(arrived)? + Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

pub(crate) enum Cause {
    NodeTaint,
    DeviceTaint,
}

pub(crate) fn evict_at(snap: &Snapshot, pod: &ObjectView<Pod>, when: Timestamp, cause: Cause, plan: &mut Plan) {
    if when > snap.now() {
        return plan.again_after(when.since(snap.now()) + Duration::from_millis(10));
    }

    let (manager, actor) = match cause {
        Cause::NodeTaint => ("TaintManager", "Taint manager"),
        Cause::DeviceTaint => ("DeviceTaintManager", "Device Taint manager"),
    };
    let message = format!("{actor}: deleting due to NoExecute taint");
    let target = condition("DisruptionTarget", "True", &format!("DeletionBy{manager}"), message, snap.now());
    let target = Condition { observed_generation: pod.meta().generation, ..target };

    // A kubelet would write its own reason back.
    let stays =
        |old: &Condition| old.is_true() && (old.reason == target.reason || old.reason == "TerminationByKubelet");
    if !pod.condition("DisruptionTarget").is_some_and(stays) {
        let body = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [to_tree(&target)]}});
        plan.patch_status(&POD, pod.key(), PatchKind::Strategic, body);
    }
    if pod.is_deleting() {
        return;
    }

    let message = format!("Marking for deletion Pod {}/{}", pod.namespace(), pod.name());
    plan.event(pod, EventType::Normal, &format!("{manager}Eviction"), message);
    plan.delete(pod, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, check, plan_of, situation};
    use expect_test::expect;

    const NODE: &str = r#"node n1 spec.taints=[{"key":"k","effect":"NoExecute","timeAdded":"2027-01-15T07:59:00Z"}]"#;

    #[test]
    fn untolerated_taints_evict_at_once() {
        check(
            &CONTROLLER,
            &format!("{NODE}\n pod web node=n1"),
            expect![[r#"
                patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"conditions":[{"lastTransitionTime":"2027-01-15T08:00:00Z","message":"Taint manager: deleting due to NoExecute taint","observedGeneration":1,"reason":"DeletionByTaintManager","status":"True","type":"DisruptionTarget"}]}}
                event pod/web Normal TaintManagerEviction: Marking for deletion Pod default/web
                delete pod/web
            "#]],
        );
    }

    #[test]
    fn tolerations_give_time() {
        let tolerating = |seconds: u32| {
            format!(
                r#"pod web node=n1 spec.tolerations=[{{"key":"k","operator":"Exists","tolerationSeconds":{seconds}}}]"#
            )
        };
        check(
            &CONTROLLER,
            &format!("{NODE}\n {}", tolerating(300)),
            expect![[r#"
            again after 240.01s
        "#]],
        );
        check(
            &CONTROLLER,
            &format!("{NODE}\n {}", tolerating(30)),
            expect![[r#"
                patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"conditions":[{"lastTransitionTime":"2027-01-15T08:00:00Z","message":"Taint manager: deleting due to NoExecute taint","observedGeneration":1,"reason":"DeletionByTaintManager","status":"True","type":"DisruptionTarget"}]}}
                event pod/web Normal TaintManagerEviction: Marking for deletion Pod default/web
                delete pod/web
            "#]],
        );
    }

    /// The seconds after the start of the controllers at which a pod with a toleration of 30 s is evicted.
    fn evicted_after(node: &str, pod_age_secs: u32) -> Option<i64> {
        let tolerations = r#"spec.tolerations=[{"operator":"Exists","tolerationSeconds":30}]"#;
        let objects = situation(&format!("{node}\n pod web node=n1 age={pod_age_secs} {tolerations}"));
        let mut plan = Plan::default();
        plan.observing_since = Some(Timestamp::from_secs(NOW));
        (0..100).find(|secs| {
            let snap = Snapshot::of(objects.clone(), Timestamp::from_secs(NOW + secs));
            reconcile(&snap, &POD.key("default", "web"), &mut plan);
            !plan.steps.is_empty()
        })
    }

    #[test]
    fn a_new_leader_lets_an_unreachable_node_report_before_it_evicts() {
        assert_eq!(evicted_after(NODE, 60), Some(0));
        assert_eq!(evicted_after(&NODE.replace(r#""k""#, r#""node.kubernetes.io/unreachable""#), 60), Some(40));
    }

    #[test]
    fn a_toleration_counts_from_when_pod_and_taint_met() {
        assert_eq!(evicted_after(NODE, 10), Some(20));
        assert_eq!(evicted_after(r#"node n1 spec.taints=[{"key":"k","effect":"NoExecute"}]"#, 60), Some(30));
    }

    fn plan_for_pod(marks: &str) -> String {
        plan_of(&CONTROLLER, &POD.key("default", "web"), &format!("{NODE}\n pod web node=n1 {marks}"))
    }

    #[test]
    fn the_first_matching_toleration_decides() {
        let forever = r#"{"operator":"Exists"}"#;
        let briefly = r#"{"key":"k","operator":"Exists","tolerationSeconds":1}"#;
        assert_eq!(plan_for_pod(&format!("spec.tolerations=[{forever},{briefly}]")), "");
        assert!(plan_for_pod(&format!("spec.tolerations=[{briefly},{forever}]")).contains("delete pod/web"));
    }

    #[test]
    fn finished_pods_are_deleted_and_terminating_ones_marked_once() {
        assert!(plan_for_pod("phase=Succeeded").contains("delete pod/web"));

        let terminating = plan_for_pod("deleting");
        assert!(terminating.contains("DisruptionTarget") && !terminating.contains("delete pod/web"), "{terminating}");
        let marked = r#"[{"type":"DisruptionTarget","status":"True","reason":"DeletionByTaintManager"}]"#;
        assert_eq!(plan_for_pod(&format!("deleting status.conditions={marked}")), "");
    }

    /// The last plan for a pod whose node gets these taints in turn, one every 20 s. It tolerates `not-ready` as given,
    /// and all others for 30 s.
    fn plan_after(keys: &[&str], not_ready_secs: Option<u32>) -> String {
        let tolerations = json!([
            {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "tolerationSeconds": not_ready_secs},
            {"operator": "Exists", "tolerationSeconds": 30},
        ]);
        let mut plan = Plan::default();
        for (key, secs) in keys.iter().zip((NOW..).step_by(20)) {
            let now = Timestamp::from_secs(secs);
            let effect = if key.is_empty() { "NoSchedule" } else { "NoExecute" };
            let taint = json!({"key": format!("node.kubernetes.io/{key}"), "effect": effect, "timeAdded": now});
            let objects =
                situation(&format!("node n1 spec.taints=[{taint}]\n pod web node=n1 spec.tolerations={tolerations}"));
            plan.again_after = None;
            reconcile(&Snapshot::of(objects, now), &POD.key("default", "web"), &mut plan);
        }
        plan.to_string()
    }

    #[test]
    fn a_node_that_alternates_between_not_ready_and_unreachable_loses_its_pods() {
        let alternating = ["unreachable", "not-ready", "unreachable"];
        assert!(plan_after(&alternating, Some(30)).contains("delete pod/web"));
        assert_eq!(plan_after(&alternating[1..], None), "again after 30.01s\n");
    }

    #[test]
    fn a_removed_taint_cancels_the_eviction_with_an_event() {
        let expected = "event pod/web Normal TaintManagerEviction: Cancelling deletion of Pod default/web\n";
        assert_eq!(plan_after(&["unreachable", "", ""], None), expected);
    }

    #[test]
    fn a_taint_from_the_future_counts_from_now() {
        assert_eq!(evicted_after(&NODE.replace("2027", "2040"), 60), Some(30));
    }

    #[test]
    fn a_shorter_toleration_for_the_next_taint_does_not_bring_the_eviction_forward() {
        assert_eq!(plan_after(&["not-ready", "unreachable", "unreachable"], Some(300)), "again after 260.01s\n");
        assert_eq!(plan_after(&["unreachable", "not-ready", "unreachable"], Some(300)), "again after 260.01s\n");
    }

    #[test]
    fn any_other_taint_has_a_countdown_of_its_own() {
        assert_eq!(plan_after(&["not-ready", "other"], Some(300)), "again after 30.01s\n");
        assert_eq!(plan_after(&["other", "not-ready"], Some(5)), "again after 5.01s\n");
    }

    #[test]
    fn the_pods_of_a_node_are_looked_at_when_its_taints_change() {
        let woken = |before: &str| {
            let change = Change { before: situation(before).pop(), after: situation(NODE).pop() };
            pods_on_retainted_node(&crate::testing::snapshot("pod web node=n1\n pod other node=n2"), &change)
        };
        assert_eq!(woken("node n1"), [POD.key("default", "web")]);
        assert_eq!(woken(NODE), []);
    }

    #[test]
    fn only_its_own_and_the_kubelets_reason_of_a_disruption_stay() {
        for (status, reason, is_replaced) in [
            ("True", "TerminationByKubelet", false),
            ("True", "PreemptionByScheduler", true),
            ("False", "TerminationByKubelet", true),
        ] {
            let conditions = json!([{"type": "DisruptionTarget", "status": status, "reason": reason}]);
            let plan = plan_for_pod(&format!("deleting status.conditions={conditions}"));
            assert_eq!(plan.contains("DeletionByTaintManager"), is_replaced, "{conditions}");
        }
    }
}
