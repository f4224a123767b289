//! Fail-over: the pods of a dead machine start elsewhere, and none that may run only once runs twice.
//!
//! This is the leader's side of [`skiff_failover::lease`]. It measures all times on the monotonic clock, and losing them
//! only makes it wait longer.

use std::time::Duration;

use super::{lifecycle, podgc, spread, stateless, taints};
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan};
use crate::shared::conditions::{self, condition};
use skiff_client::identity::is_absent_since_restore;
use skiff_client::volumes::attachment::AttachableId;
use skiff_client::{DeleteOptions, EventType, ObjectView, Snapshot};
use skiff_failover::lease::{self, Leader, Lease, State};
use skiff_failover::mobility::{self, EXCLUSIVE_CONDITION, Mobility};
use skiff_failover::suspicion::{Signs, is_silent};
use skiff_object::kind::{LEASE, NODE, NODE_LEASE_NAMESPACE, POD};
use skiff_object::tree::{json, to_tree};
use skiff_object::view::{FENCED_VALUE, Node, OUT_OF_SERVICE_TAINT, PersistentVolumeClaim, Pod, Taint};
use skiff_object::{Key, PatchKind, Timestamp, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "node-controller",
    component: "failover-controller",
    kind: Some(&NODE),
    woken_by: &[],
    reconcile,
};

/// This taint keeps new pods from a node that may be dead.
const SUSPECT_TAINT: &str = "failover.skiff.io/suspect";
/// Neither a missing heartbeat nor a change of the setting wakes this controller.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
const SUSPECT_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// After a short outage, a machine counts as silent until its next heartbeat.
const REPLACE_AFTER: Duration = Duration::from_secs(18);
/// A node that has taken its lease back needs time to renew it, even if it is still suspected.
const REVOCATION_PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Setting {
    #[default]
    Off,
    /// The setting is on, but the cluster does not meet its requirements.
    Refused,
    On,
}

#[derive(Default)]
struct Memo {
    lease: Unchanged<Option<Lease>>,
    heartbeat: Unchanged<Option<Timestamp>>,
    silence: Unchanged<bool>,
    last_seen_revoked: Option<Duration>,
}

/// The parts of a Node that this controller writes.
#[derive(PartialEq)]
struct Record {
    lease: Option<Lease>,
    taints: Vec<Taint>,
    returned_at: Option<String>,
}

impl Record {
    fn of(node: &ObjectView<Node>) -> Self {
        Self {
            lease: Lease::of(node.object()),
            taints: node.spec.taints.clone(),
            returned_at: node.meta().annotation(spread::RETURNED_AT).map(str::to_owned),
        }
    }
}

/// A value, and when this leader first saw it.
#[derive(Default)]
struct Unchanged<T>(Option<(T, Duration)>);

impl<T: PartialEq> Unchanged<T> {
    fn age(&mut self, value: T, now: Duration) -> Duration {
        self.0.take_if(|(known, _)| *known != value);
        now.saturating_sub(self.0.get_or_insert((value, now)).1)
    }
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let mut memo: Memo = plan.take_memo();
    let Some(node) = snap.get::<Node>(key) else { return };
    let lease = Lease::of(node.object());
    if plan.failover == Setting::Off && lease.is_none() && !node.spec.taints.iter().any(is_ours) {
        return;
    }
    plan.again_after(LOOK_INTERVAL);
    // A restored lease says nothing about what its node does now.
    if is_absent_since_restore(snap, node.name()) {
        return;
    }

    let now = plan.elapsed;
    let state = lease.as_ref().map(|lease| lease.state);
    let heartbeat_age = memo.heartbeat.age(snap.renewed_at(&LEASE.key(NODE_LEASE_NAMESPACE, node.name())), now);
    let signs = Signs {
        is_silent: is_silent(&node),
        is_heartbeat_late: heartbeat_age >= lifecycle::heartbeat_late_after(snap, &node),
        is_unready: node.condition("Ready").is_some_and(|ready| ready.status == "False"),
    };
    let is_suspect = signs.call_for_revocation();
    let is_silent_for_long =
        memo.silence.age(is_silent(&node), now).min(heartbeat_age) >= REPLACE_AFTER && is_silent(&node);
    let fenced_pods = fenced_pods(snap, &node, lease.as_ref());
    let leader = Leader {
        is_enabled: plan.failover == Setting::On,
        is_abandoned: !lease::is_known_to(&node) && fenced_pods.is_empty(),
        is_suspect: is_suspect && memo.last_seen_revoked.is_none_or(|at| now >= at + REVOCATION_PAUSE),
        unchanged_for: memo.lease.age(lease.clone(), now),
    };
    if state == Some(State::Revoked) {
        memo.last_seen_revoked = Some(now);
    }
    if is_suspect && matches!(state, Some(State::Held | State::Revoked)) {
        plan.again_after(SUSPECT_LOOK_INTERVAL);
    }
    plan.keep_memo(memo);

