//! Volumes that only some nodes can reach or have room for, or that only one pod may use.

use std::collections::{HashMap, HashSet};

use crate::cluster::Cluster;
use crate::framework::{CycleState, Refusal};
use crate::info::{NodeInfo, PodRef};
use crate::prebind::{Assumed, Binding};
use skiff_client::volumes::attachment::AttachableId;
use skiff_client::volumes::matching::{self, is_in_zone, is_reachable};
use skiff_client::volumes::{Claim, Volume, local};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::Key;
use skiff_object::view::{
    CsiDriver, CsiNode, CsiStorageCapacity, Node, PersistentVolume, PersistentVolumeClaim, StorageClass,
};
use skiff_volume_api::backups::HELD;
use skiff_volume_api::handover::{self, Wish};
use skiff_volume_api::replicated::{self, ReplicatedVolume};

const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";

/// The pod's claims.
#[derive(Clone, Default)]
pub struct PodClaims {
    bound: Vec<Volume>,
    /// For each replicated volume, the nodes that the pod may go to. These count instead of the volume's affinity.
    replicated: Vec<Vec<String>>,
    /// Claims that are bound once a node is chosen, the smallest first.
    unbound: Vec<OpenClaim>,
    /// The names of the claims with the access mode `ReadWriteOncePod`.
    exclusive: Vec<String>,
    /// The nodes on which other pods use one of these.
    occupied_on: Vec<String>,
    /// Those that count against the limit of a CSI driver.
    disks: HashSet<AttachableId>,
}

#[derive(Clone)]
struct OpenClaim {
    claim: Claim,
    class: ObjectView<StorageClass>,
    /// What the attempt for another pod, or an earlier one, has decided.
    decided: Option<Assumed>,
    reserved: Option<Volume>,
    /// Those with room for the claim. `None` if its provisioner publishes no capacity.
    capacities: Option<Vec<ObjectView<CsiStorageCapacity>>>,
    /// The data that a local volume is filled from.
    source: Option<local::Source>,
}

impl PodClaims {
    /// Fails with a user-facing message if the claims rule out every node.
    pub fn of(pod: &PodRef, cluster: &Cluster) -> Result<Self, String> {
        let snap = &cluster.snap;
        let mut wanted = Self::default();
        for volume in &pod.pod.spec.volumes {
            let Some(name) = volume.claim_name(pod.pod.name()) else { continue };
            let Some(claim) = snap.find::<PersistentVolumeClaim>(pod.pod.namespace(), &name) else {
                let waiting = "waiting for ephemeral volume controller to create the ";
                let prefix = if volume.ephemeral.is_some() { waiting } else { "" };
                let suffix = if volume.ephemeral.is_some() { "" } else { " not found" };
                return Err(format!("{prefix}persistentvolumeclaim {name:?}{suffix}"));
            };
            if claim.is_deleting() {
                return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
            }
            if volume.ephemeral.is_some() && !claim.meta().is_controlled_by(pod.uid()) {
                let namespace = claim.namespace();
                let pod = pod.pod.name();
                return Err(format!(
                    "PVC {namespace}/{name} was not created for pod {namespace}/{pod} (pod is not owner)"
                ));
            }
            if claim.status.phase == "Lost" {
                let volume = &claim.spec.volume_name;
                return Err(format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
                ));
            }
            if claim.spec.access_modes.iter().any(|mode| mode == "ReadWriteOncePod") {
                wanted.exclusive.push(name);
            }
            wanted.disks.extend(disk_of(snap, &claim));
            wanted.add_claim(pod, claim, cluster)?;
        }
        wanted.unbound.sort_by_key(|open| open.claim.requested_bytes());

