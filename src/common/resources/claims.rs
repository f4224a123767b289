//! The spec of a PersistentVolumeClaim, in a claim or a claim template.

use skiff_object::field::FieldErrors;
use skiff_object::tree::TreePath;

use super::check::Field;
use super::labels::{check_annotations, check_labels, check_selector};
use super::podspec::warnings::fractional_bytes;
use super::quantities;
use skiff_object::names;

pub(crate) const ACCESS_MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
pub(crate) const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];

/// Validates the claim template of an ephemeral volume.
pub(crate) fn check_template(template: &Field, errors: &mut FieldErrors) {
    check_template_metadata(&template.child("metadata"), errors);
    check_spec(&template.child("spec"), errors);
}

/// Validates the metadata of a claim template: only labels and annotations may be set.
pub(crate) fn check_template_metadata(meta: &Field, errors: &mut FieldErrors) {
    check_annotations(&meta.child("annotations"), errors);
    check_labels(&meta.child("labels"), errors);
    for field in [
        "name",
        "generateName",
        "namespace",
        "selfLink",
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "ownerReferences",
        "finalizers",
        "managedFields",
    ] {
        let (place, shown) = (meta.child(field), if field == "uid" { "uID" } else { field });
        let is_zero = field == "generation" && place.int() == Some(0);
        if !place.is_empty() && !is_zero {
            errors.forbidden(meta.path_to(shown), "cannot be set");
        }
    }
}

pub(crate) fn check_spec(spec: &Field, errors: &mut FieldErrors) {
    let modes = spec.child("accessModes");
    modes.nonempty(errors, "at least 1 access mode is required");
    check_selector(&spec.child("selector"), errors);
    check_access_modes(&modes, errors);
    let storage = spec.child("resources.requests.storage");
    let named = Field::new(storage.value, format!("{}[storage]", spec.path_to("resources")));
    if storage.exists() {
        quantities::check_positive(&named, errors);
    } else {
        named.required(errors, "");
    }
    check_class(&spec.child("storageClassName"), errors);
    spec.child("volumeMode").optional_one_of(errors, VOLUME_MODES);
    let (source, reference) = (spec.child("dataSource"), spec.child("dataSourceRef"));
    for from in [&source, &reference] {
        check_data_source(from, errors);
    }
    if !reference.text("namespace").is_empty() {
        if source.exists() {
            errors.invalid(
                &*spec.path,
                &*source.path,
                "may not be specified when dataSourceRef.namespace is specified",
            );
        }
    } else if source.exists() && reference.exists() {
        let same = |field| source.value.at(field) == reference.value.at(field);
        if !["apiGroup", "kind", "name"].into_iter().all(same) {
            errors.invalid(&*spec.path, &*source.path, "must match dataSourceRef");
        }
    }
    check_class(&spec.child("volumeAttributesClassName"), errors);
}

/// Warns about a storage request with fractional bytes.
pub(crate) fn warn_of_spec(spec: &Field, warnings: &mut Vec<String>) {
    for kind in ["requests", "limits"] {
        fractional_bytes(&spec.child("resources").child(kind).key("storage"), warnings);
    }
}

/// Validates access modes; `ReadWriteOncePod` excludes the others.
pub(crate) fn check_access_modes(modes: &Field, errors: &mut FieldErrors) {
    let (mut single, mut other) = (false, false);
    for mode in modes.items() {
        let known = ACCESS_MODES.contains(&mode.str());
        if !known {
            errors.not_supported(&*modes.path, mode.str(), ACCESS_MODES);
        }
        single |= mode.str() == "ReadWriteOncePod";
        other |= known && mode.str() != "ReadWriteOncePod";
    }
    if single && other {
        modes.forbidden(errors, "may not use ReadWriteOncePod with other access modes");
    }
}

/// Validates the name of a storage class, which may be absent or empty.
pub(crate) fn check_class(class: &Field, errors: &mut FieldErrors) {
    class.format_unless_empty(errors, names::is_dns1123_subdomain);
}

fn check_data_source(source: &Field, errors: &mut FieldErrors) {
    if !source.exists() {
        return;
    }
    for field in ["name", "kind"] {
        source.require_text(errors, field, "");
    }
    let group = source.child("apiGroup");
    if group.is_empty() && source.text("kind") != "PersistentVolumeClaim" {
        let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.invalid(&*source.path, source.text("kind"), detail);
    }
    group.format_unless_empty(errors, names::is_dns1123_subdomain);
    source.child("namespace").format_unless_empty(errors, names::is_dns1123_label);
}
