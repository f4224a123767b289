//! Takes ended pods off a ResourceClaim, and frees its devices after the last.
//!
//! A claim that somebody else has allocated stays allocated, and consumers that are not pods are kept.

use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use crate::volumes::protection::unprotect;
use skiff_client::devices::{Claim, FINALIZER};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{POD, RESOURCE_CLAIM};
use skiff_object::tree::json;
use skiff_object::view::{ClaimConsumer, Pod, ResourceClaim};
use skiff_object::{Key, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "resource-claim-controller",
    component: "resource_claim",
    kind: Some(&RESOURCE_CLAIM),
    woken_by: &[Wake::BySpecialPod(claims_of_ended_pod)],
    reconcile,
};

fn claims_of_ended_pod(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let after = change.after.as_ref().and_then(ObjectView::<Pod>::new);
    let is_over = |pod: &ObjectView<Pod>| after.as_ref().is_none_or(|now| now.uid() != pod.uid() || is_done(now));

    let mut keys = Vec::new();
    for pod in change.states().filter_map(ObjectView::new).filter(is_over) {
        keys.extend(pod.resource_claim_names().map(|name| RESOURCE_CLAIM.key(pod.namespace(), name)));
        // Its status may not have named them yet.
        keys.extend(snap.owned_by::<ResourceClaim>(pod.uid()).iter().map(|claim| claim.key().clone()));
    }
    keys
}

/// The kubelet reports a pod as terminal only after its drivers have unprepared the devices.
fn is_done(pod: &ObjectView<Pod>) -> bool {
    pod.is_terminal() || (pod.is_deleting() && !pod.is_scheduled())
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(claim) = snap.get::<ResourceClaim>(key) else { return };
    let is_ours = claim.meta().has_finalizer(FINALIZER);
    let is_allocated = claim.status.allocation.is_some();

    let ended = ended_consumers(snap, &claim, plan);
    let is_unused = ended.len() == claim.status.reserved_for.len();
    let deallocates = is_ours && is_allocated && is_unused && (!ended.is_empty() || claim.is_deleting());
    if deallocates || !ended.is_empty() {
        return plan.update_status(&claim, |object| {
            let mut consumers = object.items("status.reservedFor").to_vec();
            consumers.retain(|consumer| ended.iter().all(|ended| ended.uid != consumer.text("uid")));
            object.set("status.reservedFor", consumers);
            if deallocates {
                object.set("status", json!({}));
            }
        });
    }
    if !is_unused {
        return;
    }

    if is_ours && !is_allocated && (claim.is_deleting() || !is_awaited(snap, &claim)) {
        return unprotect(&claim, FINALIZER, plan);
    }
    // Otherwise a finished Job's claims would count against the quota until its pods are deleted.
    if !claim.is_deleting() && owner(snap, &claim).is_some_and(|pod| is_done(&pod)) {
        plan.delete(&claim, None);
    }
}

fn ended_consumers<'c>(snap: &Snapshot, claim: &'c Claim, plan: &mut Plan) -> Vec<&'c ClaimConsumer> {
    let mut ended = Vec::new();
    let mut missing = Vec::new();
    for consumer in claim.status.reserved_for.iter().filter(|consumer| consumer.is_pod()) {
        let key = POD.key(claim.namespace(), &consumer.name);
        match snap.get::<Pod>(&key).filter(|pod| pod.uid() == consumer.uid) {
            Some(pod) if !is_done(&pod) => continue,
            Some(_) => (),
            None => missing.push((POD.clone(), key, consumer.uid.clone())),
        }
        ended.push(consumer);
    }

    if !missing.is_empty() {
        plan.steps.push(Step::EndIfAny(missing));
    }
    ended
}

/// Whether the scheduler may be between its two writes: first the finalizer, then the allocation.
fn is_awaited(snap: &Snapshot, claim: &Claim) -> bool {
    let pods = snap.pods_with_resource_claim(claim.namespace(), claim.name());
    pods.into_iter().chain(owner(snap, claim)).any(|pod| pod.is_active() && !pod.is_scheduled())
}

fn owner(snap: &Snapshot, claim: &Claim) -> Option<ObjectView<Pod>> {
    let owner = claim.meta().controller().filter(|owner| owner.api_version == "v1" && owner.kind == POD.kind)?;
    snap.find::<Pod>(claim.namespace(), &owner.name).filter(|pod| pod.uid() == owner.uid)
}
