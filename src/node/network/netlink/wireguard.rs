//! WireGuard links: encrypted packets between nodes.
//!
//! Private keys are generated here and stored only in the kernel. Calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ipnet::IpNet;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload, ParseableParametrized,
};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute, WireguardCmd,
    WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use nix::libc::NETLINK_GENERIC;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags};
use rtnetlink::sys::Socket;
use rtnetlink::{LinkUnspec, LinkWireguard};

use super::{Links, NetlinkError};
use skiff_security::random_bytes;

/// Peers per message; the kernel limits a message to 64 KiB.
const PEERS_PER_MESSAGE: usize = 64;

/// A public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub [u8; 32]);

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Key {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let bytes = BASE64.decode(text.trim()).map_err(drop)?;
        bytes.try_into().map(Self).map_err(drop)
    }
}

impl Links {
    /// Ensures that a WireGuard link is up. Returns its index and alias.
    pub(crate) async fn ensure_wireguard(&self, name: &str, mtu: u32) -> Result<(u32, Option<String>), NetlinkError> {
        if self.link(name).await?.is_none() {
            let made = self.0.link().add(LinkWireguard::new(name).mtu(mtu).up().build()).execute().await;
            made.map_err(NetlinkError::change(format!("make WireGuard link {name}")))?;
        }
        let link = self.link(name).await?.ok_or_else(|| NetlinkError::NoLink(name.into()))?;
        let index = link.header.index;
        if !link.attributes.contains(&LinkAttribute::Mtu(mtu)) || !link.header.flags.contains(LinkFlags::Up) {
            let change = LinkUnspec::new_with_ifindex(index).mtu(mtu).up().build();
            self.set(change, || format!("change WireGuard link {name}")).await?;
        }
        let alias = link.attributes.into_iter().find_map(|attribute| match attribute {
            LinkAttribute::IfAlias(alias) => Some(alias),
            _ => None,
        });
        Ok((index, alias))
    }

    /// Sets the link's alias.
    pub(crate) async fn set_alias(&self, link: u32, alias: &str) -> Result<(), NetlinkError> {
        self.set(LinkUnspec::new_with_ifindex(link).alias(alias).build(), || format!("note {alias:?} on a link")).await
    }
}

/// The settings and state of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tunnel {
    /// Where packets are sent; the kernel changes it to where the peer's packets come from.
    pub endpoint: Option<SocketAddr>,
    /// The peer's allowed IPs.
    pub networks: BTreeSet<IpNet>,
    /// Persistent keepalive interval, which keeps NAT mappings open; zero disables it.
    pub keepalive_secs: u16,
    /// Unix time of the last handshake; zero if there was none.
    pub handshake_secs: i64,
}

/// The state of a link in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// Unset on a new link.
    pub key: Option<Key>,
    pub tunnels: BTreeMap<Key, Tunnel>,
}

/// A connection to the kernel's WireGuard.
pub struct Wireguard {
    socket: Socket,
    family: u16,
}

impl Wireguard {
    /// Fails with `NotFound` if the kernel has none, or no link of this kind yet.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_GENERIC)?;
        socket.bind_auto()?;
        let mut this = Self { socket, family: 0 };
        let name = GenlCtrlAttrs::FamilyName(WireguardMessage::family_name().to_owned());
        let answers = this.exchange(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![name] }, NLM_F_ACK)?;
        let mut ids = answers.into_iter().flat_map(|answer| answer.nlas).filter_map(|attribute| match attribute {
            GenlCtrlAttrs::FamilyId(id) => Some(id),
            _ => None,
        });
        this.family = ids.next_back().ok_or(io::ErrorKind::NotFound)?;
        Ok(this)
    }

    pub fn read(&mut self, link: &str) -> io::Result<Device> {
        let attributes = vec![WireguardAttribute::IfName(link.to_owned())];
        let answers = self.exchange(WireguardMessage { cmd: WireguardCmd::GetDevice, attributes }, NLM_F_DUMP)?;
        let mut device = Device::default();
        for attribute in answers.into_iter().flat_map(|answer| answer.attributes) {
            match attribute {
                WireguardAttribute::PublicKey(key) => device.key = Some(Key(key)),
                // A peer with many allowed IPs spans several messages.
                WireguardAttribute::Peers(peers) => peers.iter().for_each(|peer| take_in(&mut device.tunnels, peer)),
                _ => (),
            }
        }
        Ok(device)
    }

    /// Sets a new private key and the listen port.
    pub(crate) fn renew_key(&mut self, link: &str, port: u16) -> io::Result<()> {
        let mut private: [u8; 32] = random_bytes();
        // Curve25519 clamping.
        private[0] &= 0xf8;
        private[31] = (private[31] & 0x7f) | 0x40;
        let attributes = vec![
            WireguardAttribute::IfName(link.to_owned()),
            WireguardAttribute::PrivateKey(private),
            WireguardAttribute::ListenPort(port),
        ];
        self.set(attributes)
    }

    /// Adds or changes peers; without a tunnel, a peer is removed.
    pub fn change(&mut self, link: &str, changes: &[(Key, Option<Tunnel>)]) -> io::Result<()> {
        for part in changes.chunks(PEERS_PER_MESSAGE) {
            let peers = part.iter().map(|(key, tunnel)| peer(key, tunnel.as_ref())).collect();
            self.set(vec![WireguardAttribute::IfName(link.to_owned()), WireguardAttribute::Peers(peers)])?;
        }
        Ok(())
    }

    fn set(&mut self, attributes: Vec<WireguardAttribute>) -> io::Result<()> {
        self.exchange(WireguardMessage { cmd: WireguardCmd::SetDevice, attributes }, NLM_F_ACK).map(drop)
    }

    /// Sends a message and collects the answers to it.
    fn exchange<M>(&mut self, message: M, flags: u16) -> io::Result<Vec<M>>
    where
        M: GenlFamily + Emitable + ParseableParametrized<[u8], GenlHeader> + fmt::Debug,
    {
        let mut message = GenlMessage::from_payload(message);
        message.set_resolved_family_id(self.family);
        let mut packet = NetlinkMessage::from(message);
        packet.header.flags = NLM_F_REQUEST | flags;
        packet.finalize();
        let mut bytes = vec![0; packet.buffer_len()];
        packet.serialize(&mut bytes);
        self.socket.send(&bytes, 0)?;
        let mut answers = Vec::new();
        loop {
            let (datagram, _) = self.socket.recv_from_full()?;
            let mut rest = datagram.as_slice();
            while !rest.is_empty() {
                let answer = NetlinkMessage::<GenlMessage<M>>::deserialize(rest);
                let answer = answer.map_err(|error| io::Error::other(error.to_string()))?;
                match answer.payload {
                    NetlinkPayload::InnerMessage(message) => answers.push(message.payload),
                    NetlinkPayload::Error(error) if error.raw_code() != 0 => return Err(error.to_io()),
                    NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(answers),
                    _ => (),
                }
                let len = (answer.header.length as usize).next_multiple_of(4);
                rest = rest.get(len..).unwrap_or_default();
            }
        }
    }
}

