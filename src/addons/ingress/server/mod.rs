//! The reverse proxy. It knows the routing table and nothing else of the API.
//!
//! Every request reads the current table, so a change applies to open connections and interrupts none.

mod auth;
mod body;
mod canary;
mod connection;
mod cors;
mod escaping;
#[cfg(any(test, feature = "testing"))]
pub mod escaping_oracle;
mod filters;
mod forward;
mod headers;
mod links;
mod listeners;
mod liveness;
mod memory;
mod middlewares;
mod pool;
pub mod proxy_protocol;
mod report;
mod request;
mod resolver;
mod routing;
mod tls;
mod unserved;
mod workers;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

pub use listeners::Listeners;
pub(crate) use report::{EVENT_INTERVAL, forget_deleted_routes};
pub use report::{Reporter, add_error_metrics, node_reference, write_metrics};

use super::table::Table;
use skiff_base::service::{Scope, compute};
use skiff_base::turns::Turns;
use skiff_sandbox::ResidentMemory;
use skiff_transport::listener::{Budget, Limits, WhenFull};

/// Client connections of a node.
const CONNECTIONS_MAX: usize = 10_000;
/// For connections and the heads of requests, unless half of the memory limit is less.
const HELD_BYTES_MAX: u64 = 96 << 20;
/// Mirrored requests in flight. More are not mirrored.
const MIRRORS_MAX: usize = 128;
/// Size of the head of a request or a response.
const HEAD_BYTES_MAX: usize = 64 << 10;

pub struct Server {
    reporter: Reporter,
    unserved: unserved::Unserved,
    table: ArcSwap<Table>,
    pool: Arc<pool::Pool>,
    passwords: auth::Passwords,
    rates: middlewares::Rates,
    encoders: Arc<Semaphore>,
    budget: Arc<Budget>,
    /// Notified of each new connection.
    accepted: Notify,
    mirrors: Arc<Semaphore>,
    /// By client, for requests that are costly to match.
    costly_matching: Turns,
    /// Cancelled when another process has taken over. The flag says the same without a lock.
    draining: CancellationToken,
    is_draining: AtomicBool,
    scope: Scope,
}

impl Server {
    pub fn new(scope: &Scope, node: &str, memory: ResidentMemory, events: report::EventSink) -> Arc<Self> {
        let scope = scope.child("ingress");
        let bytes_max = HELD_BYTES_MAX.min(memory.bytes_max / 2) as usize;
        let limits = Limits { bytes_max, ..Limits::anonymous(CONNECTIONS_MAX, CONNECTIONS_MAX, WhenFull::Refuse) };
        let server = Arc::new(Self {
            reporter: Reporter::new(node, events),
            unserved: unserved::Unserved::default(),
            table: ArcSwap::default(),
            pool: pool::Pool::new(scope.clone()),
            passwords: auth::Passwords::default(),
            rates: middlewares::Rates::default(),
            encoders: Arc::new(Semaphore::new(middlewares::compress::ENCODERS_MAX)),
            budget: Budget::new("ingress", limits),
            accepted: Notify::new(),
            mirrors: Arc::new(Semaphore::new(MIRRORS_MAX)),
            costly_matching: compute::turns(),
            draining: CancellationToken::new(),
            is_draining: AtomicBool::new(false),
            scope,
        });

        server.scope.supervise_with("ingress memory", (server.clone(), memory), |(server, memory)| {
            Box::pin(memory::guard(server, memory))
        });
        server
    }
}

/// Runs the tasks of HTTP/2 connections.
#[derive(Clone)]
struct Executor(Scope);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        #[expect(clippy::disallowed_methods, reason = "one request")]
        self.0.spawn("http2", task);
    }
}
