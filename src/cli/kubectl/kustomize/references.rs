//! Updates references to objects whose name or namespace has changed.

use super::configuration::NameReference;
use super::resource::{Gvk, History, Id, Resource};
use crate::prelude::*;

/// What a reference needs to know of an object.
struct Candidate {
    id: Id,
    /// The namespace as the object has it, which can be empty.
    namespace: String,
    history: History,
}

/// The references from one field of one object to one kind.
struct Search<'a> {
    referrer: &'a Candidate,
    /// The objects that the referrer can name.
    visible: &'a [&'a Candidate],
    target: &'a Gvk,
    /// The kind that the reference itself states, or any.
    stated: Gvk,
}

pub fn update(references: &[NameReference], resources: &mut [Resource]) -> Result<()> {
    let candidates: Vec<_> = resources.iter().map(Candidate::of).collect();
    for (Resource { object, .. }, referrer) in resources.iter_mut().zip(&candidates) {
        let visible = visible_from(object, &referrer.id, &candidates);
        for NameReference { target, referrers } in references {
            for spec in referrers.iter().filter(|spec| spec.gvk.selects(&referrer.id.gvk)) {
                let stated = if spec.path.ends_with("roleRef/name") { role_kind(object) } else { Gvk::default() };
                let search = Search { referrer, visible: &visible, target, stated };
                spec.visit(object, &mut |field| search.update(field))?;
            }
        }
    }
    Ok(())
}

fn visible_from<'a>(object: &Tree, id: &Id, candidates: &'a [Candidate]) -> Vec<&'a Candidate> {
    // Only a RoleBinding reaches from one namespace into others.
    let subjects = if object.kind() == "RoleBinding" { object.items("subjects") } else { &[] };
    let accounts = subjects.iter().filter(|subject| subject.kind() == "ServiceAccount");
    let namespaces: Vec<_> = accounts.filter_map(|subject| subject["namespace"].as_str()).collect();
    candidates.iter().filter(|it| shares_scope(id, &it.id) || namespaces.contains(&it.namespace.as_str())).collect()
}

fn shares_scope(one: &Id, other: &Id) -> bool {
    one.namespace.is_none() || other.namespace.is_none() || one.namespace == other.namespace
}

/// Kustomize ignores the kind of a `roleRef` without a group.
fn role_kind(binding: &Tree) -> Gvk {
    if !binding.has("roleRef.apiGroup") {
        return Gvk::default();
    }
    Gvk { group: binding.show("roleRef.apiGroup"), version: String::new(), kind: binding.show("roleRef.kind") }
}

impl Candidate {
    fn of(resource: &Resource) -> Self {
        Self { id: resource.id(), namespace: resource.object.namespace().into(), history: resource.history.clone() }
    }
}

impl<'a> Search<'a> {
    /// A reference is a name, a map with `name` and perhaps `namespace`, or a list of these.
    fn update(&self, field: &mut Tree) -> Result<()> {
        match field {
            Tree::Array(items) => items.iter_mut().try_for_each(|item| self.update(item)),
            Tree::Object(_) => self.update_map(field),
            Tree::String(name) => {
                if let Some(found) = self.find(name, self.visible.to_vec(), &|a, b| a.id.name == b.id.name)? {
                    name.clone_from(&found.id.name);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn update_map(&self, reference: &mut Tree) -> Result<()> {
        ensure!(reference.get("name").is_some(), "the reference {reference} has no name");
        let mut candidates = self.visible.to_vec();
        if reference.get("namespace").is_some() {
            // It means the objects that started in this namespace; only without any, those that are in it now.
            let namespace = reference.text("namespace");
            let started_there = |it: &&Candidate| it.history.ids.first().unwrap_or(&it.id).is_in(namespace);
            if candidates.iter().any(started_there) {
                candidates.retain(started_there);
            } else {
                candidates.retain(|it| it.id.is_in(namespace));
            }
        }

        let is_same = |a: &Candidate, b: &Candidate| a.id.name == b.id.name && a.namespace == b.namespace;
        if let Some(found) = self.find(reference.text("name"), candidates, &is_same)? {
            reference["name"] = found.id.name.as_str().into();
            if !found.namespace.is_empty() {
                reference["namespace"] = found.namespace.as_str().into();
            }
        }
        Ok(())
    }

    /// The object that had this name. Several are an error unless they give the same reference.
    fn find(
        &self,
        name: &str,
        mut candidates: Vec<&'a Candidate>,
        is_same: &dyn Fn(&Candidate, &Candidate) -> bool,
    ) -> Result<Option<&'a Candidate>> {
        candidates.retain(|it| {
            let ids = &it.history.ids;
            ids.iter().any(|id| id.name == name)
                && [self.target, &self.stated].iter().all(|kind| ids.iter().any(|id| kind.selects(&id.gvk)))
                && (shares_scope(&self.referrer.id, &it.id) || it.id.gvk.kind == "ServiceAccount")
        });

        // Of several copies, the one that passed through the same kustomizations as the referrer is meant.
        let own = &self.referrer.history;
        for matches in [ends_alike_or_is_empty, ends_alike] {
            if candidates.len() > 1 {
                candidates.retain(|Candidate { history, .. }| {
                    matches(&history.prefixes, &own.prefixes) && matches(&history.suffixes, &own.suffixes)
                });
            }
        }
        ensure!(
            candidates.windows(2).all(|pair| is_same(pair[0], pair[1])),
            "the reference to {} {name:?} is ambiguous",
            self.target.kind
        );
        Ok(candidates.first().copied())
    }
}

fn ends_alike_or_is_empty(one: &[String], other: &[String]) -> bool {
    one.ends_with(other) || other.ends_with(one)
}

fn ends_alike(one: &[String], other: &[String]) -> bool {
    one.is_empty() == other.is_empty() && ends_alike_or_is_empty(one, other)
}
