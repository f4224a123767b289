//! What keeps a deleted claim or snapshot: the copies of it that are not complete. Pure.
//!
//! The object that asks for a copy is the record, so the protection begins with its creation and outlasts any failure.

use skiff_client::volumes::Claim;
use skiff_client::volumes::local::{self, PROVISIONER, VOLUME_SNAPSHOT};
use skiff_client::{Change, Snapshot};
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::{Key, Kind, ObjectRef, TreePath};

/// The claim or snapshot of which a claim or snapshot is a copy.
pub fn source_of(object: &ObjectRef) -> Option<Key> {
    let namespace = object.key().namespace();
    if VOLUME_SNAPSHOT.is(object.key().resource()) {
        let tree = object.tree();
        let claim = tree.text("spec.source.persistentVolumeClaimName");
        return (!claim.is_empty()).then(|| PERSISTENT_VOLUME_CLAIM.key(namespace, claim));
    }

    let claim = Claim::new(object)?;
    let source = claim.data_source()?;
    let is_named = |kind: &&Kind| *kind.group == *source.api_group && *kind.kind == *source.kind;
    let kind = [&PERSISTENT_VOLUME_CLAIM, &VOLUME_SNAPSHOT].into_iter().find(is_named)?;
    Some(kind.key(namespace, &source.name))
}

/// The deleted claims that may be waiting for this change of a claim or snapshot.
pub fn deleted_source_claims(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let claims = change.states().filter_map(source_of).filter_map(|key| Claim::new(snap.object(&key)?));
    claims.filter(Claim::is_deleting).map(|claim| claim.key().clone()).collect()
}

/// A claim that is still to be filled from `source`.
pub fn pending_claim(snap: &Snapshot, source: &Key) -> Option<Claim> {
    snap.claims_naming("").into_iter().find(|claim| {
        source_of(claim.object()).as_ref() == Some(source)
            && !claim.is_deleting()
            && claim.class(snap).is_some_and(|class| class.provisioner == PROVISIONER)
    })
}

/// The name of a snapshot that is still to be taken of `claim`.
pub fn pending_snapshot(snap: &Snapshot, claim: &Key) -> Option<String> {
    let prefix = VOLUME_SNAPSHOT.resource().prefix();
    let mut near = snap.range(&prefix).filter(|snapshot| snapshot.key().namespace() == claim.namespace());
    let pending = near.find(|snapshot| source_of(snapshot).as_ref() == Some(claim) && is_pending(snap, snapshot));
    pending.map(|snapshot| snapshot.key().name().to_owned())
}

fn is_pending(snap: &Snapshot, snapshot: &ObjectRef) -> bool {
    let tree = snapshot.tree();
    let is_accepted =
        tree.has("status.boundVolumeSnapshotContentName") || local::bound_content(snap, snapshot).is_some();
    let is_refused = tree.has("status.error.message") && !is_accepted;
    !snapshot.meta().is_deleting() && !tree.has("status.creationTime") && !is_refused
}
