//! Validation of the schema of a CRD version.

use std::collections::BTreeSet;

use super::costs::{CostTotal, SchemaContext, Step};
use super::{expressions, field_path, structural};
use crate::check::Field;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

pub const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const ROOT_FIELDS: [&str; 22] = [
    "description",
    "type",
    "format",
    "title",
    "maximum",
    "exclusiveMaximum",
    "minimum",
    "exclusiveMinimum",
    "maxLength",
    "minLength",
    "pattern",
    "maxItems",
    "minItems",
    "uniqueItems",
    "multipleOf",
    "required",
    "items",
    "properties",
    "externalDocs",
    "example",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-validations",
];

/// `validation` holds `openAPIV3Schema`.
pub fn check_validation(validation: &Field, has_status: bool, errors: &mut FieldErrors) {
    let schema = validation.child("openAPIV3Schema");
    if !schema.exists() {
        return;
    }
    let start = errors.count();
    if has_status {
        check_root_fields(&schema, errors);
    }
    if schema.child("nullable").flag() {
        errors.forbidden(schema.path_to("nullable"), "nullable cannot be true at the root");
    }
    let (before, unsupported) = (errors.count(), structural::unsupported(&schema));
    if unsupported.is_none() {
        structural::check(&schema, errors);
        if errors.count() == before {
            super::defaults::check(&schema, errors);
        }
    }
    // CEL rules are only validated in structural schemas with valid defaults.
    let rules = (unsupported.is_none() && errors.count() == before).then(SchemaContext::root);
    let mut total = CostTotal::default();
    check_schema(&schema, &Context { root: true, rules, ..Context::default() }, &mut total, errors);
    if let Some(why) = unsupported.filter(|_| errors.count() == start) {
        errors.invalid(&*schema.path, "", why);
    }
    total.finish(&schema, errors);
}

fn check_root_fields(schema: &Field, errors: &mut FieldErrors) {
    const WITH: &str = "if the status subresource is enabled";
    let kind = schema.child("type");
    // Upstream reports the first field of its type that is wrong.
    let is_first = !["id", "$schema", "$ref"].iter().any(|field| schema.has(field));
    if is_first && !kind.is_empty() && kind.str() != "object" {
        kind.invalid(errors, format!("only \"object\" is allowed as the type at the root of the schema {WITH}"));
    } else if schema.entries().any(|(field, _)| !ROOT_FIELDS.contains(&field)) {
        let allowed: Vec<String> = ROOT_FIELDS.iter().map(|field| go_name(field)).collect();
        let allowed = allowed.join(" ");
        schema.invalid_as(
            "JSONSchemaProps",
            errors,
            format!("only [{allowed}] fields are allowed at the root of the schema {WITH}"),
        );
    }
}

fn go_name(field: &str) -> String {
    match field {
        "x-kubernetes-preserve-unknown-fields" => "XPreserveUnknownFields".to_owned(),
        "x-kubernetes-validations" => "XValidations".to_owned(),
        _ => field[..1].to_uppercase() + &field[1..],
    }
}

#[derive(Clone, Default)]
struct Context {
    root: bool,
    in_metadata: bool,
    /// Why defaults are not allowed here.
    no_default: &'static str,
    /// Context of the validation of CEL rules, where they are allowed.
    rules: Option<SchemaContext>,
}

