//! Finds the objects related to a node through the pods bound to it.

use skiff_object::pod_references::{CONFIG_MAPS, SECRETS, claims, is_mirror, resource_claims, volume_needs_secret};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{GroupResource, Key, ObjectRef};
use skiff_store::{KeyRange, State};

/// Whether a pod on `node` references the object, or the object belongs to the node itself.
pub fn is_related(state: &State, node: &str, resource: &str, namespace: &str, name: &str) -> bool {
    let stored = || state.get(&Key::of(resource, namespace, name));
    let any_pod = |refers: &dyn Fn(&Tree) -> bool| any_pod(state, node, namespace, refers);

    match resource {
        // The kubelet must be able to see that a pod is gone.
        "pods" => stored().is_none_or(|pod| pod.node_name() == Some(node)),
        "secrets" => {
            any_pod(&|pod| SECRETS.names_in(pod).contains(&name))
                || any_volume(state, node, &|volume| volume_needs_secret(volume, namespace, name))
        }
        // A node has to notice that a restore has voided the records of its replicated volumes.
        "configmaps" if (namespace, name) == ("kube-system", "skiff-incarnations") => true,
        "configmaps" => any_pod(&|pod| CONFIG_MAPS.names_in(pod).contains(&name)),
        "serviceaccounts" => any_pod(&|pod| pod.text("spec.serviceAccountName") == name),
        "persistentvolumeclaims" => any_pod(&|pod| uses_claim(pod, name)),
        "persistentvolumes" => stored().is_some_and(|volume| is_used(state, node, &volume.tree())),
        "volumeattachments.storage.k8s.io" | "resourceslices.resource.k8s.io" => {
            stored().is_some_and(|object| object.tree().text("spec.nodeName") == node)
        }
        "resourceclaims.resource.k8s.io" => any_pod(&|pod| resource_claims(pod).any(|claim| claim == name)),
        // The object has the key of the link.
        "replicatedvolumes.volume.skiff.io" => {
            stored().is_some_and(|volume| volume.tree().items("status.copies").iter().any(|it| it.text("node") == node))
        }
        _ => false,
    }
}

/// Whether `refers` holds for one of the node's pods in `namespace`. Mirror pods do not count: the node itself creates
/// them.
fn any_pod(state: &State, node: &str, namespace: &str, refers: &dyn Fn(&Tree) -> bool) -> bool {
    let mut pods = state.pods_on(node).filter(|pod| pod.key().namespace() == namespace).map(|pod| pod.tree());
    pods.any(|pod| !is_mirror(&pod) && refers(&pod))
}

/// Whether `wanted` holds for a PersistentVolume whose claim a pod on the node uses.
fn any_volume(state: &State, node: &str, wanted: &dyn Fn(&Tree) -> bool) -> bool {
    // The volume's `claimRef` decides: whoever writes a claim can name any volume in it.
    let is_match = |volume: &ObjectRef| {
        let volume = volume.tree();
        wanted(&volume) && is_used(state, node, &volume)
    };

    let mut has_unbound_claim = false;
    for pod in state.pods_on(node) {
        for claim in claims(&pod.tree()) {
            let claim = state.get(&Key::of("persistentvolumeclaims", pod.key().namespace(), &claim));
            let volume = claim
                .and_then(|claim| state.get(&Key::of("persistentvolumes", "", claim.tree().text("spec.volumeName"))));
            if volume.is_some_and(is_match) {
                return true;
            }
            has_unbound_claim |= volume.is_none();
        }
    }

    // A volume names its claim before the claim names the volume. Pods seldom have a node that early.
    let all = KeyRange::resource(&GroupResource::new("", "persistentvolumes"));
    has_unbound_claim && state.range(&all).any(is_match)
}

fn uses_claim(pod: &Tree, claim: &str) -> bool {
    claims(pod).any(|name| name == claim)
}

/// Whether a pod on the node uses the claim that a PersistentVolume is bound to.
fn is_used(state: &State, node: &str, volume: &Tree) -> bool {
    let claim = volume.text("spec.claimRef.name");
    !claim.is_empty() && any_pod(state, node, volume.text("spec.claimRef.namespace"), &|pod| uses_claim(pod, claim))
}
