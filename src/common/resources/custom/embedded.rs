//! Validation of embedded resources in custom objects: type and metadata.

use crate::check::Field;
use crate::defaults::set_if_empty;
use crate::meta::check_create;
use skiff_object::field::{FieldErrors, path_key};
use skiff_object::names;
use skiff_object::schema::custom::Props;
use skiff_object::tree::{Tree, TreePath};

/// Validates every object with `x-kubernetes-embedded-resource` in its schema.
pub fn check(object: &Tree, schema: &Props, errors: &mut FieldErrors) {
    check_at(&Field::root(object), schema, errors);
}

/// Like [`check`], for a part of an object.
pub(crate) fn check_at(at: &Field<'_>, schema: &Props, errors: &mut FieldErrors) {
    if schema.embedded && at.value.is_object() {
        check_one(at, errors);
    }
    match at.value {
        Tree::Object(map) => {
            for (key, value) in map {
                let Some(child) = schema.child(key) else { continue };
                let path = match schema.properties.contains_key(key.as_str()) {
                    true => at.path_to(key),
                    false => format!("{}[{}]", at.path, path_key(key)),
                };
                check_at(&Field::new(value, path), child, errors);
            }
        }
        Tree::Array(_) => {
            if let Some(items) = &schema.items {
                at.items().for_each(|item| check_at(&item, items, errors));
            }
        }
        _ => (),
    }
}

fn check_one(at: &Field<'_>, errors: &mut FieldErrors) {
    let api_version = at.child("apiVersion");
    match api_version.value.as_str() {
        None if !api_version.exists() => api_version.required(errors, ""),
        None => api_version.invalid(errors, "must be a string"),
        Some("") => api_version.invalid_text(errors, "must not be empty"),
        Some(text) if text.matches('/').count() > 1 => {
            api_version.invalid_text(errors, format!("unexpected GroupVersion string: {text}"));
        }
        Some(_) => (),
    }
    let kind = at.child("kind");
    match kind.value.as_str() {
        None if !kind.exists() => kind.required(errors, ""),
        None => kind.invalid(errors, "must be a string"),
        Some("") => kind.invalid_text(errors, "must not be empty"),
        Some(text) => {
            let messages = names::is_dns1035_label(&text.to_lowercase());
            if !messages.is_empty() {
                let why = format!("may have mixed case, but should otherwise match: {}", messages.join(","));
                kind.invalid_text(errors, why);
            }
        }
    }
    let meta = at.child("metadata");
    if meta.value.is_object() {
        let mut named = meta.value.clone();
        set_if_empty(&mut named, "name", "fakename"); // the name is optional
        let is_namespaced = !named.text("namespace").is_empty();
        check_create(&Field::new(&named, meta.path.clone()), is_namespaced, &names::path_segment, errors);
    }
}
