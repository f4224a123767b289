//! The machine's addresses, including floating ones.
//!
//! A floating address is a deprecated host address with a lifetime, so the kernel does not choose it as a source.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope,
};

use super::survey::AddressState;
use super::{Links, NetlinkError, dump};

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

    /// Returns the global addresses except floating ones. Addresses that will not last come after the others.
    pub(crate) async fn own_addresses(&self) -> Result<Vec<OwnAddress>, NetlinkError> {
        let mut messages = self.address_messages().await?;
        messages.sort_by_key(AddressState::of);
        Ok(messages.iter().filter_map(OwnAddress::of).filter(|own| !own.is_floating).collect())
    }

    /// Adds or renews a floating address.
    pub(crate) async fn lease_address(&self, link: u32, ip: IpAddr, lifetime: Duration) -> Result<(), NetlinkError> {
        let address = AddressMessageBuilder::<IpAddr>::new().ifindex(link).address(ip, IpNet::from(ip).prefix_len());
        let mut message = address.lifetimes(0, lifetime.as_secs() as u32).build();
        if ip.is_ipv6() {
            // The election has probed. A route to the address would outlast its removal.
            message.header.flags |= AddressHeaderFlags::NoDad;
            message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute));
        }
        self.0.address().replace(message).execute().await.map_err(NetlinkError::change(format!("add address {ip}")))
    }

    /// Removes `ip` if the link has it as a floating address.
    pub(crate) async fn remove_floating_address(&self, link: u32, ip: IpAddr) -> Result<(), NetlinkError> {
        let floating = Some(OwnAddress { ip, network: ip.into(), link, is_floating: true });
        let found = self.address_messages().await?.into_iter().find(|message| OwnAddress::of(message) == floating);
        let Some(message) = found else { return Ok(()) };
        self.remove_expiring(ip, message).await
    }

    /// Removes the floating addresses that have at most `lifetime` left.
    pub(crate) async fn remove_floating_addresses(&self, lifetime: Duration) -> Result<(), NetlinkError> {
        let ends_soon = |attribute: &AddressAttribute| match attribute {
            AddressAttribute::CacheInfo(times) => u64::from(times.ifa_valid) <= lifetime.as_secs(),
            _ => false,
        };
        for message in self.address_messages().await? {
            if let Some(own) = OwnAddress::of(&message).filter(|own| own.is_floating)
                && message.attributes.iter().any(ends_soon)
            {
                self.remove_expiring(own.ip, message).await?;
            }
        }
        Ok(())
    }

    async fn remove_expiring(&self, ip: IpAddr, message: AddressMessage) -> Result<(), NetlinkError> {
        let removed = self.0.address().del(message).execute().await;
        match removed.map_err(NetlinkError::change(format!("remove address {ip}"))) {
            Err(error) if error.errno() == Some(nix::libc::EADDRNOTAVAIL) => Ok(()),
            removed => removed,
        }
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

    pub(super) async fn address_messages(&self) -> Result<Vec<AddressMessage>, NetlinkError> {
        dump("list addresses", || self.0.address().dump().execute(), Some).await
    }
}
