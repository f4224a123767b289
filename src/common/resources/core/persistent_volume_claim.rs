//! PersistentVolumeClaim: a request for storage.

use super::persistent_volume::{access_modes, class, phase};
use crate::cells::text_or;
use crate::check::{Field, at};
use crate::claims;
use crate::defaults::set_if_empty;
use crate::internal_types;
use crate::podspec::update::put_back;
use crate::quantities::{amount, is_native};
use crate::{Column, ResourceDef, Rules, Subresource, Version};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath, json};

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["pvc"],
    subresources: &[Subresource::Status],
    columns: &[
        Column::NAME,
        Column::with("Status", phase),
        Column::path("Volume", "spec.volumeName"),
        Column::with("Capacity", capacity),
        Column::with("Access Modes", modes),
        Column::with("StorageClass", |o| class(o).into()),
        Column::path_or("VolumeAttributesClass", "spec.volumeAttributesClassName", "<unset>"),
        Column::AGE,
        Column::path_or("VolumeMode", "spec.volumeMode", "<unset>").wide(),
    ],
    rules: &PersistentVolumeClaim,
    ..ResourceDef::namespaced(
        "",
        "PersistentVolumeClaim",
        "persistentvolumeclaims",
        "persistentvolumeclaim",
        &[Version::on("v1", "io.k8s.api.core.v1.PersistentVolumeClaim")],
    )
};

fn is_bound(claim: &Tree) -> bool {
    !claim.text("spec.volumeName").is_empty()
}

fn capacity(claim: &Tree) -> Tree {
    if is_bound(claim) { text_or(claim, "status.capacity.storage", "0").into() } else { "".into() }
}

fn modes(claim: &Tree) -> Tree {
    if is_bound(claim) { access_modes(claim, "status.accessModes").into() } else { "".into() }
}

pub struct PersistentVolumeClaim;

impl Rules for PersistentVolumeClaim {
    fn default(&self, new: &mut Tree) {
        set_if_empty(new, "status.phase", "Pending");
        new.set_default("spec.volumeMode", "Filesystem");
    }

    fn prepare_create(&self, new: &mut Tree) {
        new.set("status", json!({"phase": "Pending"}));
        prepare_sources(&mut new["spec"], &Tree::Null);
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        prepare_sources(&mut new["spec"], at(old, "spec"));
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        claims::check_spec(&Field::root(new).child("spec"), errors);
        if let Some(old) = old {
            check_update(new, old, errors);
        }
    }

    fn warnings(&self, new: &Tree, _old: Option<&Tree>) -> Vec<String> {
        let (root, mut warnings) = (Field::root(new), Vec::new());
        let class = root.child("metadata.annotations").key(CLASS);
        if class.exists() {
            warnings.push(format!("{}: deprecated since v1.8; use \"storageClassName\" attribute instead", class.path));
        }
        claims::warn_of_spec(&root.child("spec"), &mut warnings);
        warnings
    }

    fn validate_status(&self, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
        let status = Field::root(new).child("status");
        status.child("capacity").entries().for_each(|(_, size)| check_size(&size, errors));

        // Stored entries are accepted, or they would block every other change of the status.
        let states = status.child("allocatedResourceStatuses");
        let stored_states = at(old, "status.allocatedResourceStatuses");
        for (name, state) in states.entries() {
            if stored_states.get(name) == Some(state.value) {
                continue;
            }
            check_resource_name(name, &states, errors);
            if !RESIZE_STATES.contains(&state.str()) {
                errors.not_supported(&*states.path, name, RESIZE_STATES);
            }
        }

        let allocated = status.child("allocatedResources");
        for (name, size) in allocated.entries() {
            if at(old, "status.allocatedResources").get(name).is_none() {
                check_resource_name(name, &allocated, errors);
            }
            check_size(&size, errors);
        }
    }
}

const RESIZE_STATES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

fn check_size(size: &Field, errors: &mut FieldErrors) {
    if amount(size.value).is_negative() {
        errors.invalid(&*size.path, amount(size.value).value(), "must be a valid resource quantity");
    }
}

/// Validates a key of `map`: `storage`, or a name in another domain than that of Kubernetes.
fn check_resource_name(name: &str, map: &Field, errors: &mut FieldErrors) {
    let messages = names::is_qualified_name(name);
    if messages.is_empty() && is_native(name) && name != "storage" {
        errors.not_supported(&*map.path, name, &["storage"]);
    }
    for message in messages {
        errors.invalid(&*map.path, name, message);
    }
}

