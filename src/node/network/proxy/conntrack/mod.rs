//! Deletes stale conntrack entries: those of a reused pod address, and those of UDP.
//!
//! NAT rules apply once per flow, and a client that keeps sending keeps its entry alive. Its packets would go to a
//! removed endpoint, or to none, forever. Such entries are deleted when a UDP port's endpoints change or the port
//! goes, so that the next packet hits the rules. TCP clients detect a dead connection and reconnect.

pub mod attempts;
pub mod sysctl;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::model::{Endpoint, Model, Protocol};
use crate::netlink;
use crate::nft::Family;
use skiff_base::health::Fault;
use skiff_base::service::Scope;

static STALE_FLOWS: Fault = Fault::warning(
    "StaleUdpFlows",
    "UDP clients of Services stay with endpoints that are gone",
    "Load the kernel module `nf_conntrack_netlink`.",
)
.after_secs(60);

/// The valid endpoints, by original destination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UdpEndpoints {
    addresses: BTreeMap<Endpoint, BTreeSet<Endpoint>>,
    /// Ports on any address of the node.
    node_ports: BTreeMap<u16, BTreeSet<Endpoint>>,
    node_ips: BTreeSet<IpAddr>,
    /// This is set if no other program translates connections to Services and pods.
    ranges: Option<Ranges>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ranges {
    services: IpNet,
    pods: IpNet,
}

/// Deletes stale UDP entries when the valid endpoints have changed, or the last attempt has failed.
#[derive(Default)]
pub struct Cleaner {
    /// The endpoints of the last success.
    cleaned: Option<UdpEndpoints>,
    has_failed: bool,
}

/// A conntrack entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The original destination.
    to: Endpoint,
    /// The source of replies.
    from: Endpoint,
    /// The raw netlink tuple that identifies the entry.
    tuple: Vec<u8>,
}

/// The addresses in a conntrack entry.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub client: IpAddr,
    /// What the client has asked for.
    pub destination: IpAddr,
    /// Who answers.
    pub server: IpAddr,
}

impl UdpEndpoints {
    /// Flows to the node's DNS server from before its rule was there lead to no socket.
    pub fn add_dns(&mut self, ip: IpAddr) {
        let listener = Endpoint { ip, port: crate::dns::LISTEN_PORT };
        self.addresses.insert(Endpoint { ip, port: crate::dns::PORT }, [listener].into());
    }

    pub fn add_node_ips(&mut self, ips: impl Iterator<Item = IpAddr>) {
        self.node_ips.extend(ips);
    }

    pub fn set_ranges(&mut self, services: IpNet, pods: IpNet) {
        self.ranges = Some(Ranges { services, pods });
    }
}

/// The connections that have had an answer. Blocks.
pub fn answered(family: Family) -> io::Result<Vec<Connection>> {
    wire::Table::open(family)?.answered()
}

/// Deletes all entries in which one of `ips` sends or answers. Blocks.
pub fn forget_addresses(ips: &[IpAddr]) -> io::Result<()> {
    forget_networks(&ips.iter().copied().map(IpNet::from).collect::<Vec<_>>())
}

/// Deletes all entries in which an address of `networks` sends or answers. Blocks.
pub fn forget_networks(networks: &[IpNet]) -> io::Result<()> {
    for family in Family::ALL {
        if networks.iter().any(|network| Family::of_network(network) == family) {
            wire::Table::open(family)?.forget_all_of(networks)?;
        }
    }
    Ok(())
}

/// The UDP ports of `model`.
pub fn served(model: &Model) -> UdpEndpoints {
    let mut served = UdpEndpoints::default();
    for port in model.services.iter().filter(|port| port.protocol == Protocol::Udp) {
        let endpoints = &port.endpoints.serving;
        for ip in port.cluster_ips.iter().chain(&port.external_ips).chain(&port.load_balancer.ips) {
            served.addresses.entry(Endpoint { ip: *ip, port: port.port }).or_default().extend(endpoints);
        }
        for node_port in port.node_port.into_iter().chain(port.load_balancer.is_on_node.then_some(port.port)) {
            served.node_ports.entry(node_port).or_default().extend(endpoints);
        }
    }
    for port in model.host_ports.iter().filter(|port| port.protocol == Protocol::Udp) {
        match port.host_ip {
            Some(ip) => served.addresses.entry(Endpoint { ip, port: port.port }).or_default().insert(port.to),
            None => served.node_ports.entry(port.port).or_default().insert(port.to),
        };
    }
    served
}