        // The cluster, not the snapshot: it has the pods whose binding is still in flight.
        let users = wanted.exclusive.iter().flat_map(|claim| cluster.pods.maybe_using(pod.pod.namespace(), claim));
        let rivals = users.filter(|(other, _)| wanted.conflicts(pod, other));
        wanted.occupied_on = rivals.map(|(_, node)| cluster.at(*node).name.clone()).collect();
        Ok(wanted)
    }

    /// Whether `other` uses a claim that `pod` must have for itself.
    fn conflicts(&self, pod: &PodRef, other: &PodRef) -> bool {
        other.claims.iter().any(|name| self.exclusive.contains(name))
            && other.pod.namespace() == pod.pod.namespace()
            && other.uid() != pod.uid()
    }

    fn add_claim(&mut self, pod: &PodRef, claim: Claim, cluster: &Cluster) -> Result<(), String> {
        let snap = &cluster.snap;
        if claim.is_bound() {
            let volume = snap.find::<PersistentVolume>("", &claim.spec.volume_name);
            let volume = volume.ok_or("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)")?;
            if let Some(holder) = volume.meta().annotation(HELD) {
                return Err(format!("persistentvolumeclaim {:?} is held by {holder}", claim.name()));
            }
            match ReplicatedVolume::of(snap, &volume) {
                Some(replicated) => self.replicated.push(nodes_with_copy(pod, &claim, &replicated, cluster)),
                None => self.bound.push(volume),
            }
            return Ok(());
        }

        let class = claim.class(snap).filter(|class| class.binds_late() && claim.spec.volume_name.is_empty());
        let class = class.ok_or("pod has unbound immediate PersistentVolumeClaims")?;
        // Two volumes of a pod may name the same claim.
        if self.unbound.iter().all(|open| open.claim.key() != claim.key()) {
            self.unbound.push(OpenClaim::new(claim, class, cluster));
        }
        Ok(())
    }

    /// How each unbound claim gets a volume on the node.
    pub(crate) fn bindings(&self, cluster: &Cluster, node: &ObjectView<Node>) -> Result<Vec<Binding>, Refusal> {
        // The leader may find this node unfit for a copy. Another volume that is made here would then strand the pod.
        let awaits_copies = self.unbound.iter().any(OpenClaim::is_replicated);

        let mut bindings = Vec::new();
        for open in &self.unbound {
            let is_taken = |key: &Key| {
                cluster.assumed_volumes.is_taken(key) || bindings.iter().any(|other: &Binding| other.takes(key))
            };
            let binding = open.binding(&cluster.snap, node, &is_taken)?;
            bindings.push(if awaits_copies && !open.is_replicated() {
                Binding::Later(open.claim.clone())
            } else {
                binding
            });
        }
        Ok(bindings)
    }
}

impl OpenClaim {
    fn new(claim: Claim, class: ObjectView<StorageClass>, cluster: &Cluster) -> Self {
        let snap = &cluster.snap;

        // Without a provisioner the annotation means nothing. Older versions have set it nevertheless.
        let selected = claim.selected_node().filter(|_| class.has_provisioner()).map(|node| Assumed::Node(node.into()));
        let decided = cluster.assumed_volumes.of(claim.key()).cloned().or(selected);

        let driver = snap.find::<CsiDriver>("", &class.provisioner).filter(|driver| driver.spec.storage_capacity);
        let capacities = driver.map(|_| {
            let all = snap.capacities_of(class.name()).into_iter();
            all.filter(|capacity| capacity.volume_bytes_max() >= claim.requested_bytes()).collect()
        });

        // The provisioner reports a source that is not there, and asks for another node once it is.
        let source =
            claim.data_source().filter(|_| matches!(&*class.provisioner, local::PROVISIONER | replicated::PROVISIONER));
        let source = source.and_then(|source| local::Source::find(snap, claim.namespace(), source).ok());

        Self { reserved: matching::reserved_volume(snap, &claim), claim, class, decided, capacities, source }
    }

    fn is_replicated(&self) -> bool {
        self.class.provisioner == replicated::PROVISIONER
    }

    fn binding(
        &self,
        snap: &Snapshot,
        node: &ObjectView<Node>,
        is_taken: &dyn Fn(&Key) -> bool,
    ) -> Result<Binding, Refusal> {
        let claim = self.claim.clone();
        let is_settled_here = match (&self.reserved, &self.decided) {
            (Some(volume), _) | (None, Some(Assumed::Volume(volume))) => Some(is_reachable(volume, node)),
            (None, Some(Assumed::Node(selected))) => Some(selected == node.name()),
            (None, None) => None,
        };
        if let Some(is_here) = is_settled_here {
            return if is_here { Ok(Binding::Wait(claim)) } else { Err(Refusal::unresolvable(NO_VOLUME)) };
        }
        if let Some(volume) = matching::free_volume(snap, &claim, Some(node), is_taken) {
            return Ok(Binding::Take(claim, volume));
        }

        let labels = &node.meta().labels;
        let has_source = self.source.as_ref().is_none_or(|source| source.is_on(node));
        if !self.class.has_provisioner() || !self.class.allows(labels) || !has_source {
            return Err(Refusal::unresolvable(NO_VOLUME));
        }
        let serves_node = |capacity: &ObjectView<CsiStorageCapacity>| {
            capacity.node_topology.as_ref().is_some_and(|topology| topology.matches(labels))
        };
        if self.capacities.as_ref().is_some_and(|capacities| !capacities.iter().any(serves_node)) {
            return Err(Refusal::unresolvable("node(s) did not have enough free storage"));
        }
        Ok(Binding::Provision(claim))
    }
}

