//! The reverse proxy. It knows the routing table and nothing else of the API.
//!
//! Every request reads the current table, so a change applies to open connections and interrupts none.

mod auth;
mod body;
mod canary;
mod connection;
mod cors;
mod filters;
mod forward;
mod headers;
mod listeners;
mod pool;
mod proxy_protocol;
mod report;
mod request;
mod resolver;
mod routing;
mod tls;

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::Semaphore;

pub use listeners::Listeners;
pub use report::write_metrics;

use super::table::Table;
use skiff_base::service::Scope;

/// Client connections of a node. More wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 10_000;
/// Mirrored requests in flight. More are not mirrored.
const MIRRORS_MAX: usize = 128;
/// Size of the head of a request or a response.
const HEAD_BYTES_MAX: usize = 64 << 10;

pub struct Server {
    pub reporter: report::Reporter,
    table: ArcSwap<Table>,
    pool: Arc<pool::Pool>,
    passwords: auth::Passwords,
    connections: Arc<Semaphore>,
    mirrors: Arc<Semaphore>,
    /// The turn to match a costly request, so that those cannot occupy more than one core.
    costly_matching: Arc<Semaphore>,
    scope: Scope,
}

impl Server {
    pub fn new(scope: &Scope, node: &str, events: report::EventSink) -> Arc<Self> {
        let scope = scope.child("ingress");
        Arc::new(Self {
            reporter: report::Reporter::new(node, events),
            table: ArcSwap::default(),
            pool: pool::Pool::new(scope.clone()),
            passwords: auth::Passwords::default(),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            mirrors: Arc::new(Semaphore::new(MIRRORS_MAX)),
            costly_matching: Arc::new(Semaphore::new(1)),
            scope,
        })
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
