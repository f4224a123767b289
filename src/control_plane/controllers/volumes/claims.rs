//! Completes the binding of each claim, or asks for a volume and says why it has none.

use std::time::Duration;

use super::protection::{deleted_claims_of_pod, release_claim};
use super::{BINDER, BINDER_COMPONENT};
use crate::local_path::sources::deleted_source_claims;
use crate::runtime::plan::Step;
use crate::runtime::{Controller, Plan, Wake};
use skiff_client::volumes::local::VOLUME_SNAPSHOT;
use skiff_client::volumes::matching::{self, mismatch};
use skiff_client::volumes::{BIND_COMPLETED, BOUND_BY_CONTROLLER, Claim, Volume};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, STORAGE_CLASS};
use skiff_object::tree::json;
use skiff_object::view::{PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use skiff_object::{Key, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: BINDER,
    component: BINDER_COMPONENT,
    kind: Some(&PERSISTENT_VOLUME_CLAIM),
    woken_by: &[
        Wake::By(&PERSISTENT_VOLUME, claims_of_volume),
        Wake::By(&STORAGE_CLASS, open_claims_of_class),
        Wake::BySpecialPod(deleted_claims_of_pod),
        Wake::BySpecialPod(claims_of_unschedulable_pod),
        Wake::By(&PERSISTENT_VOLUME_CLAIM, deleted_source_claims),
        Wake::By(&VOLUME_SNAPSHOT, deleted_source_claims),
    ],
    reconcile,
};

const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
const PROVISIONER: [&str; 2] =
    ["volume.beta.kubernetes.io/storage-provisioner", "volume.kubernetes.io/storage-provisioner"];
/// The size that a volume's file system still has. A resizer sets it until the node has expanded that too.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
/// When to look again at a claim for which there is a free volume, since the matcher may give that to another.
const MATCH_PAUSE: Duration = Duration::from_secs(2);
/// In an Event.
const POD_NAMES_MAX: usize = 10;

/// The former claim too: it has lost the volume.
fn claims_of_volume(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let mut keys = Vec::new();
    for volume in change.states().filter_map(Volume::new) {
        let named = volume.spec.claim_ref.iter();
        keys.extend(named.map(|claim| PERSISTENT_VOLUME_CLAIM.key(&claim.namespace, &claim.name)));
        keys.extend(snap.claims_naming(volume.name()).iter().map(|claim| claim.key().clone()));
    }
    keys
}

/// Those without a class too, since it may be the default.
fn open_claims_of_class(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let names = change.latest().map(|class| class.key().name()).into_iter().chain([""]);
    names.flat_map(|name| matching::open_claims(snap, name).flatten()).map(|claim| claim.key().clone()).collect()
}

/// Not of every new pod: most are scheduled before anybody could read why their claims wait.
fn claims_of_unschedulable_pod(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let pod = change.after.as_ref().and_then(ObjectView::<Pod>::new);
    let Some(pod) = pod.filter(|pod| !pod.is_scheduled() && pod.condition("PodScheduled").is_some()) else {
        return Vec::new();
    };

    let names = pod.spec.volumes.iter().filter_map(|volume| volume.claim_name(pod.name()));
    let claims = names.filter_map(|name| snap.find::<PersistentVolumeClaim>(pod.namespace(), &name));
    let waits =
        |claim: &Claim| claim.spec.volume_name.is_empty() && claim.class(snap).is_some_and(|it| it.binds_late());
    claims.filter(waits).map(|claim| claim.key().clone()).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(claim) = snap.get(key) else { return };
    let claim: &Claim = &claim;

    if claim.is_deleting() {
        // While it stays, its volume must not become free for others. It takes no new one, which would be reclaimed at once.
        if !release_claim(snap, claim, plan) && claim.is_bound() {
            bind_named(snap, claim, plan);
        }
    } else if !claim.spec.volume_name.is_empty() {
        bind_named(snap, claim, plan);
    } else if claim.meta().annotation(BIND_COMPLETED).is_some() {
        lose(
            claim,
            "ClaimLost",
            "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
            plan,
        );
    } else if let Some(volume) = matching::reserved_volume(snap, claim) {
        bind(claim, &volume, plan);
    } else if matching::needs_no_provisioning(snap, claim) {
        plan.again_after(MATCH_PAUSE);
    } else if let Some(class) = claim.chosen_class().is_none().then(|| default_class(snap)).flatten() {
        plan.update(claim, |object| {
            object.set("spec.storageClassName", class.name());
        });
    } else {
        report_reserved(snap, claim, plan);
        wait(snap, claim, plan);
    }
}

fn bind_named(snap: &Snapshot, claim: &Claim, plan: &mut Plan) {
    let name = &claim.spec.volume_name;
    let was_bound = claim.is_bound() || claim.status.phase == "Bound";

    let Some(volume) = snap.find::<PersistentVolume>("", name) else {
        if was_bound && claim.status.phase != "Lost" {
            // The cache may have the claim before its volume.
            plan.steps.push(Step::EndIfAny(vec![(
                PERSISTENT_VOLUME.clone(),
                PERSISTENT_VOLUME.key("", name),
                "".into(),
            )]));
            lose(claim, "ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!", plan);
        }
        return;
    };

    if volume.spec.claim_ref.is_none() {
        // A claim that was bound takes its volume back as it is: it may have been expanded since.
        let Some(cause) = mismatch(claim, &volume).filter(|_| !claim.is_bound()) else {
            return bind(claim, &volume, plan);
        };
        let message = format!("Cannot bind to requested volume {name:?}: {}", cause.message());
        plan.event(claim, EventType::Warning, "VolumeMismatch", message);
    } else if volume.is_for(claim) {
        bind(claim, &volume, plan);
    } else if was_bound {
        lose(claim, "ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly", plan);
    } else {
        let message = format!("volume {name:?} already bound to a different claim.");
        plan.event(claim, EventType::Warning, "FailedBinding", message);
    }
}

fn lose(claim: &Claim, reason: &str, message: &str, plan: &mut Plan) {
    if claim.status.phase != "Lost" {
        plan.event(claim, EventType::Warning, reason, message);
        plan.update_status(claim, |object| {
            object.set("status.phase", "Lost");
            for of_volume in ["status.accessModes", "status.capacity", "status.currentVolumeAttributesClassName"] {
                object.unset(of_volume);
            }
        });
    }
}

/// The newest of the default classes, as admission chooses it.
fn default_class(snap: &Snapshot) -> Option<ObjectView<StorageClass>> {
    let mut classes = snap.list::<StorageClass>("");
    classes.retain(|class| DEFAULT_CLASS.iter().any(|mark| class.meta().annotation(mark) == Some("true")));
    classes.into_iter().min_by_key(|class| std::cmp::Reverse(class.meta().creation_timestamp))
}

/// Says why the volumes that are reserved for the claim do not satisfy it.
fn report_reserved(snap: &Snapshot, claim: &Claim, plan: &mut Plan) {
    for volume in snap.volumes_naming(claim.namespace(), claim.name()) {
        if let Some(cause) = mismatch(claim, &volume).filter(|_| volume.is_for(claim)) {
            let message = format!("Cannot bind to reserved volume {:?}: {}", volume.name(), cause.message());
            plan.event(claim, EventType::Warning, "VolumeMismatch", message);

            // Its provisioner takes it for bound.
            if !volume.claim_uid().is_empty() {
                let message = format!("Cannot bind to claim {:?}: {}", claim.name(), cause.message());
                plan.event(&volume, EventType::Warning, "VolumeMismatch", message);
            }
        }
    }
}

fn wait(snap: &Snapshot, claim: &Claim, plan: &mut Plan) {
    let class = claim.class(snap);
    let has_provisioner = class.as_ref().is_some_and(|class| class.has_provisioner());
    if let Some(source) = claim.data_source().filter(|_| !has_provisioner) {
        let message = format!("no provisioner can fill a volume for this claim from {} {:?}", source.kind, source.name);
        return plan.event(claim, EventType::Warning, "ProvisioningFailed", message);
    }

    match class {
        None if claim.class_name().is_empty() => {
            let message = "no persistent volumes available for this claim and no storage class is set";
            plan.event(claim, EventType::Normal, "FailedBinding", message);
        }
        None => {
            let message = format!("storageclass.storage.k8s.io {:?} not found", claim.class_name());
            plan.event(claim, EventType::Warning, "ProvisioningFailed", message);
        }
        Some(class) if class.binds_late() && (claim.selected_node().is_none() || !has_provisioner) => {
            wait_for_scheduler(snap, claim, plan);
        }
        Some(_) if !has_provisioner => {
            let message = "no persistent volumes available for this claim, and its storage class has no provisioner";
            plan.event(claim, EventType::Warning, "ProvisioningFailed", message);
        }
        Some(class) => {
            let message = format!(
                "Waiting for a volume to be created either by the external provisioner '{}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered.",
                class.provisioner
            );
            plan.event(claim, EventType::Normal, "ExternalProvisioning", message);
            plan.update(claim, |object| {
                for key in PROVISIONER {
                    object["metadata"]["annotations"][key] = class.provisioner.as_str().into();
                }
            });
        }
    }
}

fn wait_for_scheduler(snap: &Snapshot, claim: &Claim, plan: &mut Plan) {
    let pods = snap.pods_with_claim(claim.namespace(), claim.name());
    let unscheduled = pods.iter().filter(|pod| !pod.is_scheduled() && pod.is_active());
    let names: Vec<&str> = unscheduled.map(|pod| pod.name()).take(POD_NAMES_MAX).collect();

    let (reason, message) = match names.as_slice() {
        [] => ("WaitForFirstConsumer", "waiting for first consumer to be created before binding".to_owned()),
        [name] => ("WaitForPodScheduled", format!("waiting for pod {name} to be scheduled")),
        [..] => ("WaitForPodScheduled", format!("waiting for pods {} to be scheduled", names.join(","))),
    };
    plan.event(claim, EventType::Normal, reason, message);
}

/// Makes the next write of the binding.
fn bind(claim: &Claim, volume: &Volume, plan: &mut Plan) {
    if volume.claim_uid() != claim.uid() {
        return plan.update(volume, |object| *object = volume.given_to(claim));
    }
    if volume.status.phase != "Bound" {
        return super::reclaim::set_phase(volume, "Bound", None, plan);
    }
    if !claim.is_bound() {
        return plan.update(claim, |object| {
            object.set("spec.volumeName", volume.name());
            object["metadata"]["annotations"][BIND_COMPLETED] = "yes".into();
            if claim.spec.volume_name.is_empty() {
                object["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
            }
        });
    }

    if claim.status.phase != "Bound" {
        plan.update_status(claim, |object| {
            object.set("status.phase", "Bound");
            object.set("status.accessModes", json!(volume.spec.access_modes));
            object.set("status.capacity", json!(volume.spec.capacity));
            let unexpanded = volume.meta().annotation(PRE_RESIZE_CAPACITY);
            if let Some(size) = unexpanded.filter(|size| skiff_object::Quantity::parse(size).is_ok()) {
                object.set("status.capacity.storage", size);
            }
            // After binding, the CSI resizer owns this field.
            if let Some(class) = &volume.spec.volume_attributes_class_name
                && claim.status.phase != "Lost"
            {
                object.set("status.currentVolumeAttributesClassName", class.as_str());
            }
        });
    } else if claim.status.access_modes != volume.spec.access_modes {
        // Not the capacity: the claim has that of the file system, which is expanded later.
        plan.update_status(claim, |object| {
            object.set("status.accessModes", json!(volume.spec.access_modes));
        });
    }
}
