//! Computes three-way patches: strategic merge patches for built-in kinds, JSON merge patches for others.

use super::prelude::*;
use skiff_object::schema::{Field, Schema, is_empty};

/// A patch for `current` that sets what `modified` has, and removes what only `original` has.
pub fn patch(original: &Tree, modified: &Tree, current: &Tree) -> Result<Tree> {
    diff_maps(original, modified, current, modified.schema(), false)
}

/// The path of a field that has changed from `original` to `current`, and that `modified` would overwrite.
pub fn conflict(original: &Tree, modified: &Tree, current: &Tree, schema: Option<Schema<'_>>) -> Option<String> {
    original.entries().into_iter().chain(modified.entries()).find_map(|(name, _)| {
        let (before, child) = (&original[name], schema.and_then(|schema| schema.child(name)));
        let key = schema.and_then(|schema| schema.field(name)?.patch_merge_key.as_deref());
        let rest = match (&modified[name], &current[name], key) {
            (wanted @ (Tree::Object(_) | Tree::Null), live @ Tree::Object(_), _) => {
                conflict(before, wanted, live, child)
            }
            (Tree::Array(items), _, Some(key)) => items.iter().find_map(|item| {
                let [before, live] = [original, current].map(|parent| parent.find(name, key, &item.show(key)));
                conflict(before, item, live, child.and_then(Schema::items))
            }),
            (wanted, live, _) => {
                (live != wanted && live != before && (!wanted.is_null() || !before.is_null())).then(String::new)
            }
        };
        rest.map(|rest| format!(".{name}{rest}"))
    })
}

fn diff_maps(
    original: &Tree,
    modified: &Tree,
    current: &Tree,
    schema: Option<Schema<'_>>,
    retain_keys: bool,
) -> Result<Tree> {
    let mut patch = json!({});
    for (key, _) in original.entries() {
        if modified.get(key).is_none() {
            patch[key] = Tree::Null;
        }
    }
    for (key, wanted) in modified.entries() {
        let (field, child) = (schema.and_then(|schema| schema.field(key)), schema.and_then(|schema| schema.child(key)));
        let strategy = field.map(|field| field.patch).unwrap_or_default();
        match (wanted, &current[key], field) {
            (Tree::Object(_), live @ Tree::Object(_), _) if !strategy.replace => {
                let inner = diff_maps(&original[key], wanted, live, child, strategy.retain_keys)?;
                if !is_empty(&inner) {
                    patch[key] = inner;
                }
            }
            (Tree::Array(wanted), Tree::Array(live), Some(field)) if strategy.merge => {
                let before = original[key].as_array().map_or(&[][..], Vec::as_slice);
                diff_lists(&mut patch, field, [before, wanted, live], child.and_then(Schema::items))?;
            }
            (_, live, _) if wanted != live => patch[key] = wanted.clone(),
            _ => (),
        }
    }
    let has_other_keys = || current.entries().iter().any(|(key, _)| modified.get(*key).is_none());
    if retain_keys && !is_empty(modified) && (!is_empty(&patch) || has_other_keys()) {
        patch["$retainKeys"] =
            modified.entries().iter().filter(|(_, value)| !value.is_null()).map(|(key, _)| *key).collect();
    }
    Ok(patch)
}

/// Adds the changes and directives for a merged list to its parent's patch.
fn diff_lists(
    patch: &mut Tree,
    field: &Field,
    [original, modified, current]: [&[Tree]; 3],
    schema: Option<Schema<'_>>,
) -> Result<()> {
    let (name, key) = (&*field.name, field.patch_merge_key.as_deref());
    let id = |item: &Tree| key.map_or_else(|| item.clone(), |key| json!({(key.to_owned()): item[key]}));
    let order: Vec<Tree> = modified.iter().map(id).collect();
    let mut changes = Vec::new();
    for (at, wanted) in modified.iter().enumerate() {
        // Keys can repeat, such as port 53 for TCP and UDP. Such elements are paired in order.
        let repeat = order[..at].iter().filter(|other| **other == order[at]).count();
        let [before, live] =
            [original, current].map(|list| list.iter().filter(|item| id(item) == order[at]).nth(repeat));
        match (live, key) {
            (_, Some(key)) if !wanted.has(key) => {
                bail!("map: {} does not contain declared merge key: {key}", wanted.json())
            }
            (None, _) => changes.push(wanted.clone()),
            (Some(live), Some(key)) => {
                let mut inner =
                    diff_maps(before.unwrap_or(&Tree::Null), wanted, live, schema, field.patch.retain_keys)?;
                if !is_empty(&inner) {
                    inner[key] = wanted[key].clone();
                    changes.push(inner);
                }
            }
            (Some(_), None) => (),
        }
    }
    let removed: Vec<Tree> = original.iter().map(id).filter(|id| !order.contains(id)).collect();
    let is_changed = !changes.is_empty() || !removed.is_empty() || current.iter().map(id).ne(order.iter().cloned());
    if is_changed && !order.is_empty() {
        patch[format!("$setElementOrder/{name}")] = order.into();
    }
    for mut id in removed {
        if key.is_some() {
            id["$patch"] = "delete".into();
            changes.push(id);
        } else {
            patch.push_at(&format!("$deleteFromPrimitiveList/{name}"), id);
        }
    }
    if !changes.is_empty() {
        patch[name] = changes.into();
    }
    Ok(())
}
