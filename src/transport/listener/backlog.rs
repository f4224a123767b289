//! The connections that wait for their handshake.
//!
//! After a restart those of all nodes wait at once. In the kernel's backlog another client would be behind all of them,
//! or find it full and try again seconds later. Here the oldest and the newest take turns, so one that comes
//! after the rush hardly waits.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::coop::unconstrained;

use super::{Budget, Place, Source, files_max};

/// How many connections leave the kernel's backlog for each that is served.
const INTAKE_MAX: usize = 128;
/// For the store, if the backlog and the anonymous connections of both ports are at their limits.
const FILES_RESERVED: usize = 1_024;

/// Waiting connections have no place in the budget: there they would displace the handshakes in progress.
pub struct Backlog {
    budget: Arc<Budget>,
    waiting: VecDeque<(TcpStream, SocketAddr)>,
    len_max: usize,
    is_newest_next: bool,
}

impl Backlog {
    pub fn new(budget: Arc<Budget>) -> Self {
        let files = files_max().saturating_sub(2 * budget.limits.anonymous_max + FILES_RESERVED);
        // The limit for users follows the machine's memory.
        let len_max = budget.limits.users_max.min(files);
        Self { budget, waiting: VecDeque::new(), len_max, is_newest_next: false }
    }

    /// The next connection that gets a place. Cancel-safe.
    pub async fn accept(&mut self, listener: &TcpListener) -> (TcpStream, SocketAddr, Arc<Place>) {
        loop {
            self.take_in(listener);
            let Some((stream, address)) = self.pop() else {
                self.waiting.shrink_to_fit();
                return self.budget.accept(listener).await;
            };
            if let Some(place) = self.budget.admit(Source::address(address.ip())) {
                return (stream, address, place);
            }
        }
    }

    fn take_in(&mut self, listener: &TcpListener) {
        let room = self.len_max.saturating_sub(self.waiting.len());
        for _ in 0..room.min(INTAKE_MAX) {
            // A lasting error is reported by the budget, once nothing waits.
            let Some(Ok((stream, address))) = unconstrained(listener.accept()).now_or_never() else { return };

            // Health checks and the administrator on this machine go first also during the rush.
            if stream.local_addr().is_ok_and(|own| own.ip() == address.ip()) {
                self.waiting.push_front((stream, address));
            } else {
                self.waiting.push_back((stream, address));
            }
        }
    }

    fn pop(&mut self) -> Option<(TcpStream, SocketAddr)> {
        let next = if self.is_newest_next { self.waiting.pop_back() } else { self.waiting.pop_front() };
        self.is_newest_next = !self.is_newest_next;
        next
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpSocket;

    use super::*;
    use crate::listener::{Limits, PER_SOURCE_DEFAULT};

    #[tokio::test]
    async fn this_machine_goes_first_and_then_the_newest_and_the_oldest_take_turns() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut backlog = Backlog::new(Budget::new("test", Limits::authenticating(PER_SOURCE_DEFAULT)));
        backlog.len_max = 8; // whatever the file limit is
        let mut clients = Vec::new();
        for host in [2, 3, 4, 1, 5] {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
            clients.push(socket.connect(listener.local_addr().unwrap()).await.unwrap());
            while backlog.waiting.len() < clients.len() {
                tokio::task::yield_now().await;
                backlog.take_in(&listener);
            }
        }

        for host in [1, 5, 2, 4, 3] {
            let (_, address, _) = backlog.accept(&listener).await;
            assert_eq!(address.ip(), Ipv4Addr::new(127, 0, 0, host));
        }
    }
}
