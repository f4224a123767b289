//! Which pods of a node NetworkPolicies isolate, and what they still allow.
//!
//! The model contains only policies that select a pod of the node. A pod is isolated only in the directions of the
//! policies that select it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::blocks;
use super::ingress::{IngressPeer, SourceNat};
use skiff_client::{ObjectView, Snapshot, quarantine};
use skiff_object::StringMap;
use skiff_object::kind::NETWORK_POLICY;
use skiff_object::view::{
    IntOrPercent, LabelSelector, Namespace, NetworkPolicy, Pod, PolicyPeer, PolicyPort, PolicyRule,
};

pub use crate::proxy::model::Protocol;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Direction {
    Ingress,
    Egress,
}

/// What one node has to enforce.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Model {
    pub pods: Vec<IsolatedPod>,
    /// What policies allow, by direction and `namespace/name`.
    pub policies: BTreeMap<(Direction, String), Vec<Allowed>>,
    /// For the policies of all nodes, so also where no pod is isolated.
    pub source_nats: Vec<SourceNat>,
}

/// A pod of this node that is isolated in one direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsolatedPod {
    /// `namespace/name`, or the ID of its sandbox
    pub pod: String,
    pub ips: Vec<IpAddr>,
    pub direction: Direction,
    /// `namespace/name` of each
    pub policies: Vec<String>,
}

/// A sandbox that is isolated in one direction, although no policy of the API selects a running pod for it.
pub(super) struct Held {
    pub sandbox: String,
    pub ips: Vec<IpAddr>,
    pub direction: Direction,
    /// Each with a name that no policy of the API has.
    pub policies: Vec<(String, ObjectView<NetworkPolicy>)>,
}

/// The traffic that one rule allows: both peers and ports must match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowed {
    /// All if unset.
    pub peers: Option<Peers>,
    /// All if unset.
    pub ports: Option<Ports>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    pub pods: BTreeSet<IpAddr>,
    /// They do not overlap.
    pub blocks: Vec<IpNet>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// First and last port of each range.
    pub numbers: BTreeMap<Protocol, Vec<(u16, u16)>>,
    /// Named ports, resolved for each destination pod.
    pub named: BTreeSet<(IpAddr, Protocol, u16)>,
}

/// Addresses of pods by UID, which count instead of those in their status.
pub type Starting = BTreeMap<String, Vec<IpAddr>>;

/// The namespaces whose pods the model of a node reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerNamespaces {
    All,
    Only(BTreeSet<String>),
}

/// Snapshots with the pods of one namespace each, or under the empty name with those of all.
pub type PeerPods = BTreeMap<String, Snapshot>;

impl Direction {
    pub(super) const BOTH: [Self; 2] = [Self::Ingress, Self::Egress];
}

impl PeerNamespaces {
    /// Adds those that the policy names.
    pub(super) fn include(&mut self, cluster: &Snapshot, policy: &ObjectView<NetworkPolicy>, direction: Direction) {
        for rule in rules(policy, direction) {
            // Any pod of the cluster may have a port of that name.
            if direction == Direction::Egress && rule.peers.is_empty() && has_named_port(rule) {
                *self = Self::All;
            }
            let Self::Only(names) = self else { return };
            names.extend(rule.peers.iter().flat_map(|peer| namespaces_of(cluster, policy.namespace(), peer)));
        }
    }

    pub fn contains(&self, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(namespace),
        }
    }
}

/// The namespaces that the policies of the pods of `node` name as peers.
pub(crate) fn peer_namespaces(own: &Snapshot, cluster: &Snapshot, node: &str) -> PeerNamespaces {
    let mut needed = PeerNamespaces::Only(BTreeSet::new());
    let mut seen = BTreeSet::new();
    for pod in local_pods(own, cluster, node) {
        for direction in Direction::BOTH {
            for policy in selecting(cluster, pod.namespace(), &pod.meta().labels, direction) {
                if seen.insert((direction, policy.key().clone())) {
                    needed.include(cluster, &policy, direction);
                }
            }
        }
    }
    needed
}

/// Builds the model of `node`. `own` contains its pods; `cluster` contains policies and namespaces. Pods that `peers`
/// lacks are not allowed.
pub fn model(
    own: &Snapshot,
    cluster: &Snapshot,
    peers: &PeerPods,
    ingress: Option<&IngressPeer>,
    node: &str,
    starting: &Starting,
) -> Model {
    let source_nats = ingress.map(|ingress| ingress.source_nats.clone()).unwrap_or_default();
    let mut model = Model { source_nats, ..Model::default() };
    let pods = Pods { cluster, peers, ingress, starting };
    let local = local_pods(own, cluster, node);
    for direction in Direction::BOTH {
        for pod in &local {
            let selecting = selecting(cluster, pod.namespace(), &pod.meta().labels, direction);
            if selecting.is_empty() {
                continue;
            }
            for policy in &selecting {
                let key = (direction, full_name(policy.namespace(), policy.name()));
                model.policies.entry(key).or_insert_with(|| pods.allowed(policy, direction, &local));
            }
            model.pods.push(IsolatedPod {
                pod: full_name(pod.namespace(), pod.name()),
                ips: ips(pod, starting),
                direction,
                policies: selecting.iter().map(|policy| full_name(policy.namespace(), policy.name())).collect(),
            });
        }
    }
    model
}

