//! The connections that wait for their handshake.
//!
//! After a restart those of all nodes wait at once. In the kernel's backlog another client would be behind all of them,
//! or find it full and try again seconds later. Here the oldest and the newest take turns, so one that comes
//! after the rush hardly waits.
//!
//! The connections of one source keep their order. A source at its limit loses the one that was admitted first, so older
//! silent ones that came later would take the place of a user's.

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
    /// From this machine, such as health checks and the administrator. They go first.
    own: VecDeque<(TcpStream, SocketAddr)>,
    waiting: VecDeque<(TcpStream, SocketAddr)>,
    len_max: usize,
    is_newest_next: bool,
}

impl Backlog {
    pub fn new(budget: Arc<Budget>) -> Self {
        let files = files_max().saturating_sub(2 * budget.limits.anonymous_max + FILES_RESERVED);
        // The limit for users follows the machine's memory.
        let len_max = budget.limits.users_max.min(files);
        Self { budget, own: VecDeque::new(), waiting: VecDeque::new(), len_max, is_newest_next: false }
    }

    /// The next connection that gets a place. Cancel-safe.
    pub async fn accept(&mut self, listener: &TcpListener) -> (TcpStream, SocketAddr, Arc<Place>) {
        loop {
            self.take_in(listener);
            let Some((stream, address)) = self.pop() else {
                self.own.shrink_to_fit();
                self.waiting.shrink_to_fit();
                return self.budget.accept(listener).await;
            };
            if let Some(place) = self.budget.admit(Source::address(address.ip())) {
                return (stream, address, place);
            }
        }
    }

    fn take_in(&mut self, listener: &TcpListener) {
        let room = self.len_max.saturating_sub(self.len());
        for _ in 0..room.min(INTAKE_MAX) {
            // A lasting error is reported by the budget, once nothing waits.
            let Some(Ok((stream, address))) = unconstrained(listener.accept()).now_or_never() else { return };

            if stream.local_addr().is_ok_and(|own| own.ip() == address.ip()) {
                self.own.push_back((stream, address));
            } else {
                self.waiting.push_back((stream, address));
            }
        }
    }

    fn len(&self) -> usize {
        self.own.len() + self.waiting.len()
    }

    fn pop(&mut self) -> Option<(TcpStream, SocketAddr)> {
        if let Some(own) = self.own.pop_front() {
            return Some(own);
        }

        let next = if self.is_newest_next { self.pop_for_newest() } else { self.waiting.pop_front() };
        self.is_newest_next = !self.is_newest_next;
        next
    }

    /// The oldest connection from the source of the newest.
    fn pop_for_newest(&mut self) -> Option<(TcpStream, SocketAddr)> {
        let (_, newest) = self.waiting.back()?;
        let source = Source::address(newest.ip());
        let oldest = self.waiting.iter().position(|(_, address)| Source::address(address.ip()) == source)?;
        self.waiting.remove(oldest)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;
    use crate::listener::{Limits, PER_SOURCE_DEFAULT};

    /// Connects from each `127.0.0.HOST`, and expects the clients to be accepted in `order`.
    async fn check(hosts: &[u8], order: &[usize]) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut backlog = Backlog::new(Budget::new("test", Limits::authenticating(PER_SOURCE_DEFAULT)));
        backlog.len_max = 8; // whatever the file limit is
        let mut clients = Vec::new();
        for &host in hosts {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
            clients.push(socket.connect(listener.local_addr().unwrap()).await.unwrap());
            while backlog.len() < clients.len() {
                tokio::task::yield_now().await;
                backlog.take_in(&listener);
            }
        }

        for &client in order {
            let (_, address, _) = backlog.accept(&listener).await;
            assert_eq!(address, clients[client].local_addr().unwrap());
        }
    }

    #[tokio::test]
    async fn this_machine_goes_first_and_then_the_oldest_and_the_newest_take_turns() {
        check(&[2, 1, 3, 4, 1, 5], &[1, 4, 0, 5, 2, 3]).await;
    }

    #[tokio::test]
    async fn no_connection_overtakes_one_of_its_address() {
        check(&[2, 4, 3, 3, 3], &[0, 2, 1, 3, 4]).await;
    }
}
