//! Server-managed `metadata` fields of all kinds.
//!
//! Pure: uids, suffixes and the time come from the caller.

use std::collections::HashSet;

use skiff_object::patch::apply::Set;
use skiff_object::time::Timestamp;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Reason, Status};

/// Generated names are cut so that base and suffix fit into a DNS label.
const GENERATED_BASE_LEN_MAX: usize = 58;
pub(crate) const SUFFIX_LEN: usize = 5;

/// Clears the fields that a client may not set on a new object.
pub(crate) fn wipe_system_fields(tree: &mut Tree) {
    if let Some(meta) = tree.get_mut("metadata").and_then(Tree::as_object_mut) {
        for field in ["creationTimestamp", "uid", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
            meta.remove(field);
        }
    }
}

/// Sets the request's namespace on the object. Fails if it specifies another.
pub(crate) fn match_namespace(tree: &mut Tree, expected: &str) -> Result<(), Status> {
    let stated = tree.text("metadata.namespace");
    if expected.is_empty() {
        tree.unset("metadata.namespace");
    } else if stated.is_empty() {
        tree.set("metadata.namespace", expected);
    } else if stated != expected {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

/// Checks that the object is the one the URL names. An object without a name takes it from the URL
/// where `fill` allows that.
pub(crate) fn match_name(tree: &mut Tree, expected: &str, fill: bool) -> Result<(), Status> {
    match tree.text("metadata.name") {
        "" if fill => {
            tree.set("metadata.name", expected);
            Ok(())
        }
        "" => Err(Status::bad_request(format!(
            "the name of the object ({expected} based on URL) was undeterminable: name must be provided"
        ))),
        name if name == expected => Ok(()),
        name => Err(Status::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({expected})"
        ))),
    }
}

/// Why a Binding or a Scale that names a UID is not meant for `object`.
pub(crate) fn failed_uid_precondition(request: &Tree, object: &Tree) -> Option<String> {
    let [wanted, actual] = [request, object].map(|tree| tree.text("metadata.uid"));
    (!wanted.is_empty() && wanted != actual)
        .then(|| format!("Precondition failed: UID in precondition: {wanted}, UID in object meta: {actual}"))
}

/// Sets the UID and the creation timestamp.
pub(crate) fn fill_system_fields(tree: &mut Tree, uid: String, now: Timestamp) {
    tree.set("metadata.uid", uid);
    tree.set("metadata.creationTimestamp", now);
}

pub(crate) fn has_labels(tree: &Tree) -> bool {
    tree.map("metadata.labels").is_some_and(|labels| !labels.is_empty())
}

const LABELS_OF_PODS: &str = "spec.template.metadata.labels";

/// Whether a workload's labels equal those of its pod template.
pub(crate) fn has_labels_of_pods(tree: &Tree) -> bool {
    tree.at("metadata.labels") == tree.at(LABELS_OF_PODS)
}

/// Copies the pod template's labels, which may have been extended, to the workload.
pub(crate) fn share_labels(tree: &mut Tree) {
    if let Some(labels) = tree.at(LABELS_OF_PODS).cloned() {
        tree.set("metadata.labels", labels);
    }
}

/// Whether the name must be generated from `generateName`.
pub(crate) fn wants_generated_name(tree: &Tree) -> bool {
    tree.text("metadata.name").is_empty() && !tree.text("metadata.generateName").is_empty()
}

pub(crate) fn generate_name(tree: &mut Tree, suffix: &str) {
    let base = tree.text("metadata.generateName");
    let end = base.floor_char_boundary(GENERATED_BASE_LEN_MAX);
    let name = format!("{}{suffix}", &base[..end]);
    tree.set("metadata.name", name);
}

/// Rejects a `resourceVersion` on create. An unparsable one is ignored.
pub(crate) fn refuse_version(tree: &Tree) -> Result<(), Status> {
    match parse_version(tree.text("metadata.resourceVersion")) {
        Ok(None) | Err(_) => Ok(()),
        Ok(Some(_)) => Err(Status::new(Reason::Unknown, "resourceVersion should not be set on objects to be created")),
    }
}

/// Parses an update's `resourceVersion`. Returns `None` if it is absent, empty or 0.
pub(crate) fn parse_version(text: &str) -> Result<Option<u64>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    match text.parse::<u64>() {
        Ok(0) => Ok(None),
        Ok(version) => Ok(Some(version)),
        Err(_) => Err(Status::new(Reason::Unknown, parse_uint_error(text))),
    }
}

