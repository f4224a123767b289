//! Correlates the old and new values of an update, using the schema.

use std::collections::HashMap;

use super::props::Props;
use crate::tree::Tree;

/// The elements of an old list by their keys. Only lists of type `map` can be correlated.
pub struct OldItems<'t> {
    keys: &'t [String],
    by_key: HashMap<Vec<Option<&'t Tree>>, &'t Tree>,
}

impl<'t> OldItems<'t> {
    pub fn of(old: Option<&'t Tree>, schema: &'t Props) -> Self {
        let keys = &schema.list_map_keys;
        let items = old.filter(|_| schema.list_type == "map").and_then(Tree::as_array).into_iter().flatten();
        // Of elements with equal keys, the first one counts.
        Self { keys, by_key: items.rev().map(|item| (key_of(item, keys), item)).collect() }
    }

    /// The old element that corresponds to `item`.
    pub fn find(&self, item: &'t Tree) -> Option<&'t Tree> {
        if self.by_key.is_empty() {
            return None;
        }
        self.by_key.get(&key_of(item, self.keys)).copied()
    }
}

fn key_of<'t>(item: &'t Tree, keys: &[String]) -> Vec<Option<&'t Tree>> {
    keys.iter().map(|key| item.get(key)).collect()
}

/// Whether `value` equals `old`, ignoring the order of `map` lists. Values without a schema count as changed, as in
/// upstream's `CorrelatedObject`.
pub fn is_unchanged(value: &Tree, old: &Tree, schema: &Props) -> bool {
    match (value, old) {
        (Tree::Object(new), Tree::Object(map)) => {
            let is_same = |key: &str, inner: &Tree| {
                let (before, child) = (map.get(key), schema.child(key));
                before.zip(child).is_some_and(|(before, child)| is_unchanged(inner, before, child))
            };
            new.len() == map.len() && new.iter().all(|(key, inner)| is_same(key, inner))
        }
        (Tree::Array(new), Tree::Array(list)) if schema.list_type == "map" => {
            let Some(items) = schema.items.as_deref() else { return new == list };
            let old_items = OldItems::of(Some(old), schema);
            let is_same = |item| old_items.find(item).is_some_and(|before| is_unchanged(item, before, items));
            new.len() == list.len() && new.iter().all(is_same)
        }
        _ => value == old,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    #[test]
    fn order_is_ignored_only_in_map_lists() {
        let item = json!({"type": "object", "properties": {"n": {"type": "string"}, "v": {"type": "integer"}}});
        let list = |kind: &str| json!({"type": "array", "x-kubernetes-list-type": kind, "x-kubernetes-list-map-keys": ["n"], "items": item});
        let schema = json!({"type": "object", "properties": {"map": list("map"), "plain": list("atomic")}});
        let schema = Props::read(&schema).unwrap();
        let (one, two) = (json!({"n": "a", "v": 1}), json!({"n": "b", "v": 2}));
        let (old, turned) = (json!([one, two]), json!([two, one]));
        let same = |name: &'static str, new: &Tree| is_unchanged(&json!({name: new}), &json!({name: old}), &schema);
        assert!(same("map", &turned) && same("plain", &old));
        assert!(!same("plain", &turned) && !same("map", &json!([one])));
        assert!(!same("map", &json!([two, {"n": "a", "v": 3}])) && !same("map", &json!([two, {"n": "c", "v": 1}])));
        assert!(!same("unknown", &old), "the field has no schema");
    }
}
