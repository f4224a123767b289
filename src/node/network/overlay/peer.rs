//! Reads pod CIDRs and flannel-compatible annotations from Node objects.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::netlink::Mac;
use crate::netlink::wireguard::Key;
use skiff_client::ObjectView;
use skiff_object::view::Node;
use skiff_settings::Backend;

const BACKEND_TYPE: &str = "flannel.alpha.coreos.com/backend-type";
const BACKEND_DATA: &str = "flannel.alpha.coreos.com/backend-data";
const PUBLIC_IP: &str = "flannel.alpha.coreos.com/public-ip";
const PUBLIC_IPV6: &str = "flannel.alpha.coreos.com/public-ipv6";

pub const VXLAN_ID: u32 = 1;

/// The fields of a Node that the overlay uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub pod_cidrs: Vec<IpNet>,
    /// Where other nodes send its pods' packets; at most one of each family.
    pub endpoints: Vec<IpAddr>,
    /// From the node's annotation; empty if unset.
    pub backend: String,
    /// The hardware address of its VXLAN link.
    pub mac: Option<Mac>,
    /// The public key of its WireGuard link.
    pub key: Option<Key>,
    pub is_ready: bool,
}

#[derive(Serialize, Deserialize)]
struct VxlanData {
    #[serde(rename = "VNI")]
    id: u32,
    #[serde(rename = "VtepMAC")]
    mac: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WireguardData {
    public_key: String,
}

impl Peer {
    pub fn of(node: &ObjectView<Node>) -> Self {
        let annotation = |key: &str| node.meta().annotation(key).unwrap_or_default();
        let mut endpoints: Vec<IpAddr> =
            [PUBLIC_IP, PUBLIC_IPV6].iter().filter_map(|key| annotation(key).parse().ok()).collect();
        if endpoints.is_empty() {
            let addresses = node.status.addresses.iter().filter(|address| address.kind == "InternalIP");
            endpoints = addresses.filter_map(|address| address.address.parse().ok()).collect();
        }
        let vxlan = serde_json::from_str::<VxlanData>(annotation(BACKEND_DATA)).ok();
        let wireguard = serde_json::from_str::<WireguardData>(annotation(BACKEND_DATA)).ok();
        Self {
            name: node.name().to_owned(),
            pod_cidrs: pod_cidrs(node),
            endpoints,
            backend: annotation(BACKEND_TYPE).to_owned(),
            mac: vxlan.filter(|data| data.id == VXLAN_ID).and_then(|data| data.mac.parse().ok()),
            key: wireguard.and_then(|data| data.public_key.parse().ok()),
            is_ready: node.is_ready(),
        }
    }

    /// The address in the underlay's family.
    pub fn endpoint(&self, is_ipv4: bool) -> Option<IpAddr> {
        self.endpoints.iter().copied().find(|ip| ip.is_ipv4() == is_ipv4)
    }
}

/// The addresses from which the node's packets may come.
pub fn addresses(node: &ObjectView<Node>) -> Vec<IpAddr> {
    let listed = node.status.addresses.iter().filter_map(|address| address.address.parse().ok());
    Peer::of(node).endpoints.into_iter().chain(listed).collect()
}

/// The node's pod CIDRs.
pub fn pod_cidrs(node: &Node) -> Vec<IpNet> {
    let one = std::slice::from_ref(&node.spec.pod_cidr);
    let all = if node.spec.pod_cidrs.is_empty() { one } else { &node.spec.pod_cidrs };
    all.iter().filter_map(|cidr| cidr.parse::<IpNet>().ok()).map(|cidr| cidr.trunc()).collect()
}

/// Identifies a node's tunnel endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    Vxlan(Mac),
    Wireguard(Key),
    /// There is no tunnel.
    None,
}

/// The annotations that a node publishes for its peers. `None` removes one.
pub fn annotations(backend: Backend, endpoints: &[IpAddr], identity: Identity) -> Vec<(&'static str, Option<String>)> {
    let data = match identity {
        Identity::Vxlan(mac) => serde_json::to_string(&VxlanData { id: VXLAN_ID, mac: mac.to_string() }),
        Identity::Wireguard(key) => serde_json::to_string(&WireguardData { public_key: key.to_string() }),
        Identity::None => Ok("null".to_owned()),
    };
    let endpoint = |is_ipv4: bool| endpoints.iter().find(|ip| ip.is_ipv4() == is_ipv4).map(ToString::to_string);
    vec![
        ("flannel.alpha.coreos.com/kube-subnet-manager", Some("true".to_owned())),
        (BACKEND_TYPE, Some(backend.name().to_owned())),
        (BACKEND_DATA, data.ok()),
        (PUBLIC_IP, endpoint(true)),
        (PUBLIC_IPV6, endpoint(false)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::{Tree, json};
    use skiff_object::{Key, Object, Revision};

    fn peer(node: Tree) -> Peer {
        let node = Object::new(Key::of("nodes", "", "n2"), Revision(1), node.to_string().into());
        Peer::of(&ObjectView::new(&node).unwrap())
    }

    #[test]
    fn annotations_round_trip() {
        let endpoints: Vec<IpAddr> = vec!["192.0.2.7".parse().unwrap(), "2001:db8::7".parse().unwrap()];
        let mac = Mac::derived_from("n2");
        let written = annotations(Backend::Vxlan, &endpoints, Identity::Vxlan(mac));
        assert_eq!(written[2].1, Some(format!(r#"{{"VNI":1,"VtepMAC":"{mac}"}}"#)));
        let annotations: Tree = written.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        let read = peer(json!({
            "metadata": {"name": "n2", "annotations": annotations},
            "spec": {"podCIDR": "10.42.1.0/24", "podCIDRs": ["10.42.1.0/24", "fd00:42:0:1::/64"]},
        }));
        assert_eq!((read.mac, read.backend.as_str(), read.endpoints), (Some(mac), "vxlan", endpoints));
        assert_eq!(read.pod_cidrs.len(), 2);
    }

    #[test]
    fn a_node_without_annotations_is_at_its_own_address() {
        let read = peer(json!({
            "metadata": {"name": "n2"}, "spec": {"podCIDR": "10.42.1.0/24"},
            "status": {"addresses": [{"type": "Hostname", "address": "n2"}, {"type": "InternalIP", "address": "192.0.2.7"}]},
        }));
        assert_eq!(read.endpoint(true), Some("192.0.2.7".parse().unwrap()));
        assert_eq!((read.mac, read.endpoint(false), read.pod_cidrs.len()), (None, None, 1));
    }
}
