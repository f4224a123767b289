//! Lists and deletes conntrack entries over netlink.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::libc::{ENOENT, NETLINK_NETFILTER, NLMSG_DONE, NLMSG_ERROR};
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST};
use rtnetlink::sys::Socket;

use super::{Connection, Flow};
use crate::nft::Family;
use crate::proxy::model::Endpoint;

const HEADER_LEN: usize = 16;
/// Family, version and resource, before the attributes.
const FAMILY_LEN: usize = 4;
const FAMILY_IPV4: u8 = 2;
const FAMILY_IPV6: u8 = 10;
/// Message types: the conntrack subsystem in the high byte, the operation in the low byte.
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
const TCP: u8 = 6;
const UDP: u8 = 17;

const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const STATUS_MASK: u16 = 26;
const STATUS_ANSWERED: u32 = 1 << 1;
const STATUS_DNAT: u32 = 1 << 5;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
/// Source and destination, of IPv4 and of IPv6.
const IP_SOURCE: [u16; 2] = [1, 3];
const IP_DESTINATION: [u16; 2] = [2, 4];
const PROTOCOL_NUMBER: u16 = 1;
const PORT_SOURCE: u16 = 2;
const PORT_DESTINATION: u16 = 3;
/// Flags in the upper bits of an attribute's type.
const TYPE_MASK: u16 = 0x3fff;
const NESTED: u16 = 0x8000;

/// The conntrack table of one IP family.
pub struct Table {
    socket: Socket,
    sequence: u32,
    family: u8,
}

impl Table {
    pub fn open(family: Family) -> io::Result<Self> {
        let socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        let family = if family == Family::V4 { FAMILY_IPV4 } else { FAMILY_IPV6 };
        Ok(Self { socket, sequence: 0, family })
    }

    pub(crate) fn udp_flows(&mut self) -> io::Result<Vec<Flow>> {
        self.send(GET, NLM_F_REQUEST | NLM_F_DUMP, &[])?;
        let mut flows = Vec::new();
        self.receive(|body| flows.extend(flow_of(UDP, body)))?;
        Ok(flows)
    }

    /// The connections whose destination was translated, and that have had no answer.
    pub(crate) fn unanswered_tcp_flows(&mut self) -> io::Result<Vec<Flow>> {
        let mask = STATUS_DNAT | STATUS_ANSWERED;
        let filter = [attribute(STATUS, &STATUS_DNAT.to_be_bytes()), attribute(STATUS_MASK, &mask.to_be_bytes())];
        self.send(GET, NLM_F_REQUEST | NLM_F_DUMP, &filter.concat())?;

        // Linux before 5.15 ignores the filter.
        let mut flows = Vec::new();
        self.receive(|body| {
            if status(body).is_some_and(|status| status & mask == STATUS_DNAT) {
                flows.extend(flow_of(TCP, body));
            }
        })?;
        Ok(flows)
    }

    pub(crate) fn answered(&mut self) -> io::Result<Vec<Connection>> {
        self.send(GET, NLM_F_REQUEST | NLM_F_DUMP, &[])?;
        let mut connections = Vec::new();
        let is_answered = |body: &[u8]| status(body).is_some_and(|status| status & STATUS_ANSWERED != 0);
        self.receive(|body| connections.extend(connection_of(body).filter(|_| is_answered(body))))?;
        Ok(connections)
    }

    pub fn forget(&mut self, flow: &Flow) -> io::Result<()> {
        self.delete(&flow.tuple)
    }

    pub(crate) fn forget_all_of(&mut self, networks: &[IpNet]) -> io::Result<()> {
        self.send(GET, NLM_F_REQUEST | NLM_F_DUMP, &[])?;
        let mut tuples = Vec::new();
        self.receive(|body| tuples.extend(tuple_involving(body, networks).map(<[u8]>::to_vec)))?;
        tuples.iter().try_for_each(|tuple| self.delete(tuple))
    }

