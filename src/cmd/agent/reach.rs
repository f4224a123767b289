//! Tunnel inputs from the agent's cache: the servers, and the targets on this node that they may dial.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;

use skiff_client::remote::Endpoint;
use skiff_client::{Cache, Snapshot};
use skiff_config::NodeConfig;
use skiff_config::cluster::own_kubelet;
use skiff_object::view::{EndpointSlice, Node, Pod};
use skiff_tunnel::KUBELET;

/// The servers behind the `kubernetes` Service.
pub fn servers(snap: &Snapshot) -> Vec<Endpoint> {
    let Some(slice) = snap.find::<EndpointSlice>("default", "kubernetes") else { return Vec::new() };
    let port = slice.ports.iter().find(|port| port.name.as_deref() == Some("https")).and_then(|port| port.port);
    let Some(port) = port else { return Vec::new() };
    let hosts = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    hosts.map(|host| Endpoint { host: host.clone(), port }).collect()
}

/// Resolves dial targets on this node.
pub struct OwnNode {
    pub node: NodeConfig,
    pub cache: Arc<Cache>,
}

impl OwnNode {
    /// The address of a target that is this node's kubelet, this node or one of its pods. Users who can write Endpoints
    /// or webhooks control what servers dial, and must not reach the rest of this node's network.
    pub fn resolve(&self, target: &str) -> Result<SocketAddr, String> {
        if target == KUBELET {
            return Ok(own_kubelet(&self.node));
        }
        let address: SocketAddr = target.parse().map_err(|_| format!("invalid address {target:?}"))?;
        match is_local(&self.cache.snapshot(), &self.node.name, &self.node.ips, address.ip()) {
            true => Ok(address),
            false => Err(format!("{} is not an address of node {} or its pods", address.ip(), self.node.name)),
        }
    }
}

fn is_local(snap: &Snapshot, node: &str, node_ips: &[IpAddr], ip: IpAddr) -> bool {
    let is_pods = |pod: &Pod| pod.status.pod_ips.iter().any(|own| own.ip.parse().is_ok_and(|own: IpAddr| own == ip));
    // The node's addresses may have changed. The API may know a pod's address before this node's cache does.
    let is_nodes = |own: &Node| {
        let ranges = own.spec.pod_cidrs.iter().chain([&own.spec.pod_cidr]);
        own.status.addresses.iter().any(|own| own.address.parse().is_ok_and(|own: IpAddr| own == ip))
            || ranges.filter_map(|range| range.parse::<IpNet>().ok()).any(|range| range.contains(&ip))
    };
    let is_of_node = || snap.find::<Node>("", node).is_some_and(|own| is_nodes(&own));
    node_ips.contains(&ip) || is_of_node() || snap.pods_on_node(node).iter().any(|pod| is_pods(pod))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;
    use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree};

    fn object(key: Key, tree: Tree) -> ObjectRef {
        Object::new(key, Revision(1), tree.to_string().into())
    }

    #[test]
    fn servers_may_dial_only_this_node_and_its_pods() {
        let slice = json!({
            "endpoints": [{"addresses": ["10.0.0.1"]}, {"addresses": ["10.0.0.2"]}],
            "ports": [{"name": "https", "port": 6443}],
        });
        let pod = json!({"spec": {"nodeName": "n"}, "status": {"podIPs": [{"ip": "10.9.0.7"}]}});
        let other = json!({"spec": {"nodeName": "m"}, "status": {"podIPs": [{"ip": "10.9.0.8"}]}});
        let objects = [
            object(Key::of("endpointslices.discovery.k8s.io", "default", "kubernetes"), slice),
            object(Key::of("nodes", "", "n"), json!({"spec": {"podCIDR": "10.42.3.0/24"}})),
            object(Key::of("pods", "default", "a"), pod),
            object(Key::of("pods", "default", "b"), other),
        ];
        let snap = Snapshot::of(objects, Timestamp::UNIX_EPOCH);
        let advertised: Vec<String> = servers(&snap).iter().map(Endpoint::authority).collect();
        assert_eq!(advertised, ["10.0.0.1:6443", "10.0.0.2:6443"]);

        let own = ["192.168.1.5".parse().unwrap()];
        let is_local = |ip: &str| is_local(&snap, "n", &own, ip.parse().unwrap());
        assert!(is_local("192.168.1.5") && is_local("10.9.0.7") && is_local("10.42.3.200"));
        assert!(
            ["10.9.0.8", "10.42.4.1", "127.0.0.1", "169.254.169.254", "192.168.1.1"].iter().all(|ip| !is_local(ip))
        );
    }
}
