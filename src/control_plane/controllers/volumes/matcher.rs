//! Gives free volumes to the claims that do not wait for a pod.
//!
//! Its key is the storage class: claims that were reconciled side by side would all want the same volume.

use std::collections::HashSet;
use std::time::Duration;

use super::{BINDER, BINDER_COMPONENT};
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::volumes::{Claim, Volume, matching};
use skiff_client::{Change, Snapshot};
use skiff_object::Key;
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, STORAGE_CLASS};
use skiff_object::view::StorageClass;

pub static CONTROLLER: Controller = Controller {
    name: BINDER,
    component: BINDER_COMPONENT,
    kind: Some(&STORAGE_CLASS),
    woken_by: &[
        Wake::By(&PERSISTENT_VOLUME, class_of_free_volume),
        Wake::By(&PERSISTENT_VOLUME_CLAIM, class_of_open_claim),
    ],
    reconcile,
};

/// A conflict wastes the rest of a plan.
const BINDINGS_MAX: usize = 64;

/// Also when it was free: it may have been what a claim was about to get.
fn class_of_free_volume(_: &Snapshot, change: &Change) -> Vec<Key> {
    let unbound = change.states().filter_map(Volume::new).filter(|volume| volume.claim_uid().is_empty());
    unbound.map(|volume| STORAGE_CLASS.key("", volume.class_name())).collect()
}

fn class_of_open_claim(_: &Snapshot, change: &Change) -> Vec<Key> {
    let open = change.after.iter().filter_map(Claim::new).filter(|claim| claim.spec.volume_name.is_empty());
    open.map(|claim| STORAGE_CLASS.key("", claim.class_name())).collect()
}

/// The class need not exist, and its name may be empty.
fn reconcile(snap: &Snapshot, class: &Key, plan: &mut Plan) {
    if snap.get::<StorageClass>(class).is_some_and(|class| class.binds_late()) {
        return;
    }

    let mut taken = HashSet::new();
    for claims in matching::open_claims(snap, class.name()) {
        for claim in claims {
            let is_taken = |key: &Key| taken.contains(key);
            if !matching::has_candidate(snap, &claim, &is_taken) {
                break;
            }
            if claim.is_deleting() || matching::reserved_volume(snap, &claim).is_some() {
                continue;
            }
            let Some(volume) = matching::free_volume(snap, &claim, None, &is_taken) else { continue };

            plan.update(&volume, |object| *object = volume.given_to(&claim));
            taken.insert(volume.key().clone());
            if taken.len() == BINDINGS_MAX {
                return plan.again_after(Duration::ZERO);
            }
        }
    }
}
