//! Protects what depends on unreadable objects. Nobody has deleted those, but the controllers would conclude that.

use std::collections::HashSet;

use skiff_object::{Tree, TreePath};

use super::{Findings, Objects, convert};

const RETAINED: &str = "the reclaim policy is now Retain, because the claim may be among the unreadable objects";
const ORPHANED: &str = "removed the reference to an owner that may be among the unreadable objects";

/// Keeps the volumes of missing claims, and the dependents of missing owners.
pub fn keep_dependents(objects: &mut Objects) -> Findings {
    let uids: HashSet<String> = objects.values().map(|object| object.meta().uid().to_owned()).collect();
    let mut changed = Findings::new();

    for (key, object) in objects {
        let mut tree = object.tree();
        let is_volume = object.key().resource() == "persistentvolumes";
        let retained = (is_volume && retain_volume(&mut tree, &uids)).then_some(RETAINED);
        let orphaned = drop_missing_owners(&mut tree, &uids).then_some(ORPHANED);

        for reason in retained.into_iter().chain(orphaned) {
            changed.entry(reason.to_owned()).or_default().insert(key.clone());
            *object = convert::encode(object.key().clone(), object.revision(), &tree);
        }
    }
    changed
}

fn retain_volume(volume: &mut Tree, uids: &HashSet<String>) -> bool {
    const POLICY: &str = "spec.persistentVolumeReclaimPolicy";
    let claim = volume.text("spec.claimRef.uid");
    let is_endangered = !claim.is_empty() && !uids.contains(claim) && volume.text(POLICY) != "Retain";
    if is_endangered {
        volume.set(POLICY, "Retain");
    }
    is_endangered
}

fn drop_missing_owners(object: &mut Tree, uids: &HashSet<String>) -> bool {
    let Some(owners) = object.at_mut("metadata.ownerReferences").and_then(Tree::as_array_mut) else { return false };
    let count = owners.len();
    owners.retain(|owner| uids.contains(owner.text("uid")));

    let is_changed = owners.len() < count;
    if owners.is_empty() {
        object.unset("metadata.ownerReferences");
    }
    is_changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::key::{Key, Revision};
    use skiff_object::tree::json;

    #[test]
    fn only_what_lost_its_owner_or_claim_is_changed() {
        let owned_by = |uid: &str, owner: &str| json!({"metadata": {"uid": uid, "ownerReferences": [{"uid": owner}]}});
        let bound_to =
            |claim: &str| json!({"spec": {"claimRef": {"uid": claim}, "persistentVolumeReclaimPolicy": "Delete"}});
        let all = [
            ("persistentvolumeclaims", "orphan", owned_by("1", "lost")),
            ("pods", "owned", owned_by("2", "1")),
            ("persistentvolumes", "bound", bound_to("1")),
            ("persistentvolumes", "unclaimed", bound_to("lost")),
        ];
        let encoded = all.map(|(resource, name, tree)| {
            (name.to_owned(), convert::encode(Key::of(resource, "", name), Revision(1), &tree))
        });
        let mut objects = Objects::from(encoded);

        let changed = keep_dependents(&mut objects);
        assert_eq!(Vec::from_iter(&changed[ORPHANED]), ["orphan"]);
        assert_eq!(Vec::from_iter(&changed[RETAINED]), ["unclaimed"]);
        assert!(!objects["orphan"].tree().has("metadata.ownerReferences"));
        assert_eq!(objects["unclaimed"].tree().text("spec.persistentVolumeReclaimPolicy"), "Retain");
    }
}
