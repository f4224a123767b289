//! The scheduler cache: nodes with their bound and assumed pods.
//!
//! It is updated incrementally and never rebuilt. A pod is assumed on its chosen node until the API confirms the
//! binding or the binding fails. Each update returns the events by which it may help waiting pods.

use std::sync::Arc;

use foldhash::HashMap;

use super::devices::assumed::AssumedClaims;
use super::framework::ClusterEvent;
use super::info::{NodeId, NodeInfo, PodInfo, PodRef};
use super::pod_index::PodIndex;
use super::prebind::AssumedVolumes;
use super::selector::{PodSelector, SelectorIndex};
use super::topology::{NodeSet, Pods, Tally, Topology, TopologyCache};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::view::{LabelSelector, Node, NodeImage, Pod, Service};
use skiff_object::{Key, ObjectRef, Timestamp};

pub struct Cluster {
    /// Everything else that plugins look up: claims, volumes, namespaces, owners.
    pub snap: Snapshot,
    nodes: Vec<NodeInfo>,
    free_ids: Vec<NodeId>,
    ids: HashMap<String, NodeId>,
    pub(crate) pods: PodIndex,
    topology: TopologyCache,
    pub(crate) services: SelectorIndex<(Key, PodSelector)>,
    /// Nominated pods, which wait for their victims to terminate, by node.
    nominated: HashMap<String, Vec<PodRef>>,
    /// The node of each nominated pod, by UID.
    nominations: HashMap<String, String>,
    /// The size of each image on the nodes that have it.
    pub images: HashMap<String, HashMap<NodeId, i64>>,
    pub assumed_volumes: AssumedVolumes,
    pub assumed_claims: AssumedClaims,
    live_count: usize,
}

impl Cluster {
    pub fn new(snap: Snapshot) -> Self {
        Self {
            snap,
            nodes: Vec::new(),
            free_ids: Vec::new(),
            ids: HashMap::default(),
            pods: PodIndex::default(),
            topology: TopologyCache::default(),
            services: SelectorIndex::default(),
            nominated: HashMap::default(),
            nominations: HashMap::default(),
            images: HashMap::default(),
            assumed_volumes: AssumedVolumes::default(),
            assumed_claims: AssumedClaims::default(),
            live_count: 0,
        }
    }

    /// Builds the cache from all pods, nodes and Services of a snapshot.
    pub fn of(snap: &Snapshot) -> Self {
        let mut cluster = Self::new(snap.clone());
        for node in snap.list::<Node>("") {
            cluster.update_node(node.name(), Some(node.object()));
        }
        for pod in snap.list::<Pod>("") {
            cluster.update_pod(None, Some(pod.object()));
        }
        for service in snap.list::<Service>("") {
            cluster.update_service(None, Some(service.object()));
        }
        cluster
    }

    pub fn now(&self) -> Timestamp {
        self.snap.now()
    }

    /// How many nodes exist.
    pub fn len(&self) -> usize {
        self.live_count
    }

