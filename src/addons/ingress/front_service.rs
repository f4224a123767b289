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
use skiff_object::view::ingress::{ADDRESS_LABEL, OPTIONAL, SERVICE_NAME, SERVICE_NAMESPACE};
use skiff_object::view::servicelb::{self, DEFAULT_POOL, SERVICE_LABEL};
use skiff_object::view::{Node, Service};
use skiff_object::{Key, ObjectRef, StringMap, Tree, TreePath};

pub const NAME_IS_TAKEN: &str = "the ingress needs the name of Service kube-system/skiff-ingress: rename that Service";
/// The limit of an EndpointSlice. Further nodes do not serve the Service.
const ENDPOINTS_MAX: usize = 1000;
/// MetalLB has renamed its annotations in 0.14.9.
const METALLB_PREFIXES: [&str; 2] = ["metallb.io", "metallb.universe.tf"];

pub struct Wanted {
    pub class: Source,
    pub ports: BTreeSet<u16>,
    pub address: Address,
}

/// What the Service asks of a load balancer.
#[derive(Debug, PartialEq)]
pub enum Address {
    None,
    /// The cluster may have no load balancer at all, and the user has not asked for an address.
    Optional,
    Requested {
        pool: String,
        ips: Vec<IpAddr>,
    },
}

pub fn key() -> Key {
    SERVICE.key(SERVICE_NAMESPACE, SERVICE_NAME)
}

/// A Service of a user may have the same name.
pub fn is_own(service: &ObjectRef) -> bool {
    service.meta().label(ADDRESS_LABEL).is_some() && *service.key() == key()
}

pub fn service(Wanted { class, ports, address }: &Wanted) -> Tree {
    let mut annotations = StringMap::default();
    annotations.insert(DIGEST_ANNOTATION, hex(&fingerprint([format!("{ports:?}{address:?}")])));

    // The local policies keep the address of the client, which guards need.
    let mut spec = json!({
        "type": "ClusterIP",
        "internalTrafficPolicy": "Local",
        "ipFamilyPolicy": "PreferDualStack",
        "ports": tcp_ports(ports),
    });
    if *address != Address::None {
        spec.set("type", "LoadBalancer");
        spec.set("externalTrafficPolicy", "Local");
        spec.set("allocateLoadBalancerNodePorts", false);
    }

    if let Address::Requested { pool, ips } = address {
        // All load balancers understand this field. MetalLB refuses it for a Service of two families.
        if let [ip] = ips[..] {
            spec.set("loadBalancerIP", ip.to_string());
            spec.set("ipFamilyPolicy", "SingleStack");
        }
        for prefix in METALLB_PREFIXES {
            if pool != DEFAULT_POOL {
                annotations.insert(format!("{prefix}/address-pool"), pool.as_str());
            }
            if ips.len() > 1 {
                annotations.insert(format!("{prefix}/loadBalancerIPs"), servicelb::message(ips));
            }
        }
    }

    let label = match address {
        Address::None => "none",
        Address::Optional => OPTIONAL,
        Address::Requested { .. } => "requested",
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

/// Returns the EndpointSlices of the stored Service that are missing or out of date.
pub fn outdated_slices(snap: &Snapshot) -> Vec<Tree> {
    let Some(stored) = snap.object(&key()).filter(|service| is_own(service)) else { return Vec::new() };
    let is_outdated = |wanted: &Tree| {
        let key = ENDPOINT_SLICE.key(SERVICE_NAMESPACE, wanted.text("metadata.name"));
        let fields = ["endpoints", "ports", "metadata.ownerReferences"];
        let known = snap.object(&key).map(|known| known.tree());
        known.is_none_or(|known| fields.iter().any(|field| known.items(field) != wanted.items(field)))
    };

    let families = &stored.view::<Service>().spec.ip_families;
    families.iter().map(|family| slice(snap, stored, family)).filter(is_outdated).collect()
}

pub fn internal_ips(node: &ObjectRef) -> Vec<IpAddr> {
    let node = node.view::<Node>();
    let internal = node.status.addresses.iter().filter(|address| address.kind == "InternalIP");
    internal.filter_map(|address| address.address.parse().ok()).collect()
}

/// Every node counts as ready. Only the node itself uses its endpoint, and it should go on without its servers.
fn slice(snap: &Snapshot, service: &ObjectRef, family: &str) -> Tree {
    let endpoint = |node: &ObjectRef| {
        let ip = internal_ips(node).into_iter().find(|ip| ip.is_ipv6() == (family == "IPv6"))?;
        Some(json!({"addresses": [ip.to_string()], "nodeName": node.key().name(), "conditions": {"ready": true}}))
    };
    let endpoints: Vec<Tree> = snap.range("nodes/").filter_map(endpoint).take(ENDPOINTS_MAX).collect();

    let ports = service.view::<Service>().spec.ports.iter().map(|port| port.port).collect();
    let metadata = json!({
        "namespace": SERVICE_NAMESPACE,
        "name": format!("{SERVICE_NAME}-{}", family.to_ascii_lowercase()),
        "labels": {SERVICE_LABEL: SERVICE_NAME, "endpointslice.kubernetes.io/managed-by": COMPONENT},
        "ownerReferences": [owner_reference(&Source { kind: &SERVICE, object: service.clone() })],
    });
    json!({"metadata": metadata, "addressType": family, "ports": tcp_ports(&ports), "endpoints": endpoints})
}
