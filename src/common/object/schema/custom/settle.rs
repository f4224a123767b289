//! Pruning, defaulting and metadata coercion of custom objects.
//!
//! In upstream's order: prune unknown fields, drop non-nullable `null`s, then default absent fields. `apiVersion`,
//! `kind` and `metadata` of the object and of embedded objects are never pruned.

use super::super::decode::{DecodeError, STRICT_ERRORS_MAX, decode};
use super::super::table::builtin;
use super::props::Props;
use crate::codec::json::to_json;
use crate::field::path_key;
use crate::tree::{Map, Tree};

const OBJECT_META: &str = "apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Maximum size of the defaults that one object gets. Each element of a list gets its own copy.
const DEFAULTS_BYTES_MAX: usize = 3 << 20;

/// The result of pruning and defaulting.
#[derive(Debug, Default, PartialEq)]
pub struct Settled {
    /// Strict decoding errors, such as `unknown field "spec.x"`.
    pub strict_errors: Vec<String>,
}

/// Prunes `object`, drops non-nullable nulls and sets defaults.
///
/// Fails if its metadata is malformed or its defaults are too large.
pub fn settle(object: &mut Tree, schema: &Props) -> Result<Settled, DecodeError> {
    let mut settled = Settled::default();
    if let Some(map) = object.as_object_mut() {
        coerce_metadata(map, &mut settled.strict_errors)?;
    }
    prune_value(object, schema, true, "", &mut settled.strict_errors);
    Defaults::default().set(object, schema)?;
    Ok(settled)
}

/// Removes fields that are not in the schema, such as those of another version.
pub fn prune(object: &mut Tree, schema: &Props) {
    prune_value(object, schema, true, "", &mut Vec::new());
}

/// Decodes the metadata as `ObjectMeta`.
fn coerce_metadata(object: &mut Map, strict_errors: &mut Vec<String>) -> Result<(), DecodeError> {
    let (Some(meta), Some(schema)) = (object.get_mut("metadata"), builtin().named(OBJECT_META)) else { return Ok(()) };
    let decoded = decode(&to_json(meta, None), schema)?;
    strict_errors.extend(decoded.strict_errors.iter().map(|message| message.replacen('"', "\"metadata.", 1)));
    *meta = if decoded.tree.is_object() { decoded.tree } else { Tree::Object(Map::new()) };
    Ok(())
}

fn prune_value(value: &mut Tree, schema: &Props, is_resource: bool, path: &str, strict_errors: &mut Vec<String>) {
    match value {
        Tree::Object(map) => {
            let keeps = schema.preserve || (schema.additional_properties.is_some() && schema.values().is_none());
            let is_known = |key: &str| {
                keeps
                    || schema.child(key).is_some()
                    || (is_resource && matches!(key, "apiVersion" | "kind" | "metadata"))
            };
            map.retain(|key, _| {
                let known = is_known(key);
                if !known && strict_errors.len() < STRICT_ERRORS_MAX {
                    strict_errors.push(format!("unknown field {:?}", join(path, key)));
                }
                known
            });
            if is_resource && !path.is_empty() {
                prune_embedded_metadata(map, path, strict_errors);
            }
            for (key, inner) in map.iter_mut() {
                if is_resource && matches!(key.as_str(), "apiVersion" | "kind" | "metadata") {
                    continue;
                }
                if let Some(child) = schema.child(key) {
                    prune_value(inner, child, child.embedded, &join(path, key), strict_errors);
                }
            }
        }
        Tree::Array(list) => {
            let Some(items) = &schema.items else { return };
            for (at, item) in list.iter_mut().enumerate() {
                prune_value(item, items, items.embedded, &format!("{path}[{at}]"), strict_errors);
            }
        }
        _ => (),
    }
}

/// Best effort: validation reports malformed metadata.
fn prune_embedded_metadata(map: &mut Map, path: &str, strict_errors: &mut Vec<String>) {
    let (Some(meta), Some(schema)) = (map.get_mut("metadata"), builtin().named(OBJECT_META)) else { return };
    if let Ok(decoded) = decode(&to_json(meta, None), schema)
        && decoded.tree.is_object()
    {
        let prefix = format!("\"{path}.metadata.");
        let reported = decoded.strict_errors.iter().take(STRICT_ERRORS_MAX.saturating_sub(strict_errors.len()));
        strict_errors.extend(reported.map(|message| message.replacen('"', &prefix, 1)));
        *meta = decoded.tree;
    }
}

fn join(path: &str, key: &str) -> String {
    let key = path_key(key);
    if path.is_empty() { key.into_owned() } else { format!("{path}.{key}") }
}