impl UdpEndpoints {
    /// Whether `flow` goes to an endpoint that is no longer valid, whose address another pod may get, or through a port
    /// that is gone. `former` is what was served at the last cleanup, if that is known.
    fn is_stale(&self, flow: &Flow, former: Option<&Self>) -> bool {
        let is_translated = flow.from != flow.to;
        let goes_astray = |endpoints: &BTreeSet<Endpoint>| {
            !endpoints.contains(&flow.from) && (is_translated || !endpoints.is_empty())
        };
        if let Some(endpoints) = self.addresses.get(&flow.to) {
            return goes_astray(endpoints);
        }

        let (had_address, had_node_port) = match (former, self.ranges) {
            (Some(former), _) => {
                (former.addresses.contains_key(&flow.to), former.node_ports.contains_key(&flow.to.port))
            }
            // The port may have gone while skiff was stopped.
            (None, Some(Ranges { services, pods })) => (services.contains(&flow.to.ip), pods.contains(&flow.from.ip)),
            (None, None) => (false, false),
        };
        match self.node_ports.get(&flow.to.port) {
            _ if had_address && is_translated => true,
            // A flow that is not translated is older than the port's rule, or goes to that port of another machine.
            Some(endpoints) => (is_translated || self.node_ips.contains(&flow.to.ip)) && goes_astray(endpoints),
            None => had_node_port && is_translated,
        }
    }
}

impl Cleaner {
    /// `delete` is [`delete_stale`], except in tests.
    pub async fn clean(&mut self, served: UdpEndpoints, family: Family, delete: Delete) {
        if self.cleaned.as_ref() == Some(&served) {
            return;
        }

        let former = self.cleaned.take();
        let (deleted, served) = Scope::blocking(move || (delete(&served, former.as_ref(), family), served)).await;
        STALE_FLOWS.set(&format!("{family:?}"), deleted.as_ref().err().map(ToString::to_string).as_deref());
        let has_failed_before = std::mem::replace(&mut self.has_failed, deleted.is_err());
        match deleted {
            Ok(count) => {
                tracing::debug!(count, "deleted stale UDP conntrack entries");
                self.cleaned = Some(served);
            }
            Err(_) if has_failed_before => (),
            Err(error) => {
                tracing::warn!(%error, "cannot delete stale UDP conntrack entries; load nf_conntrack_netlink")
            }
        }
    }
}

type Delete = fn(&UdpEndpoints, Option<&UdpEndpoints>, Family) -> io::Result<usize>;

