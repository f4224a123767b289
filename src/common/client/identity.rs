//! Which cluster this is, and which incarnation of it.
//!
//! A cluster is known by the UID of its namespace `kube-system`. Restoring a snapshot copies that UID, and the original
//! may still be running, so each restore begins a new incarnation. The first incarnation has the cluster's ID.
//!
//! A restore leaves every object as it was, so it records the incarnations in a ConfigMap of their own.

use std::collections::BTreeMap;

use skiff_object::kind::{CONFIG_MAP, LEASE, NAMESPACE, NODE_LEASE_NAMESPACE};
use skiff_object::tree::json;
use skiff_object::{Key, Meta, ObjectRef, Revision, Timestamp, Tree};

use crate::Snapshot;

/// Annotation of the record: the incarnations that restores have begun, oldest first and separated by commas.
pub const INCARNATIONS: &str = "skiff.io/incarnations";
/// Annotation of the record: the UID of `kube-system`.
const CLUSTER: &str = "skiff.io/cluster";
/// Annotation of the record: [`Identity::ancestors`], as `INCARNATION=REVISION` and separated by commas.
const ANCESTORS: &str = "skiff.io/ancestor-revisions";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    cluster: String,
    restores: Vec<String>,
    ancestors: BTreeMap<String, Revision>,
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
    /// The key of the namespace whose UID is the cluster's ID.
    pub fn key() -> Key {
        NAMESPACE.key("", "kube-system")
    }

    /// The key of the record of the incarnations. Only a restore writes it; the API server refuses to.
    pub fn record_key() -> Key {
        CONFIG_MAP.key("kube-system", "skiff-incarnations")
    }

    /// Reads the metadata of the record, or of the namespace in a cluster that has no record.
    pub fn read(meta: &Meta) -> Self {
        let items = |name| meta.annotation(name).unwrap_or_default().split(',').filter(|item| !item.is_empty());
        let ancestors = items(ANCESTORS).filter_map(|item| {
            let (id, revision) = item.split_once('=')?;
            Some((id.to_owned(), Revision(revision.parse().ok()?)))
        });
        Self {
            cluster: meta.annotation(CLUSTER).unwrap_or(meta.uid()).to_owned(),
            restores: items(INCARNATIONS).map(str::to_owned).collect(),
            ancestors: ancestors.collect(),
        }
    }

    /// `None` until the cluster has its `kube-system`, and until the cache could know the record.
    pub fn of(snap: &Snapshot) -> Option<Self> {
        Self::find(|key| snap.object(key)).filter(|_| !snap.is_pending(&CONFIG_MAP.resource()))
    }

    /// Reads the identity from a complete state, in which `get` finds objects.
    pub fn find<'a>(get: impl Fn(&Key) -> Option<&'a ObjectRef>) -> Option<Self> {
        get(&Self::record_key()).or_else(|| get(&Self::key())).map(|object| Self::read(object.meta()))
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

    /// For each ancestor, the last of its revisions that a restore took over or knowingly gave up. An ancestor with a
    /// later revision has lived on beside this incarnation.
    pub fn ancestors(&self) -> &BTreeMap<String, Revision> {
        &self.ancestors
    }

    /// Objects up to this revision may come from a snapshot. `None` if the cluster was never restored.
    pub fn restored_revision(&self) -> Option<Revision> {
        self.ancestors.values().max().copied()
    }

    /// Takes this incarnation, up to `revision`, among the ancestors of the next one.
    #[must_use]
    pub fn ended_at(mut self, revision: Revision) -> Self {
        self.ancestors.insert(self.incarnation().to_owned(), revision);
        self
    }

    /// Adds the history of `other`, whose state a restore replaces, if it is of this cluster.
    pub fn inherit(&mut self, other: Self) {
        if other.cluster != self.cluster {
            return;
        }

        // A copy that has branched off earlier is no continuation of this state, and its backups are not this cluster's.
        let own = self.incarnation();
        if other.kinship(own) != Kinship::Other && other.ancestors.get(own) >= self.ancestors.get(own) {
            for id in other.restores {
                if !self.restores.contains(&id) {
                    self.restores.push(id);
                }
            }
        }
        for (id, revision) in other.ancestors {
            let known = self.ancestors.entry(id).or_default();
            *known = revision.max(*known);
        }
    }

    /// The record with which the incarnation `id` begins. It has an empty resource version.
    pub fn record_of_next(&self, id: &str, now: Timestamp) -> Tree {
        let key = Self::record_key();
        let restores = [self.restores.as_slice(), &[id.to_owned()]].concat();
        let ancestors: Vec<String> = self.ancestors.iter().map(|(id, revision)| format!("{id}={revision}")).collect();

        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {
                "namespace": key.namespace(),
                "name": key.name(),
                "uid": id,
                "resourceVersion": "",
                "creationTimestamp": now.to_string(),
                "annotations": {
                    CLUSTER: self.cluster.as_str(),
                    INCARNATIONS: restores.join(","),
                    ANCESTORS: ancestors.join(","),
                },
            },
        })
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

