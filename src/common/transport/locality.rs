//! How near a destination is, which decides whether a proxy is used for it.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::OnceLock;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};

use crate::proxy::is_listed;
use crate::resolver;

/// RFC 6598: carrier-grade NAT, and VPNs such as Tailscale.
const SHARED_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

// They amend the environment, so they are the whole process's too.
static CLUSTER: OnceLock<String> = OnceLock::new();
static IS_NODE: OnceLock<Box<dyn Fn(IpAddr) -> bool + Send + Sync>> = OnceLock::new();

/// The nearest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Locality {
    /// Loopback, link-local, pods and Services: a proxy would reach something else.
    Internal,
    /// Private networks and nodes.
    Private,
    Public,
}

/// Makes the networks and names of pods and Services bypass the proxy. The first call counts.
pub fn exempt_cluster(networks: &[IpNet], domain: &str) {
    let networks: Vec<String> = networks.iter().map(IpNet::to_string).collect();
    CLUSTER.get_or_init(|| format!(".svc,{domain},{}", networks.join(",")));
}

/// Makes the addresses of nodes count as private. The first call counts.
pub fn exempt_nodes(is_node: impl Fn(IpAddr) -> bool + Send + Sync + 'static) {
    IS_NODE.get_or_init(|| Box::new(is_node));
}

impl Locality {
    /// That of the nearest address. A name that does not resolve in time is public: perhaps only the proxy has DNS.
    pub(crate) async fn of_host(host: &str, timeout: Duration) -> Self {
        if is_in_cluster(host) {
            return Self::Internal;
        }
        let Ok(Ok(addresses)) = tokio::time::timeout(timeout, resolver::lookup(host, 0)).await else {
            return Self::Public;
        };
        addresses.iter().map(|address| Self::of(address.ip().to_canonical())).min().unwrap_or(Self::Public)
    }

    fn of(ip: IpAddr) -> Self {
        match ip {
            _ if ip.is_loopback() || ip.is_unspecified() || is_in_cluster(&ip.to_string()) => Self::Internal,
            IpAddr::V4(ip) if ip.is_link_local() => Self::Internal,
            IpAddr::V6(ip) if ip.is_unicast_link_local() => Self::Internal,
            IpAddr::V4(ip) if ip.is_private() || SHARED_ADDRESSES.contains(&ip) => Self::Private,
            IpAddr::V6(ip) if ip.is_unique_local() => Self::Private,
            _ if IS_NODE.get().is_some_and(|is_node| is_node(ip)) => Self::Private,
            _ => Self::Public,
        }
    }
}

fn is_in_cluster(host: &str) -> bool {
    CLUSTER.get().is_some_and(|cluster| is_listed(cluster, host, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_cluster_its_nodes_and_private_networks_are_not_public() {
        exempt_cluster(&["198.51.100.0/24".parse().unwrap()], "k8s.test");
        exempt_nodes(|ip| ip == IpAddr::from([203, 0, 113, 1]));
        for (hosts, wanted) in [
            ("198.51.100.7 a.b.svc a.b.svc.k8s.test. name.localhost 169.254.1.1 fe80::1 ::1", Locality::Internal),
            ("203.0.113.1 10.0.0.1 172.31.0.1 ::ffff:192.168.0.1 100.64.0.1 fd00::1", Locality::Private),
            ("203.0.113.2 2001:db8::1", Locality::Public),
        ] {
            for host in hosts.split(' ') {
                assert_eq!(Locality::of_host(host, Duration::MAX).await, wanted, "{host}");
            }
        }
    }
}