fn check_schema(schema: &Field, context: &Context, total: &mut CostTotal, errors: &mut FieldErrors) {
    if !schema.exists() {
        return;
    }
    let before = errors.count();
    check_unsupported(schema, context, errors);
    if schema.child("uniqueItems").flag() {
        let detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(schema.path_to("uniqueItems"), detail);
    }
    let inner = Context { root: false, rules: None, ..context.clone() };
    let below = |step| context.rules.as_ref().map(|rules| rules.below(schema, step));
    let others = schema.child("additionalProperties");
    if others.exists() {
        if !schema.child("properties").is_empty() && others.value.as_bool() != Some(true) {
            others.forbidden(errors, "additionalProperties and properties are mutual exclusive");
        }
        let no_default = if context.in_metadata {
            "inside additionalProperties applying to object metadata"
        } else {
            context.no_default
        };
        if others.value.is_object() {
            let rules = below(Step::Values);
            check_schema(&others, &Context { no_default, rules, ..inner.clone() }, total, errors);
        }
    }
    let embedded = schema.child("x-kubernetes-embedded-resource").flag();
    for (name, property) in schema.child("properties").entries() {
        let mut its = Context { rules: below(Step::Field), ..inner.clone() };
        if context.root || embedded {
            let top = match name {
                "metadata" => "in top-level metadata",
                "kind" => "in top-level kind",
                "apiVersion" => "in top-level apiVersion",
                _ => "",
            };
            if !top.is_empty() {
                its.in_metadata = true;
                if context.root {
                    its.no_default = top;
                }
            }
        }
        check_schema(&property, &its, total, errors);
    }
    check_schema(&schema.child("not"), &inner, total, errors);
    for list in ["allOf", "oneOf", "anyOf"] {
        schema.child(list).items().for_each(|one| check_schema(&one, &inner, total, errors));
    }
    schema.child("definitions").entries().for_each(|(_, one)| check_schema(&one, &inner, total, errors));
    let items = schema.child("items");
    if items.value.is_array() {
        items.items().for_each(|one| check_schema(&one, &inner, total, errors));
    } else {
        check_schema(&items, &Context { rules: below(Step::Items), ..inner.clone() }, total, errors);
    }
    for (_, one) in schema.child("dependencies").entries().filter(|(_, one)| one.value.is_object()) {
        check_schema(&one, &inner, total, errors);
    }
    check_extensions(schema, errors);
    check_map_keys(schema, errors);
    check_rules(schema, errors);
    if let Some(around) = context.rules.as_ref().filter(|_| errors.count() == before) {
        expressions::check(schema, around, context.root, total);
    }
}

fn check_unsupported(schema: &Field, context: &Context, errors: &mut FieldErrors) {
    let kind = schema.child("type");
    if !kind.is_empty() && !TYPES.contains(&kind.str()) {
        kind.not_supported(errors, &TYPES);
    }
    if schema.has("default") && !context.no_default.is_empty() {
        errors.forbidden(schema.path_to("default"), format!("must not be set {}", context.no_default));
    }
    for field in ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"] {
        let place = schema.child(field);
        let is_set = match field {
            "id" | "patternProperties" | "definitions" => !place.is_empty(),
            _ => place.exists(),
        };
        if is_set {
            errors.forbidden(schema.path_to(field), format!("{field} is not supported"));
        }
    }
    if kind.str() == "null" {
        kind.forbidden(errors, "type cannot be set to null, use nullable as an alternative");
    }
    if schema.child("items").value.is_array() {
        errors.forbidden(schema.path_to("items"), "items must be a schema object and not an array");
    }
    let embedded = schema.child("x-kubernetes-embedded-resource");
    if context.in_metadata && embedded.flag() {
        embedded.forbidden(errors, "must not be used inside of resource meta");
    }
}

/// Validates a field that is only allowed with one type.
fn needs_type(schema: &Field, field: &str, wanted: &str, errors: &mut FieldErrors) -> bool {
    let kind = schema.child("type");
    if !schema.has(field) || kind.str() == wanted {
        return false;
    }
    let detail = format!("must be {wanted} if {field} is specified");
    if kind.is_empty() {
        kind.required(errors, &detail)
    } else {
        kind.invalid(errors, detail)
    }
    true
}

fn check_extensions(schema: &Field, errors: &mut FieldErrors) {
    let preserve = schema.child("x-kubernetes-preserve-unknown-fields");
    if preserve.exists() && !preserve.flag() {
        preserve.invalid(errors, "must be true or undefined");
    }
    needs_type(schema, "x-kubernetes-map-type", "object", errors);
    let map = schema.child("x-kubernetes-map-type");
    map.optional_one_of(errors, &["atomic", "granular"]);
    let list = schema.child("x-kubernetes-list-type");
    let items = schema.child("items");
    if !needs_type(schema, "x-kubernetes-list-type", "array", errors) && list.str() == "set" {
        let field = match items.text("type") {
            "array" => "x-kubernetes-list-type",
            "object" => "x-kubernetes-map-type",
            _ => "",
        };
        let found = items.child(field);
        let is_list = field == "x-kubernetes-list-type";
        if !field.is_empty() && found.str() != "atomic" && (!is_list || found.exists()) {
            let shown = items.child("x-kubernetes-list-type").value.clone();
            let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
            errors.invalid(&*found.path, shown, detail);
        }
    }
    list.optional_one_of(errors, &["atomic", "set", "map"]);
}

