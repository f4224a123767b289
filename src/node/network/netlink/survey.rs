//! The machine's addresses and default routes, with all that matters to the choice of a node's address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::net::if_::{InterfaceFlags, if_indextoname};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteNextHopAttribute, RouteType,
};

use super::{Links, NetlinkError, OwnAddress, here, on_thread, with_netlink};

#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The addresses are in the kernel's order. Floating addresses are left out.
    pub addresses: Vec<LocalAddress>,
    /// These are the default routes of the main table that have a next hop.
    pub default_routes: Vec<DefaultRoute>,
    /// These links have a default route, or half of one, in any table. VPNs add such routes, mostly without a next hop.
    pub default_links: Vec<u32>,
}

#[derive(Clone, Debug)]
pub struct LocalAddress {
    /// The address with the prefix length of its network.
    pub network: IpNet,
    pub state: AddressState,
    pub link: u32,
    /// The name of the link, or the address's own label, such as `eth0:1`.
    pub interface: String,
    pub is_up: bool,
    pub has_carrier: bool,
    /// Tunnels and modems have no neighbours.
    pub has_neighbours: bool,
}

/// The better states come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressState {
    Preferred,
    /// It works until its lifetime ends.
    Deprecated,
    /// Duplicate address detection has not ended.
    Tentative,
    /// It serves the privacy of outgoing connections, and is replaced every day (RFC 8981).
    Temporary,
    /// Another machine has it.
    Duplicate,
}

#[derive(Clone, Copy, Debug)]
pub struct DefaultRoute {
    pub is_ipv4: bool,
    pub link: u32,
    /// This is `None` if the next hop is of the other family.
    pub gateway: Option<IpAddr>,
    pub preferred_source: Option<IpAddr>,
    pub metric: u32,
}

impl Survey {
    pub async fn take() -> Result<Self, NetlinkError> {
        with_netlink(read).await
    }

    /// Returns whether `ip` is in one of this machine's local networks, where traffic costs nothing.
    pub fn is_neighbour(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|own| own.has_neighbours && own.network.contains(&ip))
    }

    /// Does what [`Survey::take`] does, with or without a runtime on the calling thread.
    pub fn take_blocking() -> Result<Self, NetlinkError> {
        on_thread(|| here(read))
    }
}

impl AddressState {
    pub(super) fn of(message: &AddressMessage) -> Self {
        let has = |flag: AddressHeaderFlags| message.header.flags.contains(flag);
        if has(AddressHeaderFlags::DadFailed) {
            Self::Duplicate
        } else if message.header.family == AddressFamily::Inet6 && has(AddressHeaderFlags::Secondary) {
            // IFA_F_TEMPORARY is the same bit.
            Self::Temporary
        } else if has(AddressHeaderFlags::Tentative) {
            Self::Tentative
        } else if has(AddressHeaderFlags::Deprecated) {
            Self::Deprecated
        } else {
            Self::Preferred
        }
    }
}

async fn read(links: Links) -> Result<Survey, NetlinkError> {
    let messages = links.address_messages().await?;
    let flags = interface_flags().map_err(|errno| NetlinkError::Open(errno.into()))?;
    let addresses = messages.iter().filter_map(|message| local_address(message, &flags)).collect();

    let of_message = |message| Some(default_routes_in(&message)).filter(|routes| !routes.is_empty());
    let default_routes = links.pick_routes(of_message).await?.into_iter().flatten().collect();
    let default_links = links.pick_routes(|message| default_links_in(&message)).await?.concat();
    Ok(Survey { addresses, default_routes, default_links })
}

fn default_links_in(message: &RouteMessage) -> Option<Vec<u32>> {
    if message.header.kind != RouteType::Unicast || message.header.destination_prefix_length > 1 {
        return None;
    }
    message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(link) => Some(vec![*link]),
        RouteAttribute::MultiPath(hops) => Some(hops.iter().map(|hop| hop.interface_index).collect()),
        _ => None,
    })
}

fn interface_flags() -> nix::Result<BTreeMap<String, InterfaceFlags>> {
    Ok(nix::ifaddrs::getifaddrs()?.map(|entry| (entry.interface_name, entry.flags)).collect())
}

fn local_address(message: &AddressMessage, flags: &BTreeMap<String, InterfaceFlags>) -> Option<LocalAddress> {
    if OwnAddress::of(message).is_some_and(|own| own.is_floating) {
        return None;
    }
    let (mut local, mut address, mut label) = (None, None, None);
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Address(ip) => address = Some(*ip),
            AddressAttribute::Label(name) => label = Some(name.clone()),
            _ => (),
        }
    }

    let link = message.header.index;
    let interface = label.or_else(|| if_indextoname(link).ok()?.into_string().ok())?;
    let flags = *flags.get(&interface)?;
    Some(LocalAddress {
        // On a point-to-point link, `Address` is the peer's.
        network: IpNet::new(local.or(address)?, message.header.prefix_len).ok()?,
        state: AddressState::of(message),
        link,
        interface,
        is_up: flags.contains(InterfaceFlags::IFF_UP),
        has_carrier: flags.contains(InterfaceFlags::IFF_RUNNING),
        has_neighbours: !flags.intersects(InterfaceFlags::IFF_POINTOPOINT | InterfaceFlags::IFF_NOARP),
    })
}

/// Returns one route for each next hop.
fn default_routes_in(message: &RouteMessage) -> Vec<DefaultRoute> {
    let header = &message.header;
    let is_main = header.table == RouteHeader::RT_TABLE_MAIN && header.kind == RouteType::Unicast;
    if !is_main || header.destination_prefix_length != 0 {
        return Vec::new();
    }

    let (mut hops, mut preferred_source, mut metric) = (Vec::new(), None, 0);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Oif(link) => {
                hops.extend(message.attributes.iter().find_map(gateway_of).map(|via| (*link, via)))
            }
            RouteAttribute::MultiPath(all) => hops.extend(
                all.iter()
                    .filter_map(|hop| Some((hop.interface_index, hop.attributes.iter().find_map(gateway_of_hop)?))),
            ),
            RouteAttribute::PrefSource(address) => preferred_source = ip_of(address),
            RouteAttribute::Priority(priority) => metric = *priority,
            _ => (),
        }
    }

    let is_ipv4 = header.address_family == AddressFamily::Inet;
    hops.into_iter().map(|(link, gateway)| DefaultRoute { is_ipv4, link, gateway, preferred_source, metric }).collect()
}

/// A gateway of the other IP family has no address here.
fn gateway_of(attribute: &RouteAttribute) -> Option<Option<IpAddr>> {
    match attribute {
        RouteAttribute::Gateway(address) => Some(ip_of(address)),
        RouteAttribute::Via(_) => Some(None),
        _ => None,
    }
}

fn gateway_of_hop(attribute: &RouteNextHopAttribute) -> Option<Option<IpAddr>> {
    match attribute {
        RouteNextHopAttribute::Gateway(address) => Some(ip_of(address)),
        RouteNextHopAttribute::Via(_) => Some(None),
        _ => None,
    }
}

fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(ip) => Some((*ip).into()),
        RouteAddress::Inet6(ip) => Some((*ip).into()),
        _ => None,
    }
}
