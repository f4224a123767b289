//! Validation of structural schemas: every value has a type, which is specified outside of `allOf`, `anyOf`, `oneOf`
//! and `not`.

use crate::check::Field;
use skiff_object::field::FieldErrors;
use skiff_object::regexp;
use skiff_object::tree::{Tree, TreePath, json};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Validates a schema that [`unsupported`] accepts. Errors are sorted by their messages.
pub fn check(schema: &Field, errors: &mut FieldErrors) {
    let mut found = FieldErrors::default();
    check_level(schema, Level::Root, &mut found);
    check_complete(schema, schema, &mut found);
    found.list.sort_by_key(|error| format!("{}: {}", error.field, error.body));
    errors.append(found);
}

/// Why upstream cannot convert a schema to a structural one; `None` if it can.
pub fn unsupported(schema: &Field) -> Option<String> {
    const FIELDS: [&str; 7] =
        ["id", "$schema", "$ref", "patternProperties", "dependencies", "additionalItems", "definitions"];
    if !schema.value.is_object() {
        return None;
    }
    let is_set = |field: &&str| match *field {
        "additionalItems" => schema.has(field),
        _ => !schema.child(field).is_empty(),
    };
    if let Some(field) = FIELDS.into_iter().find(is_set) {
        let name = if field == "$schema" { "schema" } else { field };
        return Some(format!("OpenAPIV3Schema '{name}' is not supported"));
    }
    let lists = ["allOf", "anyOf", "oneOf"].map(|list| schema.child(list));
    let nested = || unsupported(&schema.child("not")).or_else(|| lists.iter().find_map(unsupported_in));
    let preserves_nothing = || {
        let preserve = extension(schema, "preserve-unknown-fields");
        (preserve.exists() && !preserve.flag())
            .then(|| "internal error: 'x-kubernetes-preserve-unknown-fields' must be true or undefined".to_owned())
    };
    let items = schema.child("items");
    let is_list = || {
        (items.value.is_array() && !items.is_empty())
            .then(|| "OpenAPIV3Schema 'items' must be a schema, but is an array".to_owned())
    };
    let in_fields = || schema.child("properties").entries().find_map(|(_, property)| unsupported(&property));
    nested()
        .or_else(preserves_nothing)
        .or_else(is_list)
        .or_else(|| unsupported(&items))
        .or_else(in_fields)
        .or_else(|| unsupported(&schema.child("additionalProperties")))
}

fn unsupported_in(list: &Field) -> Option<String> {
    list.items().find_map(|one| unsupported(&one))
}

fn check_level(schema: &Field, level: Level, errors: &mut FieldErrors) {
    if !schema.value.is_object() {
        return;
    }
    let (kind, items) = (schema.child("type"), schema.child("items"));
    if kind.str() == "array" && !items.exists() {
        items.required(errors, "must be specified");
    }
    check_level(&items, Level::Item, errors);
    let properties = schema.child("properties");
    for (_, property) in properties.entries() {
        check_level(&property, Level::Field, errors);
    }
    let others = schema.child("additionalProperties");
    if others.exists() && level == Level::Root {
        others.forbidden(errors, "must not be used at the root");
    }
    check_level(&others, Level::Field, errors);
    let [int_or_string, preserve, embedded] =
        ["int-or-string", "preserve-unknown-fields", "embedded-resource"].map(|name| extension(schema, name));
    if int_or_string.flag() {
        for other in [&preserve, &embedded].into_iter().filter(|other| other.flag()) {
            other.invalid(errors, "must be false if x-kubernetes-int-or-string is true");
        }
    }
    check_values(schema, is_int_or_string(schema.value), first_all_of(schema.value), errors);
    check_type(schema, level, errors);
    if embedded.flag() && others.exists() {
        others.forbidden(errors, "must not be used if x-kubernetes-embedded-resource is set");
    }
    let is_object = level == Level::Root || embedded.flag();
    for name in ["kind", "apiVersion"] {
        let property = properties.key(name);
        if is_object && property.exists() && property.text("type") != "string" {
            property.child("type").invalid_text(errors, "must be string");
        }
    }
    let metadata = properties.key("metadata");
    if metadata.exists() {
        check_metadata(&metadata, is_object, level, errors);
    }
    if embedded.flag() && !preserve.flag() && properties.is_empty() {
        let detail =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        properties.required(errors, detail);
    }
}

fn extension<'t>(schema: &Field<'t>, name: &str) -> Field<'t> {
    schema.child(&format!("x-kubernetes-{name}"))
}

