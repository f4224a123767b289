//! PersistentVolume: a storage volume of the cluster.

use crate::check::at;
use crate::defaults::set_if_empty;
use crate::{Column, ResourceDef, Rules, Subresource, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};

use super::persistent_volume_checks as checks;

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["pv"],
    subresources: &[Subresource::Status],
    columns: &[
        Column::NAME,
        Column::path_or("Capacity", "spec.capacity.storage", "0"),
        Column::with("Access Modes", |o| access_modes(o, "spec.accessModes").into()),
        Column::path("Reclaim Policy", "spec.persistentVolumeReclaimPolicy"),
        Column::with("Status", phase),
        Column::with("Claim", claim),
        Column::with("StorageClass", |o| class(o).into()),
        Column::path_or("VolumeAttributesClass", "spec.volumeAttributesClassName", "<unset>"),
        Column::path("Reason", "status.reason"),
        Column::AGE,
        Column::path_or("VolumeMode", "spec.volumeMode", "<unset>").wide(),
    ],
    rules: &PersistentVolume,
    ..ResourceDef::cluster(
        "",
        "PersistentVolume",
        "persistentvolumes",
        "persistentvolume",
        &[Version::on("v1", "io.k8s.api.core.v1.PersistentVolume")],
    )
};

/// Access modes in upstream's short forms.
pub fn access_modes(object: &Tree, path: &str) -> String {
    const SHORT: &[(&str, &str)] =
        &[("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
    let has = |mode: &str| object.items(path).iter().any(|item| item.as_str() == Some(mode));
    SHORT.iter().filter(|(mode, _)| has(mode)).map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

/// The phase, or `Terminating`.
pub fn phase(object: &Tree) -> Tree {
    if object.has("metadata.deletionTimestamp") { "Terminating" } else { object.text("status.phase") }.into()
}

/// The storage class; the deprecated annotation takes precedence over the field.
pub fn class(object: &Tree) -> String {
    let annotation =
        object.at("metadata.annotations").and_then(|map| map.get("volume.beta.kubernetes.io/storage-class"));
    annotation.and_then(Tree::as_str).unwrap_or_else(|| object.text("spec.storageClassName")).to_owned()
}

fn claim(object: &Tree) -> Tree {
    match object.at("spec.claimRef") {
        Some(claim) => format!("{}/{}", claim.text("namespace"), claim.text("name")).into(),
        None => "".into(),
    }
}

pub struct PersistentVolume;

impl Rules for PersistentVolume {
    fn default(&self, new: &mut Tree) {
        set_if_empty(new, "status.phase", "Pending");
        set_if_empty(new, "spec.persistentVolumeReclaimPolicy", "Retain");
        new.set_default("spec.volumeMode", "Filesystem");
        if new.has("spec.hostPath") {
            new.set_default("spec.hostPath.type", "");
        }
        if new.has("spec.azureDisk") {
            new.set_default("spec.azureDisk.readOnly", false);
        }
        if new.has("spec.iscsi") {
            set_if_empty(new, "spec.iscsi.iscsiInterface", "default");
        }
    }

    fn prepare_create(&self, new: &mut Tree) {
        let now = at(new, "metadata.creationTimestamp").clone();
        new.set("status", json!({"phase": "Pending", "lastPhaseTransitionTime": now}));
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        checks::check(new, errors);
        if let Some(old) = old {
            checks::check_update(new, old, errors);
        }
    }

    fn warnings(&self, new: &Tree, _old: Option<&Tree>) -> Vec<String> {
        checks::warnings(new)
    }
}
