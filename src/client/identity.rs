//! Which cluster this is, and which incarnation of it.
//!
//! A cluster is known by the UID of its namespace `kube-system`. Restoring a snapshot copies that UID, and the original
//! may still be running, so each restore begins a new incarnation. The first incarnation has the cluster's ID.

use skiff_object::kind::NAMESPACE;
use skiff_object::{Key, Meta};

use crate::Snapshot;

/// Annotation of `kube-system`: the incarnations that restores have begun, oldest first and separated by commas.
pub const INCARNATIONS: &str = "skiff.io/incarnations";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    cluster: String,
    restores: Vec<String>,
}

/// How an incarnation of the same cluster is related to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    Same,
    /// This incarnation was restored from it. It may still be running.
    Ancestor,
    /// A copy that was restored elsewhere, or whose existence a restore has forgotten.
    Other,
}

impl Identity {
    /// The key of the object that records the identity.
    pub fn key() -> Key {
        NAMESPACE.key("", "kube-system")
    }

    /// From the metadata of the object at [`Identity::key`].
    pub fn read(namespace: &Meta) -> Self {
        let restores = namespace.annotation(INCARNATIONS).unwrap_or_default();
        Self {
            cluster: namespace.uid().to_owned(),
            restores: restores.split(',').filter(|id| !id.is_empty()).map(str::to_owned).collect(),
        }
    }

    /// `None` until the cluster has its `kube-system`.
    pub fn of(snap: &Snapshot) -> Option<Self> {
        snap.object(&Self::key()).map(|namespace| Self::read(namespace.meta()))
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn incarnation(&self) -> &str {
        self.restores.last().unwrap_or(&self.cluster)
    }

    /// The incarnations that restores have begun, oldest first.
    pub fn restores(&self) -> &[String] {
        &self.restores
    }

    pub fn kinship(&self, incarnation: &str) -> Kinship {
        if incarnation == self.incarnation() {
            Kinship::Same
        } else if incarnation == self.cluster || self.restores.iter().any(|id| id == incarnation) {
            Kinship::Ancestor
        } else {
            Kinship::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use skiff_object::tree::json;
    use skiff_object::{Object, Revision};

    use super::*;

    fn identity(restores: &str) -> Identity {
        let namespace = json!({"metadata": {"uid": "c1", "annotations": {INCARNATIONS: restores}}});
        Identity::read(Object::new(Identity::key(), Revision(1), namespace.to_string().into()).meta())
    }

    #[test]
    fn a_copy_knows_its_ancestors_but_the_original_does_not_know_the_copy() {
        let original = identity("");
        assert_eq!(original.kinship("c1"), Kinship::Same);
        assert_eq!(original.kinship("r1"), Kinship::Other);

        let copy = identity("r1,r2");
        let kinships = ["c1", "r1", "r2", "r3"].map(|id| copy.kinship(id));
        assert_eq!(kinships, [Kinship::Ancestor, Kinship::Ancestor, Kinship::Same, Kinship::Other]);
    }
}
