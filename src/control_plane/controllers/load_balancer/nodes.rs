//! Node addresses as load balancer addresses, with the labels of k3s's ServiceLB.
//!
//! The service proxy redirects the Service's ports on these addresses, so each port of a node can have one user.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use super::{Config, Pending, family};
use skiff_client::{ObjectView, Snapshot};
use skiff_object::view::{Node, Pod, Service, servicelb};

pub const NO_READY_NODE: &str = "NoReadyNode";
/// If any node has this label, only nodes where it is `true` are used.
const ENABLE_LABEL: &str = "svccontroller.k3s.cattle.io/enablelb";
/// A Service with this label uses only nodes with the same value.
const POOL_LABEL: &str = "svccontroller.k3s.cattle.io/lbpool";
/// Nodes per Service. Every node has a rule for each address and port.
const NODES_MAX: usize = 250;
/// Redirecting these would cut a node off.
const RESERVED_PORTS: [(&str, u16, &str); 6] = [
    ("TCP", 22, "SSH"),
    ("TCP", 10253, "the DNS server"),
    ("UDP", 10253, "the DNS server"),
    ("TCP", 10256, "the service proxy"),
    ("UDP", 8472, "the pod network"),
    ("UDP", 51820, "the pod network"),
];

/// What matters of a node.
#[derive(PartialEq)]
pub struct Candidate {
    name: String,
    is_ready: bool,
    is_excluded: bool,
    is_enabled: Option<bool>,
    pool: Option<String>,
    internal: Vec<IpAddr>,
    external: Vec<IpAddr>,
    kubelet_port: u16,
}

impl Candidate {
    pub fn of(node: &ObjectView<Node>) -> Self {
        let addresses = |kind: &str| {
            let ips =
                node.status.addresses.iter().filter(|it| it.kind == kind).filter_map(|it| it.address.parse().ok());
            ips.filter(|ip: &IpAddr| !ip.is_loopback()).collect()
        };
        Self {
            name: node.name().to_owned(),
            is_ready: node.is_ready(),
            is_excluded: node.meta().label(servicelb::EXCLUDE_LABEL).is_some(),
            is_enabled: node.meta().label(ENABLE_LABEL).map(|value| value == "true"),
            pool: node.meta().label(POOL_LABEL).map(str::to_owned),
            internal: addresses("InternalIP"),
            external: addresses("ExternalIP"),
            // The API does not validate it.
            kubelet_port: node.status.daemon_endpoints.kubelet_endpoint.port.try_into().unwrap_or_default(),
        }
    }
}

/// The user of each protocol and port of a node.
type PortUsers = HashMap<(String, u16), String>;

/// Hands out the ports of nodes in the order of the requests.
pub struct NodeAllocator<'a> {
    snap: &'a Snapshot,
    config: &'a Config,
    /// The ports are read when a Service first needs them.
    nodes: Vec<(Candidate, Option<PortUsers>)>,
}

impl<'a> NodeAllocator<'a> {
    pub fn new(snap: &'a Snapshot, config: &'a Config) -> Self {
        Self { snap, config, nodes: snap.list::<Node>("").iter().map(|node| (Candidate::of(node), None)).collect() }
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.nodes.iter().flat_map(|(node, _)| node.internal.iter().chain(&node.external)).copied()
    }

    /// The external addresses of the nodes that can serve `service`, or their internal ones if none has any.
    pub(super) fn assign(&mut self, service: &ObjectView<Service>) -> Result<Vec<IpAddr>, Pending> {
        let snap = self.snap;
        let mut nodes = self.claim_ports(service)?;
        nodes.retain(|node| node.is_ready);
        let is_local = service.spec.external_traffic_policy == "Local";
        if is_local {
            let slices = snap.slices_of_service(service.namespace(), service.name());
            let serving: BTreeSet<&str> = slices.iter().flat_map(|slice| servicelb::ready_nodes(slice)).collect();
            nodes.retain(|node| serving.contains(node.name.as_str()));
        }
        let mut ips = Vec::new();
        for wanted in &service.spec.ip_families {
            let collect = |of: fn(&Candidate) -> &[IpAddr]| -> BTreeSet<IpAddr> {
                nodes.iter().flat_map(|node| of(node)).copied().filter(|ip| family(*ip) == wanted).collect()
            };
            let external = collect(|node| &node.external);
            ips.extend(if external.is_empty() { collect(|node| &node.internal) } else { external });
        }
        if ips.is_empty() {
            let needs = if is_local { "a ready endpoint (externalTrafficPolicy is Local) and " } else { "" };
            let message = format!("No ready node has {needs}an address of the Service's IP family");
            return Err(Pending { reason: NO_READY_NODE, message });
        }
        Ok(ips)
    }

    /// Takes the Service's ports on the selected nodes on which all of them are free.
    fn claim_ports(&mut self, service: &ObjectView<Service>) -> Result<Vec<&Candidate>, Pending> {
        let is_opt_in = self.nodes.iter().any(|(node, _)| node.is_enabled.is_some());
        let pool = service.meta().label(POOL_LABEL);
        let is_selected = |node: &Candidate| {
            !node.is_excluded
                && node.is_enabled.unwrap_or(!is_opt_in)
                && (pool.is_none() || node.pool.as_deref() == pool)
        };
        let ports: Vec<_> = service.spec.ports.iter().map(|port| (port.protocol.clone(), port.port)).collect();
        let user = format!("Service {}/{}", service.namespace(), service.name());
        let message =
            format!("No node matches the labels {ENABLE_LABEL}, {POOL_LABEL} and {}", servicelb::EXCLUDE_LABEL);
        let (mut claimed, mut pending) = (Vec::new(), Pending { reason: "NoNodeSelected", message });
        for (node, users) in self.nodes.iter_mut().filter(|(node, _)| is_selected(node)).take(NODES_MAX) {
            let users = users.get_or_insert_with(|| used_ports(self.snap, node, self.config));
            if let Some(((protocol, port), other)) = ports.iter().find_map(|port| users.get_key_value(port)) {
                let message = format!(
                    "Port {port}/{protocol} of node {} is used by {other}. Choose another port, or give Services \
                     addresses of their own with --servicelb-pool",
                    node.name
                );
                pending = Pending { reason: "PortInUse", message };
                continue;
            }
            users.extend(ports.iter().map(|port| (port.clone(), user.clone())));
            claimed.push(&*node);
        }
        if claimed.is_empty() { Err(pending) } else { Ok(claimed) }
    }
}

/// Protocols and numbers of a pod's host ports.
pub fn host_ports(pod: &Pod) -> impl Iterator<Item = (String, u16)> {
    let ports = pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|container| &container.ports);
    ports.filter(|port| port.host_port != 0).map(|port| (port.protocol.clone(), port.host_port))
}

fn used_ports(snap: &Snapshot, node: &Candidate, config: &Config) -> PortUsers {
    let configured = [("TCP", config.api_port, "the API server"), ("TCP", node.kubelet_port, "the kubelet")];
    let datastore = config.datastore_ports.iter().map(|port| ("TCP", *port, "the datastore"));
    let reserved = RESERVED_PORTS.into_iter().chain(configured).chain(datastore);
    let mut users: PortUsers = reserved.map(|(protocol, port, user)| ((protocol.into(), port), user.into())).collect();
    for pod in snap.pods_on_node(&node.name).iter().filter(|pod| !pod.is_terminal()) {
        users.extend(host_ports(pod).map(|port| (port, format!("pod {}/{}", pod.namespace(), pod.name()))));
    }
    users
}
