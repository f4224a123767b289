//! Detects the node's IP addresses and follows their changes.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use tokio::sync::watch;

use crate::NodeConfig;
use skiff_base::error::ErrorChain;
use skiff_base::fs::write_atomic;
use skiff_base::service::Scope;
use skiff_network::netlink::{monitor, with_netlink};

/// The last addresses of `--flannel-iface`, one on each line.
const REMEMBERED: &str = "iface-addresses";

/// Detects one address of each family, IPv4 first: of the given interface, that of the default route, or the first one.
pub fn detect(iface: Option<&str>) -> Option<Vec<IpAddr>> {
    let found = match iface {
        Some(iface) => of_interface(iface),
        None => of_default_routes(),
    };
    let without_route = || iface.is_none().then(of_first_interface).flatten();
    (!found.is_empty()).then_some(found).or_else(without_route)
}

fn of_default_routes() -> Vec<IpAddr> {
    let probes = [("0.0.0.0:0", "198.51.100.1:9"), ("[::]:0", "[2001:db8::1]:9")];
    probes.into_iter().filter_map(|(local, remote)| source_address(local, remote)).collect()
}

/// For a network without a router. The links of containers, skiff's own among them, lead to no other machine.
fn of_first_interface() -> Option<Vec<IpAddr>> {
    const VIRTUAL: [&str; 10] = ["lo", "skiff", "veth", "docker", "br-", "virbr", "cni", "flannel", "cali", "cilium"];
    let up = getifaddrs().ok()?.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP));
    let names = up.map(|entry| entry.interface_name).filter(|name| !VIRTUAL.iter().any(|it| name.starts_with(it)));
    names.map(|name| of_interface(&name)).find(|ips| !ips.is_empty())
}

/// The node's addresses of the families that the cluster uses, in the same order. Returns configured addresses, and those
/// of a node without a matching one, unchanged.
pub fn for_cluster(node: &NodeConfig, cluster_cidrs: &[IpNet]) -> Vec<IpAddr> {
    of_families(&node.ips, node.has_fixed_ips, cluster_cidrs)
}

fn of_families(ips: &[IpAddr], are_fixed: bool, cluster_cidrs: &[IpNet]) -> Vec<IpAddr> {
    let of_family = |cidr: &IpNet| ips.iter().copied().find(|ip| ip.is_ipv4() == cidr.addr().is_ipv4());
    let chosen: Vec<IpAddr> = cluster_cidrs.iter().filter_map(of_family).collect();
    if are_fixed || chosen.is_empty() { ips.to_vec() } else { chosen }
}

/// The source address of packets to `remote`. Sends nothing.
fn source_address(local: &str, remote: &str) -> Option<IpAddr> {
    let socket = UdpSocket::bind(local).ok()?;
    socket.connect(remote).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
}

/// The first address of each family that is not link-local. Host addresses come last: they may be floating ones.
fn of_interface(name: &str) -> Vec<IpAddr> {
    let mut networks = networks_of(|other| other == name);
    networks.sort_by_key(|network| network.prefix_len() == network.max_prefix_len());
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    let first = |is_ipv4: bool| networks.iter().map(IpNet::addr).find(|ip| ip.is_ipv4() == is_ipv4 && is_usable(ip));
    first(true).into_iter().chain(first(false)).collect()
}

/// The machine's addresses with the prefixes of their networks, without those of pods and Services.
pub(crate) fn networks() -> Vec<IpNet> {
    const OF_PODS: [&str; 12] =
        ["lo", "skiff", "veth", "cni", "flannel", "cali", "cilium", "kube-", "tunl", "vxlan", "weave", "antrea"];
    networks_of(|name| !OF_PODS.iter().any(|start| name.starts_with(start)))
}

fn networks_of(is_wanted: impl Fn(&str) -> bool) -> Vec<IpNet> {
    let entries = getifaddrs().into_iter().flatten().filter(|entry| is_wanted(&entry.interface_name));
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    entries.filter_map(|entry| IpNet::with_netmask(ip(entry.address?)?, ip(entry.netmask?)?).ok()).collect()
}

/// Whether one of them is a virtual IP or the address of a load balancer, which may move to another machine at any time.
async fn has_floating(ips: &[IpAddr]) -> bool {
    // Without an answer, the node follows what it has detected.
    let own = with_netlink(|links| async move { links.addresses().await }).await.unwrap_or_default();
    own.iter().any(|own| own.is_floating && ips.contains(&own.ip))
}

/// The address of a machine without a network.
pub fn fallback() -> Vec<IpAddr> {
    vec![Ipv4Addr::LOCALHOST.into()]
}

