//! Node lifecycle: a node without heartbeats becomes `Unknown`, and conditions become taints.
//!
//! A heartbeat is a renewal of the node's lease or `Ready` condition, timed on our own clock. [`zones`] decides when the pods of a failed
//! node are evicted.

use std::time::Duration;

use super::zones::{self, Eviction};
use super::{autonomy, taints};
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::conditions::{self, Conditions, condition};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{LEASE, NODE, NODE_LEASE_NAMESPACE, POD};
use skiff_object::pick::pick;
use skiff_object::tree::json;
use skiff_object::view::{Condition, Node};
use skiff_object::{Key, Timestamp, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "node-controller",
    component: "node-controller",
    kind: Some(&NODE),
    woken_by: &[Wake::By(&LEASE, node_of_new_lease), Wake::By(&NODE, zones::affected_nodes)],
    reconcile,
};

/// A node's lease lasts this many of its heartbeats.
const HEARTBEATS_PER_LEASE: u32 = 4;
/// The default grace period for missing heartbeats.
const GRACE: Duration = Duration::from_secs(40);
/// A node on a metered link asks for more with the duration of its lease.
const GRACE_MAX: Duration = Duration::from_secs(20 * 60);
/// Grace period for a node that never posted its status.
const STARTUP_GRACE: Duration = Duration::from_secs(60);
/// After a restart or a change of the leader, all agents connect anew. In a large cluster that outlasts [`GRACE`].
const RECONNECT_PER_NODE: Duration = Duration::from_millis(25);
/// Conditions that the kubelet reports.
const REPORTED: &[&str] = &["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
/// Stable labels and their deprecated copies, which older clients still read.
const REPEATED_LABELS: &[(&str, &str)] =
    &[("kubernetes.io/os", "beta.kubernetes.io/os"), ("kubernetes.io/arch", "beta.kubernetes.io/arch")];

/// The heartbeat in a node's status, which is in the time of the node's clock.
struct Heartbeat {
    reported: Option<Timestamp>,
    /// When it got this value, by our clock.
    seen_at: Option<Timestamp>,
}

/// Renewals trigger no reconcile; they are checked when the node's timer fires.
fn node_of_new_lease(_: &Snapshot, change: &Change) -> Vec<Key> {
    let appeared = change.before.is_none() != change.after.is_none();
    let lease = change.latest().filter(|lease| appeared && lease.key().namespace() == NODE_LEASE_NAMESPACE);
    lease.map(|lease| NODE.key("", lease.key().name())).into_iter().collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(node) = snap.get::<Node>(key) else { return };
    let posted_at = status_posted_at(snap, &node, plan);
    let (deadline, known) = deadline(snap, &node, posted_at, plan);
    let deadline = reconnected_by(snap, &node, plan).map_or(deadline, |by| by.max(deadline));
    let is_in_grace = snap.now() < deadline;
    if is_in_grace {
        plan.again_after(deadline.since(snap.now()) + Duration::from_millis(100));
    } else {
        mark_unknown(snap, &node, known, plan);
    }
    write_taints_and_labels(snap, &node, plan);

    // A kubelet that returns may report its pods before its node. One that reports `False` still reports its pods.
    if !is_in_grace && node.condition("Ready").is_some_and(|ready| ready.status == "Unknown") {
        mark_pods_not_ready(snap, &node, plan);
    }
}

/// When the kubelet last posted its status. Other programs post conditions too, so only `Ready` counts.
fn status_posted_at(snap: &Snapshot, node: &ObjectView<Node>, plan: &mut Plan) -> Option<Timestamp> {
    let ready = node.condition("Ready");
    let reported = ready.and_then(|ready| ready.last_heartbeat_time);
    let is_ours = ready.is_none_or(|ready| ready.status == "Unknown");
    let seen_at = match plan.take_memo::<Option<Heartbeat>>() {
        Some(last) if last.reported == reported || is_ours => last.seen_at,
        Some(_) => Some(snap.now()),
        // A time from a clock that is far ahead would keep a dead node ready until then.
        None => {
            reported.filter(|at| *at <= snap.now() + GRACE).and_then(|at| node.meta().creation_timestamp.max(Some(at)))
        }
    };
    plan.keep_memo(Some(Heartbeat { reported, seen_at }));
    seen_at
}

/// When the node's grace period ends, and whether it ever sent a heartbeat.
fn deadline(snap: &Snapshot, node: &ObjectView<Node>, posted_at: Option<Timestamp>, plan: &Plan) -> (Timestamp, bool) {
    let renewed_at = snap.renewed_at(&LEASE.key(NODE_LEASE_NAMESPACE, node.name()));

    // Our own clock may have been set back.
    match renewed_at.into_iter().chain(posted_at).filter(|at| *at <= snap.now() + GRACE).max() {
        Some(last) => (last + grace(snap, node, plan), true),
        None if node.condition("Ready").is_some() => {
            let since = node.condition("Ready").and_then(|ready| ready.last_transition_time);
            let since = since.into_iter().chain(node.meta().creation_timestamp).find(|at| *at <= snap.now());
            (since.unwrap_or(Timestamp::UNIX_EPOCH) + GRACE, true)
        }
        None => (node.meta().creation_timestamp.unwrap_or(snap.now()) + STARTUP_GRACE, false),
    }
}

fn grace(snap: &Snapshot, node: &ObjectView<Node>, plan: &Plan) -> Duration {
    // A server cannot refuse the settings of an agent, so no node gets less than its heartbeats need.
    let needed = if saves_traffic(snap, node) { lease_duration(snap, node) } else { heartbeat_late_after(snap, node) };
    plan.settings().node_grace.unwrap_or(GRACE).max(needed)
}

/// Returns whether the node's `--heartbeat-interval` was raised, as for a metered link.
pub fn saves_traffic(snap: &Snapshot, node: &ObjectView<Node>) -> bool {
    lease_duration(snap, node) > GRACE
}

pub(super) fn heartbeat_late_after(snap: &Snapshot, node: &ObjectView<Node>) -> Duration {
    lease_duration(snap, node) / HEARTBEATS_PER_LEASE * 3 / 2
}

fn lease_duration(snap: &Snapshot, node: &ObjectView<Node>) -> Duration {
    let lease = snap.object(&LEASE.key(NODE_LEASE_NAMESPACE, node.name()));
    let lease_secs = lease.and_then(|lease| pick(&lease.bytes(), "spec.leaseDurationSeconds")?.as_u64());
    lease_secs.map_or(GRACE, Duration::from_secs).min(GRACE_MAX)
}

/// When a healthy node will have reported. It may have been unable to before the controllers ran, as without a quorum.
pub(super) fn reconnected_by(snap: &Snapshot, node: &ObjectView<Node>, plan: &Plan) -> Option<Timestamp> {
    let for_all = RECONNECT_PER_NODE * zones::ready_nodes(snap) as u32;
    Some(plan.observing_since? + grace(snap, node, plan) + for_all)
}

fn mark_unknown(snap: &Snapshot, node: &ObjectView<Node>, known: bool, plan: &mut Plan) {
    let mut all = Conditions::of(&node.status.conditions);
    let was_ready = all.is_true("Ready");
    for kind in REPORTED {
        let (reason, message) = match all.get(kind) {
            Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
        };
        let heartbeat = all.get(kind).and_then(|old| old.last_heartbeat_time).or(node.meta().creation_timestamp);
        if all.get(kind).is_some_and(|old| old.status == "Unknown") {
            continue;
        }
        let unknown = condition(kind, "Unknown", reason, message, snap.now());
        all.set_in_place(Condition { last_heartbeat_time: heartbeat, ..unknown });
    }
    let before = Conditions::of(&node.status.conditions);
    if all != before {
        plan.update_status(node, |object| {
            object.set("status.conditions", all.to_tree());
        });
    }
    if was_ready && known {
        let message = format!("Node {} status is now: NodeNotReady", node.name());
        plan.event(node, EventType::Normal, "NodeNotReady", message);
    }
}

fn write_taints_and_labels(snap: &Snapshot, node: &ObjectView<Node>, plan: &mut Plan) {
    let eviction = zones::eviction(snap, node, &plan.settings().eviction_rates);
    if let Eviction::After(delay) = eviction {
        plan.again_after(delay);
    }
    let wanted = taints::wanted(node, eviction == Eviction::Now, snap.now());
    let meta = node.meta();
    let outdated = |(from, to): &(&str, &'static str)| {
        Some((*to, meta.label(from).filter(|value| meta.label(to) != Some(value))?))
    };
    let labels: Vec<(&str, &str)> = REPEATED_LABELS.iter().filter_map(outdated).collect();

    // The timer of every healthy node leads here, and an update begins with parsing the whole node.
    if wanted == node.spec.taints && labels.is_empty() {
        return;
    }
    plan.update(node, |object| {
        if wanted != node.spec.taints {
            object.unset("spec.taints");
            if !wanted.is_empty() {
                object.set("spec.taints", Tree::Array(wanted.iter().map(taints::to_tree).collect()));
            }
        }
        for (name, value) in labels {
            object["metadata"]["labels"][name] = value.into();
        }
    });
}

/// Pods of an unresponsive node are unreachable: Services should not route to them.
fn mark_pods_not_ready(snap: &Snapshot, node: &ObjectView<Node>, plan: &mut Plan) {
    for pod in snap.pods_on_node(node.name()).iter().filter(|pod| pod.is_ready()) {
        let Some(ready) = pod.condition("Ready").cloned() else { continue };
        let (status, last_transition_time) = ("False".into(), Some(snap.now()));
        let reason = if autonomy::is_on_its_own(node) { autonomy::UNREACHABLE } else { &ready.reason }.into();
        let changed = conditions::to_tree(&Condition { status, reason, last_transition_time, ..ready });
        let body = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [changed]}});
        plan.patch_status(&POD, pod.key(), skiff_object::PatchKind::Strategic, body);
        plan.event(pod, EventType::Warning, "NodeNotReady", "Node is not ready");

        // A webhook may refuse this pod for ever.
        plan.steps.push(Step::Resume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Settings;
    use crate::testing::{NOW, ago_secs, check, plan_of, situation, snapshot};
    use expect_test::expect;

    const OTHER: &str = r#"node n2 status.conditions=[{"type":"Ready","status":"True"}]"#;

    #[test]
    fn an_unresponsive_node_becomes_unknown_and_its_pods_not_ready() {
        check(
            &CONTROLLER,
            &format!(
                r#"
                node n1 age=500 status.conditions=[{{"type":"Ready","status":"True"}}]
                lease kube-node-lease/n1 spec.renewTime=2020-01-01T00:00:00.000000Z
                pod web node=n1 ready
                {OTHER}
                "#
            ),
            expect![[r#"
                status node/n1 Ready=Unknown(NodeStatusUnknown) MemoryPressure=Unknown(NodeStatusNeverUpdated) DiskPressure=Unknown(NodeStatusNeverUpdated) PIDPressure=Unknown(NodeStatusNeverUpdated)
                event node/n1 Normal NodeNotReady: Node n1 status is now: NodeNotReady
            "#]],
        );
    }

    #[test]
    fn after_a_start_nodes_get_a_grace_period_and_more_in_a_large_cluster() {
        let is_marked = |nodes: usize, started_ago_secs: i64| {
            let others: String = (0..nodes).map(|number| format!("node other-{number} ready\n")).collect();
            let silent = "node n1 age=500 ready\n lease kube-node-lease/n1 spec.renewTime=2020-01-01T00:00:00.000000Z";
            let started_at = Some(Timestamp::from_secs(NOW - started_ago_secs));
            let mut plan = Plan::new(Settings { started_at, ..Settings::default() }.into(), None);
            reconcile(&snapshot(&format!("{others}{silent}")), &NODE.key("", "n1"), &mut plan);
            plan.to_string().contains("Ready=Unknown")
        };
        assert!(!is_marked(3, 39));
        assert!(is_marked(3, 45));
        assert!(!is_marked(400, 45));
        assert!(is_marked(400, 51));
    }

    #[test]
    fn pods_of_a_failed_node_are_evicted_unless_all_nodes_failed() {
        let dead = r#"node n1 status.conditions=[{"type":"Ready","status":"Unknown"}]"#;
        check(
            &CONTROLLER,
            &format!("{dead}\n {OTHER}"),
            expect![[r#"
                status node/n1 Ready=Unknown MemoryPressure=Unknown(NodeStatusNeverUpdated) DiskPressure=Unknown(NodeStatusNeverUpdated) PIDPressure=Unknown(NodeStatusNeverUpdated)
                update node/n1 spec.taints=[{"effect":"NoSchedule","key":"node.kubernetes.io/unreachable","timeAdded":"2027-01-15T08:00:00Z"},{"effect":"NoExecute","key":"node.kubernetes.io/unreachable","timeAdded":"2027-01-15T08:00:00Z"}]
            "#]],
        );
        check(
            &CONTROLLER,
            dead,
            expect![[r#"
                status node/n1 Ready=Unknown MemoryPressure=Unknown(NodeStatusNeverUpdated) DiskPressure=Unknown(NodeStatusNeverUpdated) PIDPressure=Unknown(NodeStatusNeverUpdated)
                update node/n1 spec.taints=[{"effect":"NoSchedule","key":"node.kubernetes.io/unreachable","timeAdded":"2027-01-15T08:00:00Z"}]
            "#]],
        );
    }

    #[test]
    fn a_recovered_node_loses_its_condition_taints() {
        check(
            &CONTROLLER,
            r#"
            node n1 status.conditions=[{"type":"Ready","status":"True"}] spec.taints=[{"key":"node.kubernetes.io/not-ready","effect":"NoSchedule"},{"key":"mine","effect":"NoExecute"}]
            lease kube-node-lease/n1
            "#,
            expect![[r#"
                update node/n1 spec.taints=[{"effect":"NoExecute","key":"mine"}]
                again after 40.1s
            "#]],
        );
    }

    #[test]
    fn pods_are_marked_only_while_their_node_is_silent() {
        let plan = |more: &str| {
            let node = r#"node n1 status.conditions=[{"type":"Ready","status":"Unknown"}]"#;
            plan_of(&CONTROLLER, &NODE.key("", "n1"), &format!("pod web node=n1 ready\n {node} {more}"))
        };
        assert!(plan("").contains("patch pod/web") && !plan("").contains(autonomy::UNREACHABLE));
        assert!(plan("labels=node-restriction.kubernetes.io/autonomous:true").contains(autonomy::UNREACHABLE));
        assert!(!plan("\n lease kube-node-lease/n1").contains("pod/web"));
    }

    #[test]
    fn a_heartbeat_from_the_future_keeps_no_node_ready() {
        let situation = r#"
            node n1 status.conditions=[{"type":"Ready","status":"True","lastHeartbeatTime":"2040-01-01T00:00:00Z"}]
            lease kube-node-lease/n1 spec.renewTime=2020-01-01T00:00:00.000000Z
        "#;
        assert!(plan_of(&CONTROLLER, &NODE.key("", "n1"), situation).contains("Ready=Unknown"));
    }

    #[test]
    fn a_kubelet_that_reports_not_ready_still_decides_about_its_pods() {
        let situation = r#"
            node n1 status.conditions=[{"type":"Ready","status":"False"}]
            lease kube-node-lease/n1
            pod web node=n1 ready
        "#;
        assert!(!plan_of(&CONTROLLER, &NODE.key("", "n1"), situation).contains("pod/web"));
    }

    #[test]
    fn the_conditions_of_other_programs_are_no_heartbeat() {
        let conditions = json!([
            {"type": "Ready", "status": "True", "lastHeartbeatTime": ago_secs(100)},
            {"type": "KernelDeadlock", "status": "False", "lastHeartbeatTime": ago_secs(1)},
        ]);
        let situation = format!("node n1 age=500 status.conditions={conditions}");
        assert!(plan_of(&CONTROLLER, &NODE.key("", "n1"), &situation).contains("Ready=Unknown"));
    }

    #[test]
    fn a_posted_status_counts_when_it_arrives_whatever_the_clock_of_its_node() {
        let mut plan = Plan::default();
        for (secs, behind_secs, is_marked) in [(0, 900, false), (30, 870, false), (69, 870, false), (70, 870, true)] {
            let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": ago_secs(behind_secs)});
            let objects = situation(&format!("node n1 age=0 status.conditions=[{ready}]"));
            reconcile(&Snapshot::of(objects, Timestamp::from_secs(NOW + secs)), &NODE.key("", "n1"), &mut plan);
            assert_eq!(plan.to_string().contains("Ready=Unknown"), is_marked, "after {secs} s");
        }
    }

    #[test]
    fn each_pod_is_marked_whatever_happens_to_the_one_before() {
        let node = r#"node n1 status.conditions=[{"type":"Ready","status":"Unknown"}]"#;
        let situation = format!("{node}\n pod a node=n1 ready\n pod b node=n1 ready");
        let steps = crate::testing::outline(&CONTROLLER, &situation).join(", ");
        assert!(steps.contains("resume, patch pod/"), "{steps}");
    }
}
