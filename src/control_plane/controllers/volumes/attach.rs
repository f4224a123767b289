//! Attaches volumes to the nodes of their pods, and detaches them once they are unmounted.
//!
//! The Node object keeps this controller and the kubelet in step. The kubelet mounts only after it has seen a volume in
//! both `volumesInUse` and `volumesAttached`. This controller takes it out of `volumesAttached` only in a version of the
//! node in which it is not in use, and detaches it after that.
//!
//! Its key is the disk, so that no two reconciles can give an exclusive one to two nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::runtime::{Controller, Plan, Wake};
use skiff_client::volumes::attachment::AttachableId;
use skiff_client::volumes::{Claim, Volume};
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{CSI_DRIVER, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, VOLUME_ATTACHMENT};
use skiff_object::tree::json;
use skiff_object::view::{CsiDriver, Node, PersistentVolume, PersistentVolumeClaim, Pod, VolumeAttachment};
use skiff_object::{Key, Revision, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "attachdetach-controller",
    component: "attachdetach-controller",
    kind: None,
    woken_by: &[
        Wake::BySpecialPod(disks_of_pod),
        Wake::By(&PERSISTENT_VOLUME_CLAIM, disk_of_claim),
        Wake::By(&PERSISTENT_VOLUME, disk_of_volume),
        Wake::By(&VOLUME_ATTACHMENT, disk_of_attachment),
        Wake::By(&NODE, disks_of_node),
        Wake::By(&CSI_DRIVER, disks_of_driver),
    ],
    reconcile,
};

/// How long a node that is not ready, or gone, may take to unmount a volume that no pod of it needs.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(6 * 60);

/// What there is of a disk on one node.
#[derive(Default)]
struct OnNode {
    pods: Vec<(ObjectView<Pod>, Volume)>,
    attachment: Option<ObjectView<VolumeAttachment>>,
    /// In the node's `volumesAttached`.
    is_listed: bool,
}

pub(super) fn key_of(id: &AttachableId) -> Key {
    Key::of("attachable-volumes", "", &id.to_string())
}

fn disk_named(snap: &Snapshot, volume: &str) -> Option<Key> {
    AttachableId::of(&*snap.find::<PersistentVolume>("", volume)?).as_ref().map(key_of)
}

fn disks_of_pod(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let mut keys = Vec::new();
    for pod in change.states().filter_map(ObjectView::<Pod>::new).filter(|pod| pod.is_scheduled()) {
        let names = pod.spec.volumes.iter().filter_map(|volume| volume.claim_name(pod.name()));
        let claims = names.filter_map(|name| snap.find::<PersistentVolumeClaim>(pod.namespace(), &name));
        keys.extend(claims.filter_map(|claim| disk_named(snap, &claim.spec.volume_name)));
    }
    keys
}

fn disk_of_claim(snap: &Snapshot, change: &Change) -> Vec<Key> {
    change.states().filter_map(Claim::new).filter_map(|claim| disk_named(snap, &claim.spec.volume_name)).collect()
}

fn disk_of_volume(_: &Snapshot, change: &Change) -> Vec<Key> {
    let ids = change.states().filter_map(Volume::new).filter_map(|volume| AttachableId::of(&volume));
    ids.map(|id| key_of(&id)).collect()
}

fn disk_of_attachment(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let attachment = change.latest().and_then(ObjectView::<VolumeAttachment>::new);
    attachment.and_then(|it| disk_named(snap, &it.spec.source.persistent_volume_name)).into_iter().collect()
}

fn disks_of_node(_: &Snapshot, change: &Change) -> Vec<Key> {
    let mut keys = Vec::new();
    for node in change.states().filter_map(ObjectView::<Node>::new) {
        let names = node.status.volumes_attached.iter().map(|volume| &volume.name).chain(&node.status.volumes_in_use);
        keys.extend(names.filter_map(|name| AttachableId::parse(name)).map(|id| key_of(&id)));
    }
    keys
}

