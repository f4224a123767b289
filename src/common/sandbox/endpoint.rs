//! The sockets that a parent opens for a child, and keeps open while no child runs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use serde::{Deserialize, Serialize};
use tokio::net::unix::pipe;
use tokio::time::Instant;

use skiff_base::backoff::Backoff;

const BIND_RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
const BACKLOG: i32 = 4096;
const KEEPALIVE: Duration = Duration::from_secs(60);
/// A client that acknowledges nothing for this long is disconnected.
const UNACKNOWLEDGED_MS_MAX: u32 = 300_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    pub protocol: Protocol,
    pub address: SocketAddr,
}

#[derive(Default)]
pub(super) struct Sockets {
    pub open: BTreeMap<Endpoint, Arc<OwnedFd>>,
    /// The number of failures, and when to try again.
    failing: BTreeMap<Endpoint, (u32, Instant)>,
}

impl Endpoint {
    /// A non-blocking socket. `::` binds both address families, or IPv4 if the kernel lacks IPv6.
    pub fn bind(self) -> io::Result<OwnedFd> {
        let Self { protocol, address } = self;
        let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
        let kind = if protocol == Protocol::Tcp { SocketType::STREAM } else { SocketType::DGRAM };
        let socket = match net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None) {
            Err(Errno::AFNOSUPPORT) if address.is_ipv6() && address.ip().is_unspecified() => {
                return Self { protocol, address: (Ipv4Addr::UNSPECIFIED, address.port()).into() }.bind();
            }
            opened => opened?,
        };
        if address.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, false)?;
        }
        if protocol == Protocol::Udp {
            net::bind(&socket, &address)?;
            return Ok(socket);
        }

        // Accepted sockets inherit the options.
        sockopt::set_socket_reuseaddr(&socket, true)?;
        sockopt::set_tcp_nodelay(&socket, true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
        sockopt::set_tcp_user_timeout(&socket, UNACKNOWLEDGED_MS_MAX)?;
        net::bind(&socket, &address)?;
        net::listen(&socket, BACKLOG)?;
        Ok(socket)
    }
}

impl Sockets {
    /// Opens and closes sockets to match `wanted`.
    pub fn follow(&mut self, wanted: &BTreeSet<Endpoint>, on_error: impl Fn(Endpoint, &io::Error)) {
        self.open.retain(|endpoint, _| wanted.contains(endpoint));
        self.failing.retain(|endpoint, _| wanted.contains(endpoint));

        let now = Instant::now();
        for endpoint in wanted {
            let (failures, due) = self.failing.get(endpoint).copied().unwrap_or((0, now));
            if self.open.contains_key(endpoint) || due > now {
                continue;
            }
            match endpoint.bind() {
                Ok(socket) => {
                    self.failing.remove(endpoint);
                    self.open.insert(*endpoint, Arc::new(socket));
                }
                Err(error) => {
                    // The first failure may be our own previous socket, which a child is still closing.
                    if failures > 0 {
                        on_error(*endpoint, &error);
                    }
                    self.failing.insert(*endpoint, (failures + 1, now + BIND_RETRY.delay(failures + 1)));
                }
            }
        }
    }

    pub fn next_retry(&self) -> Option<Instant> {
        self.failing.values().map(|(_, due)| *due).min()
    }

    /// Returns when a client waits at one of the sockets.
    pub async fn client_waits(&self) {
        let waits = |socket: &Arc<OwnedFd>| {
            // tokio's type for any descriptor that is only waited for.
            let watched = socket.try_clone().and_then(pipe::Receiver::from_owned_fd_unchecked);
            // A socket that cannot be watched counts as in use, so that it gets served.
            Box::pin(async { _ = async { watched?.readable().await }.await })
        };
        if self.open.is_empty() {
            return std::future::pending().await;
        }
        select_all(self.open.values().map(waits)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::{TcpListener, TcpStream};

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_port_is_open_while_it_is_wanted_and_free() {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, skiff_base::test_port::reserve()));
        let wanted = BTreeSet::from([Endpoint { protocol: Protocol::Tcp, address }]);
        let mut sockets = Sockets::default();
        let errors = Cell::new(0);
        let mut other_server = TcpListener::bind(address).ok();

        while sockets.open.is_empty() {
            tokio::time::sleep_until(sockets.next_retry().unwrap_or_else(Instant::now)).await;
            sockets.follow(&wanted, |_, _| errors.set(errors.get() + 1));
            other_server.take_if(|_| errors.get() > 0);
        }
        assert_eq!((errors.get(), sockets.next_retry()), (1, None));

        assert!(sockets.client_waits().now_or_never().is_none());
        let _client = TcpStream::connect(address).unwrap();
        sockets.client_waits().await;

        sockets.follow(&BTreeSet::new(), |_, _| ());
        assert!(sockets.open.is_empty());
    }
}
