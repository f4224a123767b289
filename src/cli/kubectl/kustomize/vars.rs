//! `vars`: replaces `$(NAME)` with a field of an object, as that is at the end of the build.

use std::collections::BTreeSet;

use super::field_spec::FieldSpec;
use super::resource::{Gvk, Id, Resource};
use super::{field_path, is_scalar, scalar_text, shape};
use crate::prelude::*;

pub struct Var {
    name: String,
    path: String,
}

impl Var {
    /// Marks the object that an entry of `vars` names, so that it is still found after overlays have renamed it.
    pub fn bind(entry: &Tree, resources: &mut [Resource]) -> Result<Self> {
        let entry = shape::strict(entry, "name objref{} fieldref{}")?;
        let source =
            shape::strict(&entry["objref"], "apiVersion group version kind name namespace").context("objref")?;
        let field = shape::strict_if_present(&entry["fieldref"], "fieldPath")?;
        let name = entry.show("name");

        let mut gvk = Gvk::named_in(&source);
        match source.text("apiVersion").split_once('/') {
            Some((group, version)) => (gvk.group, gvk.version) = (group.into(), version.into()),
            None => gvk.version = or(source.text("apiVersion"), &gvk.version).into(),
        }
        let namespace = source.text("namespace");
        let is_source =
            |id: &Id| id.gvk == gvk && id.name == source.text("name") && (namespace.is_empty() || id.is_in(namespace));

        let mut found: Vec<_> = resources.iter_mut().filter(|resource| resource.has_id(&is_source)).collect();
        ensure!(found.len() == 1, "{} resources match {source}, the source of the var {name}", found.len());
        found[0].vars.push(name.clone());
        Ok(Self { name, path: or(field.text("fieldPath"), field_path::DEFAULT).into() })
    }

    fn value(&self, resources: &[Resource]) -> Result<Tree> {
        let Self { name, path } = self;
        let source = resources.iter().find(|resource| resource.vars.contains(name));
        let source = source.with_context(|| format!("a patch deletes the source of the var {name}"))?;

        // Here an index can also follow a name, as in `ports[0]`.
        let mut steps = Vec::new();
        for step in field_path::steps(path)? {
            match step.strip_suffix(']').and_then(|step| step.rsplit_once('[')) {
                Some((list, index)) => steps.extend([list.into(), index.into()]),
                None => steps.push(step),
            }
        }
        let value = field_path::get(&source.object, &steps);
        let value = value.with_context(|| format!("{source} has no field {path} for the var {name}"))?;
        Ok(if value.is_null() { "".into() } else { value.clone() })
    }
}

/// Vars are global, so a name can be used once in a whole build.
pub fn add(vars: &mut Vec<Var>, new: Var) -> Result<()> {
    ensure!(vars.iter().all(|var| var.name != new.name), "the var {} is defined twice", new.name);
    vars.push(new);
    Ok(())
}

pub fn expand(vars: &[Var], specs: &[FieldSpec], resources: &mut [Resource]) -> Result<()> {
    // Without vars, `$$` stays as it is.
    if vars.is_empty() {
        return Ok(());
    }
    let values = vars.iter().map(|var| Ok((var.name.as_str(), var.value(resources)?))).collect::<Result<Vec<_>>>()?;

    let mut used = BTreeSet::new();
    let mut look_up = |wanted: &str| {
        let (name, value) = values.iter().find(|(name, value)| *name == wanted && is_scalar(value))?;
        used.insert(*name);
        Some(value.clone())
    };
    for resource in resources {
        for spec in specs {
            spec.visit(&mut resource.object, &mut |field| {
                match field {
                    Tree::Array(items) => items.iter_mut().for_each(|item| substitute(item, &mut look_up)),
                    Tree::Object(map) => map.values_mut().for_each(|value| substitute(value, &mut look_up)),
                    scalar => substitute(scalar, &mut look_up),
                }
                Ok(())
            })?;
        }
    }

    let unused: Vec<_> = values.iter().map(|(name, _)| *name).filter(|name| !used.contains(name)).collect();
    if !unused.is_empty() {
        eprintln!("Warning: vars that were never replaced: {}", unused.join(", "));
    }
    Ok(())
}

/// A string that is only `$(NAME)` takes the type of the value. Unknown names stay, for the kubelet. `$$` is `$`.
fn substitute(field: &mut Tree, look_up: &mut dyn FnMut(&str) -> Option<Tree>) {
    let Some(text) = field.as_str() else { return };
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        expanded += before;
        let Some((name, after)) = after.strip_prefix('(').and_then(|reference| reference.split_once(')')) else {
            expanded.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
            continue;
        };

        match look_up(name) {
            Some(value) if text.len() == name.len() + "$()".len() => {
                *field = value;
                return;
            }
            Some(value) => expanded += &scalar_text(&value),
            None => expanded += &format!("$({name})"),
        }
        rest = after;
    }
    *field = (expanded + rest).into();
}
