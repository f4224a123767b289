//! The dotted paths of replacements and vars, such as `spec.containers.[name=web].ports.0`.

use crate::fields::go_value;
use crate::prelude::*;
use skiff_object::jsonpath::syntax::{NESTING_MAX, find_outside};

pub const DEFAULT: &str = "metadata.name";

/// Splits a path at the dots that are neither in brackets nor escaped. The brackets are removed.
pub fn steps(path: &str) -> Result<Vec<String>> {
    let mut rest = path.trim_start_matches('.');
    let mut steps = Vec::<String>::new();
    while !rest.is_empty() {
        let (step, after) = find_outside(rest, ".").map_or((rest, ""), |at| (&rest[..at], &rest[at + 1..]));
        match steps.last_mut().filter(|last| last.ends_with('\\')) {
            Some(last) => *last = format!("{}.{step}", last.trim_end_matches('\\')),
            None => steps.push(step.strip_prefix('[').and_then(|step| step.strip_suffix(']')).unwrap_or(step).into()),
        }
        rest = after;
    }
    ensure!((1..NESTING_MAX).contains(&steps.len()), "invalid field path {path:?}");
    Ok(steps)
}

/// In a list, a step is an index, `-` for the last element, or `KEY=VALUE` for the first that matches.
pub fn get<'a>(object: &'a Tree, steps: &[String]) -> Option<&'a Tree> {
    steps.iter().try_fold(object, |value, step| match (value, step.split_once('=')) {
        (Tree::Array(items), Some((key, wanted))) => items.iter().find(|item| key_of(item, key) == wanted),
        (Tree::Array(items), None) if step == "-" => items.last(),
        (Tree::Array(items), None) => items.get(step.parse::<usize>().ok()?),
        _ => value.get(step),
    })
}

/// What `[KEY=VALUE]` compares. Without a key, that is the element itself.
pub fn key_of(item: &Tree, key: &str) -> String {
    if key.is_empty() { go_value(item) } else { item.show(key) }
}
