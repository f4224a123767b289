//! Keeps ExternalNames and `auth-url` from the pods that NetworkPolicies close to the namespace of the Ingress.
//!
//! The packet filter cannot do that: it sees the node as the sender, which may always reach its own pods.
//!
//! Agents do not know the pods of other nodes, so policies are compared with the selector of a Service. Where that does
//! not decide, the pods count as closed.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::kind::NAMESPACE;
use skiff_object::view::ingress::TRAEFIK_LABELS;
use skiff_object::view::{
    IntOrPercent, LabelSelector, NetworkPolicy, Pod, PolicyPeer, PolicyPort, PolicyRule, Service, ServicePort,
    servicelb,
};
use skiff_object::{Key, ObjectRef, StringMap};

use super::{Problem, Translator};
use crate::closed::{ClosedAddresses, Restriction};
use crate::rule::{Source, Upstream};
use crate::settings::contains;
use crate::traefik::CHART_NAMESPACE;

/// The pod network, as one node or the controller knows it.
#[derive(Clone, Copy)]
pub struct Network<'a> {
    /// Has NetworkPolicies and Namespaces. Until they have been read, all pods count as closed.
    pub policies: Option<&'a Snapshot>,
    pub pod_networks: &'a [IpNet],
    /// `None` in the controller.
    pub node: Option<&'a str>,
}

/// What one translation has found out so far.
#[derive(Default)]
pub struct Isolation {
    /// The policies for incoming traffic, by namespace.
    policies: Option<BTreeMap<String, Vec<ObjectView<NetworkPolicy>>>>,
    /// Whether a namespace may reach a port of a Service.
    verdicts: HashMap<(String, Key, u16), bool>,
    closed: Option<Arc<ClosedAddresses>>,
}

/// A port of some pods.
struct Target<'a> {
    namespace: &'a str,
    /// The pods have at least these.
    labels: &'a StringMap,
    number: Option<u16>,
    name: &'a str,
}

/// The pods that connect, by their labels.
#[derive(Clone, Copy)]
struct Client<'a> {
    namespace: &'a StringMap,
    /// `None` stands for all pods of the namespace.
    pod: Option<&'a StringMap>,
}

impl Translator<'_> {
    /// Fails unless all pods of the namespace of `source` may connect to the pods behind a port of a Service.
    pub(super) fn check_policies(
        &mut self,
        source: &Source,
        service: &Key,
        port: u16,
        upstream: &Upstream,
    ) -> Result<(), Problem> {
        let (namespace, name) = (service.namespace(), service.name());
        if namespace == source.namespace() {
            return Ok(());
        }
        self.read_policies();

        let id = (source.namespace().to_owned(), service.clone(), port);
        let known = self.isolation.verdicts.get(&id).copied();
        let is_open = known.unwrap_or_else(|| self.may_reach(source, service, port, upstream));
        self.isolation.verdicts.insert(id, is_open);
        if is_open {
            return Ok(());
        }
        let from = source.namespace();
        let message = format!("NetworkPolicies may close the pods of Service {namespace}/{name} to namespace {from}");
        Err(Problem("BackendNotPermitted", message))
    }

    /// The addresses that a name outside the cluster must not lead to. `None` if no other namespace has a policy.
    pub(super) fn restriction(&mut self, source: &Source) -> Option<Restriction> {
        self.read_policies();
        let namespaces = self.isolation.policies.as_ref().map(BTreeMap::keys);
        if namespaces.is_some_and(|mut all| all.all(|namespace| namespace == source.namespace())) {
            return None;
        }

        self.out.references.has_closed_addresses = true;
        let addresses = self.isolation.closed.clone().unwrap_or_else(|| Arc::new(self.closed_addresses()));
        self.isolation.closed = Some(addresses.clone());
        Some(Restriction { addresses, namespace: source.namespace().to_owned() })
    }

    fn read_policies(&mut self) {
        self.out.references.has_policies = true;
        self.out.references.has_namespaces = true;
        let Some(snap) = self.inputs.network.policies.filter(|_| self.isolation.policies.is_none()) else { return };

        let by_namespace = self.isolation.policies.insert(BTreeMap::new());
        for policy in snap.list::<NetworkPolicy>("") {
            let types = &policy.spec.policy_types;
            if types.is_empty() || types.iter().any(|kind| kind == "Ingress") {
                by_namespace.entry(policy.namespace().to_owned()).or_default().push(policy);
            }
        }
    }

    fn may_reach(&self, source: &Source, key: &Key, port: u16, upstream: &Upstream) -> bool {
        let Network { policies, pod_networks, .. } = self.inputs.network;
        let Some(service) = self.inputs.services.get::<Service>(key) else { return false };
        let Some(port) = service.spec.ports.iter().find(|it| it.port == port && it.protocol == "TCP") else {
            return false;
        };

        // A Service without a selector usually stands for a host outside the cluster.
        let selector = service.spec.selector.clone().unwrap_or_default();
        if selector.is_empty() && !upstream.endpoints.iter().any(|it| contains(pod_networks, it.ip())) {
            return true;
        }

        // A named port can have another number in each pod.
        let first = upstream.endpoints.first().map(SocketAddr::port);
        let number = first.filter(|first| upstream.endpoints.iter().all(|it| it.port() == *first));
        let mut target = Target::of_service(key.namespace(), &selector, port);
        target.number = number.or(target.number.filter(|_| first.is_none()));

        let namespace = policies.and_then(|snap| snap.object(&NAMESPACE.key("", source.namespace())));
        // What an administrator writes in Traefik's own namespace has the rights of Traefik's pod.
        let pod = (source.namespace() == CHART_NAMESPACE).then(|| StringMap::from(TRAEFIK_LABELS));
        self.is_open(&target, namespace.map(|it| Client { namespace: &it.meta().labels, pod: pod.as_ref() }))
    }

    /// Everything that the node's own rules translate to pods which are not open to all.
    fn closed_addresses(&self) -> ClosedAddresses {
        let mut closed = ClosedAddresses::new(self.inputs.network.pod_networks);
        let Some(node) = self.inputs.network.node else { return closed };

        for service in self.inputs.services.list::<Service>("").iter().filter(|service| !service.is_external_name()) {
            let namespace = service.namespace();
            let selector = service.spec.selector.clone().unwrap_or_default();
            let mut ports = Vec::new();
            for port in service.spec.ports.iter().filter(|port| port.protocol == "TCP") {
                if !self.is_open(&Target::of_service(namespace, &selector, port), None) {
                    ports.push(port.port);
                    if port.node_port != 0 {
                        closed.add_node_port(namespace, port.node_port);
                    }
                }
            }

            if !ports.is_empty() {
                let listed = service.spec.cluster_ips.iter().chain(&service.spec.external_ips);
                let ips = listed.filter_map(|ip| ip.parse().ok()).chain(servicelb::addresses(service));
                closed.add_service(namespace, ips, ports);
            }
        }

        for pod in self.inputs.services.pods_on_node(node).iter().filter(|pod| !pod.spec.host_network) {
            let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
            for port in containers.flat_map(|container| &container.ports).filter(|port| port.host_port != 0) {
                let (namespace, labels) = (pod.namespace(), &pod.meta().labels);
                if !self
                    .is_open(&Target { namespace, labels, number: Some(port.container_port), name: &port.name }, None)
                {
                    closed.add_node_port(namespace, port.host_port);
                }
            }
        }
        closed
    }

    /// Whether `client` may connect, or without it, the pods of all namespaces.
    fn is_open(&self, target: &Target<'_>, client: Option<Client<'_>>) -> bool {
        let Some(by_namespace) = &self.isolation.policies else { return false };
        let policies = || by_namespace.get(target.namespace).into_iter().flatten();

        let admits = |rule: &PolicyRule| {
            (rule.ports.is_empty() || rule.ports.iter().any(|port| target.is_in(port)))
                && (rule.peers.is_empty() || rule.peers.iter().any(|peer| includes(peer, client)))
        };
        let may_be_isolated = policies().any(|policy| may_select(&policy.spec.pod_selector, target.labels));
        !may_be_isolated
            || policies()
                .any(|it| must_select(&it.spec.pod_selector, target.labels) && it.spec.ingress.iter().any(admits))
    }
}

