//! References to objects, as events carry them.

use super::Reference;
use crate::{Kind, ObjectRef, Tree};

impl Reference {
    /// A reference to `object`.
    pub fn to(kind: &Kind, object: &ObjectRef) -> Self {
        Self {
            api_version: kind.api_version(),
            kind: kind.kind.to_string(),
            namespace: object.key().namespace().into(),
            name: object.key().name().into(),
            uid: object.meta().uid().to_owned(),
            resource_version: object.revision().to_string(),
            field_path: String::new(),
        }
    }

    /// JSON without empty fields.
    pub fn to_tree(&self) -> Tree {
        let fields = [
            ("apiVersion", &self.api_version),
            ("kind", &self.kind),
            ("namespace", &self.namespace),
            ("name", &self.name),
            ("uid", &self.uid),
            ("resourceVersion", &self.resource_version),
            ("fieldPath", &self.field_path),
        ];
        let present = fields.into_iter().filter(|(_, text)| !text.is_empty());
        Tree::Object(present.map(|(name, text)| (name.to_owned(), Tree::from(text.as_str()))).collect())
    }
}
