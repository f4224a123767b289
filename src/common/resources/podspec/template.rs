//! Defaults and validation of pod templates.

use crate::check::Field;
use crate::labels::{self, check_annotations, check_labels, selects};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};

use super::{annotations, defaults};

/// Sets the defaults of the template at `path`.
pub fn default(tree: &mut Tree, path: &str) {
    if !tree.has(path) {
        tree.set(path, json!({"metadata": {}, "spec": {}}));
    }
    if let Some(template) = tree.at_mut(path).and_then(|template| template.as_object_mut()) {
        defaults::template(template.entry("spec").or_insert_with(|| json!({})));
    }
}

pub fn check(template: &Field, errors: &mut FieldErrors) {
    check_metadata(template, errors);
    let (meta, spec) = (template.child("metadata"), template.child("spec"));
    super::check(&spec, meta.value, false, errors);
    annotations::check_seccomp_fields(meta.value, &spec, errors);
    annotations::check_app_armor_fields(meta.value, &spec, false, errors);
    let ephemeral = spec.child("ephemeralContainers");
    if !ephemeral.is_empty() {
        ephemeral.forbidden(errors, "ephemeral containers not allowed in pod template");
    }
}

/// Upstream reports errors about a template's labels and annotations without `metadata` in the path.
pub(crate) fn check_metadata(template: &Field, errors: &mut FieldErrors) {
    let meta = template.child("metadata");
    let moved = |field: &str| Field::new(meta.child(field).value, template.path_to(field));
    check_labels(&moved("labels"), errors);
    check_annotations(&moved("annotations"), errors);
    annotations::check(&moved("annotations"), &template.child("spec"), errors);
}

/// Validates that the selector of a workload matches the labels of its template. A missing selector matches nothing.
pub(crate) fn check_selected(template: &Field, selector: &Field, errors: &mut FieldErrors) {
    let labels = template.child("metadata.labels");
    if !selector.exists() || !selects(selector.value, labels.value) {
        labels.invalid(errors, "`selector` does not match template `labels`");
    }
}

/// Validates a required, non-empty selector; `owner` is the kind in the error message. Returns whether
/// the selector can be parsed.
pub(crate) fn check_selector(selector: &Field, owner: &str, errors: &mut FieldErrors) -> bool {
    if !selector.exists() {
        selector.required(errors, "");
        return true;
    }
    let before = errors.count();
    labels::check_selector(selector, errors);
    let readable = errors.count() == before;
    if labels::is_empty_selector(selector.value) {
        errors.invalid(&*selector.path, json!({}), format!("empty selector is invalid for {owner}"));
    }
    readable
}

/// Validates that pods of `owner` always restart and have no deadline.
pub(crate) fn check_long_running(template: &Field, owner: &str, errors: &mut FieldErrors) {
    template.child("spec.restartPolicy").among(errors, &["Always"]);
    let deadline = template.child("spec.activeDeadlineSeconds");
    if deadline.exists() {
        deadline.forbidden(errors, format!("activeDeadlineSeconds in {owner} is not Supported"));
    }
}