impl<'a> Target<'a> {
    fn of_service(namespace: &'a str, labels: &'a StringMap, port: &'a ServicePort) -> Self {
        let (number, name) = match &port.target_port {
            Some(IntOrPercent::Text(name)) => (None, name.as_str()),
            Some(IntOrPercent::Int(number)) => (u16::try_from(*number).ok(), ""),
            None => (Some(port.port), ""),
        };
        Self { namespace, labels, number, name }
    }

    fn is_in(&self, port: &PolicyPort) -> bool {
        let is_in_range =
            |first: u16| self.number.is_some_and(|it| (first..=port.end_port.unwrap_or(first)).contains(&it));
        matches!(port.protocol.as_str(), "" | "TCP")
            && match &port.port {
                None => true,
                Some(IntOrPercent::Int(first)) => u16::try_from(*first).is_ok_and(is_in_range),
                Some(IntOrPercent::Text(name)) => name == self.name,
            }
    }
}

pub fn has_host_port(pod: &ObjectRef) -> bool {
    let spec = &pod.view::<Pod>().spec;
    let mut ports = spec.containers.iter().chain(&spec.init_containers).flat_map(|container| &container.ports);
    !spec.host_network && ports.any(|port| port.host_port != 0)
}

/// Whether a peer stands for `client`, or without it, for all pods.
fn includes(peer: &PolicyPeer, client: Option<Client<'_>>) -> bool {
    if let Some(block) = &peer.ip_block {
        return block.cidr.ends_with("/0") && block.except.is_empty();
    }
    let selects = |selector: &LabelSelector, labels: Option<&StringMap>| {
        labels.map_or(selector.is_empty(), |labels| selector.matches(labels))
    };
    peer.pod_selector.as_ref().is_none_or(|selector| selects(selector, client.and_then(|it| it.pod)))
        && peer.namespace_selector.as_ref().is_some_and(|selector| selects(selector, client.map(|it| it.namespace)))
}

/// Whether some pod with these labels, and any others, matches.
fn may_select(selector: &LabelSelector, labels: &StringMap) -> bool {
    selector.match_labels.iter().all(|(key, wanted)| labels.get(key).is_none_or(|value| value == wanted))
        && selector.match_expressions.iter().all(|it| !labels.contains_key(&it.key) || it.matches(labels))
}

/// Whether every pod with these labels, and any others, matches.
fn must_select(selector: &LabelSelector, labels: &StringMap) -> bool {
    selector.matches(labels) && selector.match_expressions.iter().all(|it| labels.contains_key(&it.key))
}
