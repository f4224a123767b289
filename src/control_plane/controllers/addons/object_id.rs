//! The identity of a declared object, and its resolution to a served kind.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use skiff_client::Snapshot;
use skiff_object::{Kind, Tree, TreePath};

/// Resolves `apiVersion` and `kind` to a currently served kind.
pub type Kinds = Arc<dyn Fn(&str, &str) -> Option<Kind> + Send + Sync>;

/// Identifies an object. Comparisons ignore the version: all versions of a kind serve the same objects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ObjectId {
    pub api_version: String,
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
}

/// The kinds that are served at the start of a sync.
pub(super) struct Resolver {
    pub kinds: Kinds,
    pub snapshot: Snapshot,
}

impl ObjectId {
    /// The identity as the manifest spells it. [`Resolver::normalize`] makes it comparable.
    pub fn of(object: &Tree) -> Self {
        Self {
            api_version: object.text("apiVersion").to_owned(),
            kind: object.text("kind").to_owned(),
            namespace: object.text("metadata.namespace").to_owned(),
            name: object.text("metadata.name").to_owned(),
        }
    }

    pub fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    pub(crate) fn is_a(&self, kind: &Kind) -> bool {
        self.group() == kind.group && self.kind == kind.kind
    }

    /// The command with which a user deletes the object.
    pub(crate) fn delete_command(&self) -> String {
        let resource = format!("{}.{}", self.kind.to_ascii_lowercase(), self.group());
        let command = format!("kubectl delete {} {}", resource.trim_end_matches('.'), self.name);
        if self.namespace.is_empty() { command } else { format!("{command} -n {}", self.namespace) }
    }

    fn parts(&self) -> [&str; 4] {
        [self.group(), &self.kind, &self.namespace, &self.name]
    }
}

impl Resolver {
    /// The object's kind in the version that it names.
    pub(crate) fn exact(&self, id: &ObjectId) -> Option<Kind> {
        (self.kinds)(&id.api_version, &id.kind)
    }

    /// The object's kind in any served version.
    pub(crate) fn any_version(&self, id: &ObjectId) -> Option<Kind> {
        self.exact(id).or_else(|| self.snapshot.kind_named(&id.api_version, &id.kind).cloned())
    }

    /// Sets the namespace in which the API server stores the object.
    pub(crate) fn normalize(&self, mut id: ObjectId) -> ObjectId {
        match self.any_version(&id) {
            Some(kind) if !kind.namespaced => id.namespace.clear(),
            Some(_) if id.namespace.is_empty() => id.namespace = "default".to_owned(),
            _ => (),
        }
        id
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

impl PartialEq for ObjectId {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for ObjectId {}

impl PartialOrd for ObjectId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ObjectId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.parts().cmp(&other.parts())
    }
}
