//! The machine's own network, which carries packets between nodes.

use std::net::IpAddr;

use super::Config;
use crate::netlink::{NetlinkError, OwnAddress, with_netlink};
use skiff_settings::Backend;

pub const ETHERNET_MTU: u32 = 1500;
/// The kernel turns IPv6 off on a link with a smaller MTU.
const IPV6_MTU_MIN: u32 = 1280;

/// How this machine reaches the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Underlay {
    /// Where other nodes send packets for its pods: at most one address of each family, the main one first.
    pub endpoints: Vec<IpAddr>,
    /// The MTU between nodes.
    mtu: u32,
    has_ipv6_pods: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum UnderlayError {
    #[error("--flannel-iface {0}: this machine has no such interface; `ip link` lists them")]
    NoInterface(String),
    #[error("--flannel-iface {0}: the interface has no address that other machines can reach; `ip address` lists them")]
    NoAddress(String),
    #[error(
        "large packets to other nodes are lost: the interface to them has an MTU of {mtu}, and IPv6 in VXLAN over IPv6 \
         needs {needed}. Raise the MTU, connect all nodes over IPv4 with --flannel-iface or --node-ip, or start all \
         servers with --flannel-backend=wireguard-native"
    )]
    MtuTooSmall { mtu: u32, needed: u32 },
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

impl Underlay {
    /// Detects the underlay from `--flannel-iface`, or else from the node's addresses. WireGuard also reaches nodes
    /// behind NAT, by their external addresses.
    pub async fn find(config: &Config, node_ips: &[IpAddr], pod_mtu: Option<u32>) -> Result<Self, UnderlayError> {
        let (mut endpoints, mtu) = Self::find_interface(config.iface.as_deref(), node_ips).await?;
        if config.backend == Backend::Wireguard && !config.external_ips.is_empty() {
            endpoints = one_of_each_family(&config.external_ips);
        }

        let overhead = endpoints.first().map_or(0, |main| config.backend.overhead(*main));
        let assumed = pod_mtu.map_or(ETHERNET_MTU, |mtu| ETHERNET_MTU.min(mtu.saturating_add(overhead)));
        let has_ipv6_pods = config.cluster_cidrs.iter().any(|cidr| cidr.addr().is_ipv6());
        Ok(Self { endpoints, mtu: mtu.unwrap_or(assumed), has_ipv6_pods })
    }

    /// The endpoints, and the MTU if an interface has them.
    async fn find_interface(
        iface: Option<&str>,
        node_ips: &[IpAddr],
    ) -> Result<(Vec<IpAddr>, Option<u32>), UnderlayError> {
        with_netlink(move |links| async move {
            let own = links.own_addresses().await?;
            let (endpoints, link) = match iface {
                None => (one_of_each_family(node_ips), link_with(&own, node_ips)),
                Some(name) => {
                    let no_interface = || UnderlayError::NoInterface(name.to_owned());
                    let link = links.index(name).await?.ok_or_else(no_interface)?;
                    let mut on_link: Vec<IpAddr> =
                        own.iter().filter(|own| own.link == link).map(|own| own.ip).collect();
                    if on_link.is_empty() {
                        return Err(UnderlayError::NoAddress(name.to_owned()));
                    }
                    // Of several addresses on the interface, the node's own is the one that it keeps.
                    on_link.sort_by_key(|ip| (ip.is_ipv6(), !node_ips.contains(ip)));
                    (one_of_each_family(&on_link), Some(link))
                }
            };
            let mtu = match link {
                Some(link) => links.mtu(link).await?,
                None => None,
            };
            Ok((endpoints, mtu))
        })
        .await
    }

    /// The MTU of pods. If IPv6 needs more than fits, the kernel sends the tunnel's largest packets in two fragments.
    pub fn pod_mtu(&self, backend: Backend) -> u32 {
        let overhead = self.endpoints.first().map_or(0, |main| backend.overhead(*main));
        let fitting = self.mtu.saturating_sub(overhead);
        if self.has_ipv6_pods { fitting.max(IPV6_MTU_MIN) } else { fitting }
    }

    /// Fails if packets of the pods' MTU cannot reach other nodes: the kernel does not fragment VXLAN over IPv6.
    pub fn check_mtu(&self, backend: Backend) -> Result<(), UnderlayError> {
        let Some(main) = self.endpoints.first().filter(|main| main.is_ipv6() && backend == Backend::Vxlan) else {
            return Ok(());
        };
        let needed = self.pod_mtu(backend) + backend.overhead(*main);
        if self.mtu < needed { Err(UnderlayError::MtuTooSmall { mtu: self.mtu, needed }) } else { Ok(()) }
    }
}

/// A machine without a network has only a loopback address, which peers cannot reach.
fn one_of_each_family(ips: &[IpAddr]) -> Vec<IpAddr> {
    let mut chosen: Vec<IpAddr> = Vec::new();
    for ip in ips.iter().filter(|ip| !ip.is_loopback()) {
        if chosen.iter().all(|known| known.is_ipv4() != ip.is_ipv4()) {
            chosen.push(*ip);
        }
    }
    chosen
}

/// The link of the first assigned address in `ips`.
fn link_with(own: &[OwnAddress], ips: &[IpAddr]) -> Option<u32> {
    ips.iter().find_map(|ip| own.iter().find(|own| own.ip == *ip)).map(|own| own.link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_address_of_each_family_is_used() {
        let ips = |text: &str| text.split(' ').map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
        assert_eq!(one_of_each_family(&ips("192.0.2.1 192.0.2.2 2001:db8::1")), ips("192.0.2.1 2001:db8::1"));
        assert!(one_of_each_family(&ips("127.0.0.1")).is_empty());
    }

    #[test]
    fn pod_mtu_excludes_the_backends_overhead() {
        let over = |ip: &str| Underlay { endpoints: vec![ip.parse().unwrap()], mtu: 1500, has_ipv6_pods: true };
        assert_eq!(over("192.0.2.1").pod_mtu(Backend::Vxlan), 1450);
        assert_eq!(over("2001:db8::1").pod_mtu(Backend::Vxlan), 1430);
        assert_eq!(over("192.0.2.1").pod_mtu(Backend::HostGw), 1500);
    }

    #[test]
    fn pods_with_ipv6_get_its_minimum_also_on_a_narrow_link() {
        let over =
            |ip: &str, has_ipv6_pods| Underlay { endpoints: vec![ip.parse().unwrap()], mtu: 1280, has_ipv6_pods };
        assert_eq!(over("192.0.2.1", false).pod_mtu(Backend::Vxlan), 1230);
        assert_eq!(over("192.0.2.1", true).pod_mtu(Backend::Vxlan), 1280);
        assert_eq!(over("2001:db8::1", true).pod_mtu(Backend::Wireguard), 1280);

        assert!(over("192.0.2.1", true).check_mtu(Backend::Vxlan).is_ok());
        assert!(over("2001:db8::1", true).check_mtu(Backend::Wireguard).is_ok());
        assert!(over("2001:db8::1", false).check_mtu(Backend::Vxlan).is_ok());
        let refusal = over("2001:db8::1", true).check_mtu(Backend::Vxlan);
        assert!(matches!(refusal, Err(UnderlayError::MtuTooSmall { mtu: 1280, needed: 1350 })));
    }
}
