//! The fields that each transformer changes: those of `defaults.txt`, and those that `configurations` adds.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::field_spec::{self, FieldSpec};
use super::resource::Gvk;
use super::root::Root;
use super::{order, shape};
use crate::prelude::*;

static DEFAULTS: LazyLock<Configuration> = LazyLock::new(|| parse_defaults(include_str!("defaults.txt")));

const SECTIONS: [(&str, Section); 10] = [
    ("namePrefix", Section::NamePrefix),
    ("nameSuffix", Section::NameSuffix),
    ("namespace", Section::Namespace),
    ("commonLabels", Section::CommonLabels),
    ("labels", Section::Labels),
    ("templateLabels", Section::TemplateLabels),
    ("commonAnnotations", Section::CommonAnnotations),
    ("varReference", Section::VarReference),
    ("images", Section::Images),
    ("replicas", Section::Replicas),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    NamePrefix,
    NameSuffix,
    Namespace,
    CommonLabels,
    Labels,
    TemplateLabels,
    CommonAnnotations,
    VarReference,
    Images,
    Replicas,
}

/// The fields that name objects of one kind.
#[derive(Clone)]
pub struct NameReference {
    pub target: Gvk,
    pub referrers: Vec<FieldSpec>,
}

#[derive(Clone, Default)]
pub struct Configuration {
    sections: BTreeMap<Section, Vec<FieldSpec>>,
    pub references: Vec<NameReference>,
}

impl Configuration {
    /// The defaults, and what the files add.
    pub fn load(root: &Root, files: &[String]) -> Result<Self> {
        let mut added = Self::default();
        for file in files {
            let merged = root.read_one(file).and_then(|document| added.merge(Self::parse(&document)?));
            merged.with_context(|| format!("configuration {file}"))?;
        }
        let mut all = DEFAULTS.clone();
        all.merge(added)?;
        Ok(all)
    }

    pub fn specs(&self, section: Section) -> &[FieldSpec] {
        self.sections.get(&section).map_or(&[], Vec::as_slice)
    }

    pub fn merge(&mut self, other: Self) -> Result<()> {
        for (section, specs) in other.sections {
            field_spec::merge(self.sections.entry(section).or_default(), &specs)?;
        }
        for reference in other.references {
            field_spec::merge(self.referrers(reference.target), &reference.referrers)?;
        }
        self.sort();
        Ok(())
    }

    fn parse(document: &Tree) -> Result<Self> {
        let known = SECTIONS.map(|(name, _)| format!("{name}[] ")).concat() + "nameReference[]";
        let document = shape::strict_if_present(document, &known)?;

        let mut parsed = Self::default();
        for (name, section) in SECTIONS {
            parsed.sections.insert(section, parse_specs(document.items(name))?);
        }
        for reference in document.items("nameReference") {
            let reference = shape::strict(reference, "group version kind fieldSpecs[]")?;
            parsed.referrers(Gvk::named_in(&reference)).extend(parse_specs(reference.items("fieldSpecs"))?);
        }
        parsed.sort();
        Ok(parsed)
    }

    fn referrers(&mut self, target: Gvk) -> &mut Vec<FieldSpec> {
        let at = self.references.iter().position(|known| known.target == target).unwrap_or_else(|| {
            self.references.push(NameReference { target, referrers: Vec::new() });
            self.references.len() - 1
        });
        &mut self.references[at].referrers
    }

    /// The order decides which of two overlapping specs the next merge keeps.
    fn sort(&mut self) {
        for specs in self.sections.values_mut() {
            specs.sort_by_cached_key(|spec| order::default_key(&spec.gvk));
        }
        self.references.sort_by_cached_key(|reference| order::default_key(&reference.target));
    }
}

pub fn parse_specs(specs: &[Tree]) -> Result<Vec<FieldSpec>> {
    specs.iter().map(|spec| Ok(FieldSpec::new(&shape::strict(spec, field_spec::FIELDS)?))).collect()
}

fn parse_defaults(table: &str) -> Configuration {
    let mut defaults = Configuration::default();
    for block in table.split("\n# ").skip(1) {
        let (titles, lines) = block.split_once('\n').unwrap_or_default();
        let specs: Vec<_> = lines.lines().flat_map(parse_default).collect();
        for title in titles.split(' ') {
            let list = match SECTIONS.iter().find(|(name, _)| *name == title) {
                Some((_, section)) => defaults.sections.entry(*section).or_default(),
                None => defaults.referrers(parse_kind(title)),
            };
            list.extend_from_slice(&specs);
        }
    }
    defaults
}

fn parse_default(line: &str) -> Vec<FieldSpec> {
    let (kinds, rest) = line.split_once(' ').unwrap_or_default();
    let (pattern, flag) = rest.split_once(' ').unwrap_or((rest, ""));

    let mut specs = Vec::new();
    for gvk in kinds.split(',').map(parse_kind) {
        let pod = pods::spec_path(&gvk.kind).unwrap_or_default().replace('.', "/");
        for path in alternatives(&pattern.replace("POD", &pod)) {
            specs.push(FieldSpec { gvk: gvk.clone(), path, creates: flag == "create" });
        }
    }
    specs
}

fn parse_kind(text: &str) -> Gvk {
    let (rest, version) = text.split_once('@').unwrap_or((text, ""));
    let (kind, group) = rest.split_once('.').unwrap_or((rest, ""));
    Gvk { group: group.into(), version: version.into(), kind: kind.replace('*', "") }
}

fn alternatives(pattern: &str) -> Vec<String> {
    let Some((before, rest)) = pattern.split_once('{') else { return vec![pattern.into()] };
    let (choices, after) = rest.split_once('}').unwrap_or_default();
    choices.split(',').flat_map(|choice| alternatives(&[before, choice, after].concat())).collect()
}