    let next = leader.step(lease.as_ref(), node.object().revision().0);
    let taints = wanted_taints(&node, next.as_ref(), snap.now());
    let is_away = is_silent_for_long || state == Some(State::Fenced);
    let returned_at = returned_at(&node, &taints, is_away, snap.now()).filter(|_| next.is_some());
    let record = Record { lease: next, taints, returned_at };
    // Pods are deleted only for a record that is stored, and when their successors cannot come back here.
    if record != Record::of(&node) {
        return write(&node, &record, plan);
    }

    release(snap, &node, &fenced_pods, plan);
    if state == Some(State::Fenced) && lease::announces_starts(&node) {
        release_unstarted_pods(snap, &node, &fenced_pods, plan);
    }
    mark_recreated_pods(snap, &node, plan);
    if leader.is_enabled && (is_silent_for_long || (state == Some(State::Fenced) && !node.is_ready())) {
        replace_other_pods(snap, &node, plan);
    }
}

fn is_ours(taint: &Taint) -> bool {
    taint.key == SUSPECT_TAINT || (taint.key == OUT_OF_SERVICE_TAINT && taint.value == FENCED_VALUE)
}

/// The effect `NoExecute` would also evict the pods that keep running on a machine which is only cut off.
fn wanted_taints(node: &Node, lease: Option<&Lease>, now: Timestamp) -> Vec<Taint> {
    let ours = match lease.map(|lease| lease.state) {
        Some(State::Fenced) if !node.is_out_of_service() => Some((OUT_OF_SERVICE_TAINT, FENCED_VALUE)),
        Some(state) if state == State::Revoked || is_silent(node) => Some((SUSPECT_TAINT, "")),
        _ => None,
    };

    let mut taints = node.spec.taints.clone();
    taints.retain(|taint| !is_ours(taint) || ours.is_some_and(|(key, _)| taint.key == key));
    if let Some((key, value)) = ours.filter(|_| !taints.iter().any(is_ours)) {
        taints.push(Taint { key: key.into(), value: value.into(), effect: "NoSchedule".into(), time_added: Some(now) });
    }
    taints
}

/// Only a node that was away for long enough to lose its pods returns. A short suspicion must not lead to an eviction.
fn returned_at(node: &ObjectView<Node>, taints: &[Taint], is_away: bool, now: Timestamp) -> Option<String> {
    let known = node.meta().annotation(spread::RETURNED_AT);
    match (is_away, taints.iter().any(is_ours)) {
        (true, true) => Some(spread::STILL_AWAY.into()),
        (_, false) if known == Some(spread::STILL_AWAY) => Some(now.to_string()),
        _ => known.map(str::to_owned),
    }
}

fn write(node: &ObjectView<Node>, record: &Record, plan: &mut Plan) {
    let lease = record.lease.as_ref();
    let annotations = [
        (lease::ANNOTATION, lease.map(Lease::to_annotation)),
        (spread::RETURNED_AT, record.returned_at.as_deref().map(Tree::from)),
    ];
    plan.update(node, |object| {
        object.set("spec.taints", Tree::Array(record.taints.iter().map(taints::to_tree).collect()));
        for (name, value) in annotations {
            if let Some(value) = value {
                object["metadata"]["annotations"][name] = value;
            } else if let Some(Tree::Object(annotations)) = object.at_mut("metadata.annotations") {
                annotations.remove(name);
            }
        }
    });

    if lease.is_some_and(|lease| lease.state == State::Fenced) && Lease::of(node.object()).as_ref() != lease {
        plan.event(node, EventType::Warning, "NodeFenced", "The node's lease has run out, so its pods start elsewhere");
    }
}

fn fenced_pods(snap: &Snapshot, node: &ObjectView<Node>, lease: Option<&Lease>) -> Vec<ObjectView<Pod>> {
    let Some(lease) = lease.filter(|lease| lease.state == State::Fenced) else { return Vec::new() };
    snap.pods_on_node(node.name()).into_iter().filter(|pod| lease.pods.contains_key(pod.uid())).collect()
}

