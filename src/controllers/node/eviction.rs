//! Taint eviction: pods leave nodes whose `NoExecute` taints they do not tolerate (any longer).

use std::time::Duration;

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
    let taints = no_execute(&node);
    if !taints.is_empty()
        && pod.is_active()
        && let Some(when) = leaves_at(&pod, &taints, snap.now())
    {
        evict_at(snap, &pod, when, Cause::NodeTaint, plan);
    }
}

/// When to evict the pod: at the first untolerated taint, or when the shortest toleration expires.
fn leaves_at(pod: &Pod, taints: &[Taint], now: Timestamp) -> Option<Timestamp> {
    let mut earliest: Option<Timestamp> = None;
    for taint in taints {
        let mut tolerations = pod.spec.tolerations.iter().filter(|toleration| toleration.tolerates(taint)).peekable();
        let since = taint.time_added.unwrap_or(now);
        if tolerations.peek().is_none() {
            return Some(since.min(now));
        }
        let shortest = tolerations.filter_map(|toleration| toleration.toleration_seconds).min();
        if let Some(seconds) = shortest {
            let end = since + Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
            earliest = Some(earliest.map_or(end, |known| known.min(end)));
        }
    }
    earliest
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
    use crate::testing::check;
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
}
