//! Validation of the defaults in a schema.

use crate::check::Field;
use crate::custom::{embedded, expressions};
use skiff_object::field::FieldErrors;
use skiff_object::schema::custom::{Props, prune, validate};
use skiff_object::tree::{Tree, TreePath, json};

/// Validates every default of a structural schema like a value of an object.
pub fn check(schema: &Field, errors: &mut FieldErrors) {
    if let Some(mut props) = Props::read(schema.value) {
        props.embedded = true; // the root has a type and metadata too
        ignore_int_or_string(&mut props);
        walk(&props, &schema.path, &[], errors);
    }
}

/// Upstream validates a default against the declared type, even if `x-kubernetes-int-or-string` overrides it.
fn ignore_int_or_string(schema: &mut Props) {
    schema.int_or_string &= schema.r#type.is_empty();
    schema.properties.values_mut().chain(schema.items.as_deref_mut()).for_each(ignore_int_or_string);
}

/// Defaults within `additionalProperties` are not allowed, which is checked elsewhere. `steps` lead from the enclosing
/// resource to `schema`; `None` is an item of a list.
fn walk(schema: &Props, path: &str, steps: &[Option<&str>], errors: &mut FieldErrors) {
    let steps = if schema.embedded { &[] } else { steps };
    if let Some(default) = &schema.default {
        let path = format!("{path}.default");
        let in_metadata = matches!(steps, [Some("metadata" | "apiVersion" | "kind"), ..]);
        match in_metadata.then(|| metadata_errors(default, steps)).filter(|found| !found.is_empty()) {
            Some(found) => {
                errors.invalid(path, default.clone(), format!("must result in valid metadata: {}", found.message()))
            }
            None => check_default(default, schema, &path, in_metadata, errors),
        }
    }
    if let Some(items) = &schema.items {
        walk(items, &format!("{path}.items"), &[steps, &[None]].concat(), errors);
    }
    for (name, property) in &schema.properties {
        walk(property, &format!("{path}.properties[{name}]"), &[steps, &[Some(name.as_str())]].concat(), errors);
    }
}

/// Validates an otherwise valid resource that has `default` at `steps`.
fn metadata_errors(default: &Tree, steps: &[Option<&str>]) -> FieldErrors {
    let mut resource = steps.iter().rfold(default.clone(), |inner, step| match step {
        Some(name) => json!({(name.to_string()): inner}),
        None => json!([inner]),
    });
    resource.set_default("apiVersion", "validation/v1");
    resource.set_default("kind", "Validation");
    let mut errors = FieldErrors::default();
    embedded::check(&resource, &Props { embedded: true, ..Props::default() }, &mut errors);
    errors
}

fn check_default(default: &Tree, schema: &Props, path: &str, in_metadata: bool, errors: &mut FieldErrors) {
    if !in_metadata {
        if is_pruned(default, schema) {
            errors.invalid(path, default.clone(), "must not have unknown fields");
        }
        let before = errors.count();
        embedded::check_at(&Field::new(default, path), schema, errors);
        if errors.count() > before {
            return;
        }
    }
    let mut found = FieldErrors::default();
    validate(default, None, schema, &mut found);
    if !found.is_empty() {
        return add(found, &format!("{path}."), path, errors);
    }
    if schema.any(&|part| !part.validations.is_empty()) {
        // Rules that need an old value see the default itself.
        expressions::check_part(default, Some(default), schema, &mut found);
        if found.is_empty() {
            expressions::check_part(default, None, schema, &mut found);
        }
        add(found, path, path, errors);
    }
}

/// Whether pruning removes a part of the default.
fn is_pruned(default: &Tree, schema: &Props) -> bool {
    // Pruned as part of an object: by itself it would count as a root object.
    let mut around = Props { r#type: "object".into(), ..Props::default() };
    around.properties.insert("value".into(), schema.clone());
    let mut pruned = json!({ "value": default });
    prune(&mut pruned, &around);
    pruned["value"] != *default
}

/// Adds errors about fields of the default; `before` comes before an index.
fn add(found: FieldErrors, before: &str, path: &str, errors: &mut FieldErrors) {
    for mut error in found.list {
        error.field = match error.field.as_str() {
            "<nil>" => path.to_owned(),
            inner if inner.starts_with('[') => format!("{before}{inner}"),
            inner => format!("{path}.{inner}"),
        };
        errors.add(error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(schema: Tree) -> Vec<String> {
        let mut errors = FieldErrors::default();
        check(&Field::new(&schema, "s"), &mut errors);
        errors.list.into_iter().map(|error| format!("{}: {}", error.field, error.body)).collect()
    }

    #[test]
    fn defaults_are_pruned_and_valid() {
        let item = json!({"type": "object", "properties": {"a": {"type": "string", "enum": ["x"]}}});
        let list = |default: Tree| json!({"type": "object", "properties": {"l": {"type": "array", "items": item, "default": default}}});
        assert!(found(list(json!([{"a": "x"}, {"a": "x"}]))).is_empty());
        assert_eq!(
            found(list(json!([{"a": "y"}]))),
            [r#"s.properties[l].default.[0].a: Unsupported value: "y": supported values: "x""#]
        );
        assert_eq!(
            found(list(json!([{"b": 1}]))),
            [r#"s.properties[l].default: Invalid value: [{"b":1}]: must not have unknown fields"#]
        );
    }

    #[test]
    fn defaults_of_type_and_metadata_must_give_a_valid_resource() {
        let kind =
            |default: &str| json!({"type": "object", "properties": {"kind": {"type": "string", "default": default}}});
        assert!(found(kind("Pod")).is_empty());
        assert!(found(kind("a b"))[0].contains("must result in valid metadata: kind: Invalid value"));
    }

    #[test]
    fn defaults_satisfy_rules_and_root_objects_have_a_type() {
        let rules = json!([{"rule": "self > 1", "message": "too small"}]);
        let schema = json!({"type": "object", "properties": {
            "n": {"type": "integer", "default": 1, "x-kubernetes-validations": rules},
        }});
        assert_eq!(found(schema), [r#"s.properties[n].default: Invalid value: 1: too small"#]);
        assert_eq!(
            found(json!({"type": "object", "default": {}})),
            ["s.default.apiVersion: Required value", "s.default.kind: Required value"]
        );
    }
}
