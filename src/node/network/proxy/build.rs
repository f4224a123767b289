//! Builds the Service model from a snapshot, selecting the endpoints for each kind of traffic.
//!
//! After the first time, only the Services that changed are read again.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::model::{
    Endpoint, Endpoints, Health, HostPort, LoadBalancer, Model, Node, NodePortAddress, Protocol, ServicePort,
};
use crate::nft::Family;
use skiff_client::quarantine;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::Key;
use skiff_object::kind::{ENDPOINT_SLICE, SERVICE};
use skiff_object::view::{self, EndpointHints, EndpointSlice, Named, Pod, Service, ingress, servicelb};

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// Services and slices with this label belong to another proxy.
const OTHER_PROXY_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// Endpoints of a headless service, which only DNS needs. The label's value does not matter.
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The older form of `loadBalancerSourceRanges`, which is up to each load balancer.
const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const AFFINITY_SECS_DEFAULT: u32 = 10_800;

/// What the Node object says about this node.
#[derive(Default, PartialEq)]
struct Location {
    zone: String,
    ips: Vec<IpAddr>,
}

/// The model of one node and IP family, without the Service that the node's own DNS server handles.
#[derive(Default)]
pub struct Builder {
    pub model: Model,
    /// A port of this node that replaces the endpoints of the Service `kubernetes`.
    pub api_relay: Option<u16>,
    /// `None` before the first update.
    location: Option<Location>,
    /// The Service whose ports have each slice's endpoints.
    service_of_slice: HashMap<Key, Key>,
}

impl Builder {
    /// The addresses in the Node's status.
    pub(crate) fn node_ips(&self) -> &[IpAddr] {
        self.location.as_ref().map_or(&[], |location| &location.ips)
    }

    /// Brings the model up to date. `changed` has the Services and slices that changed since the last call. Returns the
    /// Services that were read again, as `namespace/name`.
    pub fn update(&mut self, snap: &Snapshot, node: &Node, changed: &[Key]) -> Vec<String> {
        let family = node.family();
        // An external CNI plugin implements host ports itself.
        let pods = node.bridge.as_ref().map(|_| snap.pods_on_node(&node.name)).unwrap_or_default();
        self.model.host_ports = pods.iter().flat_map(|pod| pod_host_ports(pod, family)).collect();
        self.model.host_ports.sort_by(|a, b| (&a.pod, a.port).cmp(&(&b.pod, b.port)));
        if !node.proxies_services {
            return Vec::new();
        }

        let location = snap.find::<view::Node>("", &node.name).map_or_else(Location::default, |own| Location {
            zone: own.meta().label(ZONE_LABEL).unwrap_or_default().to_owned(),
            ips: addresses(own.status.addresses.iter().map(|it| &it.address), family),
        });
        self.model.node_port_networks = node_port_networks(node, &location);

        let mut services = BTreeSet::new();
        if self.location.as_ref() != Some(&location) {
            services.extend(snap.range(&SERVICE.resource().prefix()).map(|service| service.key().clone()));
        }
        for key in changed {
            if SERVICE.is(key.resource()) {
                services.insert(key.clone());
            } else if ENDPOINT_SLICE.is(key.resource()) {
                let current = snap.object(key).and_then(|slice| slice.meta().label(SERVICE_NAME_LABEL));
                services.extend(current.map(|name| SERVICE.key(key.namespace(), name)));
                services.extend(self.service_of_slice.remove(key));
            }
        }

        let names = services.iter().map(|key| self.update_service(snap, node, &location, key)).collect();
        self.location = Some(location);
        names
    }

    fn update_service(&mut self, snap: &Snapshot, node: &Node, location: &Location, key: &Key) -> String {
        let name = format!("{}/{}", key.namespace(), key.name());
        self.model.health.retain(|_, health| health.service != name);
        let service = snap.get::<Service>(key);
        match service.as_ref().filter(|service| servicelb::state(service) == Some(servicelb::ADDRESS_POOL)) {
            Some(service) => {
                let ips = addresses(service.status.load_balancer.ingress.iter().map(|it| &it.ip), node.family());
                self.model.pool_addresses.insert(name.clone(), ips)
            }
            None => self.model.pool_addresses.remove(&name),
        };

        let mut ports = service.map(|service| self.add_service(snap, node, location, &service)).unwrap_or_default();
        if let ("default/kubernetes", Some(port), [https]) = (name.as_str(), self.api_relay, &mut ports[..]) {
            https.endpoints.cluster = vec![Endpoint { ip: *location.ips.first().unwrap_or(&node.ip), port }];
        }
        self.model.services.splice(self.model.ports_of(&name), ports);
        name
    }

