//! Finds the targets of strategic merge patches and JSON patches, and applies these.

use super::resource::{Id, Resource};
use super::root::Root;
use super::selector::Selector;
use super::{documents, merge, shape};
use crate::manifests;
use crate::prelude::*;
use crate::write::PatchType;

pub const FIELDS: &str = "path patch target{} options{}";

/// An entry of `patches`, with either kind of patch.
pub fn apply(root: &Root, entry: &Tree, resources: &mut Vec<Resource>) -> Result<()> {
    apply_entry(root, entry, resources, &mut Resource::remember_id)
}

/// An entry of `patchesJson6902`. References do not follow an object that it renames.
pub fn apply_json(root: &Root, entry: &Tree, resources: &mut Vec<Resource>) -> Result<()> {
    apply_entry(root, entry, resources, &mut |_| ())
}

/// An entry of `patchesStrategicMerge`.
pub fn apply_file_or_text(root: &Root, patch: &str, resources: &mut Vec<Resource>) -> Result<()> {
    let field = if patch.contains(": ") || patch.trim_start().starts_with('{') { "patch" } else { "path" };
    apply(root, &json!({field: patch}), resources)
}

fn apply_entry(
    root: &Root,
    entry: &Tree,
    resources: &mut Vec<Resource>,
    before_json_patch: &mut dyn FnMut(&mut Resource),
) -> Result<()> {
    let path = entry.text("path");
    let inline = entry.text("patch").trim();
    ensure!(path.is_empty() != inline.is_empty(), "a patch needs either path or patch");
    let text = if path.is_empty() { inline.into() } else { root.read(path)? };
    let source = or(path, "inline patch");
    let target = entry.get("target").map(Selector::parse).transpose()?;
    let options = shape::strict_if_present(&entry["options"], "allowNameChange? allowKindChange?")?;

    // Unlike objects, JSON patches have the booleans of YAML 1.1.
    let parsed = manifests::parse(&text).with_context(|| format!("error parsing {source}"))?;
    if parsed.first().is_some_and(Tree::is_array) {
        let target = target.with_context(|| format!("{source}: a JSON patch needs a target"))?;
        for operations in &parsed {
            for resource in selected(&target, resources)? {
                before_json_patch(resource);
                let patched = PatchType::Json.apply_locally(&resource.object, operations);
                resource.object = patched.with_context(|| format!("{source}: {resource}"))?;
            }
        }
        return Ok(());
    }

    for mut document in documents::parse(&text)? {
        ensure!(document.is_object(), "{source}: a patch must be an object, or a JSON patch with a target");
        let is_list = document.kind().ends_with("List") && document.has("items");
        for patch in if is_list { select::list_items(&mut document) } else { vec![document] } {
            let targets = match &target {
                Some(target) => selected(target, resources)?,
                None => vec![named(&patch, resources).with_context(|| source.to_owned())?],
            };
            for resource in targets {
                merge_into(root, resource, &patch, &options).with_context(|| format!("{source}: {resource}"))?;
            }
            resources.retain(|resource| !resource.object.is_null());
        }
    }
    Ok(())
}

fn selected<'a>(target: &Selector, resources: &'a mut [Resource]) -> Result<Vec<&'a mut Resource>> {
    let mut selected = Vec::new();
    for resource in resources {
        if target.selects_for_patch(resource)? {
            selected.push(resource);
        }
    }
    Ok(selected)
}

/// The object that has, or had, the ID of the patch. The version only decides between several.
fn named<'a>(patch: &Tree, resources: &'a mut [Resource]) -> Result<&'a mut Resource> {
    let wanted = Id::of(patch);
    let is_meant = |id: &Id| {
        let is_same_kind = id.gvk.group == wanted.gvk.group && id.gvk.kind == wanted.gvk.kind;
        is_same_kind && id.namespace == wanted.namespace && id.name == wanted.name
    };
    let mut found: Vec<_> = resources.iter_mut().filter(|resource| resource.has_id(&is_meant)).collect();
    if found.len() > 1 {
        found.retain(|resource| resource.has_id(&|id| *id == wanted));
    }
    ensure!(found.len() == 1, "{} resources match the patch for {} {:?}", found.len(), patch.kind(), patch.name());
    Ok(found.remove(0))
}

/// Leaves `null` if the patch deletes the object.
fn merge_into(root: &Root, resource: &mut Resource, patch: &Tree, options: &Tree) -> Result<()> {
    let mut merged = merge::objects(&resource.object, patch, root.openapi())?;

    // With a target, the patch's own ID is a placeholder.
    let mut kept = vec!["apiVersion", "metadata.namespace"];
    for (option, path) in [("allowKindChange", "kind"), ("allowNameChange", "metadata.name")] {
        if options.is(option) {
            resource.remember_id();
        } else {
            kept.push(path);
        }
    }
    for path in kept {
        merged.unset(path);
        if !merged.is_null() && !resource.object.text(path).is_empty() {
            merged.set(path, resource.object.text(path));
        }
    }
    resource.object = merged;
    Ok(())
}