fn disks_of_driver(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let driver = change.latest().map(|driver| driver.key().name());
    let ids = snap.list::<PersistentVolume>("").into_iter().filter_map(|volume| AttachableId::of(&volume));
    ids.filter(|id| id.driver() == driver).map(|id| key_of(&id)).collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(id) = AttachableId::parse(key.name()) else { return };
    let nodes = survey(snap, &id);

    let mut holder = nodes.iter().find(|(_, on)| on.is_held()).map(|(node, _)| node.as_str());
    for (node, on) in &nodes {
        let Some((_, volume)) = on.pods.first() else {
            detach(snap, &id, node, on, plan);
            continue;
        };
        plan.attempts.forget(node);

        match holder.filter(|_| !on.is_held() && !is_shareable(volume)) {
            Some(holder) => report_conflict(&nodes[holder], on, plan),
            None => {
                attach(snap, &id, node, on, plan);
                holder.get_or_insert(node);
            }
        }
    }
}

impl OnNode {
    fn is_held(&self) -> bool {
        self.is_listed || self.attachment.is_some()
    }
}

/// The nodes that need the disk or have it.
fn survey(snap: &Snapshot, id: &AttachableId) -> BTreeMap<String, OnNode> {
    let driver = id.driver().and_then(|name| snap.find::<CsiDriver>("", name));
    let is_required = driver.is_none_or(|driver| driver.spec.attach_required != Some(false));
    let mut nodes: BTreeMap<String, OnNode> = BTreeMap::new();

    let volumes = id.volumes(snap);
    if volumes.is_empty() {
        // The volume was deleted by force. Only their names tell which attachments are the disk's.
        for attachment in snap.list::<VolumeAttachment>("") {
            if id.attachment_name(&attachment.spec.node_name).is_some_and(|name| name == attachment.name()) {
                nodes.entry(attachment.spec.node_name.clone()).or_default();
            }
        }
    }
    for volume in volumes {
        let claims = snap.claims_naming(volume.name()).into_iter();
        let claims = claims.filter(|claim| is_required && claim.uid() == volume.claim_uid());
        for pod in claims.flat_map(|claim| users_of(snap, &claim)) {
            nodes.entry(pod.spec.node_name.clone()).or_default().pods.push((pod, volume.clone()));
        }
        for attachment in snap.attachments_of(volume.name()) {
            nodes.entry(attachment.spec.node_name.clone()).or_default();
        }
    }
    for node in id.nodes(snap) {
        nodes.entry(node.name().to_owned()).or_default().is_listed = true;
    }

    // Attachments with other names belong to whoever made them.
    for (node, on) in &mut nodes {
        on.attachment = id.attachment_name(node).and_then(|name| snap.find("", &name));
    }
    nodes
}

/// The pods that need the claim's volume on their nodes.
fn users_of(snap: &Snapshot, claim: &Claim) -> Vec<ObjectView<Pod>> {
    // The name of an ephemeral volume's claim may happen to be that of somebody else's.
    let may_use = |pod: &ObjectView<Pod>| {
        let mut named = pod.spec.volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref());
        claim.meta().is_controlled_by(pod.uid()) || named.any(|named| named.claim_name == claim.name())
    };

    // A deleted pod counts even if its status shows no running container. A node that is cut off knows nothing of the
    // deletion, keeps the volume mounted, and goes on starting containers.
    let mut pods = snap.pods_with_claim(claim.namespace(), claim.name());
    pods.retain(|pod| pod.is_scheduled() && !pod.is_terminal() && may_use(pod));
    pods
}

fn is_shareable(volume: &Volume) -> bool {
    volume.spec.access_modes.iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
}