    /// Adds the health check of a Service and returns its ports.
    fn add_service(
        &mut self,
        snap: &Snapshot,
        node: &Node,
        location: &Location,
        service: &ObjectView<Service>,
    ) -> Vec<ServicePort> {
        let family = node.family();
        let skipped =
            service.is_headless() || service.is_external_name() || service.meta().label(OTHER_PROXY_LABEL).is_some();
        // A Service of the other family has no claim to this family's node ports and external addresses.
        let ips = cluster_ips(service, family);
        if skipped || ips.is_empty() || node.cluster_dns.is_some_and(|dns| ips.contains(&dns)) {
            return Vec::new();
        }
        let Some(_working) = quarantine::enter("proxy", service.object()) else { return Vec::new() };

        let address_type = if family == Family::V4 { "IPv4" } else { "IPv6" };
        let mut slices = snap.slices_of_service(service.namespace(), service.name());
        slices.retain(|slice| {
            [OTHER_PROXY_LABEL, HEADLESS_LABEL].iter().all(|label| slice.meta().label(label).is_none())
                && slice.address_type == address_type
        });
        self.service_of_slice.extend(slices.iter().map(|slice| (slice.key().clone(), service.key().clone())));

        if service.spec.health_check_node_port != 0 && service.spec.external_traffic_policy == "Local" {
            self.model.health.insert(service.spec.health_check_node_port, health_of(service, &slices, &node.name));
        }
        (0..service.spec.ports.len()).filter_map(|port| service_port(service, port, &slices, node, location)).collect()
    }
}

fn node_port_networks(node: &Node, location: &Location) -> Vec<IpNet> {
    let networks = node.node_port_addresses.iter().map(|address| match address {
        NodePortAddress::Primary => IpNet::from(*location.ips.first().unwrap_or(&node.ip)),
        NodePortAddress::Within(network) => *network,
    });
    IpNet::aggregate(&networks.filter(|network| Family::of_network(network) == node.family()).collect())
}

/// Counts each endpoint address once, across all ports.
fn health_of(service: &ObjectView<Service>, slices: &[ObjectView<EndpointSlice>], node: &str) -> Health {
    let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
    let ready_here = endpoints
        .filter(|endpoint| endpoint.node_name.as_deref() == Some(node) && endpoint.conditions.ready.unwrap_or(true));
    let addresses: BTreeSet<&String> = ready_here.filter_map(|endpoint| endpoint.addresses.first()).collect();
    Health { service: format!("{}/{}", service.namespace(), service.name()), local_endpoints: addresses.len() }
}

