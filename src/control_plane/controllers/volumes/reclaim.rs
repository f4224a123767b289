//! Keeps the phase of each volume, and releases it when its claim is gone.
//!
//! It erases nothing. Provisioners delete the released volumes that they made, and all others stay.

use super::protection::unprotect;
use super::{BINDER, BINDER_COMPONENT};
use crate::local_path::reclaim::awaits_erasure;
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::volumes::{BOUND_BY_CONTROLLER, PROVISIONED_BY, Volume};
use skiff_client::{Change, EventType, Snapshot};
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::view::{PersistentVolume, PersistentVolumeClaim};
use skiff_object::{Key, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: BINDER,
    component: BINDER_COMPONENT,
    kind: Some(&PERSISTENT_VOLUME),
    woken_by: &[Wake::By(&PERSISTENT_VOLUME_CLAIM, volumes_of_claim)],
    reconcile,
};

pub(crate) const PROTECTION: &str = "kubernetes.io/pv-protection";
const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";

fn volumes_of_claim(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let volumes = change.latest().map(|claim| snap.volumes_naming(claim.key().namespace(), claim.key().name()));
    volumes.into_iter().flatten().map(|volume| volume.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(volume) = snap.get::<PersistentVolume>(key) else { return };
    if volume.is_deleting() && volume.status.phase != "Bound" && !awaits_erasure(snap, &volume) {
        return unprotect(&volume, PROTECTION, plan);
    }
    let Some(reference) = volume.spec.claim_ref.as_ref().filter(|reference| !reference.uid.is_empty()) else {
        return set_phase(&volume, "Available", None, plan);
    };

    let key = PERSISTENT_VOLUME_CLAIM.key(&reference.namespace, &reference.name);
    match snap.get::<PersistentVolumeClaim>(&key).filter(|claim| claim.uid() == reference.uid) {
        Some(claim) if claim.spec.volume_name.is_empty() || claim.spec.volume_name == volume.name() => (),
        // The claim has got another volume, so this one is unused.
        Some(_) if volume.meta().annotation(PROVISIONED_BY).is_some() && policy(&volume) == "Delete" => {
            release(&volume, plan);
        }
        Some(_) => unbind(&volume, plan),
        None => {
            // Provisioners erase released volumes, and the cache may have the volume before its claim.
            if !is_released(&volume) {
                plan.steps.push(Step::EndIfAny(vec![(PERSISTENT_VOLUME_CLAIM.clone(), key, reference.uid.clone())]));
            }
            release(&volume, plan);
        }
    }
}

fn policy(volume: &Volume) -> &str {
    &volume.spec.persistent_volume_reclaim_policy
}

fn is_released(volume: &Volume) -> bool {
    matches!(volume.status.phase.as_str(), "Released" | "Failed")
}

fn release(volume: &Volume, plan: &mut Plan) {
    if !is_released(volume) {
        return set_phase(volume, "Released", None, plan);
    }

    let provisioner = volume.meta().annotation(PROVISIONED_BY).filter(|name| !name.is_empty());
    let has_deleter = provisioner.is_some_and(|name| !name.starts_with("kubernetes.io/"))
        || volume.spec.csi.is_some()
        || volume.meta().annotation(MIGRATED_TO).is_some();
    let (reason, cause) = match policy(volume) {
        "Recycle" => ("VolumeFailedRecycle", "skiff does not support the deprecated reclaim policy Recycle"),
        "Delete" if !has_deleter => ("VolumeFailedDelete", "no provisioner can delete this volume"),
        _ => return,
    };

    if volume.status.phase != "Failed" {
        let message = format!("{cause}: erase its data, then delete it or remove its claimRef");
        plan.event(volume, EventType::Warning, reason, message.as_str());
        set_phase(volume, "Failed", Some(&message), plan);
    }
}

/// Undoes the first step of a binding. A reservation by a user stays.
fn unbind(volume: &Volume, plan: &mut Plan) {
    plan.update(volume, |object| {
        let annotations = object.at_mut("metadata.annotations").and_then(|all| all.as_object_mut());
        let was_chosen = annotations.and_then(|all| all.remove(BOUND_BY_CONTROLLER)).is_some();
        object.unset(if was_chosen { "spec.claimRef" } else { "spec.claimRef.uid" });
    });
}

pub(super) fn set_phase(volume: &Volume, phase: &str, message: Option<&str>, plan: &mut Plan) {
    if volume.status.phase == phase {
        return;
    }
    plan.update_status(volume, |object| {
        object.set("status.phase", phase);
        object.unset("status.message");
        if let Some(message) = message {
            object.set("status.message", message);
        }
    });
}