/// Sets the defaults of one object.
#[derive(Default)]
struct Defaults {
    copied_bytes: usize,
}

impl Defaults {
    fn set(&mut self, value: &mut Tree, schema: &Props) -> Result<(), DecodeError> {
        match value {
            Tree::Object(map) => {
                for (name, child) in &schema.properties {
                    let is_absent = match map.get(name) {
                        None => true,
                        Some(Tree::Null) => !child.nullable,
                        Some(_) => false,
                    };
                    match &child.default {
                        Some(default) if is_absent => {
                            map.insert(name.into(), self.copy(default)?);
                        }
                        None if is_absent => {
                            map.remove(name);
                        }
                        _ => (),
                    }
                }
                if let Some(values) = schema.values() {
                    for (_, inner) in map.iter_mut().filter(|(key, _)| !schema.properties.contains_key(key.as_str())) {
                        self.replace_null(inner, values)?;
                    }
                    if !values.nullable && values.default.is_none() {
                        map.retain(|key, inner| !inner.is_null() || schema.properties.contains_key(key.as_str()));
                    }
                }
                for (key, inner) in map.iter_mut() {
                    if let Some(child) = schema.child(key) {
                        self.set(inner, child)?;
                    }
                }
            }
            Tree::Array(list) => {
                let Some(items) = &schema.items else { return Ok(()) };
                for item in list {
                    self.replace_null(item, items)?;
                    self.set(item, items)?;
                }
            }
            _ => (),
        }
        Ok(())
    }

    fn replace_null(&mut self, value: &mut Tree, schema: &Props) -> Result<(), DecodeError> {
        if let (Tree::Null, false, Some(default)) = (&*value, schema.nullable, &schema.default) {
            *value = self.copy(default)?;
        }
        Ok(())
    }

    fn copy(&mut self, default: &Tree) -> Result<Tree, DecodeError> {
        self.copied_bytes += default.extent().bytes;
        if self.copied_bytes > DEFAULTS_BYTES_MAX {
            return Err(DecodeError::Type(format!("the schema's defaults add more than {DEFAULTS_BYTES_MAX} bytes")));
        }
        Ok(default.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    fn settled(schema: Tree, mut object: Tree) -> (Tree, Vec<String>) {
        let settled = settle(&mut object, &Props::read(&schema).unwrap()).unwrap();
        (object, settled.strict_errors)
    }

    #[test]
    fn unknown_fields_are_pruned_and_reported() {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "n": {"type": "integer"}, "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            "list": {"type": "array", "items": {"type": "object", "properties": {"a": {"type": "string"}}}}}}}});
        let (object, strict_errors) = settled(
            schema,
            json!({"kind": "X", "metadata": {"name": "a", "x": 1}, "more": 1,
                "spec": {"n": 1, "m": 2, "free": {"any": null}, "list": [{"a": "1", "b": 2}]}}),
        );
        assert_eq!(
            object,
            json!({"kind": "X", "metadata": {"name": "a"}, "spec": {"n": 1, "free": {"any": null}, "list": [{"a": "1"}]}})
        );
        assert_eq!(
            strict_errors,
            [
                r#"unknown field "metadata.x""#,
                r#"unknown field "more""#,
                r#"unknown field "spec.m""#,
                r#"unknown field "spec.list[0].b""#
            ]
        );
    }

    #[test]
    fn defaults_replace_missing_fields_and_non_nullable_nulls() {
        let schema = json!({"type": "object", "properties": {
            "a": {"type": "integer", "default": 5}, "b": {"type": "string", "nullable": true, "default": "x"},
            "c": {"type": "string"}, "d": {"type": "object", "default": {}, "properties": {"e": {"type": "boolean", "default": true}}}}});
        let (object, _) = settled(schema, json!({"a": null, "b": null, "c": null}));
        assert_eq!(object, json!({"a": 5, "b": null, "d": {"e": true}}));
    }

    #[test]
    fn a_list_cannot_multiply_defaults_without_limit() {
        let item = json!({"type": "object", "properties": {"text": {"type": "string", "default": "x".repeat(10_000)}}});
        let schema = json!({"type": "object", "properties": {"list": {"type": "array", "items": item}}});
        let schema = Props::read(&schema).unwrap();

        assert!(settle(&mut json!({"list": vec![json!({}); 100]}), &schema).is_ok());
        let error = settle(&mut json!({"list": vec![json!({}); 1000]}), &schema).unwrap_err();
        assert_eq!(error.to_string(), "the schema's defaults add more than 3145728 bytes");
    }
}
