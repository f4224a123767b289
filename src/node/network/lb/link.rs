//! The machine's Ethernet interfaces, and a packet socket on them.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, MsgFlags, sendto};
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use super::frame::HEARTBEAT;
use crate::netlink::{Mac, OwnAddress};

const FRAME_BYTES_MAX: usize = 1_514;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interface {
    pub index: u32,
    pub mac: Mac,
    address: LinkAddr,
}

/// Receives heartbeats from all interfaces, and sends any frame. Tokio's `UdpSocket` serves as a wrapper for any
/// datagram socket.
pub struct PacketSocket(UdpSocket);

impl PacketSocket {
    pub fn open() -> io::Result<Self> {
        let protocol = i32::from(HEARTBEAT.to_be()).into();
        Ok(Self(UdpSocket::from_std(Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?.into())?))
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
pub fn place(ip: IpAddr, own: &[OwnAddress], interfaces: &[Interface]) -> Result<Interface, &'static str> {
    let permanent = || own.iter().filter(|own| !own.is_floating);
    if permanent().any(|own| own.ip == ip) {
        return Err("it is one of the machine's own addresses; choose an unused one");
    }
    // A /31 has neither.
    let has_ends = |own: &&OwnAddress| own.network.addr().is_ipv4() && own.network.prefix_len() < 31;
    if permanent().filter(has_ends).any(|own| [own.network.network(), own.network.broadcast()].contains(&ip)) {
        return Err("it is the first or last address of its network; choose another one");
    }

    let mut around = permanent().filter(|own| own.network.contains(&ip));
    let interface = around.find_map(|own| interfaces.iter().find(|interface| interface.index == own.link));
    interface.copied().ok_or("no connected Ethernet interface is in its network; `ip address` lists the networks")
}
