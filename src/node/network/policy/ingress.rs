//! The built-in ingress as a peer of policies: it counts as the pod of k3s's Traefik.
//!
//! The ingress runs on the nodes. Admitting a node's usual source address would also admit everybody whom that node
//! masquerades, such as the clients of a node port. So while a policy selects that pod, each node gives the connections
//! of its ingress the address of its bridge, and the policy admits those addresses.

use std::net::IpAddr;

use ipnet::IpNet;

use super::system_pod::SystemPod;
use crate::cni::config::gateway;
use crate::overlay::pod_cidrs;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::view::{NetworkPolicy, Node, PolicyPeer};
use skiff_settings::Backend;

/// How the ingress runs in this cluster.
#[derive(Clone, Debug)]
pub struct Ingress {
    /// Of its process.
    pub user_id: u32,
    pub cluster_cidrs: Vec<IpNet>,
    pub backend: Backend,
}

/// The source address that this node gives to the connections of its ingress, in one address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceNat {
    pub user_id: u32,
    pub destinations: IpNet,
    pub address: IpAddr,
}

/// The ingress of all nodes, in a cluster in which some policy selects it.
pub struct IngressPeer {
    pod: SystemPod,
    /// For each node and family: the address of its ingress, and the one that it has without [`SourceNat`].
    addresses: Vec<(IpAddr, Option<IpAddr>)>,
    pub source_nats: Vec<SourceNat>,
}

impl Ingress {
    /// `nodes` contains all Nodes, and `cluster` policies and namespaces. `None` if no policy selects the ingress.
    pub(crate) fn as_peer(&self, nodes: &Snapshot, cluster: &Snapshot, own_name: &str) -> Option<IngressPeer> {
        let pod = SystemPod::traefik(cluster);
        let selects_pod = |policy: &ObjectView<NetworkPolicy>| {
            policy.spec.ingress.iter().any(|rule| pod.is_among(policy.namespace(), &rule.peers))
        };
        if !cluster.list::<NetworkPolicy>("").iter().any(selects_pod) {
            return None;
        }

        let mut peer = IngressPeer { pod, addresses: Vec::new(), source_nats: Vec::new() };
        for node in nodes.list::<Node>("") {
            for cidr in pod_cidrs(&node) {
                // A node can register with any range.
                let Some(destinations) = self.cluster_cidrs.iter().copied().find(|all| all.contains(&cidr)) else {
                    continue;
                };
                let address = gateway(&cidr);
                peer.addresses.push((address, self.usual_source(&node, cidr)));
                if node.name() == own_name {
                    peer.source_nats.push(SourceNat { user_id: self.user_id, destinations, address });
                }
            }
        }
        Some(peer)
    }

    /// The address with which the processes of a node reach the pods of other nodes.
    fn usual_source(&self, node: &Node, pod_cidr: IpNet) -> Option<IpAddr> {
        if self.backend != Backend::HostGw {
            return Some(pod_cidr.network());
        }
        let internal = node.status.addresses.iter().filter(|it| it.kind == "InternalIP");
        let mut addresses = internal.filter_map(|it| it.address.parse::<IpAddr>().ok());
        addresses.find(|address| address.is_ipv4() == pod_cidr.addr().is_ipv4())
    }
}

impl IngressPeer {
    /// The addresses of the ingress that a rule for incoming traffic admits. `blocks` are those of its `peers`.
    pub(crate) fn admitted(&self, namespace: &str, peers: &[PolicyPeer], blocks: &[IpNet]) -> Vec<IpAddr> {
        let is_selected = self.pod.is_among(namespace, peers);
        // A rule that admits a node by its address must not lose the ingress because of somebody else's policy.
        let is_in_blocks = |usual: IpAddr| blocks.iter().any(|block| block.contains(&usual));
        let admitted = self.addresses.iter().filter(|(_, usual)| is_selected || usual.is_some_and(is_in_blocks));
        admitted.map(|(address, _)| *address).collect()
    }
}
