//! The node's VXLAN link, compatible with flannel: one neighbour entry and one forwarding entry per peer.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::apply::{ApplyError, Tunnel, add_own_addresses};
use super::peer::VXLAN_ID;
use super::plan::Plan;
use crate::netlink::{Links, Mac, NetlinkError, Vxlan};

/// The port that flannel uses, which is the kernel's default.
pub const PORT: u16 = 8472;

/// Ensures that the link exists. Returns its index.
pub async fn prepare(links: &Links, name: &str, mac: Mac, tunnel: Tunnel<'_>) -> Result<u32, ApplyError> {
    // Peers accept only the address that they know. The kernel might choose another, such as a temporary one.
    let is_own = links.addresses().await?.iter().any(|own| own.ip == tunnel.machine);
    let any: IpAddr =
        if tunnel.machine.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let source = if is_own { tunnel.machine } else { any };
    let wanted = Vxlan { name, id: VXLAN_ID, port: PORT, mac, mtu: tunnel.mtu, source };
    let link = links.ensure_vxlan(&wanted).await.map_err(|error| match error.errno() {
        Some(nix::libc::EOPNOTSUPP) => ApplyError::NoVxlan,
        Some(nix::libc::EEXIST) => ApplyError::VxlanInUse,
        _ => error.into(),
    })?;
    add_own_addresses(links, link, tunnel.cidrs).await?;
    Ok(link)
}

/// Entries that no route needs any more.
pub struct StaleEntries {
    neighbours: Vec<IpAddr>,
    remotes: Vec<Mac>,
}

/// Adds the entries that routes will need.
pub async fn connect(links: &Links, link: u32, plan: &Plan) -> Result<StaleEntries, NetlinkError> {
    let (remotes, neighbours) = (links.remotes(link).await?, links.neighbours(link).await?);
    for (mac, machine) in plan.remotes.iter().filter(|(mac, machine)| remotes.get(mac) != Some(machine)) {
        links.replace_remote(link, *mac, *machine).await?;
    }
    for (ip, mac) in plan.neighbours.iter().filter(|(ip, mac)| neighbours.get(ip) != Some(mac)) {
        links.replace_neighbour(link, *ip, *mac).await?;
    }
    Ok(StaleEntries {
        neighbours: neighbours.into_keys().filter(|ip| !plan.neighbours.contains_key(ip)).collect(),
        remotes: remotes.into_keys().filter(|mac| !plan.remotes.contains_key(mac)).collect(),
    })
}

impl StaleEntries {
    pub async fn remove(self, links: &Links, link: u32) -> Result<(), NetlinkError> {
        for ip in self.neighbours {
            links.remove_neighbour(link, ip).await?;
        }
        for mac in self.remotes {
            links.remove_remote(link, mac).await?;
        }
        Ok(())
    }
}