/// Whether the cache has listed what [`is_absent_since_restore`] reads, or never will.
pub fn can_tell_absence(snap: &Snapshot) -> bool {
    [&CONFIG_MAP, &LEASE].iter().all(|kind| !snap.is_pending(&kind.resource()))
}

/// Whether `node` is known only from a snapshot. Its machine may belong to the incarnation that saved the snapshot.
///
/// Only the caches of servers have the record and the leases. For an agent, this is always false.
pub fn is_absent_since_restore(snap: &Snapshot, node: &str) -> bool {
    let Some(record) = snap.object(&Identity::record_key()).filter(|_| can_tell_absence(snap)) else { return false };
    let lease = snap.object(&LEASE.key(NODE_LEASE_NAMESPACE, node));
    lease.map(|lease| lease.revision()) <= Identity::read(record.meta()).restored_revision()
}

#[cfg(test)]
mod tests {
    use skiff_object::Object;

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

    fn record(before: Identity, id: &str) -> ObjectRef {
        let tree = before.record_of_next(id, Timestamp::UNIX_EPOCH);
        Object::new(Identity::record_key(), Revision(1), tree.to_string().into())
    }

    #[test]
    fn going_back_keeps_the_incarnations_that_it_replaces_as_ancestors() {
        let first = Identity::read(record(identity("").ended_at(Revision(50)), "r1").meta());
        let mut older = identity("").ended_at(Revision(20));
        older.inherit(first.ended_at(Revision(90)));
        let second = Identity::read(record(older, "r2").meta());

        assert_eq!((second.cluster(), second.incarnation()), ("c1", "r2"));
        assert_eq!(second.kinship("r1"), Kinship::Ancestor);
        assert_eq!(*second.ancestors(), [("c1".into(), Revision(50)), ("r1".into(), Revision(90))].into());
    }

    #[test]
    fn a_copy_that_a_later_snapshot_of_the_original_replaces_is_no_ancestor() {
        let copy = Identity::read(record(identity("").ended_at(Revision(50)), "r1").meta());
        let mut later = identity("").ended_at(Revision(70));
        later.inherit(copy.ended_at(Revision(90)));
        let restored = Identity::read(record(later, "r2").meta());

        assert_eq!(restored.kinship("r1"), Kinship::Other);
        // The snapshots of the copy still count as given up.
        assert_eq!(*restored.ancestors(), [("c1".into(), Revision(70)), ("r1".into(), Revision(90))].into());
    }

    #[test]
    fn a_copy_that_has_only_replaced_an_incarnation_does_not_continue_it() {
        let next = |before: Identity, id| Identity::read(record(before, id).meta());
        let given_up = next(identity("").ended_at(Revision(50)), "r1").ended_at(Revision(90));
        let mut original = identity("").ended_at(Revision(70));
        original.inherit(given_up.clone());

        let mut returned = given_up;
        returned.inherit(next(original, "r2").ended_at(Revision(200)));
        assert_eq!(next(returned, "r3").kinship("r2"), Kinship::Other);
    }

    #[test]
    fn a_node_is_absent_until_it_renews_its_lease_in_the_restored_cluster() {
        let lease =
            |node, revision| Object::new(LEASE.key(NODE_LEASE_NAMESPACE, node), Revision(revision), "{}".into());
        let objects = [record(identity("").ended_at(Revision(50)), "r1"), lease("old", 50), lease("back", 51)];
        let snap = Snapshot::of(objects, Timestamp::UNIX_EPOCH);

        assert_eq!(["old", "back", "none"].map(|node| is_absent_since_restore(&snap, node)), [true, false, true]);
        assert!(!is_absent_since_restore(&Snapshot::of([], Timestamp::UNIX_EPOCH), "old"));
    }
}