/// Annotation with the storage class, which the field replaced.
const CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// Drops an unsupported data source instead of rejecting the claim, unless the old claim has one.
fn prepare_sources(spec: &mut Tree, old: &Tree) {
    if !spec.text("dataSourceRef.namespace").is_empty() && !old.has("dataSourceRef") {
        spec.unset("dataSourceRef");
    }
    let source = at(spec, "dataSource");
    let is_known = match source.text("apiGroup") {
        "" => source.text("kind") == "PersistentVolumeClaim",
        group => group == "snapshot.storage.k8s.io" && source.text("kind") == "VolumeSnapshot",
    };
    if !is_known && !spec.has("dataSourceRef") && !old.has("dataSource") && !old.has("dataSourceRef") {
        spec.unset("dataSource");
    }
    name_source_twice(spec);
}

/// Keeps `dataSource` and `dataSourceRef` in sync.
fn name_source_twice(spec: &mut Tree) {
    for (from, to) in [("dataSource", "dataSourceRef"), ("dataSourceRef", "dataSource")] {
        let mut source = at(spec, from).clone();
        if source.is_object() && source.text("namespace").is_empty() {
            source.unset("namespace");
            spec.set_default(to, source);
        }
    }
}

/// Validates an updated spec: only the size of a bound claim and its volume attributes class are mutable.
fn check_update(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    const SIZE: &str = "spec.resources.requests.storage";
    const WHY: &str =
        "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
    let (mut rest, mut before) = (at(new, "spec").clone(), at(old, "spec").clone());
    name_source_twice(&mut before);
    if before.text("volumeName").is_empty() {
        put_back(&mut before, at(new, "spec"), "volumeName"); // set by the volume controller
    }
    let annotation =
        |claim: &Tree| at(claim, "metadata.annotations").get(CLASS).and_then(Tree::as_str).map(str::to_owned);
    let (now, then, class) = (annotation(new), annotation(old), rest.get("storageClassName").and_then(Tree::as_str));
    let is_first = !before.has("storageClassName") && class.is_some();
    if is_first && then.as_deref() == class && (now.is_none() || now == then) {
        rest.unset("storageClassName"); // the field may replace the annotation
    } else {
        if now.clone().unwrap_or_default() != then.clone().unwrap_or_default() {
            errors.invalid(format!("metadata.annotations.{CLASS}"), now.unwrap_or_default(), "field is immutable");
        }
        if is_first && then.is_none_or(|then| Some(&*then) == class) {
            rest.unset("storageClassName");
        }
    }
    if new.text("status.phase") == "Bound" {
        put_back(&mut rest, &before, "volumeAttributesClassName");
        let size = at(old, SIZE).clone();
        if !size.is_null() && rest.has("resources.requests") {
            rest.set("resources.requests.storage", size);
        }
    }
    if rest != before {
        let changed = internal_types::difference("PersistentVolumeClaimSpec", &before, &rest);
        errors.forbidden("spec", format!("{WHY}\n{changed}"));
    }
    let (size, before) = (amount(at(new, SIZE)), amount(at(old, SIZE)));
    if size < before && size <= amount(at(old, "status.capacity.storage")) {
        errors.forbidden(SIZE, "field can not be less than status.capacity");
    }
    Field::new(at(new, "spec.volumeMode"), "volumeMode").immutable(errors, at(old, "spec.volumeMode"));
    let class = Field::root(new).child("spec.volumeAttributesClassName");
    if old.has("status.currentVolumeAttributesClassName") && class.value != at(old, "spec.volumeAttributesClassName") {
        let to = if class.exists() { "empty string" } else { "nil" };
        if class.is_empty() {
            let detail = format!("update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil");
            class.forbidden(errors, detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_valid(new: &Tree, old: &Tree) -> bool {
        let mut errors = FieldErrors::default();
        PersistentVolumeClaim.validate_status(new, old, &mut errors);
        errors.is_empty()
    }

    #[test]
    fn an_unknown_entry_in_the_status_is_accepted_only_if_it_is_stored() {
        for status in [
            json!({"allocatedResourceStatuses": {"storage": "ControllerResizeFailed"}}),
            json!({"allocatedResources": {"cpu": "1"}}),
        ] {
            let claim = json!({"status": status});
            assert!(!is_valid(&claim, &json!({})), "{claim}");
            assert!(is_valid(&claim, &claim), "{claim}");
        }
    }
}
