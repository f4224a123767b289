//! Taint eviction: pods leave nodes whose `NoExecute` taints they do not tolerate (any longer).

use std::time::Duration;

use super::{lifecycle, taints};
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::conditions::{condition, to_tree};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::json;
use skiff_object::view::{Node, Pod, Taint};
use skiff_object::{Key, PatchKind, Timestamp};

pub static CONTROLLER: Controller = Controller {
    name: "node-controller",
    component: "taint-eviction-controller",
    kind: Some(&POD),
    woken_by: &[Wake::By(&NODE, pods_on_retainted_node)],
    reconcile,
};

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
    let Some(pod) = snap.get::<Pod>(key) else { return };
    let Some(node) = pod.object().node_name().and_then(|name| snap.find::<Node>("", name)) else { return };

    // The node first, so that the pods of healthy nodes are not parsed.
    let mut taints = no_execute(&node);
    if taints.is_empty() || !pod.is_active() {
        return;
    }
    add_missing_times(&mut taints, snap.now(), plan);

    // A toleration may have run out while a node that has recovered could not say so.
    let reconnected_by = lifecycle::reconnected_by(snap, &node, plan);
    let ends = taints.iter().filter_map(|taint| {
        let end = tolerated_until(&pod, taint, snap.now())?;
        Some(reconnected_by.filter(|_| taints::is_evicting(taint)).map_or(end, |by| by.max(end)))
    });
    if let Some(when) = ends.min() {
        evict_at(snap, &pod, when, Cause::NodeTaint, plan);
    }
}

/// `kubectl taint` sets no time. Such a taint counts from when this leader first saw it.
fn add_missing_times(taints: &mut [Taint], now: Timestamp, plan: &mut Plan) {
    let known = plan.take_memo::<Vec<Taint>>();
    if taints.iter().all(|taint| taint.time_added.is_some()) {
        return;
    }
    for taint in taints.iter_mut() {
        let first_seen = known.iter().find(|old| old.key == taint.key).and_then(|old| old.time_added);
        taint.time_added = taint.time_added.or(first_seen).or(Some(now));
    }
    plan.keep_memo(taints.to_vec());
}

/// When the shortest toleration of the taint expires; `None` if none does.
fn tolerated_until(pod: &ObjectView<Pod>, taint: &Taint, now: Timestamp) -> Option<Timestamp> {
    let mut tolerations = pod.spec.tolerations.iter().filter(|toleration| toleration.tolerates(taint)).peekable();
    if tolerations.peek().is_none() {
        return Some(now);
    }
    let seconds = tolerations.filter_map(|toleration| toleration.toleration_seconds).min()?;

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
    if pod.condition("DisruptionTarget").is_none_or(|old| !old.is_true()) {
        let body = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [to_tree(&target)]}});
        plan.patch_status(&POD, pod.key(), PatchKind::Strategic, body);
    }
    let message = format!("Marking for deletion Pod {}/{}", pod.namespace(), pod.name());
    plan.event(pod, EventType::Normal, &format!("{manager}Eviction"), message);
    plan.delete(pod, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, check, situation};
    use expect_test::expect;

    const NODE: &str = r#"node n1 spec.taints=[{"key":"k","effect":"NoExecute","timeAdded":"2027-01-15T07:59:00Z"}]"#;

    #[test]
    fn untolerated_taints_evict_at_once() {
        check(
            &CONTROLLER,
            &format!("{NODE}\n pod web node=n1"),
            expect![[r#"
            patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"conditions":[{"lastTransitionTime":"2027-01-15T08:00:00Z","message":"Taint manager: deleting due to NoExecute taint","reason":"DeletionByTaintManager","status":"True","type":"DisruptionTarget"}]}}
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
            patch pod/web/status {"metadata":{"uid":"pod-web"},"status":{"conditions":[{"lastTransitionTime":"2027-01-15T08:00:00Z","message":"Taint manager: deleting due to NoExecute taint","reason":"DeletionByTaintManager","status":"True","type":"DisruptionTarget"}]}}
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
}