fn full_name(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// The pods of `node` that a policy may select.
fn local_pods(own: &Snapshot, cluster: &Snapshot, node: &str) -> Vec<ObjectView<Pod>> {
    let policies = NETWORK_POLICY.resource();
    let has_policies = |namespace: &str| cluster.range(&policies.namespace_prefix(namespace)).next().is_some();
    own.pods_on_node(node).into_iter().filter(|pod| has_policies(pod.namespace()) && has_own_network(pod)).collect()
}

/// The policies that isolate a pod with these labels in this direction.
pub(super) fn selecting(
    cluster: &Snapshot,
    namespace: &str,
    labels: &StringMap,
    direction: Direction,
) -> Vec<ObjectView<NetworkPolicy>> {
    let mut policies = cluster.list::<NetworkPolicy>(namespace);
    policies.retain(|policy| has_direction(policy, direction) && policy.spec.pod_selector.matches(labels));
    policies
}

fn rules(policy: &NetworkPolicy, direction: Direction) -> &[PolicyRule] {
    match direction {
        Direction::Ingress => &policy.spec.ingress,
        Direction::Egress => &policy.spec.egress,
    }
}

fn has_named_port(rule: &PolicyRule) -> bool {
    rule.ports.iter().any(|port| matches!(port.port, Some(IntOrPercent::Text(_))))
}

/// The namespaces in which a peer of a policy in `namespace` selects pods.
fn namespaces_of(cluster: &Snapshot, namespace: &str, peer: &PolicyPeer) -> Vec<String> {
    match &peer.namespace_selector {
        _ if peer.ip_block.is_some() => Vec::new(),
        None => vec![namespace.to_owned()],
        Some(selector) => cluster.select::<Namespace>("", selector).iter().map(|it| it.name().to_owned()).collect(),
    }
}

/// The address of a finished pod may be another pod's by now.
pub(super) fn has_own_network(pod: &ObjectView<Pod>) -> bool {
    !pod.spec.host_network && !pod.is_terminal()
}

fn ips(pod: &ObjectView<Pod>, starting: &Starting) -> Vec<IpAddr> {
    starting.get(pod.uid()).cloned().unwrap_or_else(|| reported_ips(pod))
}

pub(super) fn reported_ips(pod: &Pod) -> Vec<IpAddr> {
    let all = pod.status.pod_ips.iter().map(|known| &known.ip).chain([&pod.status.pod_ip]);
    let mut ips: Vec<IpAddr> = all.filter_map(|ip| ip.parse().ok()).collect();
    ips.sort_unstable();
    ips.dedup();
    ips
}

pub(super) fn has_direction(policy: &NetworkPolicy, direction: Direction) -> bool {
    let spec = &policy.spec;
    let has = |kind: &str| spec.policy_types.iter().any(|given| given == kind);
    match direction {
        Direction::Ingress => spec.policy_types.is_empty() || has("Ingress"),
        Direction::Egress => has("Egress") || (spec.policy_types.is_empty() && !spec.egress.is_empty()),
    }
}

/// The pods of the cluster, for evaluating selectors.
pub(super) struct Pods<'a> {
    pub cluster: &'a Snapshot,
    pub peers: &'a PeerPods,
    pub ingress: Option<&'a IngressPeer>,
    pub starting: &'a Starting,
}

