//! The fields that a node reads of the objects that all nodes watch.

use crate::tree::{Tree, TreePath, json};
use crate::{Object, ObjectRef};

/// With these, nodes tell each other how their pods are reached.
const PEER_ANNOTATIONS: &str = "flannel.alpha.coreos.com/";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub fn reduce(object: &Object) -> ObjectRef {
    let tree = object.tree();
    let reduced = match object.key().resource() {
        "nodes" => node(&tree),
        "pods" => pod(&tree),
        "endpointslices.discovery.k8s.io" => endpoint_slice(&tree),
        _ => without_history(tree),
    };
    Object::new(object.key().clone(), object.revision(), Vec::into_boxed_slice(reduced.to_string().into()).into())
}

fn only(tree: &Tree, paths: &[&str]) -> Tree {
    let mut kept = json!({});
    for path in ["metadata.name", "metadata.namespace", "metadata.resourceVersion"].iter().chain(paths) {
        if let Some(value) = tree.at(path) {
            kept.set(path, value.clone());
        }
    }
    kept
}

/// For the pod network, DNS, and copying images.
fn node(node: &Tree) -> Tree {
    let status = ["status.addresses", "status.daemonEndpoints", "status.nodeInfo.architecture"];
    let mut kept = only(node, &[&["metadata.annotations", "spec.podCIDR", "spec.podCIDRs"], &status[..]].concat());
    if let Some(annotations) = kept.at_mut("metadata.annotations").and_then(Tree::as_object_mut) {
        annotations.retain(|name, _| name.starts_with(PEER_ANNOTATIONS));
    }
    if let Some(ready) = node.items("status.conditions").iter().find(|one| one.text("type") == "Ready") {
        kept.set("status.conditions", json!([{"type": "Ready", "status": ready.text("status")}]));
    }
    kept
}

/// For the peers of NetworkPolicies.
fn pod(pod: &Tree) -> Tree {
    let mut kept = only(pod, &["metadata.uid", "metadata.labels", "spec.hostNetwork", "status.podIPs"]);
    if let phase @ ("Succeeded" | "Failed") = pod.text("status.phase") {
        kept.set("status.phase", phase);
    }

    let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
    let named: Vec<Tree> = containers.flat_map(|one| one.items("ports")).filter(|it| it.has("name")).cloned().collect();
    if !named.is_empty() {
        kept.set("spec.containers", json!([{"ports": named}]));
    }
    kept
}

fn endpoint_slice(slice: &Tree) -> Tree {
    let mut kept = only(slice, &["metadata.uid", "metadata.labels", "addressType", "ports", "endpoints"]);
    for endpoint in kept.at_mut("endpoints").and_then(Tree::as_array_mut).into_iter().flatten() {
        if let Some(target) = endpoint.at_mut("targetRef").and_then(Tree::as_object_mut) {
            target.retain(|field, _| &**field == "name");
        }
    }
    kept
}

fn without_history(mut tree: Tree) -> Tree {
    tree.unset("metadata.managedFields");
    if let Some(annotations) = tree.at_mut("metadata.annotations").and_then(Tree::as_object_mut) {
        annotations.remove(LAST_APPLIED);
    }
    tree
}
