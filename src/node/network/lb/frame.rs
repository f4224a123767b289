//! Ethernet frames for floating addresses: heartbeats, gratuitous ARP and unsolicited neighbour advertisements. Pure.

use std::net::{IpAddr, Ipv6Addr};

use crate::netlink::Mac;

/// EtherType of heartbeats: IEEE 802 reserves it for local use.
pub const HEARTBEAT: u16 = 0x88b5;
/// The number of claims that fit into the minimum MTU of IPv6.
pub const CLAIMS_MAX: usize = 64;
const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const BROADCAST: [u8; 6] = [0xff; 6];
const HEADER_BYTES: usize = 14;
const FRAME_BYTES_MIN: usize = 60;
/// Protocol and version. The sender, the number of claims and the claims follow.
const MAGIC: &[u8] = b"skiff\x01";
/// An IPv6 or IPv4-mapped address, and whether it is held.
const CLAIM_BYTES: usize = 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Held,
    Released,
    /// Held, and taken from a node that is not Ready. Earlier versions read it as `Held`.
    Seized,
}

/// Like ARP, heartbeats are not authenticated and do not leave their network.
#[derive(Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub sender: u64,
    /// At most [`CLAIMS_MAX`].
    pub claims: Vec<(IpAddr, Claim)>,
}

impl Heartbeat {
    pub fn encode(&self, from: Mac) -> Vec<u8> {
        let mut payload = [MAGIC, &self.sender.to_be_bytes(), &[self.claims.len() as u8]].concat();
        for (ip, claim) in &self.claims {
            payload.extend(match ip {
                IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
                IpAddr::V6(ip) => ip.octets(),
            });
            payload.push(match claim {
                Claim::Released => 0,
                Claim::Held => 1,
                Claim::Seized => 2,
            });
        }
        ethernet(BROADCAST, from, HEARTBEAT, &[&payload])
    }

    pub fn decode(frame: &[u8]) -> Option<Self> {
        let (sender, rest) = frame.get(HEADER_BYTES..)?.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (count, rest) = rest.split_first()?;
        let claims = rest.as_chunks::<CLAIM_BYTES>().0.get(..usize::from(*count))?.iter().map(|[ip @ .., held]| {
            let claim = match held {
                0 => Claim::Released,
                2 => Claim::Seized,
                _ => Claim::Held,
            };
            (Ipv6Addr::from(*ip).to_canonical(), claim)
        });
        Some(Self { sender: u64::from_be_bytes(*sender), claims: claims.collect() })
    }
}

/// Tells all neighbours that `ip` is at `mac` (RFC 5227 section 2.3, RFC 4861 section 7.2.6).
pub fn announcement(mac: Mac, ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => {
            const REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
            ethernet(BROADCAST, mac, ARP, &[&REQUEST, &mac.0, &ip.octets(), &[0; 6], &ip.octets()])
        }
        IpAddr::V6(ip) => {
            const ADVERTISEMENT_WITH_OVERRIDE: &[u8] = &[136, 0, 0, 0, 0x20, 0, 0, 0];
            const TARGET_MAC_OPTION: &[u8] = &[2, 1];
            let addresses = [ip.octets(), Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets()].concat();
            let mut message = [ADVERTISEMENT_WITH_OVERRIDE, &ip.octets(), TARGET_MAC_OPTION, &mac.0].concat();
            let len = message.len() as u8;
            let sum = checksum(&[&addresses[..], &[0, len, 0, ICMPV6], &message].concat());
            message[2..4].copy_from_slice(&sum.to_be_bytes());
            let header = [0x60, 0, 0, 0, 0, len, ICMPV6, 255];
            ethernet([0x33, 0x33, 0, 0, 0, 1], mac, IPV6, &[&header, &addresses, &message])
        }
    }
}

fn ethernet(to: [u8; 6], from: Mac, ether_type: u16, payload: &[&[u8]]) -> Vec<u8> {
    let mut frame = [&to[..], &from.0, &ether_type.to_be_bytes(), &payload.concat()].concat();
    frame.resize(frame.len().max(FRAME_BYTES_MIN), 0);
    frame
}

/// The Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.as_chunks().0.iter().fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_round_trip_and_other_frames_are_ignored() {
        let (mac, ip) = (Mac::derived_from("n1"), "192.0.2.9".parse().unwrap());
        let claims = vec![(ip, Claim::Held), (ip, Claim::Seized), ("2001:db8::9".parse().unwrap(), Claim::Released)];
        let heartbeat = Heartbeat { sender: 7, claims };
        let frame = heartbeat.encode(mac);
        assert_eq!(Heartbeat::decode(&frame), Some(heartbeat));
        assert!((0..frame.len()).all(|len| Heartbeat::decode(&frame[..len]).is_none()));
        assert_eq!(Heartbeat::decode(&announcement(mac, ip)), None);
    }
}
