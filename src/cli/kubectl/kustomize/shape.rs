//! Checks the fields of kustomize's settings, whose names are case-insensitive.
//!
//! The known fields are a text of names. A suffix gives the type of each: `[]` list, `{}` map, `=` map of strings,
//! `?` boolean, `#` integer, none for a string.

use super::{is_scalar, scalar_text};
use crate::prelude::*;

/// A copy of a map with the names spelled as in `known`, and without `null`s. An unknown field is an error.
pub fn strict(value: &Tree, known: &str) -> Result<Tree> {
    ensure!(value.is_object(), "expected a map, found {value}");
    let mut checked = json!({});
    for (written, value) in value.entries() {
        let (name, suffix) = find(known, written).ok_or_else(|| anyhow!("the field \"{written}\" is not supported"))?;
        if value.is_null() {
            continue;
        }

        let is_text = |(_, value): &(&str, &Tree)| value.is_string() || value.is_null();
        let (fits, expected) = match suffix {
            "[]" => (value.is_array(), "a list"),
            "{}" => (value.is_object(), "a map"),
            "=" => (value.is_object() && value.entries().iter().all(is_text), "a map of strings: put them in quotes"),
            "?" => (value.is_boolean(), "true or false"),
            "#" => (value.is_i64(), "an integer"),
            _ => (value.is_string(), "a string: put it in quotes"),
        };
        ensure!(fits, "the field \"{written}\" must be {expected}");
        checked[name] = if suffix == "=" { with_strings(value) } else { value.clone() };
    }
    Ok(checked)
}

/// Like [`strict`], but `null` is an empty map.
pub fn strict_if_present(value: &Tree, known: &str) -> Result<Tree> {
    if value.is_null() { Ok(json!({})) } else { strict(value, known) }
}

/// For the settings of plugins, in which kustomize ignores unknown fields and takes any scalar as a string.
pub fn lenient(value: &Tree, known: &str) -> Result<Tree> {
    ensure!(value.is_object(), "expected a map, found {value}");
    let mut converted = json!({});
    for (written, value) in value.entries() {
        match find(known, written) {
            None => eprintln!("Warning: the field \"{written}\" is unknown and has no effect"),
            Some((_, "")) if is_scalar(value) && !value.is_null() => converted[written] = scalar_text(value).into(),
            Some((_, "=")) => converted[written] = with_strings(value),
            Some(_) => converted[written] = value.clone(),
        }
    }
    strict(&converted, known)
}

/// The name and the suffix of a field.
fn find<'a>(known: &'a str, written: &str) -> Option<(&'a str, &'a str)> {
    let split = |field: &'a str| field.split_at(field.trim_end_matches(|c: char| !c.is_alphanumeric()).len());
    known.split(' ').map(split).find(|(name, _)| name.eq_ignore_ascii_case(written))
}

pub fn with_strings(map: &Tree) -> Tree {
    let mut map = map.clone();
    for value in map.as_object_mut().into_iter().flat_map(|map| map.values_mut()).filter(|value| is_scalar(value)) {
        *value = scalar_text(value).into();
    }
    map
}
