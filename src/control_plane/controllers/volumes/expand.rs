//! Says who will expand a claim that requests more than it has. Provisioners and CSI resizers do the work.

use crate::runtime::{Controller, Plan};
use skiff_client::volumes::{PROVISIONED_BY, local};
use skiff_client::{EventType, Snapshot};
use skiff_object::Key;
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::view::PersistentVolumeClaim;

pub static CONTROLLER: Controller = Controller {
    name: "expand-controller",
    component: "volume_expand",
    kind: Some(&PERSISTENT_VOLUME_CLAIM),
    woken_by: &[],
    reconcile,
};

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(claim) = snap.get::<PersistentVolumeClaim>(key).filter(|claim| claim.status.phase == "Bound") else {
        return;
    };
    let Some(volume) = claim.volume(snap).filter(|volume| volume.bytes() < claim.requested_bytes()) else { return };

    // A resizer sets a condition when it begins.
    if local::is_provisioned(&volume) || !claim.status.conditions.is_empty() {
        return;
    }
    if volume.spec.csi.is_some() || volume.meta().annotation(PROVISIONED_BY).is_some() {
        let message = "waiting for an external controller to expand this PVC";
        plan.event(&claim, EventType::Normal, "ExternalExpanding", message);
    } else {
        let message = format!("volume {} has no provisioner that could expand it", volume.name());
        plan.event(&claim, EventType::Warning, "VolumeResizeFailed", message);
    }
}
