//! The machine's addresses, including floating ones.
//!
//! A floating address is a deprecated host address with a lifetime, so the kernel does not choose it as a source.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope, CacheInfo};

use super::{Links, NetlinkError};

/// An address of this machine that other machines can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnAddress {
    pub ip: IpAddr,
    pub network: IpNet,
    pub link: u32,
    pub is_floating: bool,
}

impl OwnAddress {
    pub(super) fn of(message: &AddressMessage) -> Option<Self> {
        let (mut local, mut address, mut is_leased) = (None, None, false);
        for attribute in &message.attributes {
            match attribute {
                AddressAttribute::Local(ip) => local = Some(*ip),
                AddressAttribute::Address(ip) => address = Some(*ip),
                AddressAttribute::CacheInfo(times) => {
                    is_leased = times.ifa_preferred == 0 && times.ifa_valid != u32::MAX
                }
                _ => (),
            }
        }
        // On a point-to-point link, `Address` is the peer's.
        let ip = local.or(address).filter(|_| message.header.scope == AddressScope::Universe)?;
        let network = IpNet::new(ip, message.header.prefix_len).ok()?;
        Some(Self { ip, network, link: message.header.index, is_floating: is_leased && network == ip.into() })
    }
}

impl Links {
    /// Global addresses in the kernel's order.
    pub async fn addresses(&self) -> Result<Vec<OwnAddress>, NetlinkError> {
        Ok(self.address_messages().await?.iter().filter_map(OwnAddress::of).collect())
    }

    /// Global addresses except floating ones.
    pub async fn own_addresses(&self) -> Result<Vec<OwnAddress>, NetlinkError> {
        Ok(self.addresses().await?.into_iter().filter(|own| !own.is_floating).collect())
    }

    /// Adds or renews a floating address.
    pub async fn lease_address(&self, link: u32, ip: IpAddr, lifetime: Duration) -> Result<(), NetlinkError> {
        let mut times = CacheInfo::default();
        times.ifa_valid = lifetime.as_secs() as u32;
        let mut request = self.0.address().add(link, ip, IpNet::from(ip).prefix_len()).replace();
        let message = request.message_mut();
        message.attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
        message.attributes.push(AddressAttribute::CacheInfo(times));
        message.header.flags.set(AddressHeaderFlags::Nodad, ip.is_ipv6());
        request.execute().await.map_err(NetlinkError::change(format!("add address {ip}")))
    }

    /// Removes `ip` if the link has it as a floating address.
    pub async fn remove_floating_address(&self, link: u32, ip: IpAddr) -> Result<(), NetlinkError> {
        let floating = Some(OwnAddress { ip, network: ip.into(), link, is_floating: true });
        let found = self.address_messages().await?.into_iter().find(|message| OwnAddress::of(message) == floating);
        let Some(message) = found else { return Ok(()) };
        self.0.address().del(message).execute().await.map_err(NetlinkError::change(format!("remove address {ip}")))
    }

    /// Removes the global addresses of a link for which `is_stale` holds.
    pub(crate) async fn remove_addresses(
        &self,
        link: u32,
        is_stale: impl Fn(IpNet) -> bool,
    ) -> Result<(), NetlinkError> {
        for own in self.own_addresses().await? {
            if own.link == link && is_stale(own.network) {
                self.remove_address(link, own.ip).await?;
            }
        }
        Ok(())
    }

    async fn address_messages(&self) -> Result<Vec<AddressMessage>, NetlinkError> {
        self.0.address().get().execute().try_collect().await.map_err(NetlinkError::change("list addresses"))
    }
}