/// Deletes the entries that are stale according to `served`. Returns their number. Blocks.
pub fn delete_stale(served: &UdpEndpoints, former: Option<&UdpEndpoints>, family: Family) -> io::Result<usize> {
    // Ports are published on every address of the machine, not only on those of its Node.
    let mut served = served.clone();
    if !served.node_ports.is_empty() {
        let own = netlink::here(|links| async move { links.addresses().await }).map_err(io::Error::other)?;
        served.add_node_ips(own.iter().map(|own| own.ip).chain([IpAddr::from(Ipv4Addr::LOCALHOST)]));
    }

    let mut table = wire::Table::open(family)?;
    let stale: Vec<Flow> = table.udp_flows()?.into_iter().filter(|flow| served.is_stale(flow, former)).collect();
    stale.iter().try_for_each(|flow| table.forget(flow))?;
    Ok(stale.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::model::{Endpoints, LoadBalancer, ServicePort};

    fn at(text: &str) -> Endpoint {
        let (ip, port) = text.split_once(':').unwrap();
        Endpoint { ip: ip.parse().unwrap(), port: port.parse().unwrap() }
    }

    fn dns(endpoints: &[&str]) -> UdpEndpoints {
        let port = ServicePort {
            service: "kube-system/dns".into(),
            protocol: Protocol::Udp,
            port: 53,
            cluster_ips: vec!["10.43.0.10".parse().unwrap()],
            external_ips: Vec::new(),
            load_balancer: LoadBalancer::default(),
            node_port: Some(30053),
            endpoints: Endpoints { serving: endpoints.iter().map(|text| at(text)).collect(), ..Endpoints::default() },
            internal_local: false,
            external_local: false,
            affinity_secs: None,
        };
        served(&Model { services: vec![port], ..Model::default() })
    }

    fn is_stale(served: &UdpEndpoints, to: &str, from: &str) -> bool {
        served.is_stale(&flow(to, from), Some(served))
    }

    fn flow(to: &str, from: &str) -> Flow {
        Flow { to: at(to), from: at(from), tuple: Vec::new() }
    }

    #[test]
    fn flows_through_a_port_that_is_gone_are_stale_also_after_a_restart() {
        let before = dns(&["10.42.0.5:53"]);
        let mut served = UdpEndpoints::default();
        served.set_ranges("10.43.0.0/16".parse().unwrap(), "10.42.0.0/16".parse().unwrap());

        for former in [Some(&before), None] {
            assert!(served.is_stale(&flow("10.43.0.10:53", "10.42.0.5:53"), former));
            assert!(served.is_stale(&flow("192.0.2.1:30053", "10.42.0.5:53"), former));
            assert!(!served.is_stale(&flow("192.0.2.1:5000", "172.17.0.2:53"), former), "a container of Docker");
            assert!(!served.is_stale(&flow("10.42.0.5:53", "10.42.0.5:53"), former), "not through a Service");
        }
    }

    #[test]
    fn flows_to_former_endpoints_are_stale() {
        let served = dns(&["10.42.0.5:53"]);
        assert!(is_stale(&served, "10.43.0.10:53", "10.42.0.4:53"), "the endpoint is gone");
        assert!(is_stale(&served, "10.43.0.10:53", "10.43.0.10:53"), "there was no endpoint then");
        assert!(is_stale(&dns(&[]), "10.43.0.10:53", "10.42.0.4:53"), "the next pod with its address would get it");
        assert!(is_stale(&served, "192.0.2.1:30053", "10.42.0.4:53"));
        assert!(!is_stale(&served, "10.43.0.10:53", "10.42.0.5:53"));
        assert!(!is_stale(&served, "192.0.2.1:30053", "10.42.0.5:53"));
    }

    #[test]
    fn flows_of_others_are_left_alone() {
        let served = dns(&["10.42.0.5:53"]);
        assert!(!is_stale(&served, "198.51.100.7:53", "198.51.100.7:53"));
        assert!(!is_stale(&served, "198.51.100.7:30053", "198.51.100.7:30053"), "another machine's port");
    }

    #[test]
    fn a_flow_to_this_node_from_before_its_port_was_published_is_stale() {
        let mut served = dns(&["10.42.0.5:53"]);
        served.add_node_ips([at("192.0.2.1:0").ip].into_iter());
        assert!(is_stale(&served, "192.0.2.1:30053", "192.0.2.1:30053"));
        assert!(!is_stale(&served, "192.0.2.2:30053", "192.0.2.2:30053"));
    }

    #[tokio::test]
    async fn a_failed_cleanup_stays_due() {
        let served = dns(&["10.42.0.5:53"]);
        let mut cleaner = Cleaner::default();
        cleaner.clean(served.clone(), Family::V4, |_, _, _| Err(io::ErrorKind::OutOfMemory.into())).await;
        assert!(cleaner.has_failed);

        cleaner.clean(served.clone(), Family::V4, |_, _, _| Ok(1)).await;
        assert!(!cleaner.has_failed);
        cleaner.clean(served, Family::V4, |_, _, _| panic!("nothing has changed")).await;
    }
}