fn check_type(schema: &Field, level: Level, errors: &mut FieldErrors) {
    let kind = schema.child("type");
    let untyped = extension(schema, "int-or-string").flag() || extension(schema, "preserve-unknown-fields").flag();
    if extension(schema, "embedded-resource").flag() && kind.str() != "object" {
        let detail = "must be object if x-kubernetes-embedded-resource is true";
        if kind.is_empty() { kind.required(errors, detail) } else { kind.invalid(errors, detail) }
    } else if kind.is_empty() && !untyped {
        let detail = match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        kind.required(errors, detail);
    }
    if level == Level::Root && !kind.is_empty() && kind.str() != "object" {
        kind.invalid(errors, "must be object at the root");
    }
}

fn check_metadata(metadata: &Field, is_object: bool, level: Level, errors: &mut FieldErrors) {
    if is_object && metadata.text("type") != "object" {
        metadata.child("type").invalid_text(errors, "must be object");
    }
    let named = metadata.child("properties").entries().all(|(name, _)| ["name", "generateName"].contains(&name));
    let mut fields = metadata.entries().map(|(field, _)| field);
    if level == Level::Root && !(named && fields.all(|field| ["type", "properties", "default"].contains(&field))) {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        metadata.forbidden(errors, detail);
    }
}

fn is_int_or_string(schema: &Tree) -> bool {
    schema.get("anyOf") == Some(&json!([{"type": "integer"}, {"type": "string"}]))
}

fn first_all_of(schema: &Tree) -> bool {
    schema.items("allOf").first().is_some_and(is_int_or_string)
}

fn check_values(schema: &Field, skip_any: bool, skip_first: bool, errors: &mut FieldErrors) {
    if !skip_any {
        schema.child("anyOf").items().for_each(|one| check_nested(&one, false, errors));
    }
    for (i, one) in schema.child("allOf").items().enumerate() {
        check_nested(&one, skip_first && i == 0, errors);
    }
    schema.child("oneOf").items().for_each(|one| check_nested(&one, false, errors));
    check_nested(&schema.child("not"), false, errors);
    let pattern = schema.child("pattern");
    if let Err(error) = regexp::check(pattern.str()) {
        pattern.invalid(errors, format!("must be a valid regular expression, but isn't: {error}"));
    }
}

/// Within `allOf`, `anyOf`, `oneOf` and `not` only value validations are allowed.
fn check_nested(schema: &Field, skip_any: bool, errors: &mut FieldErrors) {
    if !schema.value.is_object() {
        return;
    }
    check_values(schema, skip_any, false, errors);
    check_nested(&schema.child("items"), false, errors);
    let properties = schema.child("properties");
    for (_, property) in properties.entries() {
        check_nested(&property, false, errors);
    }
    for field in ["type", "title", "description"] {
        if !schema.child(field).is_empty() {
            errors.forbidden(schema.path_to(field), "must be empty to be structural");
        }
    }
    let (others, default) = (schema.child("additionalProperties"), schema.child("default"));
    if others.exists() && others.value.as_bool() != Some(false) {
        others.forbidden(errors, "must be undefined to be structural");
    }
    default.absent(errors, "must be undefined to be structural");
    if schema.child("nullable").flag() {
        errors.forbidden(schema.path_to("nullable"), "must be false to be structural");
    }
    for name in ["preserve-unknown-fields", "embedded-resource", "int-or-string"] {
        if extension(schema, name).flag() {
            extension(schema, name).forbidden(errors, "must be false to be structural");
        }
    }
    for (name, detail) in [
        ("list-map-keys", "must be empty to be structural"),
        ("list-type", "must be undefined to be structural"),
        ("map-type", "must be undefined to be structural"),
        ("validations", "must be empty to be structural"),
    ] {
        let place = extension(schema, name);
        if !place.is_empty() {
            place.forbidden(errors, detail);
        }
    }
    if properties.key("metadata").exists() {
        properties.key("metadata").forbidden(errors, "must not be specified in a nested context");
    }
}

/// Fields that are validated within `allOf`, `anyOf`, `oneOf` or `not` have to be specified outside of it.
fn check_complete(validated: &Field, specified: &Field, errors: &mut FieldErrors) {
    check_specified(&validated.child("not"), specified, errors);
    for list in ["allOf", "anyOf", "oneOf"] {
        validated.child(list).items().for_each(|one| check_specified(&one, specified, errors));
    }
}

fn check_specified(validated: &Field, specified: &Field, errors: &mut FieldErrors) {
    if !validated.exists() {
        return;
    }
    if !specified.exists() {
        return specified.required(errors, &format!("because it is defined in {}", validated.path));
    }
    check_complete(validated, specified, errors);
    check_specified(&validated.child("items"), &specified.child("items"), errors);
    for (name, property) in validated.child("properties").entries() {
        check_specified(&property, &specified.child("properties").key(name), errors);
    }
}