/// The error message of Go's `strconv.ParseUint`.
pub(crate) fn parse_uint_error(text: &str) -> String {
    let why = if text.bytes().all(|b| b.is_ascii_digit()) && !text.is_empty() {
        "value out of range"
    } else {
        "invalid syntax"
    };
    format!("strconv.ParseUint: parsing {text:?}: {why}")
}

/// Restores the fields that updates cannot change.
pub(crate) fn keep_system_fields(new: &mut Tree, old: &Tree) {
    if new.text("metadata.uid").is_empty() {
        copy(new, old, "uid");
    }
    copy(new, old, "creationTimestamp");
    if old.has("metadata.deletionTimestamp") {
        copy(new, old, "deletionTimestamp");
    }
    if !new.has("metadata.deletionGracePeriodSeconds") {
        copy(new, old, "deletionGracePeriodSeconds");
    }
}

/// Copies `metadata.FIELD` from `old` to `new`.
pub fn copy(new: &mut Tree, old: &Tree, field: &str) {
    copy_path(new, old, &format!("metadata.{field}"));
}

/// Copies the value at `path` from `old` to `new`, or removes it if `old` has none.
pub(crate) fn copy_path(new: &mut Tree, old: &Tree, path: &str) {
    match old.at(path) {
        Some(value) => drop(new.set(path, value.clone())),
        None => drop(new.unset(path)),
    }
}

/// Undoes a webhook's change of the managed fields if it made them unreadable, as one with outdated API types does.
pub(crate) fn repair_managed_fields(mutated: &mut Tree, before: &Tree, warnings: &mut Vec<String>) {
    const PATH: &str = "metadata.managedFields";
    let is_readable = |entry: &Tree| {
        matches!(entry.text("operation"), "Apply" | "Update")
            && !entry.text("apiVersion").is_empty()
            && entry.text("fieldsType") == "FieldsV1"
            && entry.get("fieldsV1").is_none_or(|fields| Set::from_fields(fields).is_some())
    };
    if mutated.at(PATH) != before.at(PATH) && !mutated.items(PATH).iter().all(is_readable) {
        copy_path(mutated, before, PATH);
        warnings.push(format!(".{PATH} was in an invalid state after admission: a webhook's change of it was undone"));
    }
}

/// Removes duplicate owner references, with a warning.
pub(crate) fn dedup_owners(tree: &mut Tree, after_admission: bool, warnings: &mut Vec<String>) {
    let Some(owners) = tree.at_mut("metadata.ownerReferences").and_then(Tree::as_array_mut) else { return };
    if owners.len() < 2 {
        return;
    }

    let mut seen = HashSet::new();
    let mut repeated = Vec::new();
    owners.retain(|owner| {
        let is_first = seen.insert(owner.clone());
        if !is_first {
            repeated.push(owner.text("uid").to_owned());
        }
        is_first
    });

    if !repeated.is_empty() {
        let when = if after_admission { " after mutating admission happens" } else { "" };
        warnings.push(format!(
            ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            repeated.join(", ")
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn generated_names_are_truncated() {
        let mut tree = json!({"metadata": {"generateName": "x".repeat(70)}});
        assert!(wants_generated_name(&tree));
        generate_name(&mut tree, "abcde");
        assert_eq!(tree.text("metadata.name").len(), 63);
    }

    #[test]
    fn a_webhook_may_remove_managed_fields_but_not_damage_them() {
        let entry = json!({"operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {}});
        let before = json!({"metadata": {"managedFields": [entry]}});
        let mut warnings = Vec::new();

        let mut damaged = json!({"metadata": {"managedFields": [{"operation": "Update", "apiVersion": "v1"}]}});
        repair_managed_fields(&mut damaged, &before, &mut warnings);
        assert_eq!(damaged, before);

        let mut removed = json!({"metadata": {}});
        repair_managed_fields(&mut removed, &before, &mut warnings);
        assert_eq!((removed, warnings.len()), (json!({"metadata": {}}), 1));
    }

    #[test]
    fn an_update_preserves_system_fields() {
        let old = json!({"metadata": {"uid": "u", "creationTimestamp": "then", "deletionTimestamp": "soon"}});
        let mut new = json!({"metadata": {"creationTimestamp": "now"}});
        keep_system_fields(&mut new, &old);
        assert_eq!(new, old);
    }
}
