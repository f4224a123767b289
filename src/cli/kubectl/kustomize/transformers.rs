//! Namespace, name prefix and suffix, labels, annotations and replicas.

use super::configuration::{Configuration, Section, parse_specs};
use super::field_spec::{self, FieldSpec};
use super::resource::{Affix, Gvk, Resource};
use super::{is_scalar, scalar_text, shape};
use crate::prelude::*;

pub const REPLICA_FIELDS: &str = "name count#";

pub struct Namespacing<'a> {
    pub namespace: &'a str,
    pub keeps_existing: bool,
    pub subjects: Subjects,
}

/// Which subjects of role bindings get the namespace, besides those that follow their ServiceAccount.
#[derive(Clone, Copy)]
pub enum Subjects {
    NamedDefault,
    AllServiceAccounts,
    None,
}

impl<'a> Namespacing<'a> {
    pub fn to(namespace: &'a str) -> Self {
        Self { namespace, keeps_existing: false, subjects: Subjects::NamedDefault }
    }

    pub fn apply(&self, specs: &[FieldSpec], resources: &mut [Resource]) -> Result<()> {
        if self.namespace.is_empty() {
            return Ok(());
        }
        for resource in resources {
            resource.remember_id();
            self.move_object(specs, &mut resource.object)?;
        }
        Ok(())
    }

    fn move_object(&self, specs: &[FieldSpec], object: &mut Tree) -> Result<()> {
        if !Gvk::of(object).is_cluster_scoped() {
            self.set(&mut object["metadata"]["namespace"])?;
        }
        if is_binding(object.kind()) {
            for subject in object.items_mut("subjects") {
                let is_meant = match self.subjects {
                    Subjects::NamedDefault => subject["name"] == "default",
                    Subjects::AllServiceAccounts => subject.kind() == "ServiceAccount",
                    Subjects::None => false,
                };
                if is_meant {
                    self.set(&mut subject["namespace"])?;
                }
            }
        }

        for spec in specs {
            let applies = match spec.path.as_str() {
                // The rules above have the last word on these.
                "metadata/namespace" => false,
                "subjects/namespace" => !is_binding(&spec.gvk.kind),
                // A custom resource can also be called Namespace.
                "metadata/name" => object.text("apiVersion") == "v1",
                _ => true,
            };
            if applies {
                spec.visit_or_create(object, Some(&Tree::Null), &mut |field| self.set(field))?;
            }
        }
        Ok(())
    }

    fn set(&self, field: &mut Tree) -> Result<()> {
        let old = text_of(field)?;
        if !self.keeps_existing || old.is_empty() {
            *field = self.namespace.into();
        }
        Ok(())
    }
}

pub fn affix(side: Affix, text: &str, specs: &[FieldSpec], resources: &mut [Resource]) -> Result<()> {
    if text.is_empty() {
        return Ok(());
    }
    for resource in resources.iter_mut().filter(|resource| !has_fixed_name(&resource.object)) {
        for spec in specs {
            if spec.path == "metadata/name" && spec.gvk.selects_object(&resource.object) {
                resource.remember_id();
                match side {
                    Affix::Prefix => resource.history.prefixes.push(text.into()),
                    Affix::Suffix => resource.history.suffixes.push(text.into()),
                }
            }
            spec.visit_or_create(&mut resource.object, Some(&Tree::Null), &mut |field| {
                let old = text_of(field)?;
                *field = match side {
                    Affix::Prefix => format!("{text}{old}").into(),
                    Affix::Suffix => format!("{old}{text}").into(),
                };
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// An entry of `labels`.
pub fn labels(entry: &Tree, configuration: &Configuration, resources: &mut [Resource]) -> Result<()> {
    let entry = shape::strict(entry, "pairs= includeSelectors? includeTemplates? fields[]")?;
    let mut specs = parse_specs(entry.items("fields"))?;
    field_spec::merge(&mut specs, configuration.specs(Section::Labels))?;
    if entry.is("includeSelectors") {
        field_spec::merge(&mut specs, configuration.specs(Section::CommonLabels))?;
    } else {
        if entry.is("includeTemplates") {
            field_spec::merge(&mut specs, configuration.specs(Section::TemplateLabels))?;
        }
        field_spec::merge(&mut specs, &[FieldSpec::everywhere("metadata/labels")])?;
    }
    extend_maps(&entry["pairs"], &specs, resources)
}

/// Adds labels or annotations.
pub fn extend_maps(entries: &Tree, specs: &[FieldSpec], resources: &mut [Resource]) -> Result<()> {
    let entries = entries.entries();
    if entries.is_empty() {
        return Ok(());
    }
    let mut extend = |map: &mut Tree| {
        if !map.is_null() {
            ensure!(map.is_object(), "expected a map, found {map}");
            entries.iter().for_each(|(key, value)| map[*key] = (*value).clone());
        }
        Ok(())
    };
    for resource in resources {
        for spec in specs {
            spec.visit_or_create(&mut resource.object, Some(&json!({})), &mut extend)?;
        }
    }
    Ok(())
}

/// `entry` has the [`REPLICA_FIELDS`].
pub fn replicas(entry: &Tree, specs: &[FieldSpec], resources: &mut [Resource]) -> Result<()> {
    let mut is_found = false;
    for spec in specs {
        for resource in resources.iter_mut() {
            if !resource.has_id(&|id| id.name == entry.text("name") && spec.gvk.selects(&id.gvk)) {
                continue;
            }
            is_found = true;
            spec.visit_or_create(&mut resource.object, Some(&Tree::Null), &mut |field| {
                ensure!(is_scalar(field), "expected a number, found {field}");
                *field = entry.number("count").into();
                Ok(())
            })?;
        }
    }
    ensure!(is_found, "replicas: no workload is named {}", entry["name"]);
    Ok(())
}

fn is_binding(kind: &str) -> bool {
    matches!(kind, "RoleBinding" | "ClusterRoleBinding")
}

/// Whether the name has a meaning that a prefix or suffix would break.
fn has_fixed_name(object: &Tree) -> bool {
    matches!(
        (object.group(), object.kind()),
        (_, "Namespace" | "CustomResourceDefinition") | ("apiregistration.k8s.io", "APIService")
    )
}

fn text_of(field: &Tree) -> Result<String> {
    ensure!(is_scalar(field), "expected a string, found {field}");
    Ok(scalar_text(field))
}
