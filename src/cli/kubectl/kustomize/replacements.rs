//! `replacements`: copies a field of one object into fields of others.

use super::field_path::{self, key_of};
use super::resource::{Gvk, Id, Resource};
use super::root::Root;
use super::selector::Selector;
use super::{is_scalar, scalar_text, shape};
use crate::fields::go_value;
use crate::prelude::*;
use skiff_object::regexp::Regexp;

const FIELDS: &str = "source{} sourceValue targets[]";
const OPTIONS: &str = "delimiter index# create?";

pub fn apply(root: &Root, entry: &Tree, resources: &mut [Resource]) -> Result<()> {
    let mut loaded = shape::strict(entry, &format!("path {FIELDS}"))?;
    if loaded.has("path") {
        ensure!(loaded.entries().len() == 1, "a replacement with a path cannot have other fields");
        loaded = root.read_one(loaded.text("path"))?;
    }

    for replacement in loaded.as_array().map_or(std::slice::from_ref(&loaded), Vec::as_slice) {
        let replacement = shape::strict(replacement, FIELDS)?;
        ensure!(
            replacement.has("source") != replacement.has("sourceValue") && replacement.has("targets"),
            "a replacement needs targets, and either source or sourceValue"
        );
        let value = match replacement.get("sourceValue") {
            Some(value) => value.clone(),
            None => source_value(&replacement["source"], resources)?,
        };
        replacement.items("targets").iter().try_for_each(|target| copy(&value, target, resources))?;
    }
    Ok(())
}

fn source_value(source: &Tree, resources: &[Resource]) -> Result<Tree> {
    let mut source = shape::strict(source, "group version kind name namespace fieldPath options{}")?;
    let options = shape::strict_if_present(&source.unset("options").unwrap_or_default(), OPTIONS)?;
    let path = or(source.text("fieldPath"), field_path::DEFAULT).to_owned();
    source.unset("fieldPath");

    // Unlike those of targets, these are no patterns.
    let gvk = Gvk::named_in(&source);
    let name = source.text("name");
    let namespace = source.text("namespace");
    let is_source = |id: &Id| {
        gvk.selects(&id.gvk) && (name.is_empty() || id.name == name) && (namespace.is_empty() || id.is_in(namespace))
    };
    let found: Vec<_> = resources.iter().filter(|resource| resource.has_id(&is_source)).collect();
    ensure!(found.len() == 1, "{} resources match the replacement source {source}", found.len());

    let value = field_path::get(&found[0].object, &field_path::steps(&path)?)
        .filter(|value| !value.is_null())
        .with_context(|| format!("fieldPath `{path}` is missing for replacement source {source}"))?;
    let Some((parts, index)) = split(value, &options)? else { return Ok(value.clone()) };
    let part = usize::try_from(index).ok().and_then(|at| parts.get(at));
    Ok(part.with_context(|| format!("options.index {index} is out of bounds for value {value}"))?.into())
}

fn copy(value: &Tree, target: &Tree, resources: &mut [Resource]) -> Result<()> {
    let target = shape::strict(target, "select{} reject[] fieldPaths[] options{}")?;
    let select = Selector::parse(target.get("select").context("target must specify resources to select")?)?;
    let rejects = target.items("reject").iter().map(Selector::parse).collect::<Result<Vec<_>>>()?;
    let options = shape::strict_if_present(&target["options"], OPTIONS)?;
    let mut paths = target.strings("fieldPaths");
    if paths.is_empty() {
        paths.push(field_path::DEFAULT.into());
    }

    for resource in resources {
        let mut is_selected = select.selects_for_replacement(resource)?;
        for reject in &rejects {
            is_selected &= !reject.rejects(resource)?;
        }
        for path in paths.iter().filter(|_| is_selected) {
            let place = format!("field {path:?} of the replacement target {resource}");
            let is_found = descend(&mut resource.object, &field_path::steps(path)?, value, &options);
            ensure!(is_found.with_context(|| place.clone())?, "unable to find {place}");
        }
    }
    Ok(())
}

/// Sets the fields at `steps`, and returns whether there are any.
fn descend(node: &mut Tree, steps: &[String], value: &Tree, options: &Tree) -> Result<bool> {
    let [step, rest @ ..] = steps else { return assign(node, value, options).map(|()| true) };
    let (creates, index) = (options.is("create"), step.parse::<usize>().ok());
    if node.is_null() && creates {
        *node = if index.is_some() || step.contains('=') || step == "*" { json!([]) } else { json!({}) };
    }
    let Tree::Array(items) = node else {
        let exists = node.is_object() && (creates || node.get(step).is_some());
        return Ok(exists && descend(&mut node[step], rest, value, options)?);
    };
    let (mut places, new): (Vec<_>, _) = match step.split_once('=') {
        Some((key, wanted)) => {
            let pattern = Regexp::cached(wanted).map_err(|error| anyhow!("[{step}]: {error}"))?;
            let new = if key.is_empty() { json!(wanted) } else { json!({(key.to_owned()): wanted}) };
            ((0..items.len()).filter(|at| pattern.is_match(&key_of(&items[*at], key))).collect(), Some(new))
        }
        None => (
            (0..items.len()).filter(|at| step == "*" || index == Some(*at)).collect(),
            (index == Some(items.len())).then_some(Tree::Null),
        ),
    };
    if let Some(new) = new.filter(|_| creates && places.is_empty()) {
        places.push(items.len());
        items.push(new);
    }
    places.into_iter().try_fold(false, |found, at| Ok(descend(&mut items[at], rest, value, options)? || found))
}

/// A string stays a string. Other scalars and new fields get the type that the text has in YAML.
fn assign(field: &mut Tree, value: &Tree, options: &Tree) -> Result<()> {
    let text = match split(field, options)? {
        Some((mut parts, index)) => {
            match usize::try_from(index) {
                Ok(at) if at < parts.len() => parts[at] = go_value(value),
                Ok(_) => parts.push(go_value(value)),
                Err(_) => parts.insert(0, go_value(value)),
            }
            parts.join(options.text("delimiter"))
        }
        None if is_scalar(field) && is_scalar(value) => go_value(value),
        None => {
            *field = value.clone();
            return Ok(());
        }
    };
    *field = match serde_json::from_str(&text) {
        Ok(typed @ (Tree::Number(_) | Tree::Bool(_))) if !field.is_string() => typed,
        _ => text.into(),
    };
    Ok(())
}

/// The parts of a value and the index of one, if the options have a delimiter.
fn split(value: &Tree, options: &Tree) -> Result<Option<(Vec<String>, i64)>> {
    if options.text("delimiter").is_empty() {
        return Ok(None);
    }
    ensure!(is_scalar(value), "delimiter option can only be used with scalar nodes");
    let text = scalar_text(value);
    Ok(Some((text.split(options.text("delimiter")).map(String::from).collect(), options.number("index"))))
}
