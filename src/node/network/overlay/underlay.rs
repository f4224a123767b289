//! The machine's own network, which carries packets between nodes.

use std::net::IpAddr;

use super::Config;
use super::backend::Backend;
use crate::netlink::{NetlinkError, OwnAddress, with_netlink};

pub const ETHERNET_MTU: u32 = 1500;

/// How this machine reaches the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Underlay {
    /// Where other nodes send packets for its pods: at most one address of each family, the main one first.
    pub endpoints: Vec<IpAddr>,
    /// The MTU between nodes.
    mtu: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum UnderlayError {
    #[error("--flannel-iface {0}: this machine has no such interface; `ip link` lists them")]
    NoInterface(String),
    #[error("--flannel-iface {0}: the interface has no address that other machines can reach; `ip address` lists them")]
    NoAddress(String),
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
        Ok(Self { endpoints, mtu: mtu.unwrap_or(assumed) })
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

    /// The MTU of pods.
    pub fn pod_mtu(&self, backend: Backend) -> u32 {
        let overhead = self.endpoints.first().map_or(0, |main| backend.overhead(*main));
        self.mtu.saturating_sub(overhead)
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
        let over = |ip: &str| Underlay { endpoints: vec![ip.parse().unwrap()], mtu: 1500 };
        assert_eq!(over("192.0.2.1").pod_mtu(Backend::Vxlan), 1450);
        assert_eq!(over("2001:db8::1").pod_mtu(Backend::Vxlan), 1430);
        assert_eq!(over("192.0.2.1").pod_mtu(Backend::HostGw), 1500);
    }
}