/// Keeps the addresses of `--flannel-iface` in `dir`, for a start while the interface is down.
pub fn remember(scope: &Scope, node: &NodeConfig, dir: &Path) {
    let Some(iface) = node.iface.clone().filter(|_| !node.has_fixed_ips) else { return };
    let state = (iface, dir.join(REMEMBERED), monitor::start(scope));
    scope.supervise_with("interface addresses", state, |(iface, file, changes)| {
        Box::pin(save_changes(iface, file, changes))
    });
}

async fn save_changes(iface: &str, file: &Path, changes: &mut watch::Receiver<u64>) {
    let mut saved = Vec::new();
    while changes.changed().await.is_ok() {
        let Some(ips) = detect(Some(iface)).filter(|ips| *ips != saved) else { continue };
        let lines: Vec<String> = ips.iter().map(IpAddr::to_string).collect();
        match write_atomic(file, lines.join("\n").as_bytes(), 0o600) {
            Ok(()) => saved = ips,
            Err(error) => tracing::warn!(error = %ErrorChain(&error), "cannot save the addresses of --flannel-iface"),
        }
    }
}

pub(crate) fn remembered(dir: &Path) -> Option<Vec<IpAddr>> {
    let text = std::fs::read_to_string(dir.join(REMEMBERED)).ok()?;
    text.lines().map(|line| line.parse().ok()).collect::<Option<Vec<IpAddr>>>().filter(|ips| !ips.is_empty())
}

/// The node's addresses, updated when they change. Addresses from `--node-ip` are constant.
pub fn follow(scope: &Scope, node: &NodeConfig, cluster_cidrs: &[IpNet]) -> watch::Receiver<Vec<IpAddr>> {
    follow_with(scope, node, cluster_cidrs, || ())
}

/// As [`follow`]. Calls `on_loss` before an update if the machine has lost a previous address: connections from there
/// would hang until they time out.
pub fn follow_with(
    scope: &Scope,
    node: &NodeConfig,
    cluster_cidrs: &[IpNet],
    on_loss: impl Fn() + Send + 'static,
) -> watch::Receiver<Vec<IpAddr>> {
    let (sender, ips) = watch::channel(for_cluster(node, cluster_cidrs));
    if node.has_fixed_ips {
        return ips;
    }
    let follower = Follower {
        iface: node.iface.clone(),
        cluster_cidrs: cluster_cidrs.to_vec(),
        changes: monitor::start(scope),
        on_loss: Box::new(on_loss),
        sender,
    };
    scope.supervise_with("node addresses", follower, |follower| Box::pin(follower.run()));
    ips
}

struct Follower {
    iface: Option<String>,
    cluster_cidrs: Vec<IpNet>,
    changes: watch::Receiver<u64>,
    on_loss: Box<dyn Fn() + Send>,
    sender: watch::Sender<Vec<IpAddr>>,
}

impl Follower {
    async fn run(&mut self) {
        while self.changes.changed().await.is_ok() {
            // Keep the addresses while the network is down: they are usually the same afterwards.
            let Some(ips) = detect(self.iface.as_deref()) else { continue };
            let ips = of_families(&ips, false, &self.cluster_cidrs);
            // It is all that a machine has left after it has lost its lease.
            if has_floating(&ips).await {
                continue;
            }
            // Losing the uplink's route is no reason to move to another interface.
            let is_held = |ip: &IpAddr| !ip.is_loopback() && UdpSocket::bind((*ip, 0)).is_ok();
            if self.iface.is_none() && of_default_routes().is_empty() && self.sender.borrow().iter().all(is_held) {
                continue;
            }
            if self.sender.borrow().iter().any(|old| !ips.contains(old) && UdpSocket::bind((*old, 0)).is_err()) {
                (self.on_loss)();
            }

            let is_new = self.sender.send_if_modified(|known| std::mem::replace(known, ips) != *known);
            if is_new {
                tracing::info!(addresses = ?*self.sender.borrow(), "the node's IP addresses changed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_addresses_match_the_ip_families_of_the_cluster() {
        let ips = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let chosen = |cidrs: &[&str]| {
            let cidrs: Vec<IpNet> = cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect();
            of_families(&ips, false, &cidrs)
        };
        assert_eq!(chosen(&["10.42.0.0/16"]), ips[..1]);
        assert_eq!(chosen(&["fd00:42::/56"]), ips[1..]);
        assert_eq!(chosen(&["fd00:42::/56", "10.42.0.0/16"]), [ips[1], ips[0]]);
        assert_eq!(of_families(&ips[..1], false, &["fd00:42::/56".parse().unwrap()]), ips[..1], "no family matches");
        assert_eq!(of_families(&ips, true, &["10.42.0.0/16".parse().unwrap()]), ips, "configured addresses are kept");
    }
}