fn release(snap: &Snapshot, node: &ObjectView<Node>, pods: &[ObjectView<Pod>], plan: &mut Plan) {
    // Only the disks of these pods may be detached without the kubelet's word. This comes first, while the pods name them.
    let claims = pods.iter().flat_map(mobility::claim_keys).filter_map(|key| snap.get::<PersistentVolumeClaim>(&key));
    let disks: Vec<String> =
        claims.filter_map(|claim| Some(AttachableId::of(&*claim.volume(snap)?)?.to_string())).collect();
    let in_use: Vec<&String> = node.status.volumes_in_use.iter().filter(|disk| !disks.contains(disk)).collect();
    if in_use.len() < node.status.volumes_in_use.len() {
        return plan.update_status(node, |object| {
            object.set("status.volumesInUse", to_tree(&in_use));
        });
    }

    for pod in pods {
        let cause = condition("DisruptionTarget", "True", "DeletionByFailover", "The node is fenced", snap.now());
        podgc::fail_and_delete(pod, Some(cause), plan);
        plan.steps.push(Step::Resume);
    }
}

/// A node starts such a pod only when its first status is stored. That write and this one exclude each other.
fn release_unstarted_pods(snap: &Snapshot, node: &ObjectView<Node>, listed: &[ObjectView<Pod>], plan: &mut Plan) {
    let nodes = snap.list::<Node>("");
    for pod in snap.pods_on_node(node.name()) {
        let is_unstarted = pod.status.start_time.is_none() && listed.iter().all(|other| other.uid() != pod.uid());
        let has_other_place =
            || !mobility::names_its_node(&pod) && nodes.iter().any(|it| mobility::could_move_to(&pod, it));
        let is_released = pod.is_deleting() && pod.meta().deletion_grace_period_seconds() == Some(0);
        if is_unstarted && !is_released && mobility::may_be_exclusive(&pod) && has_other_place() {
            let resource_version = Some(pod.object().revision().to_string());
            let options =
                DeleteOptions { grace_period_seconds: Some(0), resource_version, ..DeleteOptions::of_uid(pod.uid()) };
            plan.delete_with(&pod, options, None);
            plan.steps.push(Step::Resume);
        }
    }
}

fn mark_recreated_pods(snap: &Snapshot, node: &ObjectView<Node>, plan: &mut Plan) {
    for pod in snap.pods_on_node(node.name()).iter().filter(|pod| !pod.is_terminal()) {
        let change = match (stateless::is_recreated(snap, pod), pod.condition(EXCLUSIVE_CONDITION).is_some()) {
            (true, false) => conditions::to_tree(&condition(EXCLUSIVE_CONDITION, "True", "Recreate", "", snap.now())),
            (false, true) => json!({"type": EXCLUSIVE_CONDITION, "$patch": "delete"}),
            (true, true) | (false, false) => continue,
        };
        let body = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [change]}});
        plan.patch_status(&POD, pod.key(), PatchKind::Strategic, body);
        plan.steps.push(Step::Resume);
    }
}

/// The deletion is graceful, so a pod that is only cut off runs until its node hears of it.
fn replace_other_pods(snap: &Snapshot, node: &ObjectView<Node>, plan: &mut Plan) {
    let nodes = snap.list::<Node>("");
    for pod in snap.pods_on_node(node.name()).iter().filter(|pod| is_worth_replacing(pod, node, &nodes)) {
        let storage = mobility::of_storage(pod, &|key| snap.object(key).cloned());
        // The pod may not have its condition yet.
        let is_recreated = stateless::is_recreated(snap, pod);
        if !is_recreated
            && storage.is_some_and(|storage| mobility::of_pod(pod, &storage, &nodes) == Mobility::Replaceable)
        {
            plan.delete(pod, None);
            plan.event(pod, EventType::Warning, "FailedOver", format!("Node {} does not answer", node.name()));
            plan.steps.push(Step::Resume);
        }
    }
}

fn is_worth_replacing(pod: &ObjectView<Pod>, node: &Node, nodes: &[ObjectView<Node>]) -> bool {
    // Its successor could come to the same node, again and again.
    let mut ours = node.spec.taints.iter().filter(|taint| is_ours(taint));
    let ignores_taints = ours.all(|taint| pod.spec.tolerations.iter().any(|toleration| toleration.tolerates(taint)));
    !pod.is_deleting()
        && !pod.is_terminal()
        && !ignores_taints
        && nodes.iter().any(|other| mobility::could_move_to(pod, other))
}

#[cfg(test)]
#[path = "failover_tests.rs"]
mod tests;
