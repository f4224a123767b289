//! Which pods leave a dead machine, and which of them may run only once.

use skiff_client::ObjectView;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::view::{
    AUTONOMOUS_LABEL, Node, NodeSelector, PersistentVolume, Pod, Taint, node_matches, untolerated,
};
use skiff_object::{Key, ObjectRef, Tree, TreePath};
use skiff_volume_api::replicated;

/// The taints with these prefixes come and go with the state of a node.
const PASSING_TAINTS: [&str; 3] = ["node.kubernetes.io/", "node.cloudprovider.kubernetes.io/", "failover.skiff.io/"];
/// A larger cluster is taken to have another node without a taint, which spares its agents the list of all Nodes.
const FEW_NODES: usize = 10;

/// The leader gives this condition to the pods of a Deployment with the strategy `Recreate`, which a node may not read.
pub const EXCLUSIVE_CONDITION: &str = "failover.skiff.io/Exclusive";

/// The later variants are the more careful ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mobility {
    /// A second copy does no harm, so suspicion is enough to replace the pod.
    Replaceable,
    /// The pod is replaced only when its node is fenced.
    Exclusive,
    /// The pod could not start elsewhere, or would lose data there. Fail-over neither ends nor replaces it.
    Stays,
}

/// This is what the volumes of a pod allow.
#[derive(Clone, Debug)]
pub struct Storage {
    mobility: Mobility,
    /// The node affinities of the volumes, such as their zones.
    required_nodes: Vec<NodeSelector>,
}

impl Storage {
    pub(crate) fn is_reachable_from(&self, node: &ObjectView<Node>) -> bool {
        self.required_nodes.iter().all(|required| required.matches(&node.meta().labels, node.name()))
    }
}

/// Finds an object by its key.
pub type Lookup<'a> = &'a dyn Fn(&Key) -> Option<ObjectRef>;

/// `nodes` are all nodes.
pub fn of_pod(pod: &ObjectView<Pod>, storage: &Storage, nodes: &[ObjectView<Node>]) -> Mobility {
    let is_own = |node: &ObjectView<Node>| node.name() == pod.spec.node_name;
    let is_autonomous = nodes.iter().any(|node| is_own(node) && node.meta().label(AUTONOMOUS_LABEL) == Some("true"));
    let mut others = nodes.iter().filter(|node| !is_own(node));
    let has_other_place =
        others.any(|node| selects(pod, node) && !is_reserved(pod, node) && storage.is_reachable_from(node));
    if is_autonomous || !has_other_place || waits_for_its_node(pod) || names_its_node(pod) {
        return Mobility::Stays;
    }
    of_owner(pod, storage.mobility)
}

fn of_owner(pod: &ObjectView<Pod>, storage: Mobility) -> Mobility {
    match pod.meta().controller().map(|owner| owner.kind.as_str()) {
        None | Some("DaemonSet" | "Node") => Mobility::Stays,
        Some("StatefulSet") => storage.max(Mobility::Exclusive),
        Some("ReplicaSet") if pod.condition(EXCLUSIVE_CONDITION).is_some() => storage.max(Mobility::Exclusive),
        Some("ReplicaSet" | "ReplicationController") => storage,
        // Nothing says whether a Job or an operator can bear a second copy, or the end of a pod that is only cut off.
        Some(_) if storage == Mobility::Replaceable => Mobility::Stays,
        Some(_) => storage,
    }
}

/// Returns whether the pod may turn out to be exclusive, without a look at its volumes or the nodes.
///
/// A node with a lease starts nothing of such a pod before its stored status has a start time.
pub fn may_be_exclusive(pod: &ObjectView<Pod>) -> bool {
    let has_disk = pod.spec.volumes.iter().any(|it| it.persistent_volume_claim.is_some() || it.iscsi.is_some());
    of_owner(pod, if has_disk { Mobility::Exclusive } else { Mobility::Replaceable }) == Mobility::Exclusive
}

/// Returns whether it takes the labels and taints of the other nodes to tell if this pod is exclusive.
pub fn needs_whole_nodes(pod: &ObjectView<Pod>, storage: &Storage, node_count: usize) -> bool {
    let has_selector =
        !pod.spec.node_selector.is_empty() || pod.spec.affinity.as_ref().is_some_and(|it| it.node_affinity.is_some());
    let is_restricted = has_selector || !storage.required_nodes.is_empty();
    (is_restricted || node_count <= FEW_NODES) && of_owner(pod, storage.mobility) == Mobility::Exclusive
}