fn check_map_keys(schema: &Field, errors: &mut FieldErrors) {
    let (list, keys) = (schema.child("x-kubernetes-list-type"), schema.child("x-kubernetes-list-map-keys"));
    let items = schema.child("items");
    if !keys.is_empty() && list.str() != "map" {
        let detail = "must be map if x-kubernetes-list-map-keys is non-empty";
        if list.exists() { list.invalid(errors, detail) } else { list.required(errors, detail) }
    }
    if list.str() == "map" {
        const IF_MAP: &str = "if x-kubernetes-list-type is map";
        if keys.is_empty() {
            keys.required(errors, &format!("must not be empty {IF_MAP}"));
        }
        if !items.exists() {
            items.required(errors, &format!("must have a schema {IF_MAP}"));
        } else if items.text("type") != "object" {
            items.child("type").invalid_text(errors, "must be object if parent array's x-kubernetes-list-type is map");
        } else {
            check_keys(&keys, &items, errors);
        }
    }
    if !items.exists() || !["set", "map"].contains(&list.str()) {
        return;
    }
    if items.child("nullable").flag() {
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {}", list.str());
        errors.forbidden(items.path_to("nullable"), detail);
    }
    let required = items.child("required");
    for key in keys.items().filter(|_| list.str() == "map") {
        const THIS: &str = "this property is in x-kubernetes-list-map-keys, so it";
        let property = items.child("properties").key(key.str());
        if !property.exists() {
            continue;
        }
        if !property.has("default") && !required.items().any(|name| name.str() == key.str()) {
            let detail = format!("{THIS} must have a default or be a required property");
            errors.required(property.path_to("default"), detail);
        }
        if property.child("nullable").flag() {
            errors.forbidden(property.path_to("nullable"), format!("{THIS} cannot be nullable"));
        }
    }
}

fn check_keys(keys: &Field, items: &Field, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for key in keys.items() {
        let property = items.child("properties").key(key.str());
        if !property.exists() {
            keys.invalid(errors, "entries must all be names of item properties");
        } else if ["array", "object"].contains(&property.text("type")) {
            let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errors.invalid(property.path_to("type"), "object", detail);
        }
        if !seen.insert(key.str()) {
            keys.invalid(errors, "must not contain duplicate entries");
        }
    }
}

fn check_rules(schema: &Field, errors: &mut FieldErrors) {
    const REASONS: [&str; 4] =
        ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
    for rule in schema.child("x-kubernetes-validations").items() {
        let [text, message, expression, path] =
            ["rule", "message", "messageExpression", "fieldPath"].map(|field| rule.child(field));
        let is_blank = |place: &Field| !place.is_empty() && place.str().trim().is_empty();
        if text.str().trim().is_empty() {
            text.required(errors, "rule is not specified");
        } else if is_blank(&message) {
            message.invalid(errors, "must be non-empty if specified");
        } else if has_newlines(message.str().trim()) {
            message.invalid(errors, "must not contain line breaks");
        } else if has_newlines(text.str().trim()) && message.is_empty() {
            message.required(errors, "message must be specified if rule contains line breaks");
        }
        if is_blank(&expression) {
            expression.required(errors, "messageExpression must be non-empty if specified");
        }
        rule.child("reason").optional_one_of(errors, &REASONS);
        if is_blank(&path) {
            path.invalid(errors, "must be non-empty if specified");
        }
        if has_newlines(path.str()) {
            path.invalid(errors, "must not contain line breaks");
        }
        let is_known =
            || structural::unsupported(schema).is_some() || field_path::resolve(path.str(), schema.value, true).is_ok();
        if !path.is_empty() && !is_known() {
            path.invalid(errors, "must be a valid path");
        }
    }
}

fn has_newlines(text: &str) -> bool {
    text.contains(['\n', '\r'])
}

/// Whether the schemas of all versions are unchanged.
pub fn is_same(new: &Tree, old: &Tree) -> bool {
    let schemas = |tree: &Tree| -> Vec<Tree> {
        tree.items("spec.versions").iter().filter_map(|version| version.get("schema").cloned()).collect()
    };
    schemas(new) == schemas(old)
}
