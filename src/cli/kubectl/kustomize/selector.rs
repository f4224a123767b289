//! Selects the targets of patches and replacements by patterns for their ID, and by labels and annotations.

use std::sync::Arc;

use super::resource::{Id, Resource};
use super::shape;
use crate::prelude::*;
use skiff_object::regexp::Regexp;

pub struct Selector {
    group: Pattern,
    version: Pattern,
    kind: Pattern,
    name: Pattern,
    namespace: Pattern,
    labels: String,
    annotations: String,
}

/// Matches a whole text; `None` matches any.
struct Pattern(Option<Arc<Regexp>>);

impl Selector {
    pub fn parse(value: &Tree) -> Result<Self> {
        let value = shape::strict(value, "group version kind name namespace labelSelector annotationSelector")?;
        let pattern = |field| Pattern::new(value.text(field)).with_context(|| format!("target {field}"));
        Ok(Self {
            group: pattern("group")?,
            version: pattern("version")?,
            kind: pattern("kind")?,
            name: pattern("name")?,
            namespace: pattern("namespace")?,
            labels: value.show("labelSelector"),
            annotations: value.show("annotationSelector"),
        })
    }

    /// A patch finds an object by its current or its first name, and its current or its first namespace.
    pub fn selects_for_patch(&self, resource: &Resource) -> Result<bool> {
        let current = resource.id();
        let ids = [&current, resource.history.ids.first().unwrap_or(&current)];
        Ok(self.matches_kind(&current)
            && ids.iter().any(|id| self.name.matches(&id.name))
            && ids.iter().any(|id| self.matches_namespace(id))
            && self.matches_metadata(&resource.object)?)
    }

    /// A replacement finds an object by any ID that it has had.
    pub fn selects_for_replacement(&self, resource: &Resource) -> Result<bool> {
        Ok(self.matches_any_id(resource) && self.matches_metadata(&resource.object)?)
    }

    /// In `reject`, the patterns and the label selectors each suffice.
    pub fn rejects(&self, resource: &Resource) -> Result<bool> {
        let patterns = [&self.group, &self.version, &self.kind, &self.name, &self.namespace];
        let has_patterns = patterns.iter().any(|pattern| pattern.0.is_some());
        let has_selectors = !self.labels.is_empty() || !self.annotations.is_empty();
        Ok(has_patterns && self.matches_any_id(resource) || has_selectors && self.matches_metadata(&resource.object)?)
    }

    fn matches_any_id(&self, resource: &Resource) -> bool {
        resource.has_id(&|id| self.matches_kind(id) && self.name.matches(&id.name) && self.matches_namespace(id))
    }

    fn matches_kind(&self, Id { gvk, .. }: &Id) -> bool {
        self.group.matches(&gvk.group) && self.version.matches(&gvk.version) && self.kind.matches(&gvk.kind)
    }

    fn matches_namespace(&self, id: &Id) -> bool {
        self.namespace.matches(id.namespace.as_deref().unwrap_or_default())
    }

    fn matches_metadata(&self, object: &Tree) -> Result<bool> {
        Ok(select::matches(&self.labels, object.field("metadata.labels"))?
            && select::matches(&self.annotations, object.field("metadata.annotations"))?)
    }
}

impl Pattern {
    fn new(text: &str) -> Result<Self> {
        let regexp = (!text.is_empty()).then(|| Regexp::cached(&format!("^(?:{text})$")));
        Ok(Self(regexp.transpose().map_err(|error| anyhow!("{error}"))?))
    }

    fn matches(&self, text: &str) -> bool {
        self.0.as_ref().is_none_or(|regexp| regexp.is_match(text))
    }
}