/// Returns what the pod's volumes allow, or `None` while a claim is missing or not bound.
pub fn of_storage(pod: &ObjectView<Pod>, find: Lookup<'_>) -> Option<Storage> {
    let tree = pod.object().tree();
    let inline = tree.items("spec.volumes").iter().map(|volume| of_inline_volume(&tree, volume));
    let mut mobility = inline.max().unwrap_or(Mobility::Replaceable);

    let mut required_nodes = Vec::new();
    for key in claim_keys(pod) {
        let claim = find(&key)?;
        let volume = find(&volume_key(&claim)?)?;
        mobility = mobility.max(of_claim(&claim.tree(), &volume));
        // The affinity of a replicated volume follows its owner.
        let volume = volume.view::<PersistentVolume>();
        required_nodes.extend(volume.required_nodes().filter(|_| replicated::name_of(&volume).is_none()).cloned());
    }
    Some(Storage { mobility, required_nodes })
}

/// Returns whether these two replicas have a volume in common that only one node may mount.
pub(crate) fn share_a_disk(pod: &ObjectView<Pod>, other: &ObjectView<Pod>, find: Lookup<'_>) -> bool {
    let is_for_many_nodes = |key: &Key| {
        let claim = find(key)?;
        let volume = find(&volume_key(&claim)?)?;
        Some(of_claim(&claim.tree(), &volume) == Mobility::Replaceable)
    };
    let of_other = claim_keys(other);
    // Replicas have one template, so they have the same inline volumes.
    pod.spec.volumes.iter().any(|volume| volume.iscsi.is_some())
        || claim_keys(pod).iter().any(|key| of_other.contains(key) && is_for_many_nodes(key) != Some(true))
}

/// Ephemeral claims are left out, since the next pod gets new ones.
pub fn claim_keys(pod: &ObjectView<Pod>) -> Vec<Key> {
    let claims = pod.spec.volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    claims.map(|claim| PERSISTENT_VOLUME_CLAIM.key(pod.namespace(), &claim.claim_name)).collect()
}

pub fn volume_key(claim: &ObjectRef) -> Option<Key> {
    let claim = claim.tree();
    Some(claim.text("spec.volumeName")).filter(|name| !name.is_empty()).map(|name| PERSISTENT_VOLUME.key("", name))
}

/// Returns whether the pod's successor could go to this other node now, as far as labels and taints tell.
pub fn could_move_to(pod: &Pod, node: &ObjectView<Node>) -> bool {
    node.name() != pod.spec.node_name && node.is_ready() && selects(pod, node) && tolerates(pod, &node.spec.taints)
}

pub fn tolerates(pod: &Pod, taints: &[Taint]) -> bool {
    untolerated(taints, &pod.spec.tolerations, &["NoSchedule", "NoExecute"]).is_none()
}

pub fn selects(pod: &Pod, node: &ObjectView<Node>) -> bool {
    node_matches(&pod.spec.node_selector, pod.spec.affinity.as_deref(), &node.meta().labels, node.name())
}

/// Returns whether a lasting taint keeps the pod from this node, as from a server that runs only the control plane.
fn is_reserved(pod: &Pod, node: &Node) -> bool {
    let mut lasting = node.spec.taints.clone();
    lasting.retain(|taint| !PASSING_TAINTS.iter().any(|prefix| taint.key.starts_with(prefix)));
    !tolerates(pod, &lasting)
}

/// A toleration without an end is Kubernetes' way to keep a pod on an unreachable node.
fn waits_for_its_node(pod: &Pod) -> bool {
    let taint = Taint { key: "node.kubernetes.io/unreachable".into(), effect: "NoExecute".into(), ..Taint::default() };
    let first = pod.spec.tolerations.iter().find(|toleration| toleration.tolerates(&taint));
    first.is_some_and(|toleration| toleration.toleration_seconds.is_none())
}

