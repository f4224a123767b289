//! Routes to the pods of other nodes, and the neighbour entries that they need.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};

use super::{Links, Mac, NetlinkError};

/// Marks skiff's routes in the kernel's table: `ip route show proto 83`.
pub(super) const PROTOCOL: RouteProtocol = RouteProtocol::Other(83);

/// A route of the main table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub to: IpNet,
    /// The next hop; without one, addresses are on the link itself.
    pub via: Option<IpAddr>,
    /// If unset, the kernel selects the link by the next hop.
    pub link: Option<u32>,
}

/// A route read from the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownRoute {
    pub route: Route,
    /// Whether skiff made it.
    pub is_ours: bool,
}

impl Links {
    /// Every unicast route of the main table.
    pub async fn routes(&self) -> Result<Vec<KnownRoute>, NetlinkError> {
        let mut known = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut all = RouteMessage::default();
            all.header.address_family = family;
            let mut found = std::pin::pin!(self.0.route().get(all).execute());
            while let Some(message) = found.try_next().await.map_err(NetlinkError::change("list routes"))? {
                known.extend(read(&message));
            }
        }
        Ok(known)
    }

    /// Adds the route, or changes the one to the same network.
    pub(crate) async fn replace_route(&self, route: &Route) -> Result<(), NetlinkError> {
        let added = self.0.route().add(message(route)).replace().execute().await;
        added.map_err(NetlinkError::change(format!("add a route to {}", route.to)))
    }

    /// Deletes a route if it exists.
    pub async fn remove_route(&self, route: &Route) -> Result<(), NetlinkError> {
        match self.0.route().del(message(route)).execute().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ESRCH => Ok(()),
            removed => removed.map_err(NetlinkError::change(format!("remove the route to {}", route.to))),
        }
    }

    /// The link's permanent neighbour entries.
    pub async fn neighbours(&self, link: u32) -> Result<BTreeMap<IpAddr, Mac>, NetlinkError> {
        let mut known = BTreeMap::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let entries = self.entries(link, family).await?;
            known.extend(entries.into_iter().map(|(mac, ip)| (ip, mac)));
        }
        Ok(known)
    }

    /// The forwarding database of a VXLAN link: remote addresses by MAC address.
    pub(crate) async fn remotes(&self, link: u32) -> Result<BTreeMap<Mac, IpAddr>, NetlinkError> {
        Ok(self.entries(link, AddressFamily::Bridge).await?.into_iter().collect())
    }

    async fn entries(&self, link: u32, family: AddressFamily) -> Result<Vec<(Mac, IpAddr)>, NetlinkError> {
        let mut known = Vec::new();
        let mut found = std::pin::pin!(self.0.neighbours().get().set_address_family(family).execute());
        while let Some(entry) = found.try_next().await.map_err(NetlinkError::change("list neighbours"))? {
            if entry.header.ifindex != link || entry.header.state != NeighbourState::Permanent {
                continue;
            }
            let (mut mac, mut ip) = (None, None);
            for attribute in &entry.attributes {
                match attribute {
                    NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok().map(Mac),
                    NeighbourAttribute::Destination(address) => ip = read_address(address),
                    _ => (),
                }
            }
            known.extend(mac.zip(ip));
        }
        Ok(known)
    }

    /// Sets a permanent neighbour entry.
    pub(crate) async fn replace_neighbour(&self, link: u32, ip: IpAddr, mac: Mac) -> Result<(), NetlinkError> {
        let entry = self.0.neighbours().add(link, ip).link_layer_address(&mac.0).replace();
        entry.execute().await.map_err(NetlinkError::change(format!("add a neighbour entry for {ip}")))
    }

    pub(crate) async fn remove_neighbour(&self, link: u32, ip: IpAddr) -> Result<(), NetlinkError> {
        let family = if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let entry = neighbour(link, family, NeighbourAttribute::Destination(ip.into()));
        self.remove_entry(entry, || format!("remove the neighbour entry for {ip}")).await
    }

    /// Sets the forwarding entry of `mac` on a VXLAN link.
    pub(crate) async fn replace_remote(&self, link: u32, mac: Mac, machine: IpAddr) -> Result<(), NetlinkError> {
        let entry = self.0.neighbours().add_bridge(link, &mac.0).destination(machine);
        let entry = entry.flags(NeighbourFlags::Own).replace();
        entry.execute().await.map_err(NetlinkError::change(format!("add a forwarding entry to {machine}")))
    }

    pub(crate) async fn remove_remote(&self, link: u32, mac: Mac) -> Result<(), NetlinkError> {
        let mut entry = neighbour(link, AddressFamily::Bridge, NeighbourAttribute::LinkLayerAddress(mac.0.to_vec()));
        entry.header.flags = NeighbourFlags::Own;
        self.remove_entry(entry, || format!("remove the forwarding entry for {mac}")).await
    }

    async fn remove_entry(&self, entry: NeighbourMessage, what: impl FnOnce() -> String) -> Result<(), NetlinkError> {
        match self.0.neighbours().del(entry).execute().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ENOENT => Ok(()),
            removed => removed.map_err(NetlinkError::change(what())),
        }
    }
}

