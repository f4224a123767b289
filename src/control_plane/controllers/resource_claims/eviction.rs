//! Device taint eviction: pods leave devices whose `NoExecute` taints their claims do not tolerate (any longer).

use std::time::Duration;

use super::pods_of_claim;
use crate::node::eviction::{Cause, evict_at};
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::devices::{Claim, PoolId, Slice, find_device, taints_by_rule};
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{DEVICE_TAINT_RULE, POD, RESOURCE_CLAIM, RESOURCE_SLICE};
use skiff_object::view::{AllocatedDevice, DeviceTaintRule, Pod, ResourceClaim, Taint};
use skiff_object::{Key, Timestamp};

pub static CONTROLLER: Controller = Controller {
    name: "device-taint-eviction-controller",
    component: "device-taint-eviction-controller",
    kind: None,
    woken_by: &[
        Wake::BySpecialPod(if_it_has_devices),
        Wake::By(&RESOURCE_CLAIM, pods_of_claim),
        Wake::By(&RESOURCE_SLICE, pods_in_pool),
        Wake::By(&DEVICE_TAINT_RULE, pods_with_devices),
    ],
    reconcile,
};

fn if_it_has_devices(_: &Snapshot, change: &Change) -> Vec<Key> {
    let pod = change.after.as_ref().and_then(ObjectView::<Pod>::new);
    let has_devices = |pod: &ObjectView<Pod>| pod.is_scheduled() && pod.resource_claim_names().next().is_some();
    pod.filter(has_devices).map(|pod| pod.key().clone()).into_iter().collect()
}

fn pods_in_pool(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(slice) = change.latest().and_then(Slice::new) else { return Vec::new() };
    consumers(&snap.claims_allocated_from(PoolId::of(&slice)))
}

fn pods_with_devices(snap: &Snapshot, _: &Change) -> Vec<Key> {
    consumers(&snap.list(""))
}

fn consumers(claims: &[Claim]) -> Vec<Key> {
    let of_claim = |claim: &Claim| -> Vec<Key> {
        let pods = claim.status.reserved_for.iter().filter(|consumer| consumer.is_pod());
        pods.map(|pod| POD.key(claim.namespace(), &pod.name)).collect()
    };
    claims.iter().flat_map(of_claim).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(pod) = snap.get::<Pod>(key).filter(|pod| pod.is_scheduled() && pod.is_active()) else { return };
    let rules = snap.list::<DeviceTaintRule>("");
    let claims = pod.resource_claim_names().filter_map(|name| snap.find::<ResourceClaim>(pod.namespace(), name));
    let claims: Vec<Claim> = claims.filter(|claim| claim.is_reserved_for(pod.uid())).collect();

    let of_device = |device: &AllocatedDevice| {
        let pool = PoolId { driver: &device.driver, pool: &device.pool };
        let slices = snap.slices_of(pool);
        let own = find_device(&slices, &device.device).into_iter().flat_map(|device| &device.taints);
        let taints = own.chain(taints_by_rule(&rules, pool, &device.device));
        taints.filter_map(|taint| leaves_at(device, taint, snap.now())).min()
    };
    if let Some(when) = claims.iter().flat_map(|claim| claim.devices()).filter_map(of_device).min() {
        evict_at(snap, &pod, when, Cause::DeviceTaint, plan);
    }
}

/// Unlike with nodes, a toleration must name the effect, and one without a time limit wins.
fn leaves_at(device: &AllocatedDevice, taint: &Taint, now: Timestamp) -> Option<Timestamp> {
    if taint.effect != "NoExecute" {
        return None;
    }
    let tolerations = device.tolerations.iter().filter(|it| it.effect == taint.effect && it.tolerates(taint));
    let limits: Vec<i64> = tolerations.map(|toleration| toleration.toleration_seconds).collect::<Option<_>>()?;
    let seconds = limits.into_iter().min().unwrap_or(0);
    Some(taint.time_added.unwrap_or(now) + Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}
