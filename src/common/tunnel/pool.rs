//! An agent's API backend, which fails over between the known servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, select_ok};
use tokio::sync::watch;

use super::choice::{in_order, to_hold};
use skiff_client::outage::is_outage;
use skiff_client::remote::{Endpoint, Login, RemoteBackend, Undelivered};
use skiff_client::{Backend, WatchStream};
use skiff_object::{Answer, Call, Reason, Status};

/// How many servers a call tries. Clusters have three or five.
const TRIES_MAX: usize = 8;
/// For a call that cannot wait, each server has this long before the next one is asked too.
const HEAD_START: Duration = Duration::from_secs(1);
/// The repetitions of such a call take nearly as long as its caller waits.
const REPEATS_MAX: u32 = 10;
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

/// Sends a call to one server.
type ServerCall<T> = for<'a> fn(&'a RemoteBackend, &'a Call) -> BoxFuture<'a, Result<Result<T, Status>, Undelivered>>;

/// Calls the preferred connected server and fails over to the next. A request that may have been delivered is retried
/// only if it is a read.
pub struct ServerPool {
    node: String,
    pub(super) seed: Endpoint,
    logins: Vec<Login>,
    /// The advertised servers, and the clients for them and `seed` in order of preference.
    known: ArcSwap<(Vec<Endpoint>, Vec<Arc<Server>>)>,
    /// Incremented whenever the servers or their sessions change.
    changes: watch::Sender<u64>,
    renewals: watch::Sender<u64>,
}

pub struct Server {
    pub endpoint: Endpoint,
    pub remote: RemoteBackend,
    /// Whether there is a session with it.
    is_up: AtomicBool,
}

impl ServerPool {
    /// `advertised` is the last advertised server list.
    pub fn new(node: &str, seed: Endpoint, advertised: Vec<Endpoint>, logins: Vec<Login>) -> Arc<Self> {
        let pool = Self {
            node: node.into(),
            seed,
            logins,
            known: ArcSwap::default(),
            changes: watch::Sender::new(0),
            renewals: watch::Sender::new(0),
        };
        pool.set(advertised);
        Arc::new(pool)
    }

    /// Whether the list differs from the known servers. An empty list is ignored.
    pub fn differs_from(&self, advertised: &[Endpoint]) -> bool {
        !advertised.is_empty() && self.known.load().0 != advertised
    }

    /// Replaces the server list.
    pub fn update_servers(&self, advertised: Vec<Endpoint>) {
        self.set(advertised);
        self.changes.send_modify(|count| *count += 1);
    }

    fn set(&self, advertised: Vec<Endpoint>) {
        let before = self.known.load_full();
        let all = in_order(&self.node, advertised.iter().cloned().chain([self.seed.clone()]));
        let servers = all.into_iter().map(|endpoint| {
            let known = before.1.iter().find(|server| server.endpoint == endpoint).cloned();
            known.unwrap_or_else(|| {
                let remote = RemoteBackend::with_logins(endpoint.clone(), self.logins.iter().cloned());
                Arc::new(Server { endpoint, remote, is_up: AtomicBool::new(false) })
            })
        });
        self.known.store(Arc::new((advertised, servers.collect())));
    }

    /// Sends future requests over new connections, which use the current certificates.
    pub fn reconnect(&self) {
        self.known.load().1.iter().for_each(|server| server.remote.reconnect());
        self.renewals.send_modify(|count| *count += 1);
    }

    /// Closes all connections. Sessions and watches start again on new ones.
    pub fn disconnect(&self) {
        self.known.load().1.iter().for_each(|server| server.remote.disconnect(|_| true));
    }

    /// All servers, those with a session first.
    pub fn servers(&self) -> Vec<Arc<Server>> {
        let mut servers = self.known.load().1.clone();
        servers.sort_by_key(|server| !server.is_up.load(Ordering::Relaxed));
        servers
    }

