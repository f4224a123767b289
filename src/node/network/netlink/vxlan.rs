//! VXLAN links: Ethernet frames between nodes, in UDP packets.

use std::net::Ipv6Addr;

use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::{LinkUnspec, LinkVxlan};

use super::{Links, Mac, NetlinkError};
use crate::kernel::ignore_router_advertisements;

/// A VXLAN link without learning: [`Links::replace_remote`] fills its forwarding database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vxlan<'a> {
    pub name: &'a str,
    pub id: u32,
    pub port: u16,
    pub mac: Mac,
    pub mtu: u32,
    /// Whether the underlay is IPv6. The kernel does not report this for an existing link, so each family needs its own
    /// link name.
    pub is_over_ipv6: bool,
}

impl Links {
    /// Creates or updates the link. Returns its index.
    ///
    /// The link is recreated if an immutable setting differs.
    pub(crate) async fn ensure_vxlan(&self, wanted: &Vxlan<'_>) -> Result<u32, NetlinkError> {
        if let Some(link) = self.link(wanted.name).await? {
            let index = link.header.index;
            if is_like(&link, wanted) {
                self.adjust(&link, wanted).await?;
                ignore_router_advertisements(wanted.name)?;
                return Ok(index);
            }
            self.remove(wanted.name).await?;
        }
        let mut link = LinkVxlan::new(wanted.name, wanted.id).port(wanted.port).learning(false);
        if wanted.is_over_ipv6 {
            link = link.local6(Ipv6Addr::UNSPECIFIED);
        }
        let link = link.address(wanted.mac.0.to_vec()).mtu(wanted.mtu).up().build();
        let made = self.0.link().add(link).execute().await;
        made.map_err(NetlinkError::change(format!("make VXLAN link {}", wanted.name)))?;
        ignore_router_advertisements(wanted.name)?;
        self.must_have(wanted.name).await
    }

    async fn adjust(&self, link: &LinkMessage, wanted: &Vxlan<'_>) -> Result<(), NetlinkError> {
        let has = |attribute: &LinkAttribute| link.attributes.contains(attribute);
        let mac = LinkAttribute::Address(wanted.mac.0.to_vec());
        let is_up = link.header.flags.contains(rtnetlink::packet_route::link::LinkFlags::Up);
        if has(&mac) && has(&LinkAttribute::Mtu(wanted.mtu)) && is_up {
            return Ok(());
        }
        let mut change = LinkUnspec::new_with_ifindex(link.header.index).mtu(wanted.mtu).up();
        if !has(&mac) {
            change = change.address(wanted.mac.0.to_vec());
        }
        self.set(change.build(), || format!("change VXLAN link {}", wanted.name)).await
    }
}

fn is_like(link: &LinkMessage, wanted: &Vxlan<'_>) -> bool {
    let infos = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    let settings = infos.into_iter().flatten().find_map(|info| match info {
        LinkInfo::Data(InfoData::Vxlan(settings)) => Some(settings),
        _ => None,
    });
    let Some(settings) = settings else { return false };
    [InfoVxlan::Id(wanted.id), InfoVxlan::Port(wanted.port), InfoVxlan::Learning(false)]
        .iter()
        .all(|setting| settings.contains(setting))
}
