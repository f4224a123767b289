//! Routes to the pods of other nodes, and the neighbour entries that they need.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{NeighbourMessageBuilder, RouteMessageBuilder};

use super::{Links, Mac, NetlinkError, dump};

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
        self.pick_routes(|message| read(&message)).await
    }

    pub(super) async fn pick_routes<T>(
        &self,
        pick: impl Fn(RouteMessage) -> Option<T>,
    ) -> Result<Vec<T>, NetlinkError> {
        let mut picked = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            picked.extend(dump("list routes", || self.0.route().dump().match_family(family).execute(), &pick).await?);
        }
        Ok(picked)
    }

    /// Adds the route, or changes the one to the same network.
    pub(crate) async fn replace_route(&self, route: &Route) -> Result<(), NetlinkError> {
        let added = self.0.route().replace(message(route)).execute().await;
        added.map_err(NetlinkError::change(format!("add a route to {}", route.to)))
    }

    /// Deletes a route if it exists.
    pub async fn remove_route(&self, route: &Route) -> Result<(), NetlinkError> {
        match self.0.route().del(message(route)).execute().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.to_io().raw_os_error() == Some(nix::libc::ESRCH) => {
                Ok(())
            }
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
        let permanent = |entry: NeighbourMessage| {
            let (mut mac, mut ip) = (None, None);
            for attribute in &entry.attributes {
                match attribute {
                    NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok().map(Mac),
                    NeighbourAttribute::Destination(address) => ip = read_address(address),
                    _ => (),
                }
            }
            mac.zip(ip).filter(|_| entry.header.ifindex == link && entry.header.state == NeighbourState::Permanent)
        };
        dump("list neighbours", || self.0.neighbour().dump().match_family(family).execute(), permanent).await
    }

    /// Sets a permanent neighbour entry.
    pub(crate) async fn replace_neighbour(&self, link: u32, ip: IpAddr, mac: Mac) -> Result<(), NetlinkError> {
        let entry = NeighbourMessageBuilder::new().ifindex(link).destination(ip).link_layer_address(&mac.0);
        let added = self.0.neighbour().replace(entry.build()).execute().await;
        added.map_err(NetlinkError::change(format!("add a neighbour entry for {ip}")))
    }

    pub(crate) async fn remove_neighbour(&self, link: u32, ip: IpAddr) -> Result<(), NetlinkError> {
        let entry = NeighbourMessageBuilder::new().ifindex(link).destination(ip).build();
        self.remove_entry(entry, || format!("remove the neighbour entry for {ip}")).await
    }

    /// Sets the forwarding entry of `mac` on a VXLAN link.
    pub(crate) async fn replace_remote(&self, link: u32, mac: Mac, machine: IpAddr) -> Result<(), NetlinkError> {
        let added = self.0.neighbour().replace(forwarding(link, mac).destination(machine).build()).execute().await;
        added.map_err(NetlinkError::change(format!("add a forwarding entry to {machine}")))
    }

    pub(crate) async fn remove_remote(&self, link: u32, mac: Mac) -> Result<(), NetlinkError> {
        self.remove_entry(forwarding(link, mac).build(), || format!("remove the forwarding entry for {mac}")).await
    }

    async fn remove_entry(&self, entry: NeighbourMessage, what: impl FnOnce() -> String) -> Result<(), NetlinkError> {
        match self.0.neighbour().del(entry).execute().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.to_io().raw_os_error() == Some(nix::libc::ENOENT) => {
                Ok(())
            }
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

fn forwarding(link: u32, mac: Mac) -> NeighbourMessageBuilder {
    let entry = NeighbourMessageBuilder::new().ifindex(link).family(AddressFamily::Bridge);
    entry.link_layer_address(&mac.0).flags(NeighbourFlags::Own)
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
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.kind = RouteType::Unicast;
    message.header.protocol = PROTOCOL;
    match route.via {
        Some(via) => message.attributes.push(RouteAttribute::Gateway(via.into())),
        None => message.header.scope = RouteScope::Link,
    }
    if let Some(link) = route.link {
        message.attributes.push(RouteAttribute::Oif(link));
        if route.via.is_some() {
            // The next hop's address belongs to no network of the link.
            message.header.flags |= rtnetlink::packet_route::route::RouteFlags::OnLink;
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