    /// The servers to hold sessions with.
    pub(super) fn to_hold(&self) -> Vec<Arc<Server>> {
        let known = self.known.load_full();
        let find = |endpoint: &Endpoint| known.1.iter().find(|server| server.endpoint == *endpoint);
        let is_up = |endpoint: &Endpoint| find(endpoint).is_some_and(|server| server.is_up.load(Ordering::Relaxed));
        to_hold(&self.seed, &known.0, is_up).iter().filter_map(find).cloned().collect()
    }

    pub(super) fn advertised(&self) -> Vec<Endpoint> {
        self.known.load().0.clone()
    }

    pub(super) fn has_session(&self) -> bool {
        self.known.load().1.iter().any(|server| server.is_up.load(Ordering::Relaxed))
    }

    /// Returns whether there is a session with a server at its advertised address.
    pub(super) fn has_advertised_session(&self) -> bool {
        let (advertised, servers) = &**self.known.load();
        servers.iter().any(|server| server.is_up.load(Ordering::Relaxed) && advertised.contains(&server.endpoint))
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn renewals(&self) -> watch::Receiver<u64> {
        self.renewals.subscribe()
    }

    pub(super) fn set_up(&self, server: &Server, is_up: bool) {
        if server.is_up.swap(is_up, Ordering::Relaxed) != is_up {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Moves all calls and watches away from the server at `host`, until there is a new session with it.
    pub(super) fn leave(&self, host: &str) {
        for server in self.known.load().1.iter().filter(|server| server.endpoint.host == host) {
            self.set_up(server, false);
            server.remote.disconnect(|_| true);
        }
    }

    /// A connection that has gone silent is noticed only by its pings, which takes longer than a lease lasts.
    async fn race(&self, call: &Call) -> Result<Answer, Status> {
        let attempts = (0..).zip(self.servers()).take(TRIES_MAX).map(|(position, server)| {
            Box::pin(async move {
                tokio::time::sleep(HEAD_START * position).await;
                match server.ask_until_heard(call).await {
                    Ok(Err(status)) if is_outage(&status) || is_passing(&status) => Err(status),
                    answer => answer.map_err(|failure| failure.status),
                }
            })
        });
        // The seed is always among the servers.
        select_ok(attempts).await?.0
    }

    async fn try_all<T>(&self, call: &Call, ask: ServerCall<T>) -> Result<T, Status> {
        let mut failed = Status::new(Reason::ServiceUnavailable, "no server is known");
        for server in self.servers().iter().take(TRIES_MAX) {
            match ask(&server.remote, call).await {
                Ok(Err(status)) if status.is_no_quorum() => failed = status,
                Ok(answer) => return answer,
                Err(failure) if failure.was_sent && !call.verb.is_read() => return Err(failure.status),
                Err(failure) => failed = failure.status,
            }
        }
        Err(failed)
    }
}

impl Server {
    /// Repeats the call after a passing refusal, because the other servers may be silent.
    async fn ask_until_heard(&self, call: &Call) -> Result<Result<Answer, Status>, Undelivered> {
        for _ in 0..REPEATS_MAX {
            match self.remote.ask(call).await {
                Ok(Err(status)) if is_passing(&status) => tokio::time::sleep(REPEAT_PAUSE).await,
                answer => return answer,
            }
        }
        self.remote.ask(call).await
    }
}

/// Returns whether this refusal may be due to the one server that gave it, or to that moment.
fn is_passing(status: &Status) -> bool {
    status.is(Reason::TooManyRequests) || status.is(Reason::InternalError)
}

impl Backend for ServerPool {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        if skiff_failover::lease::is_urgent(&call) {
            return Box::pin(async move { self.race(&call).await });
        }
        Box::pin(async move { self.try_all(&call, |remote, call| Box::pin(remote.ask(call))).await })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(async move { self.try_all(&call, |remote, call| Box::pin(remote.follow(call))).await })
    }
}
