//! VXLAN links: Ethernet frames between nodes, in UDP packets.

use std::net::IpAddr;

use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVxlan};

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
    /// The source address of the outer packets, which may be unspecified. A link cannot change its family, and the kernel
    /// does not always report it, so each family needs its own link name.
    pub source: IpAddr,
}

impl Vxlan<'_> {
    fn source_setting(&self) -> InfoVxlan {
        match self.source {
            IpAddr::V4(ip) => InfoVxlan::Local(ip),
            IpAddr::V6(ip) => InfoVxlan::Local6(ip),
        }
    }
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
        let link = LinkVxlan::new(wanted.name, wanted.id).port(wanted.port).learning(false);
        let link = link.append_info_data(wanted.source_setting());
        let link = link.address(wanted.mac.0.to_vec()).mtu(wanted.mtu).up().build();
        let made = self.0.link().add(link).execute().await;
        made.map_err(NetlinkError::change(format!("make VXLAN link {}", wanted.name)))?;
        ignore_router_advertisements(wanted.name)?;
        self.must_have(wanted.name).await
    }

    async fn adjust(&self, link: &LinkMessage, wanted: &Vxlan<'_>) -> Result<(), NetlinkError> {
        let source = settings_of(link).iter().find(|it| matches!(it, InfoVxlan::Local(_) | InfoVxlan::Local6(_)));
        if source.map_or(!wanted.source.is_unspecified(), |source| *source != wanted.source_setting()) {
            let change = LinkMessageBuilder::<LinkVxlan>::new(wanted.name).append_info_data(wanted.source_setting());
            let changed = self.0.link().change(change.build()).execute().await;
            changed.map_err(NetlinkError::change(format!("change the address of VXLAN link {}", wanted.name)))?;
        }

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

fn settings_of(link: &LinkMessage) -> &[InfoVxlan] {
    let infos = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    let settings = infos.into_iter().flatten().find_map(|info| match info {
        LinkInfo::Data(InfoData::Vxlan(settings)) => Some(settings),
        _ => None,
    });
    settings.map_or(&[], Vec::as_slice)
}

fn is_like(link: &LinkMessage, wanted: &Vxlan<'_>) -> bool {
    let settings = settings_of(link);
    [InfoVxlan::Id(wanted.id), InfoVxlan::Port(wanted.port), InfoVxlan::Learning(false)]
        .iter()
        .all(|setting| settings.contains(setting))
}
