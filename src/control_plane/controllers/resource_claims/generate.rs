//! Gives a pod a ResourceClaim for each of its templates, and names them in its status.
//!
//! It also reserves allocated claims for pods that did not pass the scheduler.

use super::pods_of_claim;
use crate::runtime::plan::reference;
use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::ownership::{controller_ref, controlling_pod};
use skiff_client::devices::{self, Claim};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{POD, RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE};
use skiff_object::tree::json;
use skiff_object::view::{Pod, PodResourceClaim, ResourceClaimTemplate};
use skiff_object::{Key, PatchKind, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "resource-claim-controller",
    component: "resource_claim",
    kind: None,
    woken_by: &[
        Wake::BySpecialPod(if_it_has_claims),
        Wake::By(&RESOURCE_CLAIM, pods_of_claim),
        Wake::By(&RESOURCE_CLAIM, owner_of_claim),
        Wake::By(&RESOURCE_CLAIM_TEMPLATE, pods_of_new_template),
    ],
    reconcile,
};

/// On a generated claim: its entry in the pod's `spec.resourceClaims`.
const ENTRY_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
const FAILED: &str = "FailedResourceClaimCreation";

fn if_it_has_claims(_: &Snapshot, change: &Change) -> Vec<Key> {
    let pod = change.after.as_ref().and_then(ObjectView::<Pod>::new);
    pod.filter(|pod| !pod.spec.resource_claims.is_empty()).map(|pod| pod.key().clone()).into_iter().collect()
}

/// Its status does not name a new claim yet.
fn owner_of_claim(_: &Snapshot, change: &Change) -> Vec<Key> {
    change.latest().and_then(controlling_pod).into_iter().collect()
}

fn pods_of_new_template(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(template) = change.after.as_ref().filter(|_| change.before.is_none()) else { return Vec::new() };
    let names_it =
        |entry: &PodResourceClaim| entry.resource_claim_template_name.as_deref() == Some(template.key().name());
    let pods = snap.list::<Pod>(template.key().namespace()).into_iter();
    pods.filter(|pod| pod.spec.resource_claims.iter().any(names_it)).map(|pod| pod.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(pod) = snap.get::<Pod>(key).filter(|pod| pod.is_active()) else { return };
    let owned: Vec<Claim> = snap.owned_by(pod.uid());

    let mut statuses = Vec::new();
    for (entry, name) in pod.spec.resource_claims.iter().zip(pod.resource_claims()) {
        match (snap.resource_claim(&pod, name), &entry.resource_claim_template_name) {
            (Ok(Some(claim)), _) => reserve(&pod, &claim, plan),
            (Ok(None), _) | (Err(_), None) => (),
            (Err(_), Some(template)) => {
                // The status follows once the claim is in the cache, so nobody reads a name without its claim.
                let is_made = |claim: &&Claim| {
                    claim.namespace() == pod.namespace()
                        && claim.meta().annotation(ENTRY_ANNOTATION) == Some(&entry.name)
                };
                match owned.iter().find(is_made) {
                    Some(claim) => statuses.push(json!({"name": entry.name, "resourceClaimName": claim.name()})),
                    None => create(snap, &pod, &entry.name, template, plan),
                }
            }
        }
    }

    if !statuses.is_empty() {
        let body = json!({"metadata": {"uid": pod.uid()}, "status": {"resourceClaimStatuses": statuses}});
        plan.patch_status(&POD, key, PatchKind::Strategic, body);
    }
}

fn reserve(pod: &ObjectView<Pod>, claim: &Claim, plan: &mut Plan) {
    if pod.is_scheduled() && claim.status.allocation.is_some() && !claim.is_reserved_for(pod.uid()) {
        plan.update_status(claim, |claim| devices::reserve(claim, pod));
    }
}

fn create(snap: &Snapshot, pod: &ObjectView<Pod>, entry: &str, template: &str, plan: &mut Plan) {
    let Some(template) = snap.find::<ResourceClaimTemplate>(pod.namespace(), template) else {
        let message = format!("PodResourceClaim {entry}: resource claim template {template:?} not found");
        return plan.event(pod, EventType::Warning, FAILED, message);
    };
    let failed = Some((FAILED, format!("PodResourceClaim {entry}: create ResourceClaim: {{}}")));
    let events = StepEvents { regarding: reference(pod), done: None, failed };
    plan.create_with_events(&RESOURCE_CLAIM, claim_for(pod, entry, &template.spec.tree()), events);
}

fn claim_for(pod: &ObjectView<Pod>, entry: &str, template: &Tree) -> Tree {
    // A name has at most 63 characters, of which 5 are random. Both parts stay recognizable.
    let entry_part = &entry[..entry.len().min(20)];
    let pod_part = pod.name()[..pod.name().len().min(56 - entry_part.len())].trim_end_matches('.');

    let mut claim = json!({
        "metadata": {
            "generateName": format!("{pod_part}-{entry_part}-"),
            "namespace": pod.namespace(),
            "ownerReferences": [controller_ref(pod)],
        },
        "spec": template["spec"],
    });
    for field in ["metadata.labels", "metadata.annotations"] {
        if let Some(value) = template.at(field) {
            claim.set(field, value.clone());
        }
    }
    claim["metadata"]["annotations"][ENTRY_ANNOTATION] = entry.into();
    claim
}
