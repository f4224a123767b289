//! Kustomize's strategic merge. Unlike the server's, it puts a patch's list elements first, and follows `$patch` in
//! custom resources too.

use super::resource::Gvk;
use crate::prelude::*;
use skiff_object::schema::Schema;

/// Ends a cycle of `$ref`s.
const REFERENCES_MAX: usize = 16;

/// What tells which lists are merged. All others are replaced.
#[derive(Clone, Copy)]
enum Guide<'a> {
    Builtin(Schema<'a>),
    OpenApi { schema: &'a Tree, definitions: &'a Tree },
}

/// `null` if the patch deletes the object. `openapi` is a document of version 2 with the schemas of further kinds.
pub fn objects(object: &Tree, patch: &Tree, openapi: Option<&Tree>) -> Result<Tree> {
    let custom = openapi.and_then(|document| Guide::defined_in(&document["definitions"], &Gvk::of(object)));
    merge(object, patch, custom.or(object.schema().map(Guide::Builtin)))
}

fn merge(original: &Tree, patch: &Tree, guide: Option<Guide<'_>>) -> Result<Tree> {
    let mut merged = match patch.text("$patch") {
        _ if !patch.is_object() => return Ok(patch.clone()),
        "delete" => return Ok(Tree::Null),
        "" | "merge" if original.is_object() => original.clone(),
        "" | "merge" | "replace" => json!({}),
        other => bail!("unknown patch strategy {other:?}"),
    };

    for (name, value) in patch.entries().into_iter().filter(|(name, _)| *name != "$patch") {
        ensure!(
            !["$retainKeys", "$setElementOrder", "$deleteFrom"].iter().any(|directive| name.starts_with(directive)),
            "{name} is not supported"
        );
        let child = guide.and_then(|guide| guide.child(name));
        let new = match (value, guide.and_then(|guide| guide.merge_keys(name))) {
            (Tree::Array(items), Some(keys)) => merge_list(&merged[name], items, &keys, child.and_then(Guide::items))?,
            _ => merge(&merged[name], value, child)?,
        };
        if !new.is_null() {
            merged[name] = new;
        } else if let Tree::Object(map) = &mut merged {
            map.remove(name);
        }
    }
    Ok(merged)
}

/// The first of `keys` identifies an element, and the others tell apart those that have them. Scalars have no keys.
fn merge_list(original: &Tree, patch: &[Tree], keys: &[String], guide: Option<Guide<'_>>) -> Result<Tree> {
    let is_directive = |item: &&Tree| item.has("$patch") && item.entries().len() == 1;
    let mut rest = match patch.iter().find(is_directive).map_or("merge", |item| item.text("$patch")) {
        "merge" => original.as_array().cloned().unwrap_or_default(),
        "replace" => Vec::new(),
        "delete" => return Ok(Tree::Null),
        other => bail!("unknown patch strategy {other:?}"),
    };
    // Where a second key is in use, as `protocol` in ports, known elements keep their place.
    let keeps_places = keys.iter().skip(1).any(|key| rest.iter().chain(patch).any(|item| item.has(key)));

    let mut first = Vec::new();
    for item in patch.iter().filter(|item| !is_directive(item)) {
        if let Some(key) = keys.first() {
            ensure!(item.has(key), "{item} lacks the merge key {key}");
        }
        match rest.iter().position(|old| is_same(old, item, keys)) {
            Some(at) if keeps_places => rest[at] = merge(&rest[at], item, guide)?,
            Some(at) => first.push(merge(&rest.remove(at), item, guide)?),
            None => first.push(merge(&Tree::Null, item, guide)?),
        }
    }
    Ok(first.into_iter().chain(rest).filter(|item| !item.is_null()).collect())
}

fn is_same(old: &Tree, new: &Tree, keys: &[String]) -> bool {
    let [first, others @ ..] = keys else { return old == new };
    let agrees = |key: &String| match (old.text(key), new.text(key)) {
        (_, "") => true,
        ("", protocol) if key == "protocol" => protocol == "TCP",
        (old, new) => old.is_empty() || old == new,
    };
    old.show(first) == new.show(first) && others.iter().all(agrees)
}

impl<'a> Guide<'a> {
    fn defined_in(definitions: &'a Tree, gvk: &Gvk) -> Option<Self> {
        let defines = |schema: &&Tree| {
            schema.items("x-kubernetes-group-version-kind").iter().any(|kind| Gvk::named_in(kind) == *gvk)
        };
        Some(Self::OpenApi { schema: definitions.as_object()?.values().find(defines)?, definitions })
    }

    fn resolved(mut schema: &'a Tree, definitions: &'a Tree) -> Option<Self> {
        for _ in 0..REFERENCES_MAX {
            match schema.text("$ref").strip_prefix("#/definitions/") {
                Some(name) => schema = definitions.get(name)?,
                None => return Some(Self::OpenApi { schema, definitions }),
            }
        }
        None
    }

    fn child(self, name: &str) -> Option<Self> {
        match self {
            Self::Builtin(schema) => schema.child(name).map(Self::Builtin),
            Self::OpenApi { schema, definitions } => {
                Self::resolved(schema["properties"].get(name).or(schema.get("additionalProperties"))?, definitions)
            }
        }
    }

    fn items(self) -> Option<Self> {
        match self {
            Self::Builtin(schema) => schema.items().map(Self::Builtin),
            Self::OpenApi { schema, definitions } => Self::resolved(schema.get("items")?, definitions),
        }
    }

    /// `None` unless the field is a list that is merged.
    fn merge_keys(self, name: &str) -> Option<Vec<String>> {
        if let Self::Builtin(schema) = self {
            let key = schema.field(name).filter(|field| field.patch.merge)?.patch_merge_key.as_deref();
            let second = match key {
                Some("port" | "containerPort") => Some("protocol"),
                Some("topologyKey") => Some("whenUnsatisfiable"),
                _ => None,
            };
            return Some(key.into_iter().chain(second).map(String::from).collect());
        }

        let Self::OpenApi { schema: list, .. } = self.child(name)? else { return None };
        let is_merged = list.text("x-kubernetes-patch-strategy").split(',').any(|strategy| strategy == "merge");
        let mut keys = list.strings("x-kubernetes-list-map-keys");
        if keys.is_empty() {
            keys.extend(list["x-kubernetes-patch-merge-key"].as_str().map(String::from));
        }
        is_merged.then_some(keys)
    }
}
