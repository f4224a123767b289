//! The finalizers that keep a deleted object while it is in use.

use std::time::Duration;

use super::{BINDER, BINDER_COMPONENT, reclaim};
use crate::local_path::sources;
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan};
use crate::shared::unlisted;
use skiff_client::volumes::local::{self, VOLUME_SNAPSHOT};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::tree::json;
use skiff_object::view::{PersistentVolume, PersistentVolumeClaim, Pod};
use skiff_object::{Key, TreePath, View};

/// Admission adds the finalizer only to new claims, and `kubectl replace` drops it.
pub static CLAIMS: Controller = Controller {
    name: BINDER,
    component: BINDER_COMPONENT,
    kind: Some(&PERSISTENT_VOLUME_CLAIM),
    woken_by: &[],
    reconcile: |snap, key, plan| protect::<PersistentVolumeClaim>(snap, key, PROTECTION, plan),
};

/// As [`CLAIMS`].
pub static VOLUMES: Controller = Controller {
    name: BINDER,
    component: BINDER_COMPONENT,
    kind: Some(&PERSISTENT_VOLUME),
    woken_by: &[],
    reconcile: |snap, key, plan| protect::<PersistentVolume>(snap, key, reclaim::PROTECTION, plan),
};

pub(super) const PROTECTION: &str = "kubernetes.io/pvc-protection";
const CACHE_PAUSE: Duration = Duration::from_secs(2);

/// A deleted claim waits for the last pod that uses it.
pub(super) fn deleted_claims_of_pod(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let mut keys = Vec::new();
    // Both states: one change may replace a pod by another of the same name.
    for pod in change.states().filter_map(ObjectView::<Pod>::new) {
        let names = pod.spec.volumes.iter().filter_map(|volume| volume.claim_name(pod.name()));
        let claims = names.filter_map(|name| snap.find::<PersistentVolumeClaim>(pod.namespace(), &name));
        keys.extend(claims.filter(ObjectView::is_deleting).map(|claim| claim.key().clone()));
    }
    keys
}

/// Removes the claim's protection finalizer once no pod uses it, and no copy needs it. Returns whether it does.
pub(super) fn release_claim(snap: &Snapshot, claim: &ObjectView<PersistentVolumeClaim>, plan: &mut Plan) -> bool {
    if !claim.meta().has_finalizer(PROTECTION) {
        return false;
    }
    if snap.pods_with_claim(claim.namespace(), claim.name()).iter().any(|pod| uses(pod, claim))
        || waits_for_copy(snap, claim, plan)
    {
        return false;
    }

    // The cache may have the claim's deletion, but not yet a pod that was bound just before it.
    let pods = snap.list::<Pod>(claim.namespace());
    plan.steps.push(Step::AbortIfCacheStale {
        kind: POD.clone(),
        namespace: claim.namespace().to_owned(),
        until: claim.object().revision(),
        seen: pods.iter().map(|pod| (pod.key().clone(), pod.object().revision())).collect(),
    });
    unprotect(claim, PROTECTION, plan);
    true
}

/// Only local volumes do. The sidecars of CSI drivers have their own finalizers.
fn waits_for_copy(snap: &Snapshot, claim: &ObjectView<PersistentVolumeClaim>, plan: &mut Plan) -> bool {
    if !claim.volume(snap).is_some_and(|volume| local::is_provisioned(&volume)) {
        return false;
    }

    let until = if let Some(clone) = sources::pending_claim(snap, claim.key()) {
        format!("claim {:?} has been filled from it, or is deleted", clone.name())
    } else if let Some(name) = sources::pending_snapshot(snap, claim.key()) {
        format!("VolumeSnapshot {name:?} has been taken, or is deleted")
    } else if !unlisted::is_cached(snap, &VOLUME_SNAPSHOT) {
        plan.again_after(CACHE_PAUSE);
        "VolumeSnapshots can be listed: if this lasts, check their CustomResourceDefinition".to_owned()
    } else {
        return false;
    };
    plan.event(claim, EventType::Normal, "ClaimDeletePending", format!("the claim stays until {until}"));
    true
}

/// Whether the pod may have the claim's volume mounted.
fn uses(pod: &ObjectView<Pod>, claim: &ObjectView<PersistentVolumeClaim>) -> bool {
    // The scheduler places no pod whose claim is being deleted, so an unscheduled one would keep it forever.
    if !pod.is_scheduled() || pod.is_terminal() {
        return false;
    }

    // In a foreground deletion, the pod waits for its own claims. They must not wait for it once it is shut down.
    let is_shut_down = pod.meta().deletion_grace_period_seconds() == Some(0);
    let holds_ephemeral = claim.meta().is_controlled_by(pod.uid()) && !is_shut_down;

    let mut volumes = pod.spec.volumes.iter().filter(|volume| volume.ephemeral.is_none() || holds_ephemeral);
    volumes.any(|volume| volume.claim_name(pod.name()).is_some_and(|name| name == claim.name()))
}

/// Adds the finalizer to an object that lacks it, unless that is being deleted.
pub fn protect<V: View>(snap: &Snapshot, key: &Key, finalizer: &str, plan: &mut Plan) {
    if let Some(seen) = snap.get::<V>(key).filter(|seen| !seen.is_deleting() && !seen.meta().has_finalizer(finalizer)) {
        plan.update(&seen, |object| {
            object.push_at("metadata.finalizers", finalizer.into());
        });
    }
}

pub fn unprotect<V: View>(seen: &ObjectView<V>, finalizer: &str, plan: &mut Plan) {
    let finalizers = &seen.meta().finalizers;
    if finalizers.iter().any(|name| name == finalizer) {
        let kept: Vec<_> = finalizers.iter().filter(|name| *name != finalizer).collect();
        plan.update(seen, |object| {
            object.set("metadata.finalizers", json!(kept));
        });
    }
}
