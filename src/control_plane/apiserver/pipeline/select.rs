//! Label and field selection for lists and watches.

use std::sync::Arc;

use skiff_object::kind::POD;
use skiff_object::pick::pick;
use skiff_object::selector::{FieldTerm, LabelQuery, field_terms};
use skiff_object::tree::Tree;
use skiff_object::{Key, ObjectRef, Status};
use skiff_resources::Resource;
use skiff_store::{KeyRange, State};

use super::read::range_of;
use super::resolved_request::ResolvedRequest;

#[derive(Clone)]
pub struct Selection {
    resource: Arc<Resource>,
    labels: LabelQuery,
    fields: Vec<FieldTerm>,
}

impl Selection {
    /// Parses a call's selectors. Rejects fields that are not selectable.
    pub fn of(resolved: &ResolvedRequest) -> Result<Self, Status> {
        let options = &resolved.call.options;
        let labels = LabelQuery::parse(&options.label_selector)?;
        let fields = field_terms(&options.field_selector)?;
        let version = resolved.version();
        if let Some(term) = fields.iter().find(|term| !version.is_selectable(&term.field)) {
            return Err(Status::bad_request(if version.selectable.is_empty() && !resolved.resource.is_custom {
                format!(
                    "{:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
                    term.field
                )
            } else {
                format!("field label not supported: {}", term.field)
            }));
        }
        let mut selection = Self { resource: resolved.resource.clone(), labels, fields };
        if resolved.resource.is_custom {
            // The view filters on the other fields, in the request's version.
            selection.fields.retain(|term| is_of_key(&term.field));
        }
        Ok(selection)
    }

    /// The terms about a custom resource's own fields.
    pub(crate) fn custom_fields(resolved: &ResolvedRequest) -> Vec<FieldTerm> {
        let mut fields = field_terms(&resolved.call.options.field_selector).unwrap_or_default();
        fields.retain(|term| resolved.resource.is_custom && !is_of_key(&term.field));
        fields
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_empty()
    }

    pub fn matches(&self, object: &ObjectRef) -> bool {
        (self.labels.is_everything() || self.labels.matches(&object.meta().labels)) && self.fields_match(object)
    }

    /// The keys that can match: a single one if the selector gives a name.
    pub fn range(&self, resolved: &ResolvedRequest) -> KeyRange {
        let exactly = |field: &str| {
            let term = self.fields.iter().find(|term| term.field == field && !term.negated);
            term.map(|term| term.value.as_str()).filter(|value| !value.is_empty() && !value.contains('/'))
        };
        let namespace = match resolved.namespace() {
            "" if resolved.resource.is_namespaced() => exactly("metadata.namespace").unwrap_or_default(),
            namespace => namespace,
        };
        let placed = !namespace.is_empty() || !resolved.resource.is_namespaced();
        match exactly("metadata.name").filter(|_| placed) {
            Some(name) => KeyRange::key(&Key::new(&resolved.resource.stored_as, namespace, name)),
            None => range_of(resolved, namespace),
        }
    }

    /// The node to which all selected objects are bound, if they are pods.
    pub fn node(&self) -> Option<&str> {
        self.fields.iter().find(|term| !term.negated && self.is_indexed(term)).map(|term| term.value.as_str())
    }

    /// The selected objects in `range` after the key `after`, ordered by key.
    pub fn objects<'a>(
        &'a self,
        state: &'a State,
        range: &'a KeyRange,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = &'a ObjectRef> {
        let is_wanted = move |pod: &&ObjectRef| range.contains(pod.key()) && after.is_none_or(|key| pod.key() > key);
        let candidates: Box<dyn Iterator<Item = &ObjectRef>> = match (self.node(), after) {
            (Some(node), _) => Box::new(state.pods_on(node).filter(is_wanted)),
            (None, Some(key)) => Box::new(state.range_after(range, key)),
            (None, None) => Box::new(state.range(range)),
        };
        candidates.filter(|object| self.matches(object))
    }

    /// Whether the term is about the node of a pod. The store's index lacks names that JSON would escape.
    fn is_indexed(&self, term: &FieldTerm) -> bool {
        term.field == "spec.nodeName"
            && POD.is(self.resource.stored_as.as_str())
            && !term.value.is_empty()
            && term.value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    }

    fn fields_match(&self, object: &ObjectRef) -> bool {
        let at = |path: &str| pick(&object.bytes(), path);
        self.fields.iter().all(|term| {
            let equal = match term.field.as_str() {
                "metadata.name" => object.key().name() == term.value,
                "metadata.namespace" => object.key().namespace() == term.value,
                _ if self.is_indexed(term) => object.node_name() == Some(term.value.as_str()),
                field => field_value(&self.resource, &at, field) == term.value,
            };
            equal != term.negated
        })
    }
}

/// Whether the field is part of the object's key.
fn is_of_key(field: &str) -> bool {
    matches!(field, "metadata.name" | "metadata.namespace")
}

/// A selectable field as a string. Empty if it is unset.
pub fn field_value(resource: &Resource, at: &dyn Fn(&str) -> Option<Tree>, field: &str) -> String {
    if let Some(value) = resource.rules.selectable_value(at, field) {
        return value;
    }
    match at(field) {
        None | Some(Tree::Null) => String::new(),
        Some(Tree::String(text)) => text,
        Some(other) => other.to_string(),
    }
}
