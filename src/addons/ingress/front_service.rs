//! The Service in front of the packaged class, which does the two jobs of k3s's Service `traefik`. Pure.
//!
//! Pods such as tunnels connect to it, and another load balancer, such as MetalLB, gives it an address. Its endpoints are
//! the nodes, and each node hands a connection to its own ingress. The ingress then sees the node's address in place of
//! the Service's, which is why a private class cannot get its address in this way.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::translate::addresses::{DIGEST_ANNOTATION, owner_reference, tcp_ports};
use super::trust::fingerprint;
use super::{COMPONENT, Source};
use skiff_base::hex::hex;
use skiff_client::Snapshot;
use skiff_object::kind::{ENDPOINT_SLICE, SERVICE};
use skiff_object::tree::json;
use skiff_object::view::ingress::{ADDRESS_LABEL, NODE_HEALTH, OPTIONAL, SERVICE_NAME, SERVICE_NAMESPACE};
use skiff_object::view::servicelb::{self, SERVICE_LABEL};
use skiff_object::view::{Node, Service, ServiceCidr};
use skiff_object::{Key, ObjectRef, StringMap, Tree, TreePath};

pub const NAME_IS_TAKEN: &str = "the ingress needs the name of Service kube-system/skiff-ingress: rename that Service";
const MANAGER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
/// The limit of an EndpointSlice. Further nodes do not serve the Service.
const ENDPOINTS_MAX: usize = 1000;
/// MetalLB has renamed its annotations in 0.14.9.
const METALLB_PREFIXES: [&str; 2] = ["metallb.io", "metallb.universe.tf"];

pub struct Wanted {
    pub class: Source,
    pub ports: BTreeSet<u16>,
    /// Routes use these of the ports. Another program may have the others.
    pub open_ports: BTreeSet<u16>,
    pub address: Address,
}

/// What the Service asks of a load balancer.
#[derive(Debug, PartialEq)]
pub enum Address {
    None,
    /// The cluster may have no load balancer at all, and the user has not asked for an address.
    Optional,
    Requested(AddressRequest),
    /// A typing mistake must not cost the address that the Service has.
    Unreadable,
}

/// At least one of the two is given.
#[derive(Clone, Debug, PartialEq)]
pub struct AddressRequest {
    pub pool: Option<String>,
    pub ips: Vec<IpAddr>,
}

/// This is all of a node that the endpoints depend on.
#[derive(PartialEq)]
pub struct NodeState {
    ips: Vec<IpAddr>,
    is_ready: bool,
    closed_ports: Vec<u16>,
}

impl NodeState {
    pub fn of(object: &ObjectRef) -> Self {
        let node = object.view::<Node>();
        let internal = node.status.addresses.iter().filter(|address| address.kind == "InternalIP");
        let ips = internal.filter_map(|address| address.address.parse().ok()).filter(can_be_endpoint).collect();

        // The annotation is missing while the node has no problem.
        let health = object.meta().annotation(NODE_HEALTH).and_then(|text| serde_json::from_str::<Tree>(text).ok());
        let listed = health.iter().flat_map(|health| health.items("closedPorts"));
        let closed_ports = listed.filter_map(|port| port.as_i64()?.try_into().ok()).collect();
        Self { ips, is_ready: node.is_ready(), closed_ports }
    }
}

pub fn key() -> Key {
    SERVICE.key(SERVICE_NAMESPACE, SERVICE_NAME)
}

/// Returns the Service as it should be, or `None` if the stored one has to be deleted first.
pub fn plan(snap: &Snapshot, wanted: &Wanted) -> Option<Tree> {
    let stored = snap.object(&key());
    if let Some(stored) = stored.filter(|_| wanted.address == Address::Unreadable) {
        return Some(stored.tree());
    }

    let mut service = service(wanted);
    let Ok(ip) = service.text("spec.loadBalancerIP").parse::<IpAddr>() else { return Some(service) };
    let family = family_of(ip);
    // The API would refuse a family that the cluster lacks. The load balancer then says why it gives no address.
    let ranges = snap.find::<ServiceCidr>("", ServiceCidr::DEFAULT_NAME).map(|ranges| ranges.networks());
    if !ranges.iter().flatten().any(|range| family_of(range.addr()) == family) {
        return Some(service);
    }

    // The first family of a Service cannot change.
    service.set("spec.ipFamilies", json!([family]));
    let has_family =
        |stored: &ObjectRef| stored.view::<Service>().spec.ip_families.first().is_none_or(|it| it == family);
    stored.is_none_or(has_family).then_some(service)
}

