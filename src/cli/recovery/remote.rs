//! Keeps the storage drivers of a drill away from the original's volumes. Pure.
//!
//! The pods of a driver run in the drill too, with its credentials. They would detach, resize and delete real volumes
//! as the drill's objects change. So those objects name a driver that does not exist.

use anyhow::{Context, Result};

use skiff_client::volumes::PROVISIONED_BY;
use skiff_client::volumes::local::{PROVISIONER, SNAPSHOT_CLASS, SNAPSHOT_CONTENT};
use skiff_object::kind::{PERSISTENT_VOLUME, STORAGE_CLASS, VOLUME_ATTACHMENT};
use skiff_object::{Kind, ObjectRef, Tree, TreePath};
use skiff_store::{KeyRange, Payload, State};

use super::restore::Purpose;

const PREFIX: &str = "skiff-drill.";
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The fields by which a driver knows its objects.
static FIELDS: [(&Kind, &[&[&str]]); 5] = [
    (&PERSISTENT_VOLUME, &[&["spec", "csi", "driver"], &["metadata", "annotations", PROVISIONED_BY]]),
    (&VOLUME_ATTACHMENT, &[&["spec", "attacher"]]),
    (&STORAGE_CLASS, &[&["provisioner"]]),
    (&SNAPSHOT_CONTENT, &[&["spec", "driver"]]),
    (&SNAPSHOT_CLASS, &[&["driver"]]),
];

/// The objects of `state` that have to change for `purpose`, each with its new content.
pub fn renamed(state: &State, purpose: Purpose) -> Result<Vec<(ObjectRef, Payload)>> {
    let mut changed = Vec::new();
    for (kind, fields) in FIELDS {
        for object in state.range(&KeyRange::resource(&kind.resource())) {
            let Some(tree) = rename(object.tree(), fields, purpose) else { continue };
            let payload = Payload::find(tree.to_string());
            changed.push((object.clone(), payload.with_context(|| format!("{} is invalid", object.key()))?));
        }
    }
    Ok(changed)
}

fn rename(mut tree: Tree, fields: &[&[&str]], purpose: Purpose) -> Option<Tree> {
    let mut has_changed = false;
    for path in fields {
        let Some(driver) = path.iter().fold(&tree, |tree, key| &tree[*key]).as_str() else { continue };
        let renamed = match (purpose, driver.strip_prefix(PREFIX)) {
            (Purpose::Drill, None) if ![PROVISIONER, NO_PROVISIONER].contains(&driver) => format!("{PREFIX}{driver}"),
            (Purpose::Recovery, Some(real)) => real.to_owned(),
            _ => continue,
        };
        *path.iter().fold(&mut tree, |tree, key| &mut tree[*key]) = renamed.as_str().into();
        has_changed = true;
    }
    tree.set("metadata.resourceVersion", "");
    has_changed.then_some(tree)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    fn volume(driver: &str) -> Tree {
        let metadata = json!({"annotations": {PROVISIONED_BY: driver}, "resourceVersion": ""});
        json!({"metadata": metadata, "spec": {"csi": {"driver": driver}}})
    }

    #[test]
    fn no_driver_knows_the_volumes_of_a_drill_until_it_becomes_the_real_cluster() {
        let check = |driver, purpose| rename(volume(driver), FIELDS[0].1, purpose);
        assert_eq!(check("nas.example", Purpose::Drill), Some(volume("skiff-drill.nas.example")));
        assert_eq!(check("skiff-drill.nas.example", Purpose::Recovery), Some(volume("nas.example")));

        assert_eq!(check("skiff-drill.nas.example", Purpose::Drill), None);
        assert_eq!(check("nas.example", Purpose::Recovery), None);
        assert_eq!(check(PROVISIONER, Purpose::Drill), None);
    }
}