    pub fn is_empty(&self) -> bool {
        self.live_count == 0
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.nodes.iter().filter(|info| info.node.is_some())
    }

    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.ids.get(name).map(|id| self.at(*id))
    }

    pub fn at(&self, id: NodeId) -> &NodeInfo {
        &self.nodes[id as usize]
    }

    /// The nodes of the set, in the order in which a cycle tries them.
    pub(crate) fn order(&self, set: NodeSet) -> Arc<[NodeId]> {
        self.topology.order(set, &self.nodes)
    }

    pub(crate) fn tally(&self, pods: Pods, topology: Topology) -> Arc<Tally> {
        self.topology.tally((pods, topology), &self.nodes, &self.pods, &self.snap)
    }

    pub(crate) fn has_nominated(&self) -> bool {
        !self.nominated.is_empty()
    }

    pub(crate) fn nominated(&self, node: &str) -> &[PodRef] {
        self.nominated.get(node).map_or(&[], Vec::as_slice)
    }

    /// Returns whether that frees the room on another node.
    pub(crate) fn nominate(&mut self, pod: PodRef, node: &str) -> bool {
        let before = self.denominate(pod.uid());
        self.nominations.insert(pod.uid().into(), node.into());
        self.nominated.entry(node.into()).or_default().push(pod);
        before.is_some_and(|before| before != node)
    }

    /// Returns the node for which the pod was nominated.
    pub(crate) fn denominate(&mut self, uid: &str) -> Option<String> {
        let node = self.nominations.remove(uid)?;
        let pods = self.nominated.get_mut(&node)?;
        pods.retain(|pod| pod.uid() != uid);
        if pods.is_empty() {
            self.nominated.remove(&node);
        }
        Some(node)
    }

    /// A heartbeat only replaces the object.
    pub(crate) fn update_node(&mut self, name: &str, object: Option<&ObjectRef>) -> Vec<ClusterEvent> {
        let id = self.id_of(name);
        let before = self.at(id).node.clone();
        let after = object.and_then(ObjectView::<Node>::new);
        self.update_images(id, images_of(before.as_ref()), images_of(after.as_ref()));

        let events = node_events(before.as_ref(), after.as_ref());
        for event in &events {
            match event {
                ClusterEvent::NodeAllocatable | ClusterEvent::NodeAnnotations => (),
                ClusterEvent::NodeTaints => self.topology.forget_taints(),
                _ => self.topology = TopologyCache::default(),
            }
        }

        self.live_count = self.live_count + usize::from(after.is_some()) - usize::from(before.is_some());
        match after {
            Some(node) => self.nodes[id as usize].set_node(node),
            None => {
                self.nodes[id as usize].node = None;
                self.drop_if_empty(id);
            }
        }
        events
    }

    /// Applies a pod change. A pod counts while it is bound and has not terminated.
    pub(crate) fn update_pod(&mut self, before: Option<&ObjectRef>, after: Option<&ObjectRef>) -> Vec<ClusterEvent> {
        let mut events = Vec::new();
        let after = after.and_then(ObjectView::<Pod>::new);
        let before = before.map(|before| before.meta().uid());
        let replaced = before.filter(|uid| after.as_ref().is_none_or(|pod| pod.uid() != *uid));
        let ended = after.as_ref().filter(|pod| pod.is_terminal()).map(ObjectView::uid);
        for uid in replaced.into_iter().chain(ended) {
            let was_nominated = self.denominate(uid).is_some();
            if self.forget(uid) || was_nominated {
                events.push(ClusterEvent::PodGone);
            }
        }

        let Some(pod) = after.filter(|pod| pod.is_scheduled() && !pod.is_terminal()) else { return events };
        let node = pod.spec.node_name.clone();
        if self.denominate(pod.uid()).is_some_and(|nominated| nominated != node) {
            events.push(ClusterEvent::PodGone);
        }
        let pod = PodInfo::new(pod);
        let Some((old, id)) = self.pods.get(pod.uid()).cloned() else {
            self.assume(pod, &node);
            events.push(ClusterEvent::PodPlaced);
            return events;
        };

        // Somebody else has bound a pod that was assumed.
        let has_moved = self.at(id).name != node;
        let is_relabelled =
            old.pod.meta().labels != pod.pod.meta().labels || old.pod.is_deleting() != pod.pod.is_deleting();
        if has_moved {
            events.extend([ClusterEvent::PodGone, ClusterEvent::PodPlaced]);
        }
        if is_relabelled {
            events.push(ClusterEvent::PodLabels);
        }
        if old.requests.exceeds(&pod.requests) {
            events.push(ClusterEvent::PodShrunk);
        }

        if has_moved || is_relabelled || old.shape != pod.shape {
            self.assume(pod, &node);
        } else if let Some(pod) = self.pods.refresh(&pod) {
            let info = &mut self.nodes[id as usize];
            info.remove(&old);
            info.add(pod);
        }
        events
    }

    pub(crate) fn update_service(
        &mut self,
        before: Option<&ObjectRef>,
        after: Option<&ObjectRef>,
    ) -> Vec<ClusterEvent> {
        let read = |object: Option<&ObjectRef>| {
            let service = ObjectView::<Service>::new(object?)?;
            let labels = service.spec.selector.clone().filter(|labels| !labels.is_empty())?;
            Some((service.key().clone(), PodSelector::within(service.namespace(), Some(LabelSelector::of(labels)))))
        };
        let before = read(before);
        let after = read(after);
        if before == after {
            return Vec::new();
        }
        if let Some(service) = &before {
            self.services.remove(&service.1, service);
        }
        if let Some(service) = &after {
            self.services.insert(&service.1, service.clone());
        }
        vec![ClusterEvent::Services]
    }

    /// Call it after any change of a namespace, once `snap` has it.
    pub(crate) fn update_namespace(&mut self) -> Vec<ClusterEvent> {
        self.topology.forget_namespaces();
        vec![ClusterEvent::Namespaces]
    }

    /// Assumes the pod on the node.
    pub(crate) fn assume(&mut self, pod: PodRef, node: &str) {
        self.forget(pod.uid());
        let id = self.id_of(node);
        let pod = self.pods.insert(&pod, id);
        self.topology.count(&pod, id, 1, &self.snap);
        self.nodes[id as usize].add(pod);
    }

    /// Removes the pod from its node. Returns whether it had one.
    pub fn forget(&mut self, uid: &str) -> bool {
        let Some((pod, id)) = self.pods.remove(uid) else { return false };
        self.topology.count(&pod, id, -1, &self.snap);
        self.nodes[id as usize].remove(&pod);
        self.drop_if_empty(id);
        true
    }

    pub(crate) fn is_placed(&self, uid: &str) -> bool {
        self.pods.get(uid).is_some()
    }

    fn update_images(&mut self, id: NodeId, before: &[NodeImage], after: &[NodeImage]) {
        if before == after {
            return;
        }
        for name in before.iter().flat_map(|image| &image.names) {
            let Some(nodes) = self.images.get_mut(name) else { continue };
            nodes.remove(&id);
            if nodes.is_empty() {
                self.images.remove(name);
            }
        }
        for image in after {
            for name in &image.names {
                self.images.entry(name.clone()).or_default().insert(id, image.size_bytes);
            }
        }
    }

    fn id_of(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.ids.get(name) {
            return *id;
        }
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.nodes.push(NodeInfo::default());
            self.nodes.len() as NodeId - 1
        });
        self.nodes[id as usize] = NodeInfo::new(id, name);
        self.ids.insert(name.into(), id);
        id
    }

    fn drop_if_empty(&mut self, id: NodeId) {
        let info = &mut self.nodes[id as usize];
        if info.node.is_none() && info.pods.is_empty() {
            self.ids.remove(&std::mem::replace(info, NodeInfo::new(id, "")).name);
            self.free_ids.push(id);
        }
    }
}

fn images_of(node: Option<&ObjectView<Node>>) -> &[NodeImage] {
    node.map_or(&[], |node| &node.status.images)
}

fn node_events(before: Option<&ObjectView<Node>>, after: Option<&ObjectView<Node>>) -> Vec<ClusterEvent> {
    let (before, after) = match (before, after) {
        (None, None) => return Vec::new(),
        (None, Some(_)) => return vec![ClusterEvent::NodeAppeared],
        (Some(_), None) => return vec![ClusterEvent::NodeGone],
        (Some(before), Some(after)) => (before, after),
    };
    let has_other_taints =
        before.spec.taints != after.spec.taints || before.spec.unschedulable != after.spec.unschedulable;
    let changes = [
        (before.meta().labels != after.meta().labels, ClusterEvent::NodeLabels),
        (before.meta().annotations != after.meta().annotations, ClusterEvent::NodeAnnotations),
        (has_other_taints, ClusterEvent::NodeTaints),
        (before.status.allocatable != after.status.allocatable, ClusterEvent::NodeAllocatable),
    ];
    changes.into_iter().filter_map(|(has_changed, event)| has_changed.then_some(event)).collect()
}