pub fn service(Wanted { class, ports, address, .. }: &Wanted) -> Tree {
    let mut annotations = StringMap::default();
    annotations.insert(DIGEST_ANNOTATION, hex(&fingerprint([format!("{ports:?}{address:?}")])));

    // The local policies keep the address of the client, which guards need.
    let mut spec = json!({
        "type": "ClusterIP",
        "internalTrafficPolicy": "Local",
        "ipFamilyPolicy": "PreferDualStack",
        "ports": tcp_ports(ports),
    });
    if matches!(address, Address::Optional | Address::Requested(_)) {
        spec.set("type", "LoadBalancer");
        spec.set("externalTrafficPolicy", "Local");
        spec.set("allocateLoadBalancerNodePorts", false);
    }

    if let Address::Requested(AddressRequest { pool, ips }) = address {
        // All load balancers understand this field. MetalLB refuses it for a Service of two families.
        if let [ip] = ips[..] {
            spec.set("loadBalancerIP", ip.to_string());
            spec.set("ipFamilyPolicy", "SingleStack");
        }
        for prefix in METALLB_PREFIXES {
            if let Some(pool) = pool {
                annotations.insert(format!("{prefix}/address-pool"), pool.as_str());
            }
            if ips.len() > 1 {
                annotations.insert(format!("{prefix}/loadBalancerIPs"), servicelb::message(ips));
            }
        }
    }

    let label = match address {
        Address::None | Address::Unreadable => "none",
        Address::Optional => OPTIONAL,
        Address::Requested(_) => "requested",
    };
    let metadata = json!({
        "namespace": SERVICE_NAMESPACE,
        "name": SERVICE_NAME,
        "labels": {ADDRESS_LABEL: label},
        "annotations": annotations,
        "ownerReferences": [owner_reference(class)],
    });
    json!({"metadata": metadata, "spec": spec})
}

/// Returns the EndpointSlices that are missing or out of date, and the keys of those that are left over.
///
/// Each port has its own slices, because a node may be unable to open only one of them.
pub fn plan_slices(snap: &Snapshot, open_ports: &BTreeSet<u16>) -> (Vec<Tree>, Vec<Key>) {
    let Some(stored) = snap.object(&key()) else { return Default::default() };
    let all = snap.slices_of_service(SERVICE_NAMESPACE, SERVICE_NAME);
    let own = all.iter().filter(|slice| slice.meta().label(MANAGER_LABEL) == Some(COMPONENT));
    let mut left_over: BTreeSet<Key> = own.map(|slice| slice.key().clone()).collect();

    let nodes: Vec<_> = snap.range("nodes/").map(|node| (node.key().name(), NodeState::of(node))).collect();
    let mut outdated = Vec::new();
    for family in &stored.view::<Service>().spec.ip_families {
        for port in open_ports {
            let wanted = slice(&nodes, stored, family, *port);
            let key = ENDPOINT_SLICE.key(SERVICE_NAMESPACE, wanted.text("metadata.name"));
            left_over.remove(&key);

            let fields = ["endpoints", "ports", "metadata.ownerReferences"];
            let known = snap.object(&key).map(|known| known.tree());
            if known.is_none_or(|known| fields.iter().any(|field| known.items(field) != wanted.items(field))) {
                outdated.push(wanted);
            }
        }
    }
    (outdated, Vec::from_iter(left_over))
}

fn slice(nodes: &[(&str, NodeState)], service: &ObjectRef, family: &str, port: u16) -> Tree {
    let endpoint = |(name, NodeState { ips, is_ready, closed_ports }): &(&str, NodeState)| {
        // The Service would lead to the program that has the port, past all guards.
        if closed_ports.contains(&port) {
            return None;
        }
        let ip = ips.iter().find(|ip| family_of(**ip) == family)?;
        // A node that is cut off from its servers goes on using its own endpoint, since that still serves.
        let conditions = json!({"ready": *is_ready, "serving": true});
        Some(json!({"addresses": [ip.to_string()], "nodeName": *name, "conditions": conditions}))
    };
    let endpoints: Vec<Tree> = nodes.iter().filter_map(endpoint).take(ENDPOINTS_MAX).collect();

    let metadata = json!({
        "namespace": SERVICE_NAMESPACE,
        "name": format!("{SERVICE_NAME}-{}-{port}", family.to_ascii_lowercase()),
        "labels": {SERVICE_LABEL: SERVICE_NAME, MANAGER_LABEL: COMPONENT},
        "ownerReferences": [owner_reference(&Source { kind: &SERVICE, object: service.clone() })],
    });
    json!({"metadata": metadata, "addressType": family, "ports": tcp_ports(&[port].into()), "endpoints": endpoints})
}

fn family_of(ip: IpAddr) -> &'static str {
    if ip.is_ipv6() { "IPv6" } else { "IPv4" }
}

/// The API refuses a whole slice for one other address.
fn can_be_endpoint(ip: &IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}
