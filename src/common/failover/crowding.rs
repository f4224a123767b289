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

    let mut found: Vec<ObjectView<Pod>> =
        by_owner.into_values().filter_map(|replicas| newest_of_crowd(replicas, find)).collect();
    found.retain(|pod| {
        let Some(storage) = mobility::of_storage(pod, find) else { return false };
        let mut later = returns.iter().filter(|it| pod.meta().creation_timestamp < Some(it.time));
        later.any(|it| mobility::could_move_to(pod, it.node) && storage.is_reachable_from(it.node))
            && mobility::of_pod(pod, &storage, nodes) != Mobility::Stays
    });
    found
}

fn newest_of_crowd(mut replicas: Vec<&ObjectRef>, find: Lookup<'_>) -> Option<ObjectView<Pod>> {
    // The shutdown of a machine leaves ended pods behind.
    replicas.retain(|pod| !pod.view::<Pod>().is_terminal());
    let newest = replicas.iter().max_by_key(|pod| pod.meta().creation_timestamp)?;
    let is_beside = |pod: &&ObjectRef| pod.node_name() == newest.node_name() && pod.view::<Pod>().is_ready();
    let pod = ObjectView::<Pod>::new(newest).filter(|_| replicas.len() > 1 && replicas.iter().all(is_beside))?;

    // On another node, the successor would wait for the disk for ever, or write to it beside the other replicas.
    let other = ObjectView::new(replicas.iter().find(|other| other.key() != pod.key())?)?;
    (!needs_neighbours(&pod) && !mobility::share_a_disk(&pod, &other, find)).then_some(pod)
}

/// The user wants such replicas where they are.
fn needs_neighbours(pod: &Pod) -> bool {
    let affinity = pod.spec.affinity.as_ref().and_then(|affinity| affinity.pod_affinity.as_ref());
    affinity.is_some_and(|affinity| !affinity.required.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use skiff_object::kind::{NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
    use skiff_object::{Key, Object, Revision};

    fn object(key: Key, value: &Value) -> ObjectRef {
        Object::new(key, Revision(1), value.to_string().into())
    }

    /// Two replicas with these specs run on the node `a`, and `b` is back. Each claim is named after its access mode.
    fn is_crowded(mut specs: [Value; 2]) -> bool {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let owners = json!([{"apiVersion": "v1", "kind": "StatefulSet", "name": "o", "uid": "o", "controller": true}]);
        let metadata = json!({"ownerReferences": owners, "creationTimestamp": "2020-01-01T00:00:00Z"});
        let pods = [0, 1].map(|number| {
            specs[number]["nodeName"] = "a".into();
            let pod = json!({"metadata": metadata, "spec": specs[number], "status": status});
            object(POD.key("shop", &format!("p{number}")), &pod)
        });
        let nodes = ["a", "b"].map(|name| object(NODE.key("", name), &json!({"status": status})));
        let nodes = nodes.map(|node| ObjectView::new(&node).unwrap());

        let find = |key: &Key| {
            let mode = key.name().trim_end_matches(char::is_numeric);
            Some(match PERSISTENT_VOLUME_CLAIM.is(key.resource()) {
                true => object(key.clone(), &json!({"spec": {"accessModes": [mode], "volumeName": "v"}})),
                false => object(PERSISTENT_VOLUME.key("", "v"), &json!({"spec": {"nfs": {}}})),
            })
        };
        let returns = [Return { node: &nodes[1], time: Timestamp::from_secs(1_800_000_000) }];
        !crowded(pods.iter(), &nodes, &returns, &find).is_empty()
    }

    #[test]
    fn replicas_that_belong_on_one_node_are_not_crowded() {
        let with = |claim: &str| json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]});
        assert!(is_crowded([with("ReadWriteOnce1"), with("ReadWriteOnce2")]));
        assert!(is_crowded([with("ReadWriteMany"), with("ReadWriteMany")]));
        assert!(!is_crowded([with("ReadWriteOnce"), with("ReadWriteOnce")]));

        let terms = json!([{"topologyKey": "kubernetes.io/hostname", "labelSelector": {}}]);
        let together = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}});
        assert!(!is_crowded([together.clone(), together]));
    }
}
