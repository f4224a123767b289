//! Pods and nodes with precomputed scheduling data.

use std::ops::Deref;
use std::sync::Arc;

use super::amounts::{Amounts, Requests};
use super::selector::{Role, Term};
use skiff_client::ObjectView;
use skiff_object::quantity::Quantity;
use skiff_object::view::{Node, Pod, PodAffinity};

pub type PodRef = Arc<PodInfo>;
/// A node's position in the cluster. It is reused after the node and its pods are gone.
pub type NodeId = u32;

/// One exists for every bound pod, so it keeps only the data that later cycles need.
pub struct PodInfo {
    /// Reading `spec` or `status` pins the parsed view. Do that only for the pod that is being scheduled.
    pub pod: ObjectView<Pod>,
    pub shape: Arc<Shape>,
    /// The names of its PersistentVolumeClaims.
    pub claims: Box<[String]>,
}

/// What the pods of one workload have in common.
#[derive(PartialEq, Eq, Hash)]
pub struct Shape {
    pub priority: i32,
    pub requests: Amounts,
    /// With defaults for containers without requests.
    pub assumed: Amounts,
    pub ports: Vec<HostPort>,
    /// Those that the pod names itself, not through a claim.
    pub iscsi: Vec<IscsiTarget>,
    pub terms: Vec<Arc<Term>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HostPort {
    ip: String,
    protocol: String,
    port: u16,
}

#[derive(PartialEq, Eq, Hash)]
pub struct IscsiTarget {
    pub iqn: String,
    pub read_only: bool,
}

impl PodInfo {
    pub fn new(pod: ObjectView<Pod>) -> PodRef {
        let claims = pod.spec.volumes.iter().filter_map(|volume| volume.claim_name(pod.name())).collect();
        Arc::new(Self { shape: Arc::new(Shape::of(&pod)), claims, pod: pod.unread() })
    }

    /// A copy that shares an equal shape, and does not pin the view.
    pub(crate) fn with_shape(&self, shape: Arc<Shape>) -> PodRef {
        Arc::new(Self { pod: self.pod.unread(), shape, claims: self.claims.clone() })
    }

    pub fn uid(&self) -> &str {
        self.pod.uid()
    }
}

impl Deref for PodInfo {
    type Target = Shape;

    fn deref(&self) -> &Shape {
        &self.shape
    }
}

impl Shape {
    fn of(pod: &ObjectView<Pod>) -> Self {
        let Requests { stated, assumed } = Requests::of(pod);

        let sidecars = pod.spec.init_containers.iter().filter(|container| container.is_sidecar());
        let ports = pod.spec.containers.iter().chain(sidecars).flat_map(|container| &container.ports);
        let ports = ports.filter(|port| port.host_port != 0).map(|port| HostPort {
            ip: if port.host_ip.is_empty() { "0.0.0.0".into() } else { port.host_ip.clone() },
            protocol: if port.protocol.is_empty() { "TCP".into() } else { port.protocol.clone() },
            port: port.host_port,
        });

        let luns = pod.spec.volumes.iter().filter_map(|volume| volume.iscsi.as_deref());
        let iscsi = luns.map(|lun| IscsiTarget { iqn: lun.iqn.clone(), read_only: lun.read_only }).collect();

        let mut terms = Vec::new();
        let mut add_terms = |pods: &Option<PodAffinity>, required: Role, sign: i64| {
            let Some(pods) = pods else { return };
            let preferred = pods.preferred.iter().map(|it| (Role::Preferred(sign * it.weight), &it.pod_affinity_term));
            let all = pods.required.iter().map(|term| (required, term)).chain(preferred);
            terms.extend(all.map(|(role, term)| Arc::new(Term::new(role, term, pod.namespace()))));
        };
        if let Some(affinity) = &pod.spec.affinity {
            add_terms(&affinity.pod_affinity, Role::RequiredAffinity, 1);
            add_terms(&affinity.pod_anti_affinity, Role::RequiredAntiAffinity, -1);
        }

        Self { priority: pod.priority(), requests: stated, assumed, ports: ports.collect(), iscsi, terms }
    }

