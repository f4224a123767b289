//! Asks whether another machine's kernel runs. It answers even if all its programs are stopped or overloaded.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

/// Echo requests without data. The kernel computes the checksum only for IPv6.
const ECHO_V4: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
const ECHO_V6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 0];

/// Sends a ping. If that fails, as without `CAP_NET_RAW` or behind a firewall, it connects to the port.
///
/// A negative answer always takes `limit`, so that a number of them stands for a time.
pub async fn answers(address: SocketAddr, limit: Duration) -> bool {
    let knock = async {
        sleep(limit / 3).await;
        crate::tcp(address).await.err().is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    let first_answer = async {
        tokio::select! {
            Ok(()) = ping(address.ip()) => (),
            true = knock => (),
            else => std::future::pending().await,
        }
    };
    timeout(limit, first_answer).await.is_ok()
}

async fn ping(ip: IpAddr) -> io::Result<()> {
    let (domain, protocol, request) = match ip {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4, ECHO_V4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6, ECHO_V6),
    };
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;
    socket.connect(&SocketAddr::new(ip, 0).into())?;
    let socket = UdpSocket::from_std(socket.into())?;
    socket.send(&request).await?;

    // Any message of that machine will do. Those of others may have arrived before the socket was connected.
    while socket.recv_from(&mut [0; 64]).await?.1.ip() != ip {}
    Ok(())
}
