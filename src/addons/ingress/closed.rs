//! The addresses of pods that NetworkPolicies close. Whoever owns a name can point it at one, so every answer is checked.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use ipnet::IpNet;

use crate::settings::contains;

/// What the external backends of one namespace must not connect to.
#[derive(Clone)]
pub struct Restriction {
    pub addresses: Arc<ClosedAddresses>,
    pub namespace: String,
}

pub struct ClosedAddresses {
    /// Closed as a whole: an address does not say whose pod has it.
    pod_networks: Vec<IpNet>,
    /// Not by address and port: a Service can have thousands of each.
    services: HashMap<IpAddr, Vec<Arc<ServicePorts>>>,
    /// Node ports and host ports, which are open on all addresses of this machine, with their namespaces.
    node_ports: HashMap<u16, Vec<String>>,
}

struct ServicePorts {
    namespace: String,
    ports: Vec<u16>,
}

impl ClosedAddresses {
    pub fn new(pod_networks: &[IpNet]) -> Self {
        Self { pod_networks: pod_networks.to_vec(), services: HashMap::new(), node_ports: HashMap::new() }
    }

    pub(crate) fn add_service(&mut self, namespace: &str, ips: impl Iterator<Item = IpAddr>, ports: Vec<u16>) {
        let shared = Arc::new(ServicePorts { namespace: namespace.to_owned(), ports });
        ips.for_each(|ip| self.services.entry(ip).or_default().push(shared.clone()));
    }

    pub(crate) fn add_node_port(&mut self, namespace: &str, port: u16) {
        self.node_ports.entry(port).or_default().push(namespace.to_owned());
    }
}

impl Restriction {
    pub(crate) fn forbids(&self, address: SocketAddr) -> bool {
        let ClosedAddresses { pod_networks, services, node_ports } = &*self.addresses;
        let ip = address.ip().to_canonical();
        let is_foreign = |namespace: &String| *namespace != self.namespace;

        let mut services = services.get(&ip).into_iter().flatten();
        let is_node_port = node_ports.get(&address.port()).is_some_and(|owners| owners.iter().any(is_foreign));
        contains(pod_networks, ip)
            || services.any(|service| is_foreign(&service.namespace) && service.ports.contains(&address.port()))
            || (is_node_port && may_be_local(ip))
    }
}

fn may_be_local(ip: IpAddr) -> bool {
    !UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ports_are_closed_only_on_this_machine_and_to_other_namespaces() {
        let mut closed = ClosedAddresses::new(&[]);
        closed.add_node_port("b", 30080);
        let addresses = Arc::new(closed);
        let forbids = |namespace: &str, address: &str| {
            Restriction { addresses: addresses.clone(), namespace: namespace.into() }.forbids(address.parse().unwrap())
        };
        assert!(forbids("a", "127.0.0.1:30080"));
        assert!(
            !forbids("b", "127.0.0.1:30080") && !forbids("a", "127.0.0.1:80") && !forbids("a", "203.0.113.99:30080")
        );
    }
}