    /// Deletes an entry. A missing one is not an error.
    fn delete(&mut self, tuple: &[u8]) -> io::Result<()> {
        self.send(DELETE, NLM_F_REQUEST | NLM_F_ACK, &attribute(NESTED | TUPLE_ORIGINAL, tuple))?;
        match self.receive(|_| ()) {
            Err(error) if error.raw_os_error() == Some(ENOENT) => Ok(()),
            done => done,
        }
    }

    fn send(&mut self, kind: u16, flags: u16, attributes: &[u8]) -> io::Result<()> {
        self.sequence += 1;
        let mut message = Vec::with_capacity(HEADER_LEN + FAMILY_LEN + attributes.len());
        message.extend(((HEADER_LEN + FAMILY_LEN + attributes.len()) as u32).to_ne_bytes());
        message.extend(kind.to_ne_bytes());
        message.extend(flags.to_ne_bytes());
        message.extend(self.sequence.to_ne_bytes());
        message.extend(0u32.to_ne_bytes());
        message.extend([self.family, 0, 0, 0]);
        message.extend(attributes);
        self.socket.send(&message, 0).map(drop)
    }

    /// Passes each message's payload to `each` until the kernel's reply is complete.
    fn receive(&self, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        loop {
            let (datagram, _) = self.socket.recv_from_full()?;
            if let Some(end) = read_messages(&datagram, &mut each) {
                return end;
            }
        }
    }
}

/// Passes the payloads in one datagram to `each`. Returns the reply's outcome, if it ends there.
fn read_messages(mut rest: &[u8], mut each: impl FnMut(&[u8])) -> Option<io::Result<()>> {
    loop {
        let header = rest.get(..HEADER_LEN)?;
        let len = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let kind = u16::from_ne_bytes([header[4], header[5]]);
        let body = rest.get(HEADER_LEN..len)?;

        // A dump that fails halfway ends with the error, too.
        if matches!(kind.into(), NLMSG_DONE | NLMSG_ERROR) {
            return Some(match body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                0.. => Ok(()),
                code => Err(io::Error::from_raw_os_error(-code)),
            });
        }
        each(body);
        rest = rest.get(len.next_multiple_of(4)..)?;
    }
}

fn status(body: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*find(body.get(FAMILY_LEN..)?, STATUS)?.first_chunk()?))
}

/// Parses a message's flow, if it has the wanted protocol.
fn flow_of(wanted: u8, body: &[u8]) -> Option<Flow> {
    let attributes = body.get(FAMILY_LEN..)?;
    let tuple = find(attributes, TUPLE_ORIGINAL)?;
    let protocol = *find(find(tuple, TUPLE_PROTOCOL)?, PROTOCOL_NUMBER)?.first()?;
    let to = end(tuple, IP_DESTINATION, PORT_DESTINATION)?;
    let from = end(find(attributes, TUPLE_REPLY)?, IP_SOURCE, PORT_SOURCE)?;
    (protocol == wanted).then(|| Flow { to, from, tuple: tuple.to_vec() })
}

/// The tuple that identifies a message's entry, if an address of `networks` sends or answers in it.
fn tuple_involving<'a>(body: &'a [u8], networks: &[IpNet]) -> Option<&'a [u8]> {
    let Connection { client, server, .. } = connection_of(body)?;
    let original = find(body.get(FAMILY_LEN..)?, TUPLE_ORIGINAL)?;
    networks.iter().any(|network| network.contains(&client) || network.contains(&server)).then_some(original)
}

fn connection_of(body: &[u8]) -> Option<Connection> {
    let attributes = body.get(FAMILY_LEN..)?;
    let original = find(attributes, TUPLE_ORIGINAL)?;
    Some(Connection {
        client: address(original, IP_SOURCE)?,
        destination: address(original, IP_DESTINATION)?,
        server: address(find(attributes, TUPLE_REPLY)?, IP_SOURCE)?,
    })
}

fn end(tuple: &[u8], ip: [u16; 2], port: u16) -> Option<Endpoint> {
    let port: [u8; 2] = find(find(tuple, TUPLE_PROTOCOL)?, port)?.try_into().ok()?;
    Some(Endpoint { ip: address(tuple, ip)?, port: u16::from_be_bytes(port) })
}