fn nodes_with_copy(pod: &PodRef, claim: &Claim, volume: &ReplicatedVolume, cluster: &Cluster) -> Vec<String> {
    let is_user = |other: &PodRef| {
        other.uid() != pod.uid()
            && other.pod.namespace() == claim.namespace()
            && other.claims.iter().any(|it| it == claim.name())
    };
    let users =
        cluster.pods.maybe_using(claim.namespace(), claim.name()).into_iter().filter(|(other, _)| is_user(other));
    let occupied = Vec::from_iter(users.map(|(_, node)| cluster.at(*node).name.as_str()));
    let nodes = handover::nodes_for_pod(volume, Wish::of(&cluster.snap, volume).as_ref(), &occupied);
    nodes.into_iter().map(str::to_owned).collect()
}

/// The CSI volume that a claim has or will have.
fn disk_of(snap: &Snapshot, claim: &Claim) -> Option<AttachableId> {
    match snap.find::<PersistentVolume>("", &claim.spec.volume_name) {
        Some(volume) => AttachableId::of(&volume).filter(|id| id.driver().is_some()),
        None => Some(AttachableId::Csi { driver: claim.class(snap)?.provisioner.clone(), handle: claim.uid().into() }),
    }
}

/// Refuses a node on which another pod has one of the pod's iSCSI targets, unless both only read. Refuses all nodes while
/// another pod uses one of the pod's `ReadWriteOncePod` claims.
pub fn is_only_user(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    for lun in &attempt.pod.iscsi {
        let mut others = info.pods.iter().flat_map(|other| &other.iscsi);
        if others.any(|other| other.iqn == lun.iqn && !(other.read_only && lun.read_only)) {
            return Err(Refusal::resolvable("node(s) had no available disk"));
        }
    }

    let claims = &attempt.volumes;
    if claims.exclusive.is_empty() {
        return Ok(());
    }

    // This node's pods are read from `info`, where preemption removes victims and nominated pods are added.
    let is_used_here = info.pods.iter().any(|other| claims.conflicts(attempt.pod, other));
    let is_used_elsewhere = claims.occupied_on.iter().any(|node| *node != info.name);
    if is_used_here || is_used_elsewhere {
        return Err(Refusal::resolvable(
            "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by \
             another pod",
        ));
    }
    Ok(())
}

/// Keeps the volumes of each driver within the number that the node's CSINode allows.
pub fn is_within_limits(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let snap = &attempt.cluster.snap;
    let wanted = &attempt.volumes.disks;
    let Some(node) = (!wanted.is_empty()).then(|| snap.find::<CsiNode>("", &info.name)).flatten() else {
        return Ok(());
    };
    let limits = node.spec.drivers.iter().filter_map(|it| Some((it.name.as_str(), it.allocatable.as_ref()?.count?)));
    let limits: HashMap<&str, i64> = limits.collect();
    if limits.is_empty() {
        return Ok(());
    }

    let mut present = HashSet::new();
    for pod in &info.pods {
        let claims = pod.claims.iter().filter_map(|name| snap.find::<PersistentVolumeClaim>(pod.pod.namespace(), name));
        present.extend(claims.filter_map(|claim| disk_of(snap, &claim)));
    }
    // The volume of a deleted pod takes its place until it is detached.
    for attachment in snap.attachments_on(&info.name) {
        let volume = snap.find::<PersistentVolume>("", &attachment.spec.source.persistent_volume_name);
        present.extend(volume.and_then(|volume| AttachableId::of(&volume)));
    }

    for driver in wanted.difference(&present).filter_map(AttachableId::driver) {
        let count = present.union(wanted).filter(|id| id.driver() == Some(driver)).count();
        if limits.get(driver).is_some_and(|limit| count as i64 > *limit) {
            return Err(Refusal::resolvable("node(s) exceed max volume count"));
        }
    }
    Ok(())
}

pub fn reaches(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let Some(node) = &info.node else { return Ok(()) };
    if !attempt.volumes.bound.iter().all(|volume| is_reachable(volume, node)) {
        return Err(Refusal::unresolvable("node(s) didn't match PersistentVolume's node affinity"));
    }
    if !attempt.volumes.replicated.iter().all(|nodes| nodes.contains(&info.name)) {
        return Err(Refusal::unresolvable("node(s) had no current copy of a replicated volume that is free to move"));
    }
    attempt.volumes.bindings(attempt.cluster, node).map(drop)
}

pub fn is_in_zones(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let Some(node) = &info.node else { return Ok(()) };
    if !attempt.volumes.bound.iter().all(|volume| is_in_zone(volume, node)) {
        return Err(Refusal::unresolvable("node(s) had no available volume zone"));
    }
    Ok(())
}
