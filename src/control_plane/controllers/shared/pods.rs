//! Workload pods: creation from templates, availability and deletion order.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use super::ownership::controller_ref;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::tree::json;
use skiff_object::view::{ContainerStatus, Pod};
use skiff_object::{Timestamp, Tree, TreePath, View};

/// A pod as `template` describes it, controlled by `owner`. Without a name yet.
pub fn from_template<V: View>(owner: &ObjectView<V>, template: &Tree) -> Tree {
    let mut metadata = json!({"namespace": owner.namespace(), "ownerReferences": [controller_ref(owner)]});
    for field in ["labels", "annotations", "finalizers"] {
        if let Some(value) = template.at("metadata").and_then(|meta| meta.get(field)) {
            metadata.set(field, value.clone());
        }
    }
    json!({"metadata": metadata, "spec": template.get("spec").cloned().unwrap_or_default()})
}

/// The prefix of generated pod names, cut so that the suffix still fits.
pub fn name_prefix(owner: &str) -> String {
    format!("{owner}-")
}

/// Ready for at least `min_ready_secs`.
pub fn is_available(pod: &Pod, min_ready_secs: i64, now: Timestamp) -> bool {
    availability(pod, min_ready_secs, now) == Some(Duration::ZERO)
}

/// The time until the pod is available: zero if it already is, `None` if it is not ready.
pub fn availability(pod: &Pod, min_ready_secs: i64, now: Timestamp) -> Option<Duration> {
    let ready = pod.condition("Ready").filter(|condition| condition.is_true())?;
    let wanted = Duration::from_secs(min_ready_secs.max(0).unsigned_abs());
    if wanted.is_zero() {
        return Some(Duration::ZERO);
    }
    let since = ready.last_transition_time?;
    // The clock was set back since, so the time that has passed is unknown. The pod would wait for as long as the step.
    if since > now + wanted + Duration::from_secs(60) {
        return Some(Duration::ZERO);
    }
    Some(wanted.saturating_sub(now.since(since)))
}

/// Sorts pods for scale-down: unassigned, pending, not ready, low deletion cost, sharing a node, recently ready, often
/// restarted, newest. `related` pods also count as sharing a node.
pub fn deletion_order(
    snap: &Snapshot,
    mut pods: Vec<ObjectView<Pod>>,
    related: &[ObjectView<Pod>],
) -> Vec<ObjectView<Pod>> {
    let now = snap.now();
    let mut on_node = HashMap::<String, usize>::new();
    for pod in pods.iter().chain(related).filter(|pod| pod.is_active()) {
        *on_node.entry(pod.spec.node_name.clone()).or_default() += 1;
    }

    pods.sort_by_cached_key(|pod| {
        let ready_age = ready_since(pod).map_or(0, |since| age_bucket(now, since));
        let age = pod.meta().creation_timestamp.map_or(0, |since| age_bucket(now, since));
        (
            (stage(pod), deletion_cost(pod)),
            Reverse(on_node.get(&pod.spec.node_name).copied()),
            (ready_age, Reverse(max_restarts(pod)), age),
            pod.uid().to_owned(),
        )
    });
    pods
}

/// Sorts pods by the work that their deletion would lose, the least first.
pub(crate) fn sort_by_progress(pods: &mut [ObjectView<Pod>]) {
    pods.sort_by_cached_key(|pod| {
        let ready = ready_since(pod).map(Reverse);
        (stage(pod), ready, Reverse(max_restarts(pod)), pod.meta().creation_timestamp.map(Reverse))
    });
}

/// Rises while a pod starts.
fn stage(pod: &Pod) -> (bool, u8, bool) {
    let phase = match pod.status.phase.as_str() {
        "Pending" | "" => 0,
        "Unknown" => 1,
        _ => 2,
    };
    (pod.is_scheduled(), phase, pod.is_ready())
}

fn ready_since(pod: &Pod) -> Option<Timestamp> {
    pod.condition("Ready").filter(|condition| condition.is_true())?.last_transition_time
}

pub(crate) fn sidecar_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let is_sidecar = |name: &str| pod.spec.init_containers.iter().any(|it| it.name == name && it.is_sidecar());
    pod.status.init_container_statuses.iter().filter(move |status| is_sidecar(&status.name))
}

/// Ages are compared logarithmically, so that pods of similar age are deleted in random order.
fn age_bucket(now: Timestamp, since: Timestamp) -> u32 {
    let nanos = now.since(since).as_nanos().max(1);
    nanos.ilog2()
}

fn deletion_cost(pod: &ObjectView<Pod>) -> i64 {
    let cost = pod.meta().annotation("controller.kubernetes.io/pod-deletion-cost");
    cost.and_then(|cost| cost.parse::<i32>().ok()).map_or(0, i64::from)
}

/// Of the containers, and of the sidecars.
fn max_restarts(pod: &Pod) -> (i64, i64) {
    let containers = pod.status.container_statuses.iter().map(|status| status.restart_count).max();
    let sidecars = sidecar_statuses(pod).map(|status| status.restart_count).max();
    (containers.unwrap_or(0), sidecars.unwrap_or(0))
}