fn peer(key: &Key, tunnel: Option<&Tunnel>) -> WireguardPeer {
    let mut attributes = vec![WireguardPeerAttribute::PublicKey(key.0)];
    let Some(tunnel) = tunnel else {
        attributes.push(WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe));
        return WireguardPeer(attributes);
    };
    let network = |network: &IpNet| {
        let family = if network.addr().is_ipv4() { WireguardAddressFamily::Ipv4 } else { WireguardAddressFamily::Ipv6 };
        WireguardAllowedIp(vec![
            WireguardAllowedIpAttr::Family(family),
            WireguardAllowedIpAttr::IpAddr(network.network()),
            WireguardAllowedIpAttr::Cidr(network.prefix_len()),
        ])
    };
    attributes.extend([
        WireguardPeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
        WireguardPeerAttribute::PersistentKeepalive(tunnel.keepalive_secs),
        WireguardPeerAttribute::AllowedIps(tunnel.networks.iter().map(network).collect()),
    ]);
    attributes.extend(tunnel.endpoint.map(WireguardPeerAttribute::Endpoint));
    WireguardPeer(attributes)
}

fn take_in(tunnels: &mut BTreeMap<Key, Tunnel>, peer: &WireguardPeer) {
    let key = peer.iter().find_map(|attribute| match attribute {
        WireguardPeerAttribute::PublicKey(key) => Some(Key(*key)),
        _ => None,
    });
    let Some(key) = key else { return };
    let new = Tunnel { endpoint: None, networks: BTreeSet::new(), keepalive_secs: 0, handshake_secs: 0 };
    let tunnel = tunnels.entry(key).or_insert(new);
    for attribute in peer.iter() {
        match attribute {
            WireguardPeerAttribute::Endpoint(endpoint) => tunnel.endpoint = Some(*endpoint),
            WireguardPeerAttribute::PersistentKeepalive(secs) => tunnel.keepalive_secs = *secs,
            WireguardPeerAttribute::LastHandshake(time) => tunnel.handshake_secs = time.seconds,
            WireguardPeerAttribute::AllowedIps(ips) => tunnel.networks.extend(ips.iter().filter_map(network)),
            _ => (),
        }
    }
}

fn network(allowed: &WireguardAllowedIp) -> Option<IpNet> {
    let (mut ip, mut len) = (None, None);
    for attribute in allowed.iter() {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(address) => ip = Some(*address),
            WireguardAllowedIpAttr::Cidr(bits) => len = Some(*bits),
            _ => (),
        }
    }
    IpNet::new(ip?, len?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_attributes_round_trip() {
        let key = Key([7; 32]);
        assert_eq!(key.to_string().parse(), Ok(key));
        assert_eq!("c2hvcnQ=".parse::<Key>(), Err(()));
        let tunnel = Tunnel {
            endpoint: "192.0.2.2:51820".parse().ok(),
            networks: ["10.42.1.0/24", "fd00:42:0:1::/64"].map(|network| network.parse().unwrap()).into(),
            keepalive_secs: 25,
            handshake_secs: 0,
        };
        let mut tunnels = BTreeMap::new();
        take_in(&mut tunnels, &peer(&key, Some(&tunnel)));
        assert_eq!(tunnels[&key], tunnel);
    }
}
