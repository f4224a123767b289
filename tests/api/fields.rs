//! No field of a pod or a volume is accepted without a decision about it, also not one that a new Kubernetes adds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use skiff_object::schema::{Schema, Shape, builtin};

const ROOTS: [&str; 4] = [
    "api.core.v1.PodSpec",
    "api.core.v1.PersistentVolumeSpec",
    "api.core.v1.PersistentVolumeClaimSpec",
    "api.storage.v1.StorageClass",
];

/// The heading of each `Type.field` in `fields.txt`.
fn listed() -> BTreeMap<String, &'static str> {
    let mut heading = "";
    let mut fields = BTreeMap::new();
    for line in include_str!("fields.txt").lines().filter(|line| !line.starts_with('#')) {
        if let Some(next) = line.strip_prefix('[') {
            heading = next.trim_end_matches(']');
        } else if let Some((owner, names)) = line.split_once(' ') {
            fields.extend(names.split(' ').map(|name| (format!("{owner}.{name}"), heading)));
        }
    }
    fields
}

fn is_acted_on(heading: &str) -> bool {
    heading.starts_with("src/")
}

fn collect(schema: Schema<'_>, listed: &BTreeMap<String, &str>, found: &mut BTreeSet<String>) {
    let owner = schema.node().name.rsplit('.').next().unwrap();
    match schema.shape() {
        Shape::List { items: inner, .. } | Shape::Map { values: inner, .. } => {
            collect(schema.to(*inner), listed, found)
        }
        Shape::Struct { fields, .. } if owner != "ObjectMeta" => {
            for field in fields {
                let name = format!("{owner}.{}", field.name);
                if found.insert(name.clone()) && listed.get(&name).is_some_and(|heading| is_acted_on(heading)) {
                    collect(schema.to(field.node), listed, found);
                }
            }
        }
        _ => (),
    }
}

/// The identifiers in the sources below `dir`, in lower case and without underscores. To declare a field is not to use it.
fn add_words(dir: &Path, words: &mut BTreeSet<String>) {
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() {
            add_words(&path, words);
        } else if name.ends_with(".rs") && !name.contains("test") {
            let text = fs::read_to_string(&path).unwrap().to_lowercase().replace('_', "");
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().map(str::trim);
            let is_declaration = |line: &str| line.starts_with("pub ") && line.ends_with(',');
            let uses = code.filter(|line| !line.starts_with("//") && !is_declaration(line));
            words.extend(uses.flat_map(|line| line.split(|letter: char| !letter.is_alphanumeric())).map(str::to_owned));
        }
    }
}

#[test]
fn every_field_is_acted_on_refused_or_ignored_for_a_reason() {
    let listed = listed();
    let mut found = BTreeSet::new();
    for root in ROOTS {
        collect(builtin().named(root).unwrap(), &listed, &mut found);
    }

    let missing: Vec<_> = found.iter().filter(|name| !listed.contains_key(*name)).collect();
    assert!(missing.is_empty(), "implement or refuse these, and add them to fields.txt: {missing:?}");
    let stale: Vec<_> = listed.keys().filter(|name| !found.contains(*name)).collect();
    assert!(stale.is_empty(), "remove these from fields.txt: {stale:?}");
}

#[test]
fn the_code_that_is_said_to_act_on_a_field_names_it() {
    let mut words_by_dir = BTreeMap::new();
    let mut unused = listed();
    unused.retain(|name, heading| {
        if !is_acted_on(heading) {
            return !["refused: ", "ignored: ", "dropped: "].iter().any(|kind| heading.starts_with(kind));
        }
        let words = words_by_dir.entry(*heading).or_insert_with(|| {
            let mut words = BTreeSet::new();
            add_words(&Path::new(env!("CARGO_MANIFEST_DIR")).join(*heading), &mut words);
            words
        });
        !words.contains(&name.rsplit('.').next().unwrap().to_lowercase())
    });
    assert!(unused.is_empty(), "{unused:#?}");
}
