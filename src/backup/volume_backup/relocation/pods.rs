//! The pods and nodes that a relocation concerns. Pure.

use super::request::claim_of;
use skiff_client::volumes::{Claim, Volume};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::TreePath;
use skiff_object::view::{Node, Pod, PodDisruptionBudget, node_matches, untolerated};
use skiff_volume_api::relocation::Record;

pub fn is_ready(snap: &Snapshot, node: &str) -> bool {
    snap.find::<Node>("", node).is_some_and(|node| node.is_ready())
}

/// Whether an administrator has given the node up. One that is merely not ready may still run its pods.
pub fn is_lost(snap: &Snapshot, node: &str) -> bool {
    snap.find::<Node>("", node).is_none_or(|node| node.is_out_of_service())
}

/// The pods that have the volume or wait for it.
pub fn users(snap: &Snapshot, volume: &Volume) -> Vec<ObjectView<Pod>> {
    let pods = claim_of(snap, volume).map(|claim| snap.pods_with_claim(claim.namespace(), claim.name()));
    pods.into_iter().flatten().filter(|pod| !pod.is_terminal()).collect()
}

pub fn to_stop(snap: &Snapshot, volume: &Volume, record: &Record) -> Vec<ObjectView<Pod>> {
    // Such pods wait for the directory on the right node, and start once it is there.
    let spares_pending = record.is_source_missing && record.source.node == record.target.node;

    // A successor with a `nodeName` passes the scheduler, and waits at the kubelet. Evicting it would only bring the next.
    let is_successor = |pod: &ObjectView<Pod>| record.stage.holds_volume() && is_from_this_stage(pod, record);

    let mut pods = users(snap, volume);
    pods.retain(|pod| pod.is_scheduled() && !(pod.status.phase == "Pending" && (spares_pending || is_successor(pod))));
    pods
}

/// Both times have whole seconds, so this includes a pod from just before the stage.
fn is_from_this_stage(pod: &ObjectView<Pod>, record: &Record) -> bool {
    pod.meta().creation_timestamp.is_some_and(|created| created >= record.since)
}

/// Why one of the pods must not be stopped at all.
pub fn irreplaceable(snap: &Snapshot, volume: &Volume, record: &Record) -> Option<String> {
    without_controller(&to_stop(snap, volume, record)).filter(|_| !record.is_source_lost)
}

/// Says which of the pods nothing would replace.
pub fn without_controller(pods: &[ObjectView<Pod>]) -> Option<String> {
    let bare = pods.iter().find(|pod| !pod.is_deleting() && pod.meta().controller().is_none())?;
    Some(format!("pod {} has no controller and would not come back: delete it first", bare.name()))
}

/// The name of a budget that does not allow to evict all of `pods` at once.
pub fn blocking_budget(snap: &Snapshot, pods: &[ObjectView<Pod>]) -> Option<String> {
    let budgets = snap.list::<PodDisruptionBudget>(pods.first()?.namespace());
    let blocking = budgets.iter().find(|budget| {
        let Some(selector) = &budget.spec.selector else { return false };
        let covered = pods
            .iter()
            .filter(|pod| !pod.is_deleting() && pod.status.phase != "Pending" && selector.matches(&pod.meta().labels));
        let (ready, unready): (Vec<_>, Vec<_>) = covered.partition(|pod| pod.is_ready());

        let status = &budget.status;
        let allows_unready = budget.spec.unhealthy_pod_eviction_policy.as_deref() == Some("AlwaysAllow")
            || status.current_healthy >= status.desired_healthy;
        ready.len() as i64 > status.disruptions_allowed || (!unready.is_empty() && !allows_unready)
    });
    blocking.map(|budget| budget.name().to_owned())
}

/// The volume, and then all others that pods tie to its node, directly or through each other.
pub fn group(snap: &Snapshot, volume: &Volume) -> Vec<Volume> {
    let mut group = vec![volume.clone()];
    let mut next = 0;
    while let Some(member) = group.get(next).cloned() {
        next += 1;
        for pod in users(snap, &member) {
            for name in pod.spec.volumes.iter().filter_map(|volume| volume.claim_name(pod.name())) {
                let claim: Option<Claim> = snap.find(pod.namespace(), &name);
                if let Some(other) = claim.and_then(|claim| claim.volume(snap))
                    && other.required_nodes().is_some()
                    && group.iter().all(|known| known.key() != other.key())
                {
                    group.push(other);
                }
            }
        }
    }
    group
}

/// Why the pod's successor could not run on the node.
pub fn misfit(snap: &Snapshot, pod: &ObjectView<Pod>, node: &ObjectView<Node>) -> Option<String> {
    let spec = &pod.spec;
    let is_pinned = node_of_template(snap, pod).is_some_and(|name| name != node.name());
    if is_pinned || !node_matches(&spec.node_selector, spec.affinity.as_deref(), &node.meta().labels, node.name()) {
        return Some(format!("it does not match the node name, selector or affinity of pod {}", pod.name()));
    }
    let taint = untolerated(&node.spec.taints, &spec.tolerations, &["NoSchedule", "NoExecute"])?;
    Some(format!("pod {} does not tolerate its taint {}", pod.name(), taint.key))
}

fn node_of_template(snap: &Snapshot, pod: &ObjectView<Pod>) -> Option<String> {
    let owner = pod.meta().controller()?;
    let key = snap.kind_named(&owner.api_version, &owner.kind)?.key(pod.namespace(), &owner.name);
    let name = snap.object(&key)?.tree().text("spec.template.spec.nodeName").to_owned();
    (!name.is_empty()).then_some(name)
}
