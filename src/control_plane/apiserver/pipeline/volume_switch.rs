//! The one exception to the immutability of a PersistentVolume: the leader gives a held local volume another directory,
//! and the affinity of a replicated volume follows its owner.

use skiff_object::User;
use skiff_object::tree::{Tree, TreePath};

const CONTROLLER: &str = "system:serviceaccount:kube-system:local-volume-controller";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const PROVISIONER: &str = "rancher.io/local-path";
const HELD: &str = "volume.skiff.io/held-by";
const REPLICATED_MOUNTS: &str = "/run/skiff-volumes/";

/// If the update is such a switch, `old` at the place of `new`. Validation against that still finds all other changes.
pub fn moved(user: &User, resource: &str, new: &Tree, old: &Tree) -> Option<Tree> {
    if resource != "persistentvolumes" || user.name != CONTROLLER {
        return None;
    }
    let annotations = old.map("metadata.annotations")?;
    let is_provisioned = annotations.get(PROVISIONED_BY).and_then(Tree::as_str) == Some(PROVISIONER);
    let path = ["spec.local.path", "spec.hostPath.path"].into_iter().find(|path| old.has(path))?;
    let follows_owner = old.text(path).starts_with(REPLICATED_MOUNTS) && old.text(path) == new.text(path);
    if !is_provisioned || !(annotations.contains_key(HELD) || follows_owner) || !old.has("spec.nodeAffinity") {
        return None;
    }

    // The path stays the same if the volume's disk has gone to another machine.
    let mut moved = old.clone();
    for field in [path, "spec.nodeAffinity"] {
        moved.set(field, new.at(field)?.clone());
    }
    Some(moved)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn volume(path: &str, node: &str) -> Tree {
        json!({
            "metadata": {"annotations": {PROVISIONED_BY: PROVISIONER, HELD: "move"}},
            "spec": {"local": {"path": path}, "nodeAffinity": {"required": node}},
        })
    }

    #[test]
    fn only_the_controller_switches_and_only_the_place_of_a_held_local_volume() {
        let controller = User::named(CONTROLLER, &[]);
        let old = volume("/a", "n1");
        let mut new = volume("/b", "n2");
        new.set("spec.local.fsType", "xfs");
        let switch = |user: &User, old: &Tree| moved(user, "persistentvolumes", &new, old);

        assert_eq!(switch(&controller, &old), Some(volume("/b", "n2")));
        assert_eq!(switch(&User::named("admin", &["system:masters"]), &old), None);
        assert_eq!(switch(&controller, &volume("/b", "n1")), Some(volume("/b", "n2")));
        for annotations in [json!({HELD: "move"}), json!({PROVISIONED_BY: PROVISIONER})] {
            let mut old = old.clone();
            old.set("metadata.annotations", annotations);
            assert_eq!(switch(&controller, &old), None);
        }
    }

    #[test]
    fn a_replicated_volume_changes_its_node_without_a_hold_but_not_its_path() {
        let controller = User::named(CONTROLLER, &[]);
        let mut old = volume("/run/skiff-volumes/a/data", "n1");
        old.set("metadata.annotations", json!({PROVISIONED_BY: PROVISIONER}));
        let is_switch = |path| moved(&controller, "persistentvolumes", &volume(path, "n2"), &old).is_some();
        assert!(is_switch("/run/skiff-volumes/a/data"));
        assert!(!is_switch("/run/skiff-volumes/b/data"));
    }
}
