//! Validation of a CRD's names and versions.

use std::collections::BTreeSet;

use super::schema_checks::check_validation;
use super::{field_path, structural};
use crate::check::Field;
use crate::{internal_types, webhooks};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::schema::custom::Props;
use skiff_object::tree::TreePath;

/// Fields that upstream's internal type has at the top level if all versions agree, with their paths there.
const SHARED: [(&str, &str); 4] = [
    ("schema", "validation"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];
/// The index of `selectableFields` in [`SHARED`].
const SELECTABLE: usize = 3;

/// Maximum printer columns of a version. Each is evaluated for each row of a table.
const COLUMNS_MAX: usize = 100;
const COLUMN_PATH_BYTES_MAX: usize = 4096;

pub fn check_spec(spec: &Field, schemas: bool, errors: &mut FieldErrors) {
    check_group(&spec.child("group"), errors);
    spec.child("scope").one_of(errors, &["Cluster", "Namespaced"]);
    let versions = spec.child("versions");
    for version in versions.items().filter(|version| !version.has("schema.openAPIV3Schema")) {
        errors.required(version.path_to("schema.openAPIV3Schema"), "");
    }
    let shared = SHARED.map(|(field, _)| {
        let mut values = versions.items().map(|version| version.child(field).value);
        let first = values.next();
        values.all(|value| Some(value) == first)
    });
    let (mut seen, mut unique) = (BTreeSet::new(), true);
    for version in versions.items() {
        let name = version.child("name");
        unique &= seen.insert(name.str());
        join(&name, names::is_dns1035_label(name.str()), "", errors);
        check_deprecation(&version, errors);
        let has_status = version.has("subresources.status");
        for (i, (field, _)) in SHARED.into_iter().enumerate().filter(|&(i, _)| !shared[i] && i < SELECTABLE) {
            check_part(i, &version.child(field), has_status, schemas, errors);
        }
        let selectable = version.child(SHARED[SELECTABLE].0);
        if !shared[SELECTABLE] && !selectable.is_empty() {
            let schema = version.child("schema.openAPIV3Schema");
            if shared[0] || !schema.exists() {
                const DETAIL: &str = "may only be set when `version.schema.openAPIV3Schema` is not included";
                errors.invalid(&*selectable.path, "", DETAIL);
            } else {
                check_selectable(&selectable, &schema, errors);
            }
        }
    }
    if !unique {
        errors.invalid_shown(&*versions.path, &shown(&versions, &shared), "must contain unique version names");
    }
    if versions.items().filter(|version| version.child("storage").flag()).count() != 1 {
        let detail = "must have exactly one version marked as storage version";
        errors.invalid_shown(&*versions.path, &shown(&versions, &shared), detail);
    }
    if let Some(first) = versions.items().next().filter(|first| !first.text("name").is_empty()) {
        let name = Field::new(first.child("name").value, spec.path_to("version"));
        join(&name, names::is_dns1035_label(name.str()), "", errors);
    }
    let given = spec.child("names");
    for field in ["plural", "singular", "kind", "listKind"] {
        given.require_text(errors, field, "");
    }
    check_names(&given, errors);
    if let Some(first) = versions.items().next() {
        let has_status = versions.items().any(|version| version.has("subresources.status"));
        let at_top = |i: usize| Field::new(first.child(SHARED[i].0).value, spec.path_to(SHARED[i].1));
        for i in (0..SELECTABLE).filter(|i| shared[*i]) {
            check_part(i, &at_top(i), has_status, schemas, errors);
        }
        let selectable = at_top(SELECTABLE);
        if shared[SELECTABLE] && !selectable.is_empty() {
            let schema = at_top(0).child("openAPIV3Schema");
            if !shared[0] || !schema.exists() {
                errors.invalid(&*selectable.path, "", "may only be set when validations.schema is included");
            } else {
                check_selectable(&selectable, &schema, errors);
            }
        }
    }
    if spec.child("preserveUnknownFields").flag() {
        check_preserving(spec, errors);
    }
    check_conversion(&spec.child("conversion"), errors);
}

/// Validates the restrictions on CRDs with `preserveUnknownFields`.
fn check_preserving(spec: &Field, errors: &mut FieldErrors) {
    let has_default = |version: Field| {
        let schema = Props::read(version.child("schema.openAPIV3Schema").value);
        schema.is_some_and(|schema| schema.any(&|props| props.default.is_some()))
    };
    if spec.child("versions").items().any(has_default) {
        spec.child("preserveUnknownFields").invalid(errors, "must be false in order to use defaults in the schema");
    }
    let strategy = spec.child("conversion.strategy");
    if !matches!(strategy.str(), "" | "None") {
        strategy.invalid(errors, "must be None if spec.preserveUnknownFields is true");
    }
}

/// The versions in the form of upstream's internal type, without the fields that it has at the top level.
fn shown(versions: &Field, shared: &[bool; 4]) -> String {
    if !versions.exists() {
        return "null".to_owned();
    }
    let list = versions.items().map(|version| {
        let mut own = version.value.clone();
        SHARED.iter().zip(shared).filter(|(_, shared)| **shared).for_each(|((field, _), _)| drop(own.unset(field)));
        internal_types::compact("CustomResourceDefinitionVersion", &own)
    });
    format!("[{}]", list.collect::<Vec<_>>().join(","))
}

fn check_part(which: usize, place: &Field, has_status: bool, schemas: bool, errors: &mut FieldErrors) {
    match which {
        0 if schemas => check_validation(place, has_status, errors),
        0 => {}
        1 => check_scale(&place.child("scale"), errors),
        _ if place.len() > COLUMNS_MAX => errors.too_many(&*place.path, place.len(), COLUMNS_MAX),
        _ => place.items().for_each(|column| check_column(&column, errors)),
    }
}

/// Joins all messages about one value to one error.
fn join(place: &Field, messages: Vec<String>, intro: &str, errors: &mut FieldErrors) {
    if !messages.is_empty() {
        place.invalid_text(errors, format!("{intro}{}", messages.join(",")));
    }
}

fn check_group(group: &Field, errors: &mut FieldErrors) {
    let messages = names::is_dns1123_subdomain(group.str());
    if group.is_empty() {
        group.required(errors, "");
    } else if !messages.is_empty() {
        join(group, messages, "", errors);
    } else if !group.str().contains('.') {
        group.invalid(errors, "should be a domain with at least one dot");
    }
}

fn check_deprecation(version: &Field, errors: &mut FieldErrors) {
    const MAX: usize = 256;
    let warning = version.child("deprecationWarning");
    if !warning.exists() {
        return;
    }
    if !version.child("deprecated").flag() {
        return warning.invalid(errors, "can only be set for deprecated versions");
    }
    if warning.str().len() > MAX {
        warning.invalid(errors, format!("must be <= {MAX} characters long"));
    }
    if warning.is_empty() {
        warning.invalid(errors, "must not be an empty string");
    }
    if let Some((i, _)) = warning.str().char_indices().find(|(_, c)| c.is_control()) {
        let detail = "must only contain printable UTF-8 characters; non-printable character found at index";
        warning.invalid(errors, format!("{detail} {i}"));
    }
}

/// Validates `spec.names` or `status.acceptedNames`.
pub fn check_names(given: &Field, errors: &mut FieldErrors) {
    const MIXED: &str = "may have mixed case, but should otherwise match: ";
    for field in ["plural", "singular"] {
        let place = given.child(field);
        if !place.is_empty() {
            join(&place, names::is_dns1035_label(place.str()), "", errors);
        }
    }
    for field in ["kind", "listKind"] {
        let place = given.child(field);
        if !place.is_empty() {
            join(&place, names::is_dns1035_label(&place.str().to_lowercase()), MIXED, errors);
        }
    }
    let add_error = |list: &str, errors: &mut FieldErrors| {
        for place in given.child(list).items() {
            join(&place, names::is_dns1035_label(place.str()), "", errors);
        }
    };
    add_error("shortNames", errors);
    let list = given.child("listKind");
    if !list.is_empty() && list.str() == given.text("kind") {
        list.invalid(errors, "kind and listKind may not be the same");
    }
    add_error("categories", errors);
}

fn check_scale(scale: &Field, errors: &mut FieldErrors) {
    if !scale.exists() {
        return;
    }
    for (field, roots, where_) in [
        ("specReplicasPath", [".spec.", ".spec."], ".spec"),
        ("statusReplicasPath", [".status.", ".status."], ".status"),
        ("labelSelectorPath", [".spec.", ".status."], "either .spec or .status"),
    ] {
        let path = scale.child(field);
        if path.is_empty() {
            if field != "labelSelectorPath" {
                path.required(errors, "");
            }
        } else if !path.str().starts_with('.') {
            path.invalid(errors, "must be a simple json path starting with .");
        } else if !roots.iter().any(|root| path.str().starts_with(root)) {
            path.invalid(errors, format!("should be a json path under {where_}"));
        }
    }
}

fn check_column(column: &Field, errors: &mut FieldErrors) {
    const TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
    const FORMATS: [&str; 8] = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
    let [name, kind, format] = ["name", "type", "format"].map(|field| column.child(field));
    name.nonempty(errors, "");
    let one_of = format!("must be one of {}", TYPES.join(","));
    if kind.is_empty() {
        kind.required(errors, &one_of);
    } else if !TYPES.contains(&kind.str()) {
        kind.invalid(errors, one_of);
    }
    if !format.is_empty() && !FORMATS.contains(&format.str()) {
        format.invalid(errors, format!("must be one of {}", FORMATS.join(",")));
    }
    let path = Field::new(column.child("jsonPath").value, column.path_to("JSONPath"));
    if path.is_empty() {
        path.required(errors, "");
    } else if path.len() > COLUMN_PATH_BYTES_MAX {
        errors.too_long(&*path.path, COLUMN_PATH_BYTES_MAX);
    } else if !path.str().starts_with('.') {
        path.invalid(errors, "must be a simple json path starting with .");
    }
}

fn check_selectable(fields: &Field, schema: &Field, errors: &mut FieldErrors) {
    const MAX: usize = 8;
    const TYPES: &str = "must point to a field of type string, boolean or integer. Enum string fields and strings with \
                         formats are allowed.";
    if structural::unsupported(schema).is_some() {
        return; // reported with the schema
    }
    let mut seen = BTreeSet::new();
    for field in fields.items() {
        let path = field.child("jsonPath");
        if path.is_empty() {
            path.required(errors, "");
            continue;
        }
        let (steps, found) = match field_path::resolve(path.str(), schema.value, false) {
            Ok(resolved) => resolved,
            Err(why) => {
                path.invalid(errors, format!("is an invalid path: {why}"));
                continue;
            }
        };
        if steps.first().is_some_and(|step| step == "metadata") {
            path.invalid(errors, "must not point to fields in metadata");
        }
        if !matches!(found.text("type"), "string" | "boolean" | "integer") {
            path.invalid(errors, TYPES);
        }
        if !seen.insert(steps) {
            path.duplicate(errors);
        }
    }
    if seen.len() > MAX {
        errors.too_many(&*fields.path, seen.len(), MAX);
    }
}

fn check_conversion(conversion: &Field, errors: &mut FieldErrors) {
    const VERSIONS: [&str; 2] = ["v1", "v1beta1"];
    conversion.child("strategy").one_of(errors, &["None", "Webhook"]);
    let client = Field::new(conversion.child("webhook.clientConfig").value, conversion.path_to("webhookClientConfig"));
    let path = conversion.path_to("conversionReviewVersions");
    let versions = Field::new(conversion.child("webhook.conversionReviewVersions").value, path);
    if conversion.text("strategy") != "Webhook" {
        let detail = "should not be set when strategy is not set to Webhook";
        for place in [&client, &versions] {
            if place.exists() && (place.value.is_object() || !place.is_empty()) {
                place.forbidden(errors, detail);
            }
        }
        return;
    }
    if client.exists() {
        webhooks::check_client(&client, errors);
    } else {
        client.required(errors, "required when strategy is set to Webhook");
    }
    if versions.is_empty() {
        return versions.required(errors, "");
    }
    let mut seen = BTreeSet::new();
    for version in versions.items() {
        if seen.insert(version.str()) {
            version.format(errors, names::is_dns1035_label(version.str()));
        } else {
            version.invalid(errors, "duplicate version");
        }
    }
    if !VERSIONS.iter().any(|version| seen.contains(version)) {
        versions.invalid(errors, format!("must include at least one of {}", VERSIONS.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printer_columns_are_limited() {
        use skiff_object::tree::json;
        let error_of = |count: usize, path: String| {
            let columns = json!(vec![json!({"name": "A", "type": "string", "jsonPath": path}); count]);
            let mut errors = FieldErrors::default();
            check_part(2, &Field::root(&columns), false, true, &mut errors);
            errors.list.pop().map(|error| error.body)
        };

        assert_eq!(error_of(100, ".a".into()), None);
        assert_eq!(error_of(101, ".a".into()).unwrap(), "Too many: 101: must have at most 100 items");
        assert_eq!(error_of(1, ".a".repeat(3000)).unwrap(), "Too long: may not be more than 4096 bytes");
    }
}