impl Pods<'_> {
    /// Adds sandboxes to the model. `local` are the pods of the node.
    pub fn hold(&self, model: &mut Model, held: Vec<Held>, local: &[ObjectView<Pod>]) {
        for Held { sandbox, ips, direction, policies } in held {
            for (name, policy) in &policies {
                model
                    .policies
                    .entry((direction, name.clone()))
                    .or_insert_with(|| self.allowed(policy, direction, local));
            }
            // Not under the name of its pod, which a successor may have.
            let policies = policies.into_iter().map(|(name, _)| name).collect();
            model.pods.push(IsolatedPod { pod: sandbox, ips, direction, policies });
        }
    }

    fn allowed(
        &self,
        policy: &ObjectView<NetworkPolicy>,
        direction: Direction,
        local: &[ObjectView<Pod>],
    ) -> Vec<Allowed> {
        // A policy that has to be skipped still isolates its pods, and allows nothing.
        let Some(_working) = quarantine::enter("network policies", policy.object()) else { return Vec::new() };

        let namespace = policy.namespace();
        let allowed = |rule: &PolicyRule| {
            let selected = self.peers(namespace, &rule.peers);
            let ports = (!rule.ports.is_empty()).then(|| {
                let servers = match direction {
                    _ if !has_named_port(rule) => Vec::new(),
                    Direction::Ingress => {
                        let is_selected = |pod: &&ObjectView<Pod>| {
                            pod.namespace() == namespace && policy.spec.pod_selector.matches(&pod.meta().labels)
                        };
                        local.iter().filter(is_selected).cloned().collect()
                    }
                    Direction::Egress if rule.peers.is_empty() => {
                        self.peers.values().flat_map(|snap| snap.list::<Pod>("")).collect()
                    }
                    Direction::Egress => selected.clone(),
                };
                self.ports(&rule.ports, &servers)
            });
            let peers = (!rule.peers.is_empty()).then(|| {
                let blocks = blocks::union(rule.peers.iter().filter_map(|peer| peer.ip_block.as_ref()));
                let mut pods: BTreeSet<IpAddr> = selected.iter().flat_map(|pod| ips(pod, self.starting)).collect();
                if let Some(ingress) = self.ingress.filter(|_| direction == Direction::Ingress) {
                    pods.extend(ingress.admitted(namespace, &rule.peers, &blocks));
                }
                Peers { pods, blocks }
            });
            Allowed { peers, ports }
        };
        rules(policy, direction).iter().map(allowed).collect()
    }

    /// The pods that any of `peers` selects.
    fn peers(&self, namespace: &str, peers: &[PolicyPeer]) -> Vec<ObjectView<Pod>> {
        let mut found: BTreeMap<String, ObjectView<Pod>> = BTreeMap::new();
        let everybody = LabelSelector::default();
        for peer in peers {
            let selector = peer.pod_selector.as_ref().unwrap_or(&everybody);
            let namespaces = namespaces_of(self.cluster, namespace, peer);
            for pod in namespaces.iter().flat_map(|namespace| self.select(namespace, selector)).filter(has_own_network)
            {
                found.insert(full_name(pod.namespace(), pod.name()), pod);
            }
        }
        found.into_values().collect()
    }

    fn select(&self, namespace: &str, selector: &LabelSelector) -> Vec<ObjectView<Pod>> {
        // While one watch replaces another there are two, and the new one may not have listed yet.
        let sources = ["", namespace].into_iter().filter_map(|name| self.peers.get(name));
        sources.max_by_key(|snap| snap.is_synced()).map(|snap| snap.select(namespace, selector)).unwrap_or_default()
    }

    fn ports(&self, ports: &[PolicyPort], servers: &[ObjectView<Pod>]) -> Ports {
        let mut all = Ports::default();
        for port in ports {
            let Some(protocol) = Protocol::parse(&port.protocol) else { continue };
            let range = match &port.port {
                None => (0, u16::MAX),
                Some(IntOrPercent::Int(first)) => {
                    let Ok(first) = u16::try_from(*first) else { continue };
                    (first, port.end_port.unwrap_or(first))
                }
                Some(IntOrPercent::Text(name)) => {
                    all.named.extend(servers.iter().flat_map(|pod| self.named(pod, name, protocol)));
                    continue;
                }
            };
            all.numbers.entry(protocol).or_default().push(range);
        }
        all.numbers.values_mut().for_each(merge);
        all
    }

    fn named(&self, pod: &ObjectView<Pod>, name: &str, protocol: Protocol) -> Vec<(IpAddr, Protocol, u16)> {
        let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
        let is_meant = |port: &&skiff_object::view::ContainerPort| {
            port.name == name && Protocol::parse(&port.protocol) == Some(protocol)
        };
        let numbers: Vec<u16> = containers
            .flat_map(|container| &container.ports)
            .filter(is_meant)
            .map(|port| port.container_port)
            .collect();
        let ips = ips(pod, self.starting);
        ips.iter().flat_map(|ip| numbers.iter().map(|number| (*ip, protocol, *number))).collect()
    }
}

/// Merges overlapping and adjacent ranges, which nftables rejects in one set.
fn merge(ranges: &mut Vec<(u16, u16)>) {
    ranges.sort_unstable();
    ranges.dedup_by(|next, before| {
        let touches = next.0 <= before.1.saturating_add(1);
        if touches {
            before.1 = before.1.max(next.1);
        }
        touches
    });
}

#[cfg(test)]
#[path = "model_tests.rs"]
mod tests;