fn service_port(
    service: &ObjectView<Service>,
    index: usize,
    slices: &[ObjectView<EndpointSlice>],
    node: &Node,
    location: &Location,
) -> Option<ServicePort> {
    let (spec, family) = (&service.spec, node.family());
    let port = &spec.ports[index];
    let affinity = || spec.session_affinity_config.as_ref()?.client_ip.as_ref()?.timeout_seconds?.try_into().ok();
    let protocol = Protocol::parse(&port.protocol)?;
    let candidates = candidates(slices, &port.name, protocol);

    let local = choose(candidates.iter().filter(|candidate| candidate.node == node.name));
    // The ingress of another node would see this node in place of the pod, and its guards would take it for the LAN.
    let cluster = match ingress::is_front_service(service.object()) {
        true => local.clone(),
        false => nearest(&candidates, &node.name, &location.zone).unwrap_or_else(|| choose(candidates.iter())),
    };
    // A pod of an unreachable autonomous node is serving for good, also if the node is dead.
    let keeps_flows = |it: &&Candidate| {
        let is_chosen = || cluster.contains(&it.endpoint) || local.contains(&it.endpoint);
        protocol == Protocol::Udp && it.serving && (it.ready || it.terminating || is_chosen())
    };
    let mut serving: Vec<Endpoint> = candidates.iter().filter(keeps_flows).map(|it| it.endpoint).collect();
    if serving.is_empty() && protocol == Protocol::Udp {
        // A flow has nowhere else to go, and a pod that is still listed may become ready again.
        serving.extend(candidates.iter().map(|candidate| candidate.endpoint));
    }

    Some(ServicePort {
        service: format!("{}/{}", service.namespace(), service.name()),
        protocol,
        port: port.port,
        cluster_ips: cluster_ips(service, family),
        external_ips: addresses(&spec.external_ips, family),
        load_balancer: load_balancer(service, node.ip, &location.ips),
        node_port: (port.node_port != 0).then_some(port.node_port),
        endpoints: Endpoints { cluster, local, serving },
        internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
        external_local: spec.external_traffic_policy == "Local",
        affinity_secs: (spec.session_affinity == "ClientIP").then(|| affinity().unwrap_or(AFFINITY_SECS_DEFAULT)),
    })
}

/// Load balancers in `Proxy` mode send to node ports, so their IPs need no rules. Invalid source ranges are ignored, as
/// in kube-proxy, and a range that covers all addresses lifts the restriction.
fn load_balancer(service: &ObjectView<Service>, node_ip: IpAddr, own_ips: &[IpAddr]) -> LoadBalancer {
    let family = Family::of(node_ip);
    let ingress = service.status.load_balancer.ingress.iter();
    let direct = ingress.filter(|ingress| ingress.ip_mode.as_deref().is_none_or(|mode| mode == "VIP"));
    let mut ips = addresses(direct.map(|ingress| &ingress.ip), family);
    let state = servicelb::state(service);
    let is_on_node = state == Some(servicelb::NODE_ADDRESSES) && own_ips.iter().any(|ip| ips.contains(ip));
    if is_on_node {
        // Behind NAT, packets for the node's external address arrive at its internal one.
        ips.retain(|ip| !own_ips.contains(ip));
        ips.extend(own_ips);
    }

    let listed = &service.spec.load_balancer_source_ranges;
    let is_built_in = matches!(state, Some(servicelb::NODE_ADDRESSES | servicelb::ADDRESS_POOL));
    let annotated = service.meta().annotation(SOURCE_RANGES_ANNOTATION).filter(|_| is_built_in && listed.is_empty());
    let ranges = listed.iter().map(String::as_str).chain(annotated.into_iter().flat_map(|all| all.split(',')));
    let ranges: Vec<IpNet> = ranges.filter_map(|range| range.trim().parse().ok()).collect();
    let mut sources: Vec<IpNet> = ranges.iter().copied().filter(|range| Family::of_network(range) == family).collect();

    // kube-proxy leaves a family without ranges open, but a cloud's load balancer stands in front of it.
    let is_restricted = !ranges.is_empty() && ranges.iter().all(|range| range.prefix_len() > 0);
    if is_built_in && is_restricted && sources.is_empty() {
        let nobody = if node_ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
        sources.push(nobody.into());
    }
    if sources.iter().any(|range| range.prefix_len() == 0) {
        sources.clear();
    }
    if sources.iter().any(|range| range.contains(&node_ip)) {
        // If the load balancer's IP is assigned to the node, the node's own requests have it as their source.
        sources.extend(ips.iter().map(|ip| IpNet::from(*ip)));
    }
    LoadBalancer { ips, sources: IpNet::aggregate(&sources), is_on_node }
}

/// A candidate endpoint.
struct Candidate<'a> {
    endpoint: Endpoint,
    node: &'a str,
    hints: Option<&'a EndpointHints>,
    ready: bool,
    /// Used as a fallback if none is ready.
    serving: bool,
    terminating: bool,
}

