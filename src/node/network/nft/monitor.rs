//! Learns from the kernel when nftables changes, as `nft monitor` does.

use std::io;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use tokio::net::UdpSocket;
use tokio::sync::watch;

use skiff_base::service::Scope;

/// `NFNLGRP_NFTABLES`, as a bit.
const GROUP: u32 = 1 << 6;
/// `NFT_MSG_*`. Up to the last, they are about tables, chains and rules, and begin with the names of table and chain.
const DELETE_TABLE: u8 = 2;
const DELETE_RULE: u8 = 8;
/// `nlmsghdr` and `nfgenmsg`.
const HEADERS_LEN: usize = 20;
/// Every skiff on the machine names its tables so.
const OWN_PREFIX: &[u8] = b"skiff";
/// Each of skiff's tables has one of these chains, and never deletes a rule of it.
const FIXED_CHAINS: [&[u8]; 2] = [b"prerouting", b"forward"];

/// Notifies of changes.
#[derive(Clone)]
pub struct Changes {
    /// One of skiff's tables may have been removed or emptied.
    pub own: watch::Receiver<()>,
    /// The rules of another program have changed.
    pub others: watch::Receiver<()>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Touched {
    own: bool,
    others: bool,
}

/// Follows the kernel until the scope stops.
pub fn start(scope: &Scope) -> Changes {
    let (own, others) = (watch::Sender::new(()), watch::Sender::new(()));
    let changes = Changes { own: own.subscribe(), others: others.subscribe() };
    scope.supervise_with("nftables monitor", (own, others), |(own, others)| {
        Box::pin(async {
            if let Err(error) = follow(own, others).await {
                tracing::warn!(%error, "cannot watch nftables; removed rules return within a minute");
            }
        })
    });
    changes
}

async fn follow(own: &watch::Sender<()>, others: &watch::Sender<()>) -> io::Result<()> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket: OwnedFd = net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(NETFILTER))?;
    net::bind(&socket, &SocketAddrNetlink::new(0, GROUP))?;
    // tokio's type for a datagram socket, of which only `recv` is used.
    let socket = UdpSocket::from_std(socket.into())?;
    let mut buffer = vec![0; 8 << 10];
    loop {
        let touched = match socket.recv(&mut buffer).await {
            Ok(len) => touched(&buffer[..len]),
            // Messages were lost.
            Err(error) if error.raw_os_error() == Some(Errno::NOBUFS.raw_os_error()) => {
                Touched { own: true, others: true }
            }
            Err(error) => return Err(error),
        };
        own.send_if_modified(|()| touched.own);
        others.send_if_modified(|()| touched.others);
    }
}

fn touched(mut datagram: &[u8]) -> Touched {
    let mut touched = Touched::default();
    while let Some(len) = datagram.first_chunk().map(|len| u32::from_ne_bytes(*len) as usize)
        && let Some(attributes) = datagram.get(HEADERS_LEN..len)
    {
        let kind = u16::from_ne_bytes([datagram[4], datagram[5]]) as u8;
        if let Some((table, rest)) = name(attributes).filter(|_| kind <= DELETE_RULE) {
            let is_flush = kind == DELETE_RULE && name(rest).is_some_and(|(chain, _)| FIXED_CHAINS.contains(&chain));
            touched.own |= table.starts_with(OWN_PREFIX) && (kind == DELETE_TABLE || is_flush);
            touched.others |= !table.starts_with(OWN_PREFIX);
        }
        datagram = datagram.get(len.next_multiple_of(4)..).unwrap_or_default();
    }
    touched
}

/// The text of the first attribute, and the following attributes.
fn name(attributes: &[u8]) -> Option<(&[u8], &[u8])> {
    let len = usize::from(u16::from_ne_bytes(*attributes.first_chunk()?));
    Some((attributes.get(4..len.checked_sub(1)?)?, attributes.get(len.next_multiple_of(4)..).unwrap_or_default()))
}
