//! The node's part of the pod network: kernel settings, the bridge, and the node's addresses on it.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::cni::{self, config::Network, config::gateway};
use super::kernel::{self, KernelError};
use super::netlink::{Links, NetlinkError, with_netlink};
use super::nft::Family;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;

const FORWARDING_OFF: &str = "ForwardingDisabled";
const FORWARDING_CHECK: Duration = Duration::from_secs(5);

/// Why setting up the host's network failed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error("cannot set up the pod bridge {bridge}")]
    Bridge { bridge: String, source: NetlinkError },
    #[error("cannot assign the cluster DNS address to this machine")]
    Dns(#[source] NetlinkError),
}

/// The addresses of the cluster's DNS server.
#[derive(Clone, Debug, Default)]
pub struct ClusterDns {
    pub ips: Vec<IpAddr>,
    /// Whether this node serves the addresses instead of a Service.
    pub is_own: bool,
}

/// Configures the kernel, creates the bridge with the gateway and DNS addresses, and routes the Service CIDRs to it.
///
/// The routes make services reachable from the node itself even where it has no default route:
/// the kernel looks for a route before nftables sees the packet.
pub async fn set_up(network: &Network, dns: &ClusterDns, service_cidrs: &[IpNet]) -> Result<(), HostError> {
    prepare_kernel(network.subnets.iter().any(|subnet| subnet.addr().is_ipv6())).await?;
    let bridge = with_netlink(|links| async move {
        // First, since the routes to Services go with their source address.
        if let Some(bridge) = links.index(&network.bridge).await? {
            let is_stale = |address| is_former_gateway(address, &network.subnets) || is_former_dns(address, dns);
            links.remove_addresses(bridge, is_stale).await?;
        }
        let bridge = cni::ensure_bridge(&links, network).await?;
        links.configure_bridge(bridge, &network.bridge).await?;
        place_dns(&links, bridge, dns).await?;
        for services in service_cidrs {
            let source = network.subnets.iter().find(|subnet| subnet.addr().is_ipv4() == services.addr().is_ipv4());
            if let Some(source) = source {
                links.route_on_link(*services, bridge, gateway(source)).await?;
            }
        }
        Ok(())
    });
    bridge.await.map_err(|source| HostError::Bridge { bridge: network.bridge.clone(), source })?;
    // Host ports on 127.0.0.1 lead through the bridge; the ruleset drops what comes in that way.
    kernel::set_parameter(&format!("net/ipv4/conf/{}/route_localnet", network.bridge), "1")?;
    Ok(())
}

/// Such an address would hide the pods of the node that has its range now.
fn is_former_gateway(address: IpNet, subnets: &[IpNet]) -> bool {
    address.addr() == gateway(&address) && subnets.iter().all(|subnet| subnet.trunc() != address.trunc())
}

/// The bridge has no other single addresses. The node would go on taking the packets for it.
fn is_former_dns(address: IpNet, dns: &ClusterDns) -> bool {
    address.prefix_len() == address.max_prefix_len() && !dns.ips.contains(&address.addr())
}

/// Configures the kernel for an external CNI plugin. The DNS addresses go on the loopback interface, where every pod
/// with a route to the node reaches them.
pub async fn set_up_without_bridge(dns: &ClusterDns, has_ipv6: bool) -> Result<(), HostError> {
    prepare_kernel(has_ipv6).await?;
    let added = with_netlink(|links| async move {
        let loopback = links.index("lo").await?.unwrap_or(1);
        place_dns(&links, loopback, dns).await
    });
    added.await.map_err(HostError::Dns)
}

/// Adds the DNS addresses to a link, or removes them if a Service serves them.
async fn place_dns(links: &Links, link: u32, dns: &ClusterDns) -> Result<(), NetlinkError> {
    for ip in &dns.ips {
        if dns.is_own {
            links.add_address(link, (*ip).into()).await?;
        } else {
            links.remove_address(link, *ip).await?;
        }
    }
    Ok(())
}

async fn prepare_kernel(has_ipv6: bool) -> Result<(), KernelError> {
    kernel::load_modules().await?;
    enable_forwarding(has_ipv6)
}

/// Enables forwarding again when another program disables it, as `sysctl --system` does with a hardened `sysctl.conf`.
pub fn keep_forwarding(scope: &Scope, has_ipv6: bool, problems: Problems) {
    scope.supervise_with("forwarding check", (has_ipv6, problems), |(has_ipv6, problems)| {
        Box::pin(async {
            loop {
                tokio::time::sleep(FORWARDING_CHECK).await;
                problems.set(FORWARDING_OFF, restore_forwarding(*has_ipv6));
            }
        })
    });
}

/// Returns the problem, if forwarding stays off.
fn restore_forwarding(has_ipv6: bool) -> Option<String> {
    let parameter = kernel::disabled_forwarding(has_ipv6)?.replace('/', ".");
    match enable_forwarding(has_ipv6) {
        Ok(()) => {
            tracing::warn!(parameter, "another program disabled forwarding, which pods need; enabled it again");
            None
        }
        Err(error) => Some(format!("pods are cut off, and skiff {error}; run `sysctl -w {parameter}=1`")),
    }
}

fn enable_forwarding(has_ipv6: bool) -> Result<(), KernelError> {
    kernel::forward(Family::V4)?;
    if has_ipv6 {
        kernel::forward(Family::V6)?;
    }
    Ok(())
}
