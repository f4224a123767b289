//! The budget of a listener: how many connections it keeps, and how many bytes it holds for anonymous clients.
//!
//! A full listener keeps accepting, and takes the room from the source that has the most. Each [`Class`] has places of
//! its own, so anonymous clients cannot displace users, and users cannot displace the machines of the cluster.

mod backlog;
mod place;
mod pool;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

pub use backlog::Backlog;
pub use place::{InFlight, Metered, Place};

use self::pool::{Pool, Slot};
use skiff_base::memory;
use skiff_base::metrics::metrics;

/// Handshakes count, and all clients behind a NAT reconnect at once after a restart.
pub const PER_SOURCE_DEFAULT: usize = 2_048;
const ANONYMOUS_MAX: usize = 2_048;
const ANONYMOUS_BYTES_MAX: usize = 32 << 20;
const USERS_MAX: usize = 10_000;
/// Memory of the machine for each connection of a user. A TLS connection with a few watches takes a quarter of it.
const MEMORY_PER_USER_BYTES: u64 = 256 << 10;
/// Two connections for each of 5,000 nodes, and as many again that the other side has lost.
const MEMBERS_MAX: usize = 20_000;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

metrics! { Both:
    LIMITED: Counter = "skiff_listener_limited_total" ["listener"]
        "Number of connections and requests that were refused or closed because a listener was full.";
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Anonymous,
    User,
    /// A server or a node of the cluster.
    Member,
}

/// Who shares a limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// An IPv4 address, or the first address of an IPv6 /64: its owner can use all of them.
    Address(IpAddr),
    /// A proxy in front of many clients. Only the totals limit it.
    Proxy(IpAddr),
    Account(Arc<str>),
}

/// What happens to an anonymous connection whose own source has to make room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// For clients that authenticate or finish within moments. They get through also if an attacker shares their NAT.
    CloseOldest,
    /// For connections that are anonymous for all their life.
    Refuse,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub anonymous_max: usize,
    /// Anonymous connections of one source.
    pub per_source_max: usize,
    /// What all anonymous connections may hold together.
    pub bytes_max: usize,
    pub when_full: WhenFull,
    pub users_max: usize,
    pub members_max: usize,
}

pub struct Budget {
    name: &'static str,
    limits: Limits,
    per_source_max: AtomicUsize,
    /// Includes connections that were told to close.
    bytes: AtomicUsize,
    next_id: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By [`Class`].
    pools: [Pool; 3],
    warned_at: Option<Instant>,
}

impl Source {
    pub fn address(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V6(ip) => Self::Address(Ipv6Addr::from_bits(ip.to_bits() & !u128::from(u64::MAX)).into()),
            ip => Self::Address(ip),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V6(network)) => write!(f, "{network}/64"),
            Self::Address(ip) | Self::Proxy(ip) => write!(f, "{ip}"),
            Self::Account(name) => f.write_str(name),
        }
    }
}

impl Limits {
    /// For a port whose clients never authenticate.
    pub const fn anonymous(anonymous_max: usize, per_source_max: usize, when_full: WhenFull) -> Self {
        Self { anonymous_max, per_source_max, bytes_max: ANONYMOUS_BYTES_MAX, when_full, users_max: 0, members_max: 0 }
    }

    /// For the ports of the API server and the kubelet, on this machine.
    pub fn authenticating(per_source_max: usize) -> Self {
        let share = |total: u64| usize::try_from(total).unwrap_or(usize::MAX);
        // Two such ports must leave files for the store.
        let anonymous_max = ANONYMOUS_MAX.max(per_source_max.saturating_mul(2)).min(files_max() / 4);
        Self {
            users_max: USERS_MAX.min(share(memory::available_bytes() / MEMORY_PER_USER_BYTES)),
            members_max: MEMBERS_MAX,
            ..Self::anonymous(anonymous_max, per_source_max, WhenFull::CloseOldest)
        }
    }
}