/// Returns whether the node's name comes from the pod's template. A scheduler's binding leaves no managed field.
pub fn names_its_node(pod: &ObjectView<Pod>) -> bool {
    std::str::from_utf8(&pod.object().bytes()).is_ok_and(|json| json.contains(r#""f:nodeName":{}"#))
}

fn of_inline_volume(pod: &Tree, volume: &Tree) -> Mobility {
    let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
    let mut mounts = containers.flat_map(|container| container.items("volumeMounts"));
    let is_written =
        mounts.any(|mount| mount.text("name") == volume.text("name") && mount.flag("readOnly") != Some(true));

    if volume.has("hostPath") && is_written {
        Mobility::Stays
    } else if volume.has("iscsi") {
        Mobility::Exclusive
    } else {
        Mobility::Replaceable
    }
}

fn of_claim(claim: &Tree, volume: &ObjectRef) -> Mobility {
    if replicated::name_of(&volume.view::<PersistentVolume>()).is_some() {
        return Mobility::Exclusive;
    }

    let volume = &volume.tree();
    let is_shared = |mode: &Tree| matches!(mode.as_str(), Some("ReadWriteMany" | "ReadOnlyMany"));
    if volume.has("spec.local") || volume.has("spec.hostPath") || is_on_one_node(volume) {
        Mobility::Stays
    } else if claim.items("spec.accessModes").iter().all(is_shared) {
        Mobility::Replaceable
    } else {
        Mobility::Exclusive
    }
}

/// Drivers of local disks, such as TopoLVM and OpenEBS, each have their own label for a node.
fn is_on_one_node(volume: &Tree) -> bool {
    let [term] = volume.items("spec.nodeAffinity.required.nodeSelectorTerms") else { return false };
    term.items("matchExpressions").iter().chain(term.items("matchFields")).any(|requirement| {
        let label = requirement.text("key").rsplit('/').next().unwrap_or_default();
        matches!(label, "hostname" | "metadata.name" | "node" | "nodeid" | "nodename")
            && requirement.text("operator") == "In"
            && requirement.items("values").len() == 1
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Mobility::{Exclusive, Replaceable, Stays};
    use super::*;
    use skiff_object::kind::{NODE, POD};
    use skiff_object::{Object, Revision};

    fn object(key: Key, value: &Value) -> ObjectRef {
        Object::new(key, Revision(1), value.to_string().into())
    }

    fn check(owner: &str, mut spec: Value, others: &[ObjectRef]) -> Option<Mobility> {
        spec["nodeName"] = "a".into();
        let owners = json!([{"apiVersion": "v1", "kind": owner, "name": "o", "uid": "o", "controller": true}]);
        let pod = object(POD.key("shop", "p"), &json!({"metadata": {"ownerReferences": owners}, "spec": spec}));
        let pod = ObjectView::new(&pod).unwrap();
        let nodes =
            [("a", ""), ("b", "node.kubernetes.io/unschedulable"), ("c", "CriticalAddonsOnly")].map(|(name, taint)| {
                let spec = json!({"taints": [{"key": taint, "effect": "NoSchedule"}]});
                object(NODE.key("", name), &json!({"metadata": {"labels": {"name": name, "site": "a"}}, "spec": spec}))
            });

        let storage = of_storage(&pod, &|key| others.iter().find(|object| object.key() == key).cloned())?;
        Some(of_pod(&pod, &storage, &nodes.map(|node| ObjectView::new(&node).unwrap())))
    }

    #[test]
    fn a_pod_that_cannot_start_elsewhere_stays() {
        let with_host_path = |read_only: bool| {
            let containers = json!([{"volumeMounts": [{"name": "v", "readOnly": read_only}]}]);
            json!({"containers": containers, "volumes": [{"name": "v", "hostPath": {"path": "/v"}}]})
        };
        for (owner, spec, expected) in [
            ("StatefulSet", json!({}), Exclusive),
            ("ReplicaSet", json!({}), Replaceable),
            ("DaemonSet", json!({}), Stays),
            ("Job", json!({}), Stays),
            ("StatefulSet", json!({"nodeSelector": {"name": "a"}}), Stays),
            ("StatefulSet", json!({"nodeSelector": {"name": "c"}}), Stays),
            (
                "StatefulSet",
                json!({"nodeSelector": {"name": "c"}, "tolerations": [{"key": "CriticalAddonsOnly"}]}),
                Exclusive,
            ),
            ("StatefulSet", json!({"tolerations": [{"operator": "Exists"}]}), Stays),
            ("StatefulSet", with_host_path(false), Stays),
            ("StatefulSet", with_host_path(true), Exclusive),
        ] {
            assert_eq!(check(owner, spec.clone(), &[]), Some(expected), "{owner} {spec}");
        }
    }

    #[test]
    fn a_claim_makes_a_deployment_exclusive_or_ties_it_to_its_node() {
        let spec = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
        let driver_with = |key: &str| {
            let terms = json!([{"matchExpressions": [{"key": key, "operator": "In", "values": ["a"]}]}]);
            json!({"csi": {}, "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}})
        };
        let mut replicated = driver_with("name");
        replicated["local"] = json!({"path": "/run/skiff-volumes/v/data"});
        for (mode, volume, expected) in [
            ("ReadWriteMany", json!({"nfs": {}}), Replaceable),
            ("ReadWriteOnce", json!({"nfs": {}}), Exclusive),
            ("ReadWriteMany", json!({"hostPath": {}}), Stays),
            ("ReadWriteMany", replicated, Exclusive),
            ("ReadWriteOnce", driver_with("site"), Exclusive),
            // No other node is in this zone.
            ("ReadWriteOnce", driver_with("name"), Stays),
            ("ReadWriteOnce", driver_with("topology.topolvm.io/node"), Stays),
        ] {
            let claim = json!({"spec": {"accessModes": [mode], "volumeName": "v"}});
            let objects = [
                object(PERSISTENT_VOLUME_CLAIM.key("shop", "c"), &claim),
                object(PERSISTENT_VOLUME.key("", "v"), &json!({"spec": volume})),
            ];
            assert_eq!(check("ReplicaSet", spec.clone(), &objects), Some(expected), "{mode} {volume}");
        }
        assert_eq!(check("ReplicaSet", spec, &[]), None);
    }
}