fn read_address(address: &NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(ip) => Some((*ip).into()),
        NeighbourAddress::Inet6(ip) => Some((*ip).into()),
        // In forwarding entries, the address length determines the family.
        NeighbourAddress::Other(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()
        }
        _ => None,
    }
}

fn neighbour(link: u32, family: AddressFamily, key: NeighbourAttribute) -> NeighbourMessage {
    let mut entry = NeighbourMessage::default();
    entry.header.family = family;
    entry.header.ifindex = link;
    entry.header.state = NeighbourState::Permanent;
    entry.header.kind = RouteType::Unspec;
    entry.attributes.push(key);
    entry
}

pub(super) fn message(route: &Route) -> RouteMessage {
    let mut message = match route.to {
        IpNet::V4(to) => {
            RouteMessageBuilder::<std::net::Ipv4Addr>::new().destination_prefix(to.network(), to.prefix_len()).build()
        }
        IpNet::V6(to) => {
            RouteMessageBuilder::<std::net::Ipv6Addr>::new().destination_prefix(to.network(), to.prefix_len()).build()
        }
    };
    message.header.protocol = PROTOCOL;
    match route.via {
        Some(via) => message.attributes.push(RouteAttribute::Gateway(via.into())),
        None => message.header.scope = RouteScope::Link,
    }
    if let Some(link) = route.link {
        message.attributes.push(RouteAttribute::Oif(link));
        if route.via.is_some() {
            // The next hop's address belongs to no network of the link.
            message.header.flags |= rtnetlink::packet_route::route::RouteFlags::Onlink;
        }
    }
    message
}

fn read(message: &RouteMessage) -> Option<KnownRoute> {
    let header = &message.header;
    if header.table != RouteHeader::RT_TABLE_MAIN || header.kind != RouteType::Unicast {
        return None;
    }
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(ip) => Some(IpAddr::V4(*ip)),
        RouteAddress::Inet6(ip) => Some(IpAddr::V6(*ip)),
        _ => None,
    };
    let (mut to, mut via, mut link) = (None, None, None);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => to = ip(address),
            RouteAttribute::Gateway(address) => via = ip(address),
            RouteAttribute::Oif(index) => link = Some(*index),
            _ => (),
        }
    }
    let any: IpAddr = match header.address_family {
        AddressFamily::Inet => std::net::Ipv4Addr::UNSPECIFIED.into(),
        _ => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let to = IpNet::new(to.unwrap_or(any), header.destination_prefix_length).ok()?;
    Some(KnownRoute { route: Route { to, via, link }, is_ours: header.protocol == PROTOCOL })
}
