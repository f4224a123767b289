//! Applies a plan to the kernel.
//!
//! Only differences from the kernel's state are applied, so a restart interrupts nothing, and entries that other
//! programs remove are restored.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::libc::{EHOSTUNREACH, EINVAL, ENETUNREACH};

use super::peer::{Identity, VXLAN_ID};
use super::plan::{Plan, Problem};
use super::{vxlan, wireguard};
use crate::netlink::{Links, Mac, NetlinkError, Route, with_netlink};
use skiff_settings::Backend;

/// Why pods of other nodes cannot be reached at all.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error(
        "this machine's kernel has no VXLAN: load the module vxlan (`modprobe vxlan`; some distributions have it in a package \
         of extra modules), or start all servers with --flannel-backend=host-gw"
    )]
    NoVxlan,
    #[error(
        "another VXLAN link uses id {VXLAN_ID} and port {port}, perhaps one that another cluster left: `ip -d link show type \
         vxlan` names it, `ip link delete NAME` removes it",
        port = vxlan::PORT
    )]
    VxlanInUse,
    #[error(
        "this machine's kernel has no WireGuard: load the module wireguard (`modprobe wireguard`), which Linux has from 5.6 \
         on, or start all servers with --flannel-backend=vxlan"
    )]
    NoWireguard,
    #[error(
        "UDP port {port} is in use: stop the WireGuard link or the program that has it (`wg show`, `ss -ulpn`). If it was \
         drawn at random, as by NFS, put net.ipv4.ip_local_reserved_ports={port} into /etc/sysctl.d and reboot",
        port = wireguard::PORT
    )]
    WireguardPortInUse,
    #[error("cannot change the WireGuard link {link}")]
    Wireguard { link: String, source: std::io::Error },
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

/// The kernel's side of the pod network between nodes.
pub struct Kernel {
    pub names: LinkNames,
    pub mac: Mac,
    pub backend: Backend,
    /// Networks in which routes marked as skiff's are this cluster's.
    pub cluster_cidrs: Vec<IpNet>,
}

/// Names of the tunnel links, at most 15 bytes each. Only one link exists at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkNames {
    /// Over IPv4, and over IPv6.
    pub vxlan: [String; 2],
    pub wireguard: String,
}

/// This node's end of the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tunnel<'a> {
    /// The node's pod CIDRs.
    pub cidrs: &'a [IpNet],
    pub mtu: u32,
    /// The node's address.
    pub machine: IpAddr,
    pub now_secs: i64,
}

impl LinkNames {
    /// `suffix` distinguishes instances on one machine.
    pub fn new(suffix: &str) -> Self {
        match suffix {
            "" => Self { vxlan: ["skiff-vxlan".into(), "skiff-vxlan6".into()], wireguard: "skiff-wg".into() },
            _ => {
                Self { vxlan: [format!("vxlan4{suffix}"), format!("vxlan6{suffix}")], wireguard: format!("wg{suffix}") }
            }
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.vxlan.iter().chain([&self.wireguard])
    }
}

impl Kernel {
    pub fn new(config: &super::Config, backend: Backend) -> Self {
        let names = LinkNames::new(&config.suffix);
        Self { names, mac: Mac::derived_from(&config.node), backend, cluster_cidrs: config.cluster_cidrs.clone() }
    }

    /// The identity that peers need to reach this node's pods. Creates the link if the identity depends on it.
    pub async fn identity(&self, tunnel: Tunnel<'_>) -> Result<Identity, ApplyError> {
        Ok(match self.backend {
            Backend::Vxlan => Identity::Vxlan(self.mac),
            Backend::Wireguard => Identity::Wireguard(wireguard::prepare(&self.names.wireguard, tunnel).await?),
            Backend::HostGw | Backend::None => Identity::None,
        })
    }

    /// Applies `plan`. A problem affects one node, an error all nodes.
    pub async fn apply(&self, plan: &Plan, tunnel: Tunnel<'_>) -> Result<Vec<Problem>, ApplyError> {
        with_netlink(move |links| async move { self.apply_with(&links, plan, tunnel).await }).await
    }

    /// Removes the links of `vxlan`, and the routes of `host-gw` unless WireGuard has replaced them.
    pub async fn remove_unencrypted(&self, tunnel: Tunnel<'_>) -> Result<(), ApplyError> {
        with_netlink(move |links| async move {
            if links.index(&self.names.wireguard).await?.is_none() {
                self.route(&links, None, &Plan::default(), tunnel.cidrs).await?;
            }
            for name in &self.names.vxlan {
                links.remove(name).await?;
            }
            Ok(())
        })
        .await
    }

    async fn apply_with(&self, links: &Links, plan: &Plan, tunnel: Tunnel<'_>) -> Result<Vec<Problem>, ApplyError> {
        let name = match self.backend {
            Backend::Vxlan => Some(&self.names.vxlan[usize::from(tunnel.machine.is_ipv6())]),
            Backend::Wireguard => Some(&self.names.wireguard),
            Backend::HostGw | Backend::None => None,
        };
        for other in self.names.all().filter(|other| Some(*other) != name) {
            links.remove(other).await?;
        }
        let Some(name) = name else { return Ok(self.route(links, None, plan, tunnel.cidrs).await?) };
        if self.backend == Backend::Wireguard {
            let link = links.index(name).await?;
            wireguard::connect(name, plan, tunnel.now_secs).await?;
            return Ok(self.route(links, link, plan, tunnel.cidrs).await?);
        }
        // A single node needs neither a tunnel nor kernel support for it.
        if plan.routes.is_empty() && links.index(name).await?.is_none() {
            // The routes of `host-gw` belong to no link that would have taken them along.
            self.route(links, None, plan, tunnel.cidrs).await?;
            return Ok(Vec::new());
        }
        let link = vxlan::prepare(links, name, self.mac, tunnel).await?;
        // Entries that routes depend on are added before the routes and removed after them.
        let former = vxlan::connect(links, link, plan).await?;
        let problems = self.route(links, Some(link), plan, tunnel.cidrs).await?;
        former.remove(links, link).await?;
        Ok(problems)
    }

