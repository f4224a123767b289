//! `configMapGenerator` and `secretGenerator`.

use super::resource::Resource;
use super::root::Root;
use super::shape;
use crate::key_values::{self, Sources};
use crate::prelude::*;

/// Kustomize breaks base64 into lines, and the hash in the name covers the breaks.
const BASE64_LINE_CHARS: usize = 70;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    ConfigMap,
    Secret,
}

impl Kind {
    pub fn fields(self) -> String {
        let own = if self == Self::Secret { " type" } else { "" };
        format!("name namespace behavior literals[] files[] envs[] env options{{}}{own}")
    }
}

pub fn run(root: &Root, kustomization: &Tree, resources: &mut Vec<Resource>) -> Result<()> {
    for (field, kind) in [("configMapGenerator", Kind::ConfigMap), ("secretGenerator", Kind::Secret)] {
        for spec in kustomization.items(field) {
            let spec = shape::strict(spec, &kind.fields()).context(field)?;
            ensure!(spec.has("name"), "{field} needs a name");
            add(root, kind, &spec, &kustomization["generatorOptions"], resources)?;
        }
    }
    Ok(())
}

/// `spec` has the [`Kind::fields`]; `defaults` are options for those that it lacks.
pub fn add(root: &Root, kind: Kind, spec: &Tree, defaults: &Tree, resources: &mut Vec<Resource>) -> Result<()> {
    let new = generate(root, kind, spec, defaults)?;
    let id = new.id();
    let mut existing: Vec<_> = resources.iter_mut().filter(|old| old.has_id(&|other| *other == id)).collect();
    match (spec.text("behavior"), existing.as_mut_slice()) {
        ("merge", [old]) => supersede(old, new, &["metadata.labels", "metadata.annotations", "data", "binaryData"]),
        ("replace", [old]) => supersede(old, new, &["metadata.labels", "metadata.annotations"]),
        // As in kustomize, any other word means create.
        (behavior, []) if !matches!(behavior, "merge" | "replace") => resources.push(new),
        (behavior, found) => bail!(
            "cannot {} {new}: {} exist; behavior create needs none, merge and replace need one",
            or(behavior, "create"),
            found.len()
        ),
    }
    Ok(())
}

pub fn add_hashes(resources: &mut [Resource]) {
    for resource in resources.iter_mut().filter(|resource| resource.needs_hash) {
        let name = format!("{}-{}", resource.object.name(), key_values::hash(&resource.object, ""));
        resource.remember_id();
        resource.object.set("metadata.name", name);
    }
}

fn generate(root: &Root, kind: Kind, spec: &Tree, defaults: &Tree) -> Result<Resource> {
    let mut object = match kind {
        Kind::ConfigMap => json!({"apiVersion": "v1", "kind": "ConfigMap"}),
        Kind::Secret => {
            json!({"apiVersion": "v1", "kind": "Secret", "type": or(spec.text("type"), "Opaque"), "data": {}})
        }
    };
    object.set("metadata.name", spec.text("name"));
    if !spec.text("namespace").is_empty() {
        object.set("metadata.namespace", spec.text("namespace"));
    }
    add_data(root, spec, &mut object)?;

    let mut needs_hash = true;
    for options in [defaults, &spec["options"]] {
        let options = shape::strict_if_present(options, "labels= annotations= disableNameSuffixHash? immutable?")?;
        for field in ["labels", "annotations"] {
            for (key, value) in options[field].entries() {
                object["metadata"][field][key] = value.clone();
            }
        }
        needs_hash &= !options.is("disableNameSuffixHash");
        if options.is("immutable") {
            object["immutable"] = true.into();
        }
    }
    Ok(Resource { needs_hash, ..Resource::new(object) })
}

fn add_data(root: &Root, spec: &Tree, object: &mut Tree) -> Result<()> {
    let literals: Vec<_> = spec.strings("literals").iter().map(|literal| unquote(literal)).collect();
    let files = spec.strings("files");
    let mut env_files = spec.strings("envs");
    env_files.extend(spec["env"].as_str().map(String::from));
    let [literals, files, env_files] =
        [&literals, &files, &env_files].map(|list| list.iter().map(String::as_str).collect());
    Sources { literals, files, env_files, reads_environment: false }.add_to(object, &|name| root.locate(name))?;

    let encoded = if object.kind() == "Secret" { "data" } else { "binaryData" };
    if let Some(Tree::Object(values)) = object.get_mut(encoded) {
        for value in values.values_mut() {
            if let Some(text) = value.as_str().filter(|text| text.len() >= BASE64_LINE_CHARS) {
                let lines = text.as_bytes().chunks(BASE64_LINE_CHARS).map(|line| String::from_utf8_lossy(line) + "\n");
                *value = lines.collect::<String>().into();
            }
        }
    }
    Ok(())
}

fn unquote(literal: &str) -> String {
    let (key, value) = literal.split_once('=').unwrap_or_default();
    let inner = ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
    inner.map_or(literal.into(), |value| format!("{key}={value}"))
}

/// Puts `new` in the place of `old`, whose name and namespace it takes, and the entries that it lacks in `maps`.
fn supersede(old: &mut Resource, mut new: Resource, maps: &[&str]) {
    for path in maps {
        let entries = old.object.field(path).entries().into_iter().chain(new.object.field(path).entries());
        let mut merged = Tree::Null;
        entries.for_each(|(key, value)| merged[key] = value.clone());
        new.object.unset(path);
        if !merged.is_null() {
            new.object.set(path, merged);
        }
    }
    for path in ["metadata.name", "metadata.namespace"] {
        new.object.unset(path);
        if let Some(value) = old.object.unset(path) {
            new.object.set(path, value);
        }
    }
    old.object = new.object;
    old.needs_hash &= new.needs_hash;
}
