//! The machine's Ethernet interfaces, and packet sockets on them.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use nix::libc::{
    BPF_ABS, BPF_B, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, PACKET_OTHERHOST, SKF_AD_IFINDEX, SKF_AD_OFF,
    SKF_AD_PKTTYPE,
};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, MsgFlags, sendto};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::net::UdpSocket;

use super::frame;
use crate::netlink::{Mac, OwnAddress};
use skiff_object::view::servicelb::Obstacle;

const FRAME_BYTES_MAX: usize = 1_514;
/// This is more than the buffer of a socket holds.
const QUEUED_FRAMES_MAX: usize = 65_536;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interface {
    pub index: u32,
    pub mac: Mac,
    address: LinkAddr,
}

/// What a socket receives. Sockets are read in this order, which is that in which a new holder sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Arp,
    NeighbourAdvertisements,
    Heartbeats,
}

/// Receives one protocol from one interface, and sends any frame. Tokio's `UdpSocket` serves as a wrapper for any
/// datagram socket.
pub struct PacketSocket(UdpSocket);

impl PacketSocket {
    pub fn open(protocol: Protocol, link: u32) -> io::Result<Self> {
        let ether_type = match protocol {
            Protocol::Arp => frame::ARP,
            Protocol::NeighbourAdvertisements => frame::IPV6,
            Protocol::Heartbeats => frame::HEARTBEAT,
        };
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(i32::from(ether_type.to_be()).into()))?;
        socket.attach_filter(&filter(protocol, link))?;

        // What has arrived before the filter may be from anywhere.
        let socket = std::net::UdpSocket::from(socket);
        for _ in (0..QUEUED_FRAMES_MAX).take_while(|_| socket.recv(&mut [0]).is_ok()) {}
        Ok(Self(UdpSocket::from_std(socket)?))
    }

    pub async fn readable(&self) {
        // Fails only while the runtime shuts down.
        let _ = self.0.readable().await;
    }

    /// The next frame, if one has arrived.
    pub fn receive(&self) -> Option<Vec<u8>> {
        let mut frame = [0; FRAME_BYTES_MAX];
        let len = self.0.try_recv(&mut frame).ok()?;
        Some(frame[..len].to_vec())
    }

    /// A frame that cannot be sent counts as lost: all are repeated.
    pub fn send(&self, interface: &Interface, frame: &[u8]) {
        if let Err(error) = sendto(self.0.as_raw_fd(), frame, &interface.address, MsgFlags::empty()) {
            tracing::debug!(%error, interface = interface.index, "cannot send a frame");
        }
    }
}

/// The frames of pods arrive on their veths, the bridge or the tunnel, never on the interface of a floating address. The
/// kernel drops them here, so a flood of them does not fill the socket's buffer either.
fn filter(protocol: Protocol, link: u32) -> Vec<SockFilter> {
    let load = |size: u32, at: u32| SockFilter::new((BPF_LD | BPF_ABS | size) as u16, 0, 0, at);
    let load_metadata = |field: i32| load(BPF_W, (SKF_AD_OFF + field) as u32);
    let pass = |bytes: usize| SockFilter::new((BPF_RET | BPF_K) as u16, 0, 0, bytes as u32);
    // Skips the instruction after it if the value is equal, or if it differs.
    let compare = |value: u32, is_wanted: bool| {
        SockFilter::new((BPF_JMP | BPF_JEQ | BPF_K) as u16, is_wanted.into(), (!is_wanted).into(), value)
    };

    let mut program = vec![load_metadata(SKF_AD_IFINDEX), compare(link, true), pass(0)];
    // That includes the broadcasts of VLANs which this machine is not in.
    program.extend([load_metadata(SKF_AD_PKTTYPE), compare(PACKET_OTHERHOST.into(), false), pass(0)]);
    if protocol == Protocol::NeighbourAdvertisements {
        for (at, value) in frame::ADVERTISEMENT_BYTES {
            program.extend([load(BPF_B, at as u32), compare(value.into(), true), pass(0)]);
        }
    }
    program.push(pass(FRAME_BYTES_MAX));
    program
}

/// Ethernet interfaces that have a carrier.
pub fn interfaces() -> io::Result<Vec<Interface>> {
    let running = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_RUNNING));
    let ethernet = running.filter_map(|entry| {
        let address = *entry.address?.as_link_addr().filter(|it| it.hatype() == nix::libc::ARPHRD_ETHER)?;
        Some(Interface { index: address.ifindex().try_into().ok()?, mac: Mac(address.addr()?), address })
    });
    Ok(ethernet.collect())
}

/// The interface whose network contains `ip`, or why this machine cannot hold it.
pub fn place(ip: IpAddr, own: &[OwnAddress], interfaces: &[Interface]) -> Result<Interface, Obstacle> {
    let permanent = || own.iter().filter(|own| !own.is_floating);
    if permanent().any(|own| own.ip == ip) {
        return Err(Obstacle::OwnAddress);
    }
    // A /31 has neither.
    let has_ends = |own: &&OwnAddress| own.network.addr().is_ipv4() && own.network.prefix_len() < 31;
    if permanent().filter(has_ends).any(|own| [own.network.network(), own.network.broadcast()].contains(&ip)) {
        return Err(Obstacle::EndOfNetwork);
    }

    let mut around = permanent().filter(|own| own.network.contains(&ip));
    let interface = around.find_map(|own| interfaces.iter().find(|interface| interface.index == own.link));
    interface.copied().ok_or(Obstacle::NoInterface)
}
