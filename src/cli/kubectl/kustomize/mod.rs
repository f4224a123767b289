//! Builds kustomizations with the result of kustomize 5.8.
//!
//! A field that is not implemented is an error, because ignoring it would change the result. The steps run in
//! kustomize's order. Objects remember their earlier names, and references to them are updated once, at the end.

mod configuration;
mod documents;
mod field_path;
mod field_spec;
mod generators;
mod images;
mod merge;
mod order;
mod patches;
mod plugins;
mod references;
mod replacements;
mod resource;
mod root;
mod selector;
mod shape;
mod transformers;
mod vars;

use std::collections::HashSet;
use std::path::Path;

use self::configuration::{Configuration, Section};
use self::resource::{Affix, Resource};
use self::root::Root;
use self::transformers::Namespacing;
use self::vars::Var;
use super::fields::go_value;
use super::prelude::*;

/// In the notation of [`shape`].
const FIELDS: &str = "apiVersion kind metadata{} resources[] bases[] components[] namespace namePrefix nameSuffix \
    commonLabels= labels[] commonAnnotations= images[] imageTags[] replicas[] configMapGenerator[] secretGenerator[] \
    generatorOptions{} patches[] patchesStrategicMerge[] patchesJson6902[] replacements[] configurations[] vars[] \
    generators[] transformers[] sortOptions{} openapi=";

/// What a kustomization passes on to the one that includes it.
#[derive(Default)]
struct Accumulator {
    resources: Vec<Resource>,
    configuration: Configuration,
    vars: Vec<Var>,
}

pub fn build(dir: &Path, is_restricted: bool) -> Result<Vec<Tree>> {
    let mut all = Accumulator::default();
    let kustomization = all.add_kustomization(&Root::open(dir, is_restricted)?)?;
    let Accumulator { mut resources, configuration, vars } = all;

    generators::add_hashes(&mut resources);
    references::update(&configuration.references, &mut resources)?;
    vars::expand(&vars, configuration.specs(Section::VarReference), &mut resources)?;

    let mut ids = HashSet::new();
    if let Some(twice) = resources.iter().find(|resource| !ids.insert(resource.id())) {
        bail!("{twice} is defined twice");
    }
    let mut objects: Vec<_> = resources.into_iter().map(|resource| resource.object).collect();
    objects.iter_mut().for_each(clean_annotations);
    objects.retain(|object| !is_local(object));
    order::sort(&mut objects, &kustomization["sortOptions"]).context("sortOptions")?;
    Ok(objects)
}

impl Accumulator {
    /// Adds the resources of a kustomization, and transforms all. Only a component starts with some.
    fn add_kustomization(&mut self, root: &Root) -> Result<Tree> {
        let file = root.kustomization_file()?;
        let mut add = || -> Result<Tree> {
            let kustomization = shape::strict(&root.read_one(file)?, FIELDS)?;
            self.collect(root, &kustomization)?;
            self.transform(root, &kustomization)?;
            for var in kustomization.items("vars") {
                vars::add(&mut self.vars, Var::bind(var, &mut self.resources).context("vars")?)?;
            }
            Ok(kustomization)
        };
        add().with_context(|| root.dir.join(file).display().to_string())
    }

    fn collect(&mut self, root: &Root, kustomization: &Tree) -> Result<()> {
        root.use_openapi(&kustomization["openapi"]).context("openapi")?;
        for name in [kustomization.strings("resources"), kustomization.strings("bases")].concat() {
            self.add_resources(root, &name)?;
        }
        self.configuration.merge(Configuration::load(root, &kustomization.strings("configurations"))?)?;

        generators::run(root, kustomization, &mut self.resources)?;
        for plugin in plugins::load(root, &kustomization.strings("generators"))? {
            plugins::generate(root, &plugin, &mut self.resources).with_context(|| plugin.to_string())?;
        }
        for name in kustomization.strings("components") {
            self.add_kustomization(&root.enter(&name)?)?;
        }
        Ok(())
    }

    /// `name` is a file, a URL, or the directory of a kustomization.
    fn add_resources(&mut self, root: &Root, name: &str) -> Result<()> {
        if !root.dir.join(name).is_dir() {
            self.resources.extend(documents::resources(&root.read(name)?, name)?);
            return Ok(());
        }
        let mut base = Self::default();
        base.add_kustomization(&root.enter(name)?)?;
        self.resources.append(&mut base.resources);
        self.configuration.merge(base.configuration)?;
        base.vars.into_iter().try_for_each(|var| vars::add(&mut self.vars, var))
    }

    fn transform(&mut self, root: &Root, kustomization: &Tree) -> Result<()> {
        let Self { resources, configuration, .. } = self;
        let specs = |section| configuration.specs(section);

        for patch in kustomization.strings("patchesStrategicMerge") {
            patches::apply_file_or_text(root, &patch, resources)?;
        }
        for entry in kustomization.items("patches") {
            patches::apply(root, &shape::strict(entry, patches::FIELDS)?, resources)?;
        }

        Namespacing::to(kustomization.text("namespace")).apply(specs(Section::Namespace), resources)?;
        transformers::affix(Affix::Prefix, kustomization.text("namePrefix"), specs(Section::NamePrefix), resources)?;
        transformers::affix(Affix::Suffix, kustomization.text("nameSuffix"), specs(Section::NameSuffix), resources)?;
        for entry in kustomization.items("labels") {
            transformers::labels(entry, configuration, resources)?;
        }
        transformers::extend_maps(&kustomization["commonLabels"], specs(Section::CommonLabels), resources)?;
        transformers::extend_maps(&kustomization["commonAnnotations"], specs(Section::CommonAnnotations), resources)?;

        for entry in kustomization.items("patchesJson6902") {
            patches::apply_json(root, &shape::strict(entry, patches::FIELDS)?, resources)?;
        }
        for entry in kustomization.items("replicas") {
            let entry = shape::strict(entry, transformers::REPLICA_FIELDS)?;
            transformers::replicas(&entry, specs(Section::Replicas), resources)?;
        }
        for entry in kustomization.items("images").iter().chain(kustomization.items("imageTags")) {
            images::set(&shape::strict(entry, images::FIELDS)?, specs(Section::Images), resources)?;
        }
        for entry in kustomization.items("replacements") {
            replacements::apply(root, entry, resources)?;
        }

        for plugin in plugins::load(root, &kustomization.strings("transformers"))? {
            plugins::transform(root, &plugin, resources).with_context(|| plugin.to_string())?;
        }
        Ok(())
    }
}

/// Kustomize keeps its own state in annotations, and writes them all back as strings.
fn clean_annotations(object: &mut Tree) {
    match object.at_mut("metadata.annotations") {
        Some(annotations) if !annotations.entries().is_empty() => *annotations = shape::with_strings(annotations),
        Some(Tree::Object(_) | Tree::Null) => drop(object.unset("metadata.annotations")),
        _ => (),
    }
}

/// Whether the object is only a source of values for the build.
fn is_local(object: &Tree) -> bool {
    object.field("metadata.annotations").get("config.kubernetes.io/local-config").is_some_and(|value| *value != "false")
}

fn is_scalar(value: &Tree) -> bool {
    !value.is_array() && !value.is_object()
}

/// `null` is the empty text.
fn scalar_text(value: &Tree) -> String {
    if value.is_null() { String::new() } else { go_value(value) }
}

#[cfg(test)]
mod tests;
