//! Ethernet frames for floating addresses: heartbeats, and the probes and announcements of ARP and NDP. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::netlink::Mac;

/// EtherType of heartbeats: IEEE 802 reserves it for local use.
pub const HEARTBEAT: u16 = 0x88b5;
/// The number of claims that fit into the minimum MTU of IPv6.
pub const CLAIMS_MAX: usize = 64;
pub const ARP: u16 = 0x0806;
pub const IPV6: u16 = 0x86dd;
/// The positions and values of the bytes that make an IPv6 frame a neighbour advertisement from this link. Every router
/// lowers the hop limit, also a node that forwards for a pod.
pub const ADVERTISEMENT_BYTES: [(usize, u8); 3] = [(20, ICMPV6), (21, HOP_LIMIT), (54, ADVERTISEMENT)];
const ICMPV6: u8 = 58;
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// An ARP packet for Ethernet and IPv4 begins with these bytes. The operation follows.
const ARP_FORMAT: &[u8] = &[0, 1, 8, 0, 6, 4];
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
    /// Held, and taken from a node that is not Ready.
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
        IpAddr::V4(ip) => arp_request(mac, ip, ip),
        IpAddr::V6(ip) => {
            const ADVERTISEMENT_WITH_OVERRIDE: &[u8] = &[ADVERTISEMENT, 0, 0, 0, 0x20, 0, 0, 0];
            const TARGET_MAC_OPTION: &[u8] = &[2, 1];
            let message = [ADVERTISEMENT_WITH_OVERRIDE, &ip.octets(), TARGET_MAC_OPTION, &mac.0].concat();
            icmpv6(mac, ip, Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), message)
        }
    }
}

/// Asks who uses `ip`, and changes no neighbour's cache (RFC 5227 section 2.1.1, RFC 4862 section 5.4.2).
pub fn probe(mac: Mac, ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp_request(mac, Ipv4Addr::UNSPECIFIED, ip),
        IpAddr::V6(ip) => {
            let [.., high, low] = ip.segments();
            let solicited_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
            let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets()].concat();
            icmpv6(mac, Ipv6Addr::UNSPECIFIED, solicited_nodes, message)
        }
    }
}

/// The address that the sender of an ARP packet or of a neighbour advertisement uses, and who that is.
pub fn address_in_use(frame: &[u8]) -> Option<(IpAddr, Mac)> {
    match u16::from_be_bytes(bytes_at(frame, 12)?) {
        ARP if frame.get(HEADER_BYTES..)?.starts_with(ARP_FORMAT) => {
            Some((bytes_at::<4>(frame, 28)?.into(), Mac(bytes_at(frame, 22)?)))
        }
        IPV6 if ADVERTISEMENT_BYTES.iter().all(|(at, value)| frame.get(*at) == Some(value)) => {
            Some((bytes_at::<16>(frame, 62)?.into(), Mac(bytes_at(frame, 6)?)))
        }
        _ => None,
    }
}

fn bytes_at<const N: usize>(frame: &[u8], at: usize) -> Option<[u8; N]> {
    frame.get(at..)?.first_chunk().copied()
}

fn arp_request(mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    const REQUEST: &[u8] = &[0, 1];
    ethernet(BROADCAST, mac, ARP, &[ARP_FORMAT, REQUEST, &mac.0, &sender.octets(), &[0; 6], &target.octets()])
}

/// Fills in the checksum of `message`.
fn icmpv6(mac: Mac, source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let addresses = [source.octets(), group.octets()].concat();
    let len = message.len() as u8;
    let sum = checksum(&[&addresses[..], &[0, len, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());

    let header = [0x60, 0, 0, 0, 0, len, ICMPV6, HOP_LIMIT];
    let [.., a, b, c, d] = group.octets();
    ethernet([0x33, 0x33, a, b, c, d], mac, IPV6, &[&header, &addresses, &message])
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

    #[test]
    fn an_announcement_shows_an_address_in_use_and_a_probe_does_not() {
        let mac = Mac::derived_from("n1");
        for ip in ["192.0.2.9", "2001:db8::9"].map(|ip| ip.parse().unwrap()) {
            let frame = announcement(mac, ip);
            assert_eq!(address_in_use(&frame), Some((ip, mac)));
            assert!((0..32).all(|len| address_in_use(&frame[..len]).is_none()));
            assert_ne!(address_in_use(&probe(mac, ip)), Some((ip, mac)));
        }
    }

    #[test]
    fn a_forwarded_advertisement_shows_nothing() {
        let mut frame = announcement(Mac::derived_from("pod"), "2001:db8::9".parse().unwrap());
        frame[21] -= 1;
        assert_eq!(address_in_use(&frame), None);
    }
}
