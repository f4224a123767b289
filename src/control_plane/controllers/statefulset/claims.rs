//! Claims of a set's pods: made from its templates, owned as its `persistentVolumeClaimRetentionPolicy` says.
//!
//! The controller never deletes a claim. It makes the set or the pod the claim's controller, and the garbage collector
//! deletes the claim with that owner. Claims of another controller, or of an earlier set or pod with the same name, are
//! not taken over.

use crate::runtime::plan::kind_of;
use crate::shared::ownership::controller_ref;
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::tree::{json, to_tree};
use skiff_object::view::{PersistentVolumeClaim, Pod, StatefulSet};
use skiff_object::{Key, OwnerReference, Tree, TreePath, View};

use super::pods::ordinal;

/// The claims of pod number `ordinal`, as they are created.
pub fn from_templates(set: &ObjectView<StatefulSet>, ordinal: i64) -> Vec<Tree> {
    let claims = set.spec.volume_claim_templates.iter().map(|template| {
        let mut claim = template.tree();
        let name = format!("{}-{}-{ordinal}", claim.text("metadata.name"), set.name());
        claim.set("metadata.name", name);
        claim.set("metadata.namespace", set.namespace());
        claim.set_default("metadata.labels", json!({}));
        for (key, value) in &set.spec.selector.match_labels {
            claim["metadata"]["labels"][key] = value.into();
        }
        claim.unset("status");

        // The pod may never be created, and only claims with a pod are corrected later.
        if deletes_with_set(set) {
            claim.set_default("metadata.ownerReferences", json!([controller_ref(set)]));
        }
        claim
    });
    claims.collect()
}

/// The names of a pod's claims, without the ordinal.
pub fn prefixes(set: &ObjectView<StatefulSet>) -> Vec<String> {
    let templates = set.spec.volume_claim_templates.iter();
    templates.map(|template| format!("{}-{}", template.tree().text("metadata.name"), set.name())).collect()
}

/// The sets whose existing or future pods use the changed claim.
pub fn users(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(claim) = change.latest().map(|object| object.key()) else { return Vec::new() };
    let Some((prefix, _)) = claim.name().rsplit_once('-') else { return Vec::new() };

    // The name is `template-set-ordinal`, and both names may have dashes.
    let names = prefix.match_indices('-').map(|(at, _)| &prefix[at + 1..]);
    let sets = names.filter_map(|name| snap.find::<StatefulSet>(claim.namespace(), name));
    let uses = |set: &ObjectView<StatefulSet>| prefixes(set).iter().any(|it| ordinal(it, claim.name()).is_some());
    sets.filter(uses).map(|set| set.key().clone()).collect()
}

/// Whether a claim waits for the garbage collector: it belongs to an earlier pod of the same name.
pub fn is_stale(set: &ObjectView<StatefulSet>, claim: &ObjectView<PersistentVolumeClaim>, pod: &str) -> bool {
    let references = &claim.meta().owner_references;
    deletes_scaled(set) && references.iter().any(|reference| names::<Pod>(reference, pod))
}

fn deletes_scaled(set: &StatefulSet) -> bool {
    let retention = set.spec.persistent_volume_claim_retention_policy.as_ref();
    retention.is_some_and(|retention| retention.when_scaled == "Delete")
}

fn deletes_with_set(set: &StatefulSet) -> bool {
    let retention = set.spec.persistent_volume_claim_retention_policy.as_ref();
    retention.is_some_and(|retention| retention.when_deleted == "Delete")
}

/// Whether a reference is to an object of the view's kind with this name, whatever its uid.
fn names<V: View>(reference: &OwnerReference, name: &str) -> bool {
    let kind = kind_of::<V>();
    reference.name == name && reference.kind == kind.kind && reference.api_version == kind.api_version()
}

/// The possible owners of a pod's claims.
pub struct Owners<'a> {
    pub set: &'a ObjectView<StatefulSet>,
    pub pod: &'a ObjectView<Pod>,
    /// Whether the pod's ordinal is beyond the set's replicas.
    pub is_condemned: bool,
}

impl Owners<'_> {
    /// Whether the set and the pod should own the pod's claims.
    fn wanted(&self) -> (bool, bool) {
        let goes_with_pod = deletes_scaled(self.set) && self.is_condemned;
        (deletes_with_set(self.set) && !goes_with_pod, goes_with_pod)
    }

    fn is_ours(&self, reference: &OwnerReference) -> bool {
        reference.uid == self.set.uid() || reference.uid == self.pod.uid()
    }

    fn names_us(&self, reference: &OwnerReference) -> bool {
        names::<StatefulSet>(reference, self.set.name()) || names::<Pod>(reference, self.pod.name())
    }

    /// Whether another controller owns the claim, so that the retention policy cannot apply.
    pub fn has_conflict(&self, claim: &ObjectView<PersistentVolumeClaim>) -> bool {
        let is_foreign = |reference: &OwnerReference| match self.names_us(reference) {
            true => !self.is_ours(reference),
            false => reference.controller == Some(true),
        };
        (deletes_scaled(self.set) || deletes_with_set(self.set)) && claim.meta().owner_references.iter().any(is_foreign)
    }

    /// The new owner references of `claim`, or `None` if they are correct.
    pub fn correct(&self, claim: &ObjectView<PersistentVolumeClaim>) -> Option<Tree> {
        let references = &claim.meta().owner_references;
        if references.iter().any(|reference| self.names_us(reference) && !self.is_ours(reference)) {
            return None; // from an earlier set or pod: left to the garbage collector
        }
        let has = |uid: &str| references.iter().any(|reference| reference.uid == uid);
        let present = (has(self.set.uid()), has(self.pod.uid()));
        let wanted = if self.has_conflict(claim) { (false, false) } else { self.wanted() };
        let all_control =
            references.iter().filter(|one| self.is_ours(one)).all(|reference| reference.controller == Some(true));
        if present == wanted && all_control {
            return None;
        }
        let others = references.iter().filter(|reference| !self.names_us(reference)).map(to_tree);
        let set = wanted.0.then(|| controller_ref(self.set));
        let pod = wanted.1.then(|| controller_ref(self.pod));
        Some(others.chain(set).chain(pod).collect())
    }
}
