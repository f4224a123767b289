//! Field specs: the kinds and the path at which a transformer acts.

use super::resource::Gvk;
use crate::prelude::*;

pub const FIELDS: &str = "group version kind path create?";

#[derive(Clone, Debug)]
pub struct FieldSpec {
    pub gvk: Gvk,
    /// Field names between slashes; `\/` is a slash in a name. A path passes through lists, and `NAME[]` is a list
    /// that is never created.
    pub path: String,
    /// Whether missing fields are created.
    pub creates: bool,
}

impl FieldSpec {
    /// From a map with the [`FIELDS`].
    pub fn new(fields: &Tree) -> Self {
        Self { gvk: Gvk::named_in(fields), path: fields.show("path"), creates: fields.is("create") }
    }

    /// A field of all kinds that is created if it is missing.
    pub(crate) fn everywhere(path: &str) -> Self {
        Self { gvk: Gvk::default(), path: path.into(), creates: true }
    }

    /// Calls `change` for each field that exists.
    pub(crate) fn visit(&self, object: &mut Tree, change: &mut dyn FnMut(&mut Tree) -> Result<()>) -> Result<()> {
        self.visit_or_create(object, None, change)
    }

    /// Like [`Self::visit`], but a missing field starts as `initial` if the spec creates fields.
    pub(crate) fn visit_or_create(
        &self,
        object: &mut Tree,
        initial: Option<&Tree>,
        change: &mut dyn FnMut(&mut Tree) -> Result<()>,
    ) -> Result<()> {
        if !self.gvk.selects_object(object) {
            return Ok(());
        }
        let result = descend(object, &self.steps(), initial.filter(|_| self.creates), change);
        result.with_context(|| format!("field {:?} of {} {:?}", self.path, object.kind(), object.name()))
    }

    fn steps(&self) -> Vec<String> {
        let mut steps = Vec::<String>::new();
        for step in self.path.strip_prefix('/').unwrap_or(&self.path).split('/') {
            match steps.last_mut().filter(|last| last.ends_with('\\')) {
                Some(last) => *last = format!("{}/{step}", last.trim_end_matches('\\')),
                None => steps.push(step.into()),
            }
        }
        steps
    }
}

/// Adds the specs that are new. As in kustomize, one is not new if it covers a known one with the same path.
pub fn merge(specs: &mut Vec<FieldSpec>, more: &[FieldSpec]) -> Result<()> {
    for new in more {
        match specs.iter().find(|known| known.path == new.path && new.gvk.selects(&known.gvk)) {
            Some(known) => ensure!(known.creates == new.creates, "the field specs for {} differ in create", new.path),
            None => specs.push(new.clone()),
        }
    }
    Ok(())
}

fn descend(
    node: &mut Tree,
    steps: &[String],
    initial: Option<&Tree>,
    change: &mut dyn FnMut(&mut Tree) -> Result<()>,
) -> Result<()> {
    let [step, rest @ ..] = steps else { return change(node) };
    match node {
        Tree::Null => return Ok(()),
        Tree::Array(items) => return items.iter_mut().try_for_each(|item| descend(item, steps, initial, change)),
        Tree::Object(_) => (),
        scalar => bail!("expected a map or a list before {step:?}, found {scalar}"),
    }

    let list = step.strip_suffix("[]");
    let name = list.unwrap_or(step);
    ensure!(!name.is_empty(), "the path has an empty field name");
    match (node.get(name), list, initial) {
        (Some(Tree::Null), Some(_), _) => node[name] = json!([]),
        (None | Some(Tree::Null), None, Some(initial)) if rest.is_empty() => node[name] = initial.clone(),
        (None | Some(Tree::Null), None, Some(_)) => node[name] = json!({}),
        _ => (),
    }
    node.get_mut(name).map_or(Ok(()), |child| descend(child, rest, initial, change))
}
