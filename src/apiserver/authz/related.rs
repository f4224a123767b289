//! Finds the objects related to a node through the pods bound to it.

use skiff_object::pod_references::{CONFIG_MAPS, SECRETS, claims, is_mirror, resource_claims, volume_needs_secret};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::view::Pod;
use skiff_object::{GroupResource, Key, ObjectRef};
use skiff_store::{KeyRange, State};

/// Whether a pod on `node` references the object, or the object belongs to the node itself.
pub fn is_related(state: &State, node: &str, resource: &str, namespace: &str, name: &str) -> bool {
    let stored = || state.get(&Key::of(resource, namespace, name));
    let any_pod = |refers: &dyn Fn(&Tree) -> bool| any_pod(state, node, namespace, refers);

    match resource {
        // The kubelet must be able to see that a pod is gone.
        "pods" => stored().is_none_or(|pod| is_on(pod, node)),
        "secrets" => {
            let range = KeyRange::resource(&GroupResource::new("", "persistentvolumes"));
            let mut volumes = state.range(&range).map(|volume| volume.tree());
            any_pod(&|pod| SECRETS.names_in(pod).contains(&name))
                || volumes.any(|volume| volume_needs_secret(&volume, namespace, name) && is_used(state, node, &volume))
        }
        "configmaps" => any_pod(&|pod| CONFIG_MAPS.names_in(pod).contains(&name)),
        "serviceaccounts" => any_pod(&|pod| pod.text("spec.serviceAccountName") == name),
        "persistentvolumeclaims" => any_pod(&|pod| uses_claim(pod, name)),
        "persistentvolumes" => stored().is_some_and(|volume| is_used(state, node, &volume.tree())),
        "volumeattachments.storage.k8s.io" | "resourceslices.resource.k8s.io" => {
            stored().is_some_and(|object| object.tree().text("spec.nodeName") == node)
        }
        "resourceclaims.resource.k8s.io" => any_pod(&|pod| resource_claims(pod).any(|claim| claim == name)),
        _ => false,
    }
}

/// Whether `refers` holds for one of the node's pods in `namespace`. Mirror pods do not count: the node itself creates
/// them.
fn any_pod(state: &State, node: &str, namespace: &str, refers: &dyn Fn(&Tree) -> bool) -> bool {
    let range = KeyRange::namespace(&GroupResource::new("", "pods"), namespace);
    let mut pods = state.range(&range).filter(|pod| is_on(pod, node)).map(|pod| pod.tree());
    pods.any(|pod| !is_mirror(&pod) && refers(&pod))
}

fn is_on(pod: &ObjectRef, node: &str) -> bool {
    pod.view::<Pod>().spec.node_name == node
}

fn uses_claim(pod: &Tree, claim: &str) -> bool {
    claims(pod).any(|name| name == claim)
}

/// Whether a pod on the node uses the claim that a PersistentVolume is bound to.
fn is_used(state: &State, node: &str, volume: &Tree) -> bool {
    let claim = volume.text("spec.claimRef.name");
    !claim.is_empty() && any_pod(state, node, volume.text("spec.claimRef.namespace"), &|pod| uses_claim(pod, claim))
}