fn candidates<'a>(slices: &'a [ObjectView<EndpointSlice>], port_name: &str, protocol: Protocol) -> Vec<Candidate<'a>> {
    let mut all = Vec::new();
    for slice in slices {
        let named = slice.ports.iter().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        // After a Service's port has changed its protocol, the slices have the old one for a while.
        let named =
            named.filter(|port| Protocol::parse(port.protocol.as_deref().unwrap_or_default()) == Some(protocol));
        let Some(port) = named.and_then(|port| port.port).filter(|port| *port != 0) else { continue };
        for endpoint in &slice.endpoints {
            let Some(ip) = endpoint.addresses.first().and_then(|ip| ip.parse().ok()) else { continue };
            let conditions = &endpoint.conditions;
            let ready = conditions.ready.unwrap_or(true);
            let terminating = conditions.terminating == Some(true);
            all.push(Candidate {
                endpoint: Endpoint { ip, port },
                node: endpoint.node_name.as_deref().unwrap_or_default(),
                hints: endpoint.hints.as_ref(),
                ready,
                serving: conditions.serving.unwrap_or(ready || terminating),
                terminating,
            });
        }
    }
    // A new pod can have the address of one that is still listed as terminating, and an endpoint that moves is in two
    // slices for a moment. The first of each address stays.
    all.sort_by_key(|candidate| (candidate.endpoint, candidate.terminating, !candidate.ready));
    all.dedup_by_key(|candidate| candidate.endpoint);
    all
}

/// The ready endpoints that are hinted for this node, or else for its zone (`trafficDistribution`). A kind of hint
/// counts only if all ready endpoints have it.
fn nearest(candidates: &[Candidate], node: &str, zone: &str) -> Option<Vec<Endpoint>> {
    let hinted = |here: &str, of: fn(&EndpointHints) -> &[Named]| {
        let mut near = Vec::new();
        for candidate in candidates.iter().filter(|candidate| candidate.ready) {
            let places = candidate.hints.map(of).filter(|places| !places.is_empty())?;
            near.extend(places.iter().any(|place| place.name == here).then_some(candidate.endpoint));
        }
        (!near.is_empty()).then_some(near)
    };
    hinted(node, |hints| &hints.for_nodes).or_else(|| hinted(zone, |hints| &hints.for_zones))
}

/// The ready endpoints, or the serving ones if none are ready.
fn choose<'a>(candidates: impl Iterator<Item = &'a Candidate<'a>> + Clone) -> Vec<Endpoint> {
    let ready: Vec<Endpoint> = candidates.clone().filter(|one| one.ready).map(|one| one.endpoint).collect();
    if ready.is_empty() { candidates.filter(|one| one.serving).map(|one| one.endpoint).collect() } else { ready }
}

fn cluster_ips(service: &ObjectView<Service>, family: Family) -> Vec<IpAddr> {
    crate::dns::zone::cluster_ips(service).filter(|ip| Family::of(*ip) == family).collect()
}

/// The valid addresses of the family.
fn addresses<'a>(texts: impl IntoIterator<Item = &'a String>, family: Family) -> Vec<IpAddr> {
    let ips = texts.into_iter().filter_map(|ip| ip.parse().ok());
    ips.filter(|ip| Family::of(*ip) == family).collect()
}

fn pod_host_ports(pod: &ObjectView<Pod>, family: Family) -> Vec<HostPort> {
    let all = pod.status.pod_ips.iter().map(|known| &known.ip).chain([&pod.status.pod_ip]);
    let Some(ip) = addresses(all, family).first().copied() else { return Vec::new() };
    if pod.spec.host_network || pod.is_terminal() {
        return Vec::new();
    }
    let ports = pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|container| &container.ports);
    let mapped = ports.filter(|port| port.host_port != 0).filter_map(|port| {
        let host_ip = port.host_ip.parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
        if host_ip.is_some_and(|ip| Family::of(ip) != family) {
            return None;
        }
        Some(HostPort {
            pod: format!("{}/{}", pod.namespace(), pod.name()),
            host_ip,
            protocol: Protocol::parse(&port.protocol)?,
            port: port.host_port,
            to: Endpoint { ip, port: port.container_port },
        })
    });
    mapped.collect()
}

#[cfg(test)]
#[path = "build_tests.rs"]
mod tests;
