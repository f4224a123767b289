//! ServiceCIDR: reports a range as Ready, and keeps a deleted one while a Service has an address only in it.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use crate::runtime::{Controller, Plan, Wake};
use crate::volumes::protection::unprotect;
use skiff_client::{Change, ObjectView, Snapshot};
use skiff_object::kind::{SERVICE, SERVICE_CIDR};
use skiff_object::tree::json;
use skiff_object::view::{Service, ServiceCidr};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "service-cidrs-controller",
    component: "service-cidr-controller",
    kind: Some(&SERVICE_CIDR),
    woken_by: &[Wake::By(&SERVICE, terminating), Wake::By(&SERVICE_CIDR, terminating)],
    reconcile,
};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// Time for allocations that started before the deletion to be stored.
const GRACE_SECS: i64 = 10;

fn terminating(snap: &Snapshot, _: &Change) -> Vec<Key> {
    let ranges = snap.list::<ServiceCidr>("").into_iter().filter(ObjectView::is_deleting);
    ranges.map(|range| range.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(range) = snap.get::<ServiceCidr>(key) else { return };
    let Some(deleted) = range.meta().deletion_timestamp() else { return activate(snap, &range, plan) };
    let remaining_secs = GRACE_SECS - snap.now().secs_since(deleted);
    if is_needed(snap, &range) {
        set_ready(snap, &range, ["False", "Terminating", "Services still have addresses in this range"], plan);
    } else if remaining_secs > 0 {
        plan.again_after(Duration::from_secs(remaining_secs.unsigned_abs()));
    } else {
        unprotect(&range, FINALIZER, plan);
    }
}

fn activate(snap: &Snapshot, range: &ObjectView<ServiceCidr>, plan: &mut Plan) {
    if range.name() == ServiceCidr::DEFAULT_NAME || range.meta().has_finalizer(FINALIZER) {
        return set_ready(snap, range, ["True", "", "Kubernetes Service CIDR is ready"], plan);
    }
    plan.update(range, |object| object.push_at("metadata.finalizers", Tree::from(FINALIZER)));
}

fn is_needed(snap: &Snapshot, range: &ServiceCidr) -> bool {
    let active = snap.list::<ServiceCidr>("").into_iter().filter(|other| !other.is_deleting());
    let others: Vec<IpNet> = active.flat_map(|other| other.networks()).collect();
    let (own, services) = (range.networks(), snap.list::<Service>(""));
    let contains = |networks: &[IpNet], ip: IpAddr| networks.iter().any(|network| network.contains(&ip));
    let mut ips =
        services.iter().flat_map(|service| &service.spec.cluster_ips).filter_map(|ip| ip.parse::<IpAddr>().ok());
    ips.any(|ip| contains(&own, ip) && !contains(&others, ip))
}

fn set_ready(snap: &Snapshot, range: &ObjectView<ServiceCidr>, [status, reason, message]: [&str; 3], plan: &mut Plan) {
    plan.update_status(range, |object| {
        let mut conditions = object.items("status.conditions").to_vec();
        conditions.retain(|condition| condition.text("type") != "Ready" || condition.text("status") == status);
        if conditions.iter().all(|condition| condition.text("type") != "Ready") {
            conditions.push(json!({
                "type": "Ready", "status": status, "reason": reason, "message": message,
                "lastTransitionTime": snap.now().to_string(),
            }));
            object.set("status.conditions", conditions);
        }
    });
}
