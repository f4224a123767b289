//! Ranges of keys to read or watch: all, a resource, a namespace, or one object.

use std::fmt;
use std::sync::Arc;

use skiff_object::{GroupResource, Key};

/// Keys that share a prefix of complete parts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange(Arc<str>);

impl KeyRange {
    pub fn all() -> Self {
        Self("".into())
    }

    /// All objects of a resource.
    pub fn resource(resource: &GroupResource) -> Self {
        Self(resource.prefix().into())
    }

    /// The objects of a resource in one namespace.
    pub fn namespace(resource: &GroupResource, namespace: &str) -> Self {
        Self(resource.namespace_prefix(namespace).into())
    }

    /// A single object, whether it exists or not.
    pub fn key(key: &Key) -> Self {
        Self(key.as_str().into())
    }

    pub fn contains(&self, key: &Key) -> bool {
        match self.is_one_key() {
            true => *self.0 == *key.as_str(),
            false => key.as_str().starts_with(&*self.0),
        }
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    fn is_one_key(&self) -> bool {
        !self.0.is_empty() && !self.0.ends_with('/')
    }
}

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}*", self.0)
    }
}

/// All ranges that contain `key`, widest first.
pub(super) fn ranges_of(key: &Key) -> [&str; 4] {
    let text = key.as_str();
    let resource = key.resource().len() + 1;
    let namespace = resource + key.namespace().len() + 1;
    ["", &text[..resource], &text[..namespace], text]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_range_names_its_resource_and_namespace() {
        assert_eq!(format!("{:?}", KeyRange::namespace(&GroupResource::new("", "pods"), "shop")), "pods/shop/*");
    }
}