impl Budget {
    pub fn new(name: &'static str, limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            name,
            limits,
            per_source_max: limits.per_source_max.into(),
            bytes: AtomicUsize::new(0),
            next_id: AtomicU64::new(0),
            state: Mutex::default(),
        })
    }

    /// Applies to new connections.
    pub fn set_per_source_max(&self, connections: usize) {
        self.per_source_max.store(connections, Relaxed);
    }

    /// The next connection that gets a place. Cancel-safe.
    pub async fn accept(self: &Arc<Self>, listener: &TcpListener) -> (TcpStream, SocketAddr, Arc<Place>) {
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    if let Some(place) = self.admit(Source::address(address.ip())) {
                        return (stream, address, place);
                    }
                }
                Err(error) => {
                    // Probably out of file descriptors: wait for some to be closed.
                    tracing::warn!(listener = self.name, %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// A place for a new, anonymous connection. `None` if it has to be closed.
    pub fn admit(self: &Arc<Self>, source: Source) -> Option<Arc<Place>> {
        let slot = Arc::new(Slot::new(self.next_id.fetch_add(1, Relaxed)));
        let is_admitted = self.enter(&mut self.lock(), Class::Anonymous, &source, &slot);
        is_admitted.then(|| Arc::new(Place::new(self.clone(), source, slot)))
    }

    /// Closes a quarter of the anonymous connections of the source that holds the most bytes, the largest first.
    pub fn shed(&self) -> Option<Source> {
        let mut state = self.lock();
        let pool = &mut state.pools[Class::Anonymous as usize];
        let source = pool.holding_most_bytes()?;
        pool.close_largest(&source, pool.len_of(&source).div_ceil(4));
        Some(source)
    }

    pub fn held_bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.lock().pools.iter().all(|pool| pool.len() == 0)
    }

    fn enter(&self, state: &mut State, class: Class, source: &Source, slot: &Arc<Slot>) -> bool {
        let (connections_max, when_full) = match class {
            Class::Anonymous => (self.limits.anonymous_max, self.limits.when_full),
            Class::User => (self.limits.users_max, WhenFull::Refuse),
            Class::Member => (self.limits.members_max, WhenFull::Refuse),
        };
        let pool = &state.pools[class as usize];
        let own = pool.len_of(source);

        let giver = if matches!(source, Source::Address(_)) && own >= self.per_source_max.load(Relaxed) {
            Some(source.clone())
        } else if pool.len() >= connections_max {
            // Taking from a source that would then have fewer than this one is no gain in fairness.
            let is_fair = |other: &Source| when_full == WhenFull::CloseOldest || pool.len_of(other) > own + 1;
            Some(pool.having_most_connections().filter(is_fair).unwrap_or_else(|| source.clone()))
        } else {
            None
        };

        if let Some(giver) = giver {
            self.report(state, &giver);
            if giver == *source && when_full == WhenFull::Refuse {
                return false;
            }
            state.pools[class as usize].close_oldest(&giver);
        }
        state.pools[class as usize].insert(source, slot.clone());
        true
    }

    /// Closes connections until the bytes fit. Returns false if `source` has to do without what it has just added.
    fn make_room_for_bytes(&self, source: &Source) -> bool {
        let mut state = self.lock();
        loop {
            let pool = &state.pools[Class::Anonymous as usize];
            let is_full = pool.bytes() > self.limits.bytes_max;
            let Some(giver) = is_full.then(|| pool.holding_most_bytes()).flatten() else { return true };

            self.report(&mut state, &giver);
            if giver == *source && self.limits.when_full == WhenFull::Refuse {
                return false;
            }
            state.pools[Class::Anonymous as usize].close_largest(&giver, 1);
        }
    }

    fn report(&self, state: &mut State, source: &Source) {
        LIMITED.with(&[self.name]).add(1);
        if state.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            state.warned_at = Some(Instant::now());
            tracing::warn!(listener = self.name, %source, "limiting the connections of a client; SECURITY.md lists the limits");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn files_max() -> usize {
    usize::try_from(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)).unwrap_or(usize::MAX)
}

/// Polls `event` only when it is woken itself, and not, with its locks and timers, for every packet of a connection.
pub async fn rarely<T>(event: impl Future<Output = T>) -> T {
    FuturesUnordered::from_iter([event]).next().await.expect("the set has one future")
}