fn attach(snap: &Snapshot, id: &AttachableId, node: &str, on: &OnNode, plan: &mut Plan) {
    let (Some(node), Some((_, volume))) = (snap.find::<Node>("", node), on.pods.first()) else { return };

    let is_attached = match (&on.attachment, id.attachment_name(node.name())) {
        (Some(attachment), _) => attachment.status.attached && !attachment.is_deleting(),
        (None, Some(name)) => {
            let source = json!({"persistentVolumeName": volume.name()});
            let spec = json!({"attacher": id.driver(), "nodeName": node.name(), "source": source});
            plan.create(&VOLUME_ATTACHMENT, json!({"metadata": {"name": name}, "spec": spec}));
            false
        }
        (None, None) => true,
    };
    if is_attached != on.is_listed {
        list(&node, id, is_attached, plan);
    }

    let error = on.attachment.as_ref().and_then(|attachment| attachment.status.attach_error.as_ref());
    for (pod, volume) in &on.pods {
        if is_attached && !on.is_listed {
            let message = format!("AttachVolume.Attach succeeded for volume {:?} ", volume.name());
            plan.event(pod, EventType::Normal, "SuccessfulAttachVolume", message);
        } else if let Some(error) = error.filter(|_| !is_attached) {
            let message = format!("AttachVolume.Attach failed for volume {:?} : {}", volume.name(), error.message);
            plan.event(pod, EventType::Warning, "FailedAttachVolume", message);
        }
    }
}

fn report_conflict(holder: &OnNode, waiting: &OnNode, plan: &mut Plan) {
    for (pod, volume) in &waiting.pods {
        // The names of pods in other namespaces are not for this one to know.
        let others = holder.pods.iter().filter(|(other, _)| other.namespace() == pod.namespace());
        let cause = match others.map(|(other, _)| other.name()).collect::<Vec<_>>().join(", ") {
            names if names.is_empty() && !holder.pods.is_empty() => {
                format!("Volume is already used by {} pod(s) in different namespaces", holder.pods.len())
            }
            names if names.is_empty() => {
                "Volume is already exclusively attached to one node and can't be attached to another".to_owned()
            }
            names => format!("Volume is already used by pod(s) {names}"),
        };
        let message = format!("Multi-Attach error for volume {:?} {cause}", volume.name());
        plan.event(pod, EventType::Warning, "FailedAttachVolume", message);
    }
}

fn detach(snap: &Snapshot, id: &AttachableId, name: &str, on: &OnNode, plan: &mut Plan) {
    let node = snap.find::<Node>("", name);
    if !on.is_held() || !may_detach(snap, id, name, node.as_deref(), plan) {
        return;
    }

    match (node.filter(|_| on.is_listed), &on.attachment) {
        (Some(node), _) => list(&node, id, false, plan),
        (None, Some(attachment)) if !attachment.is_deleting() => plan.delete(attachment, None),
        (None, _) => (),
    }
}

fn may_detach(snap: &Snapshot, id: &AttachableId, name: &str, node: Option<&Node>, plan: &mut Plan) -> bool {
    // The kubelet reports a volume as in use until it has unmounted it. Detaching earlier loses unwritten data.
    // A machine whose Node was deleted may still be running.
    let may_be_mounted = node.is_none_or(|node| node.status.volumes_in_use.contains(&id.to_string()));
    let is_fenced = node.is_some_and(Node::is_out_of_service);
    if !may_be_mounted || is_fenced {
        return true;
    }
    if node.is_some_and(Node::is_ready) {
        plan.attempts.forget(name);
        return false;
    }

    let waited = plan.attempts.age(name, snap.now()).unwrap_or_else(|| {
        plan.attempts.record(name, Revision::ZERO, snap.now());
        Duration::ZERO
    });
    if waited < UNMOUNT_TIMEOUT {
        plan.again_after(UNMOUNT_TIMEOUT - waited);
    }
    waited >= UNMOUNT_TIMEOUT
}

/// Adds the disk to the node's `volumesAttached`, or removes it.
fn list(node: &ObjectView<Node>, id: &AttachableId, is_attached: bool, plan: &mut Plan) {
    let name = id.to_string();
    plan.update_status(node, |object| {
        let mut attached = object.items("status.volumesAttached").to_vec();
        attached.retain(|volume| volume.text("name") != name);
        attached.extend(is_attached.then(|| json!({"name": name, "devicePath": ""})));

        object.unset("status.volumesAttached");
        if !attached.is_empty() {
            object.set("status.volumesAttached", attached);
        }
    });
}