fn address(tuple: &[u8], [v4, v6]: [u16; 2]) -> Option<IpAddr> {
    let ips = find(tuple, TUPLE_IP)?;
    match find(ips, v4) {
        Some(ip) => <[u8; 4]>::try_from(ip).ok().map(IpAddr::from),
        None => <[u8; 16]>::try_from(find(ips, v6)?).ok().map(IpAddr::from),
    }
}

/// The payload of the attribute of type `wanted`.
fn find(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let header = attributes.get(..4)?;
        let len = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let kind = u16::from_ne_bytes([header[2], header[3]]);
        let value = attributes.get(4..len)?;
        if kind & TYPE_MASK == wanted {
            return Some(value);
        }
        attributes = attributes.get(len.next_multiple_of(4)..)?;
    }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + value.len().next_multiple_of(4));
    bytes.extend(((4 + value.len()) as u16).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tuple(from: &str, to: &str, protocol: u8) -> Vec<u8> {
        let half = |text: &str| {
            let (ip, port) = text.split_once(':').unwrap();
            (ip.parse::<std::net::Ipv4Addr>().unwrap().octets(), port.parse::<u16>().unwrap().to_be_bytes())
        };
        let ((source, source_port), (destination, port)) = (half(from), half(to));
        let ip = [attribute(IP_SOURCE[0], &source), attribute(IP_DESTINATION[0], &destination)].concat();
        let ports = [
            attribute(PROTOCOL_NUMBER, &[protocol]),
            attribute(PORT_SOURCE, &source_port),
            attribute(PORT_DESTINATION, &port),
        ];
        [attribute(NESTED | TUPLE_IP, &ip), attribute(NESTED | TUPLE_PROTOCOL, &ports.concat())].concat()
    }

    fn message(protocol: u8) -> Vec<u8> {
        let original = tuple("10.42.0.9:4000", "10.43.0.10:53", protocol);
        let reply = tuple("10.42.0.5:5353", "10.42.0.9:4000", protocol);
        let attributes =
            [attribute(NESTED | TUPLE_ORIGINAL, &original), attribute(NESTED | TUPLE_REPLY, &reply)].concat();
        [vec![FAMILY_IPV4, 0, 0, 0], attributes].concat()
    }

    #[test]
    fn a_flow_is_read_from_what_the_kernel_sends() {
        let flow = flow_of(UDP, &message(UDP)).unwrap();
        assert_eq!(flow.to, Endpoint { ip: "10.43.0.10".parse().unwrap(), port: 53 });
        assert_eq!(flow.from, Endpoint { ip: "10.42.0.5".parse().unwrap(), port: 5353 });
        assert_eq!(flow.tuple, tuple("10.42.0.9:4000", "10.43.0.10:53", UDP));
    }

    #[test]
    fn a_connection_belongs_to_its_client_and_to_the_pod_behind_the_service() {
        let involves = |ip: &str| tuple_involving(&message(6), &[ip.parse::<IpAddr>().unwrap().into()]).is_some();
        assert!(involves("10.42.0.9") && involves("10.42.0.5"));
        assert!(!involves("10.42.0.6") && !involves("10.43.0.10"));
    }

    #[test]
    fn a_dump_that_ends_with_an_error_has_failed() {
        let outcome = |code: i32| {
            let mut datagram = vec![0_u8; HEADER_LEN];
            datagram[..4].copy_from_slice(&(HEADER_LEN as u32 + 4).to_ne_bytes());
            datagram[4..6].copy_from_slice(&(NLMSG_DONE as u16).to_ne_bytes());
            datagram.extend(code.to_ne_bytes());
            read_messages(&datagram, |_| ()).unwrap().map_err(|error| error.raw_os_error())
        };
        assert_eq!([0, -12].map(outcome), [Ok(()), Err(Some(12))]);
    }

    #[test]
    fn other_protocols_and_cut_messages_are_no_flow() {
        assert_eq!(flow_of(UDP, &message(6)), None);
        let whole = message(UDP);
        assert!((0..whole.len()).all(|len| flow_of(UDP, &whole[..len]).is_none()));
    }
}
