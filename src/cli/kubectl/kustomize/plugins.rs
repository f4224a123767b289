//! `transformers` and `generators`: the built-in steps with settings of their own, as objects of `apiVersion: builtin`.
//!
//! Other plugins are programs, and a build runs none.

use super::field_spec::{self, FieldSpec};
use super::resource::{Affix, Resource};
use super::root::Root;
use super::transformers::{self, Namespacing, Subjects};
use super::{Accumulator, documents, generators, images, patches, replacements, shape};
use crate::prelude::*;

/// An entry is the YAML of plugins, a file with it, or a kustomization that builds it. Inline ones come first.
pub fn load(root: &Root, entries: &[String]) -> Result<Vec<Resource>> {
    let is_inline = |entry: &&String| entry.contains(": ") || entry.trim_start().starts_with('{');
    let mut plugins = Accumulator::default();
    for text in entries.iter().filter(is_inline) {
        plugins.resources.extend(documents::resources(text, "inline plugin")?);
    }
    for name in entries.iter().filter(|entry| !is_inline(entry)) {
        plugins.add_resources(root, name)?;
    }

    if let Some(external) = plugins.resources.iter().find(|plugin| plugin.object.text("apiVersion") != "builtin") {
        bail!("{external} is an external plugin: only those with apiVersion: builtin are supported");
    }
    Ok(plugins.resources)
}

pub fn generate(root: &Root, plugin: &Resource, resources: &mut Vec<Resource>) -> Result<()> {
    let kind = match plugin.object.kind() {
        "ConfigMapGenerator" => generators::Kind::ConfigMap,
        "SecretGenerator" => generators::Kind::Secret,
        _ => bail!("this kind of generator is not supported"),
    };
    let mut spec = settings(plugin, &kind.fields())?;
    spec.set_default("name", plugin.object.name());
    spec.set_default("namespace", plugin.object.namespace());
    generators::add(root, kind, &spec, &Tree::Null, resources)
}

/// A plugin changes only the fields of its own `fieldSpecs`: neither the defaults nor `configurations` apply.
pub fn transform(root: &Root, plugin: &Resource, resources: &mut Vec<Resource>) -> Result<()> {
    match plugin.object.kind() {
        "LabelTransformer" => {
            let settings = settings(plugin, "labels= fieldSpecs[]")?;
            transformers::extend_maps(&settings["labels"], &specs(&settings)?, resources)
        }
        "AnnotationsTransformer" => {
            let settings = settings(plugin, "annotations= fieldSpecs[]")?;
            transformers::extend_maps(&settings["annotations"], &specs(&settings)?, resources)
        }
        "PrefixTransformer" => add_affixes(&settings(plugin, "prefix fieldSpecs[]")?, resources),
        "SuffixTransformer" => add_affixes(&settings(plugin, "suffix fieldSpecs[]")?, resources),
        "PrefixSuffixTransformer" => add_affixes(&settings(plugin, "prefix suffix fieldSpecs[]")?, resources),
        "NamespaceTransformer" => set_namespace(plugin, resources),
        "ImageTagTransformer" => {
            let settings = settings(plugin, "imageTag{} fieldSpecs[]")?;
            let image = shape::lenient(&settings["imageTag"], images::FIELDS).context("imageTag")?;
            images::set(&image, &specs(&settings)?, resources)
        }
        "ReplicaCountTransformer" => {
            let settings = settings(plugin, "replica{} fieldSpecs[]")?;
            let replica = shape::lenient(&settings["replica"], transformers::REPLICA_FIELDS).context("replica")?;
            transformers::replicas(&replica, &specs(&settings)?, resources)
        }
        "PatchTransformer" => patches::apply(root, &settings(plugin, patches::FIELDS)?, resources),
        "PatchJson6902Transformer" => {
            let mut settings = settings(plugin, "path jsonOp target{}")?;
            settings["patch"] = settings["jsonOp"].take();
            patches::apply_json(root, &settings, resources)
        }
        "PatchStrategicMergeTransformer" => {
            let settings = settings(plugin, "paths[] patches")?;
            let mut entries = settings.strings("paths");
            entries.extend(settings["patches"].as_str().map(String::from));
            ensure!(!entries.is_empty(), "it needs paths or patches");
            entries.iter().try_for_each(|entry| patches::apply_file_or_text(root, entry, resources))
        }
        "ReplacementTransformer" => {
            let settings = settings(plugin, "replacements[]")?;
            settings.items("replacements").iter().try_for_each(|entry| replacements::apply(root, entry, resources))
        }
        "HashTransformer" => {
            generators::add_hashes(resources);
            Ok(())
        }
        _ => bail!("this kind of transformer is not supported"),
    }
}

fn settings(plugin: &Resource, fields: &str) -> Result<Tree> {
    shape::lenient(&plugin.object, &format!("apiVersion kind metadata{{}} {fields}"))
}

fn specs(settings: &Tree) -> Result<Vec<FieldSpec>> {
    let parse = |spec| Ok(FieldSpec::new(&shape::lenient(spec, field_spec::FIELDS)?));
    settings.items("fieldSpecs").iter().map(parse).collect()
}

fn add_affixes(settings: &Tree, resources: &mut [Resource]) -> Result<()> {
    ensure!(settings.has("fieldSpecs"), "it needs fieldSpecs");
    let specs = specs(settings)?;
    transformers::affix(Affix::Prefix, settings.text("prefix"), &specs, resources)?;
    transformers::affix(Affix::Suffix, settings.text("suffix"), &specs, resources)
}

fn set_namespace(plugin: &Resource, resources: &mut [Resource]) -> Result<()> {
    let settings = settings(plugin, "unsetOnly? setRoleBindingSubjects fieldSpecs[]")?;
    let subjects = match settings.text("setRoleBindingSubjects") {
        "" | "defaultOnly" => Subjects::NamedDefault,
        "allServiceAccounts" => Subjects::AllServiceAccounts,
        "none" => Subjects::None,
        other => bail!("setRoleBindingSubjects must be defaultOnly, allServiceAccounts or none, not {other:?}"),
    };
    let namespacing =
        Namespacing { namespace: plugin.object.namespace(), keeps_existing: settings.is("unsetOnly"), subjects };
    namespacing.apply(&specs(&settings)?, resources)
}