    async fn route(
        &self,
        links: &Links,
        link: Option<u32>,
        plan: &Plan,
        own: &[IpNet],
    ) -> Result<Vec<Problem>, NetlinkError> {
        let (ours, others): (Vec<_>, Vec<_>) = links.routes().await?.into_iter().partition(|known| known.is_ours);
        let mut problems: Vec<Problem> =
            others.iter().filter_map(|known| overlap(&known.route, &self.cluster_cidrs, own)).collect();
        let is_of_cluster = |route: &Route| self.cluster_cidrs.iter().any(|cidr| cidr.contains(&route.to));
        let known = ours.into_iter().map(|known| known.route).filter(is_of_cluster);
        let known: BTreeMap<IpNet, Route> = known.map(|route| (route.to, route)).collect();
        for (to, via) in &plan.routes {
            let wanted = Route { to: *to, via: *via, link };
            let is_there = |known: &Route| known.via == wanted.via && (link.is_none() || known.link == link);
            if known.get(to).is_some_and(is_there) {
                continue;
            }
            match links.replace_route(&wanted).await {
                Err(error) if is_unreachable(&error) => problems.push(not_a_neighbour(*to, *via)),
                done => done?,
            }
        }
        for route in known.values().filter(|route| !plan.routes.contains_key(&route.to)) {
            links.remove_route(route).await?;
        }
        Ok(problems)
    }
}

/// Adds the network address of each pod CIDR to a link, as the source address of the node's own packets.
pub async fn add_own_addresses(links: &Links, link: u32, cidrs: &[IpNet]) -> Result<(), NetlinkError> {
    for cidr in cidrs {
        links.add_address(link, cidr.network().into()).await?;
    }
    // Those of former pod CIDRs go last: a link without addresses loses its routes.
    links.remove_addresses(link, |address| cidrs.iter().all(|cidr| cidr.network() != address.addr())).await
}

/// Reports a foreign route that overlaps pod addresses. `own` are this node's pod CIDRs.
fn overlap(route: &Route, cluster_cidrs: &[IpNet], own: &[IpNet]) -> Option<Problem> {
    let is_own = route.via.is_none() && own.iter().any(|cidr| cidr.contains(&route.to));
    if route.to.prefix_len() == 0 || is_own {
        return None;
    }
    // A wide route through a gateway, such as that of a VPN, only loses the addresses that pods have.
    let is_hidden = |cidr: &&IpNet| cidr.contains(&route.to) || (route.via.is_none() && route.to.contains(*cidr));
    let cidr = cluster_cidrs.iter().find(is_hidden)?;
    let to = route.to;
    let message = format!(
        "this machine has a route to {to}, which overlaps the pod CIDR {cidr}: hosts there and pods shadow each \
         other. Remove the route (`ip route show {to}` shows its owner), or create the cluster with another \
         --cluster-cidr"
    );
    Some(Problem::new("PodCIDRAlreadyRouted", message))
}

/// Whether the error means that the next hop is not on any link.
fn is_unreachable(error: &NetlinkError) -> bool {
    error.errno().is_some_and(|errno| [EINVAL, ENETUNREACH, EHOSTUNREACH].contains(&errno))
}

fn not_a_neighbour(to: IpNet, via: Option<IpAddr>) -> Problem {
    let at = via.map_or_else(String::new, |via| format!(" at {via}"));
    let message = format!(
        "the node{at}, with pod addresses of {to}, is not in this machine's network, as the backend host-gw needs it: start \
         all servers with --flannel-backend=vxlan"
    );
    Problem::new("NodeNotInNetwork", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_to_addresses_of_pods_are_reported() {
        let (clusters, own) = (["10.42.0.0/16".parse().unwrap()], ["10.42.0.0/24".parse().unwrap()]);
        let is_reported = |to: &str, via: Option<&str>| {
            let route = Route { to: to.parse().unwrap(), via: via.map(|via| via.parse().unwrap()), link: Some(2) };
            overlap(&route, &clusters, &own).is_some()
        };
        assert!(is_reported("10.42.7.0/24", Some("192.0.2.254")), "a part of the pods' addresses");
        assert!(is_reported("10.0.0.0/8", None), "the machine's own network");
        assert!(!is_reported("10.42.0.0/24", None), "the bridge of its pods");
        assert!(!is_reported("10.42.0.0/32", None), "its own address in the tunnel");
        assert!(!is_reported("10.0.0.0/8", Some("192.0.2.254")), "a VPN");
        assert!(!is_reported("0.0.0.0/0", Some("192.0.2.254")) && !is_reported("192.0.2.0/24", None));
    }

    #[test]
    fn names_of_links_are_short_enough_for_the_kernel() {
        let names = [LinkNames::new(""), LinkNames::new("0123abcd")];
        assert!(names.iter().flat_map(LinkNames::all).all(|name| name.len() <= 15));
    }
}
