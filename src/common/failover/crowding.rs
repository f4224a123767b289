//! Finds the workloads whose replicas all run on one node, although another node has come back since.

use std::collections::BTreeMap;

use crate::mobility::{self, Lookup, Mobility};
use skiff_client::ObjectView;
use skiff_object::view::{Node, Pod};
use skiff_object::{ObjectRef, Timestamp};

/// A node, and the time since which it takes pods again.
pub struct Return<'a> {
    pub node: &'a ObjectView<Node>,
    pub time: Timestamp,
}

/// Returns the newest pod of each such workload whose pods are all ready.
///
/// A workload does not count if the scheduler has placed one of its pods after the return. The scheduler has then had
/// the choice, so one eviction ends the crowding or the attempts.
pub fn crowded<'a>(
    pods: impl Iterator<Item = &'a ObjectRef>,
    nodes: &[ObjectView<Node>],
    returns: &[Return<'_>],
    find: Lookup<'_>,
) -> Vec<ObjectView<Pod>> {
    let mut by_owner: BTreeMap<&str, Vec<&ObjectRef>> = BTreeMap::new();
    for pod in pods.filter(|pod| !pod.meta().is_deleting()) {
        if let Some(owner) = pod.meta().controller().filter(|it| it.kind == "ReplicaSet" || it.kind == "StatefulSet") {
            by_owner.entry(&owner.uid).or_default().push(pod);
        }
    }

    let mut found: Vec<ObjectView<Pod>> = by_owner.into_values().filter_map(newest_of_crowd).collect();
    found.retain(|pod| {
        let mut later = returns.iter().filter(|it| pod.meta().creation_timestamp < Some(it.time));
        later.any(|it| mobility::could_move_to(pod, it.node))
            && mobility::of_storage(pod, find).is_some_and(|it| mobility::of_pod(pod, it, nodes) != Mobility::Stays)
    });
    found
}

fn newest_of_crowd(mut replicas: Vec<&ObjectRef>) -> Option<ObjectView<Pod>> {
    // The shutdown of a machine leaves ended pods behind.
    replicas.retain(|pod| !pod.view::<Pod>().is_terminal());
    let newest = replicas.iter().max_by_key(|pod| pod.meta().creation_timestamp)?;
    let is_beside = |pod: &&ObjectRef| pod.node_name() == newest.node_name() && pod.view::<Pod>().is_ready();
    ObjectView::new(newest).filter(|_| replicas.len() > 1 && replicas.iter().all(is_beside))
}
