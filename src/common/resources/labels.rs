//! Validation of labels, annotations, selectors and conditions.

use std::collections::BTreeMap;

use skiff_object::field::FieldErrors;
use skiff_object::selector::REQUIREMENTS_MAX;
use skiff_object::tree::{Tree, TreePath};

use super::check::Field;
use skiff_object::names;

/// Maximum total size of an object's annotations, keys and values.
pub(crate) const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;

pub fn check_labels(labels: &Field, errors: &mut FieldErrors) {
    for (key, value) in labels.entries() {
        for message in names::is_qualified_name(key) {
            errors.invalid(&*labels.path, key, message);
        }
        for message in names::is_label_value(value.str()) {
            errors.invalid(&*labels.path, value.str(), message);
        }
    }
}

pub(crate) fn check_annotations(annotations: &Field, errors: &mut FieldErrors) {
    let mut bytes = 0;
    for (key, value) in annotations.entries() {
        for message in names::is_qualified_name(&key.to_lowercase()) {
            errors.invalid(&*annotations.path, key, message);
        }
        bytes += key.len() + value.str().len();
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.too_long(&*annotations.path, ANNOTATIONS_BYTES_MAX);
    }
}

/// Validates an optional `LabelSelector`.
pub(crate) fn check_selector(selector: &Field, errors: &mut FieldErrors) {
    check_labels(&selector.child("matchLabels"), errors);

    let requirements = selector.child("matchExpressions");
    if requirements.len() > REQUIREMENTS_MAX {
        return errors.too_many(&*requirements.path, requirements.len(), REQUIREMENTS_MAX);
    }
    for requirement in requirements.items() {
        let values = requirement.child("values");
        match requirement.text("operator") {
            "In" | "NotIn" if values.is_empty() => {
                values.required(errors, "must be specified when `operator` is 'In' or 'NotIn'");
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                values.forbidden(errors, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => (),
            _ => requirement.child("operator").invalid_text(errors, "not a valid selector operator"),
        }
        requirement.child("key").format(errors, names::is_qualified_name(requirement.text("key")));
        for value in values.items() {
            value.format(errors, names::is_label_value(value.str()));
        }
    }
}

/// Whether a `LabelSelector` has no requirements.
pub(crate) fn is_empty_selector(selector: &Tree) -> bool {
    selector.map("matchLabels").is_none_or(|labels| labels.is_empty()) && selector.items("matchExpressions").is_empty()
}

/// Whether a `LabelSelector` matches these labels. An invalid one matches nothing.
pub(crate) fn selects(selector: &Tree, labels: &Tree) -> bool {
    let label = |key: &str| labels.get(key).and_then(Tree::as_str);
    let exact = selector.map("matchLabels").into_iter().flatten();
    let expression = |requirement: &Tree| {
        let value = label(requirement.text("key"));
        let listed = || requirement.items("values").iter().any(|listed| listed.as_str() == value);
        match requirement.text("operator") {
            "In" => value.is_some() && listed(),
            "NotIn" => value.is_none() || !listed(),
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            _ => false,
        }
    };
    exact.into_iter().all(|(key, wanted)| label(key) == wanted.as_str())
        && selector.items("matchExpressions").iter().all(expression)
}

/// Validates a list of `metav1.Condition` with unique types.
pub(crate) fn check_conditions(conditions: &Field, errors: &mut FieldErrors) {
    let mut seen = BTreeMap::new();
    for condition in conditions.items() {
        let kind = condition.child("type");
        if seen.insert(kind.str(), ()).is_some() {
            kind.duplicate(errors);
        }
        kind.format(errors, names::is_qualified_name(kind.str()));
        condition.child("status").among(errors, &["False", "True", "Unknown"]);
        condition.child("observedGeneration").nonnegative(errors);
        condition.child("lastTransitionTime").nonempty(errors, "");
        let reason = condition.child("reason");
        if reason.is_empty() {
            reason.required(errors, "");
        } else {
            reason.format(errors, names::is_condition_reason(reason.str()));
            reason.max_bytes(errors, 1024);
        }
        condition.child("message").max_bytes(errors, 32 << 10);
    }
}