    pub(crate) fn terms_of(&self, role: Role) -> impl Iterator<Item = &Arc<Term>> {
        self.terms.iter().filter(move |term| term.role == role)
    }
}

impl HostPort {
    pub(crate) fn clashes(&self, other: &Self) -> bool {
        let any = |ip: &str| ip == "0.0.0.0" || ip == "::";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || any(&self.ip) || any(&other.ip))
    }
}

/// A node and the pods on it. `node` is none while pods are known but their node is not.
#[derive(Clone, Default)]
pub struct NodeInfo {
    pub id: NodeId,
    pub name: String,
    pub node: Option<ObjectView<Node>>,
    /// Copied from the node, so that most filters need not read it.
    pub is_cordoned: bool,
    pub has_taints: bool,
    pub allocatable: Amounts,
    pub pods_max: usize,
    pub requested: Amounts,
    pub assumed: Amounts,
    pub pods: Vec<PodRef>,
    /// In a copy for preemption or for nominated pods: the pods that were added (1) or removed (-1).
    pub imagined: Vec<(PodRef, i64)>,
    /// How many of its pods have host ports; most nodes have none to compare.
    port_users: usize,
}

impl NodeInfo {
    pub fn new(id: NodeId, name: &str) -> Self {
        Self { id, name: name.into(), ..Self::default() }
    }

    pub(crate) fn set_node(&mut self, node: ObjectView<Node>) {
        if self.node.as_ref().is_none_or(|old| old.status.allocatable != node.status.allocatable) {
            self.allocatable = Amounts::of(&node.status.allocatable);
            let pods_max = node.status.allocatable.get("pods").and_then(|text| Quantity::parse(text).ok());
            self.pods_max = pods_max.map_or(0, |quantity| usize::try_from(quantity.value()).unwrap_or(0));
        }
        self.is_cordoned = node.spec.unschedulable;
        self.has_taints = !node.spec.taints.is_empty();
        self.node = Some(node);
    }

    pub fn label(&self, key: &str) -> Option<&str> {
        self.node.as_ref().and_then(|node| node.meta().label(key))
    }

    pub fn add(&mut self, pod: PodRef) {
        self.requested.add(&pod.requests);
        self.assumed.add(&pod.assumed);
        self.port_users += usize::from(!pod.ports.is_empty());
        self.pods.push(pod);
    }

    /// `pod` must be the node's own copy.
    pub fn remove(&mut self, pod: &PodRef) {
        let Some(at) = self.pods.iter().rposition(|other| Arc::ptr_eq(other, pod)) else { return };
        self.pods.swap_remove(at);
        self.requested.subtract(&pod.requests);
        self.assumed.subtract(&pod.assumed);
        self.port_users -= usize::from(!pod.ports.is_empty());
    }

    /// Adds a pod to a copy of a node, so that spreading and affinity count it too.
    pub(crate) fn imagine_with(&mut self, pod: &PodRef) {
        self.add(pod.clone());
        self.imagine(pod, 1);
    }

    pub(crate) fn imagine_without(&mut self, pod: &PodRef) {
        self.remove(pod);
        self.imagine(pod, -1);
    }

    fn imagine(&mut self, pod: &PodRef, sign: i64) {
        match self.imagined.iter().position(|(other, opposite)| Arc::ptr_eq(other, pod) && *opposite == -sign) {
            Some(at) => drop(self.imagined.swap_remove(at)),
            None => self.imagined.push((pod.clone(), sign)),
        }
    }

    pub(crate) fn has_port_clash(&self, ports: &[HostPort]) -> bool {
        self.port_users > 0
            && self.pods.iter().flat_map(|pod| &pod.ports).any(|used| ports.iter().any(|port| port.clashes(used)))
    }
}
