//! Connections to backends, kept for reuse.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::Either;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;

use super::super::rule::Protocol;
use super::super::trust::{BackendTls, Fingerprint};
use super::body::RequestBody;
use super::connection::Stream;
use super::liveness::{Unanswered, Watch, WatchedStream};
use super::resolver::Resolver;
use super::{Executor, HEAD_BYTES_MAX, workers};
use skiff_base::service::Scope;
use skiff_security::tls;
use skiff_transport::{secure, tcp};

const IDLE_MAX: usize = 1024;
/// Connections close after one to two such intervals without use: before the 5 s after which many servers close them.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Requests on one HTTP/2 connection. Servers commonly allow 100.
const STREAMS_MAX: usize = 64;

/// As in ingress-nginx, the certificates of pods are not verified by default.
static TLS: LazyLock<Option<ClientConfig>> = LazyLock::new(|| tls::unverified_client_config(None).ok());

/// Requests share connections only if they agree in all of this.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// The task of a connection runs on the worker that has opened it. With `None`, all workers use the connection.
    worker: Option<usize>,
    address: SocketAddr,
    protocol: Protocol,
    tls: Option<Fingerprint>,
}

pub struct Pool {
    pub resolver: Resolver,
    pub unanswered: Unanswered,
    scope: Scope,
    idle: Mutex<Idle>,
}

#[derive(Default)]
struct Idle {
    /// Each with whether it was used since the last sweep.
    senders: BTreeMap<Endpoint, Vec<(Sender, bool)>>,
    count: usize,
    has_sweeper: bool,
}

pub enum Sender {
    Http1(http1::SendRequest<RequestBody>, Watch),
    /// Stays in the pool while it is used. The references count its streams.
    Http2(Arc<http2::SendRequest<RequestBody>>, Watch),
}

/// Holds a connection until its response has been read.
pub struct Lease {
    pool: Arc<Pool>,
    endpoint: Endpoint,
    sender: Option<Sender>,
}

impl Endpoint {
    pub fn new(address: SocketAddr, protocol: Protocol, tls: Option<&BackendTls>) -> Self {
        Self { worker: Some(workers::current()), address, protocol, tls: tls.map(|tls| tls.id) }
    }
}

impl Pool {
    pub fn new(scope: Scope) -> Arc<Self> {
        Arc::new(Self {
            resolver: Resolver::default(),
            unanswered: Unanswered::default(),
            scope,
            idle: Mutex::default(),
        })
    }

    /// The most recently used connection that can take a request.
    ///
    /// With many cores and backends, connections for each worker would overflow the pool. A pool that is half full
    /// therefore makes further endpoints shared ones.
    pub(crate) fn reuse(&self, endpoint: &mut Endpoint) -> Option<Sender> {
        let idle = &mut *self.lock();
        if idle.count >= IDLE_MAX / 2 && !idle.senders.contains_key(endpoint) {
            endpoint.worker = None;
        }
        let senders = idle.senders.get_mut(endpoint)?;
        let index = senders.iter().rposition(|(sender, _)| sender.is_ready())?;
        if let (Sender::Http2(shared, watch), was_used) = &mut senders[index] {
            *was_used = true;
            return Some(Sender::Http2(shared.clone(), watch.clone()));
        }
        idle.count -= 1;
        Some(senders.remove(index).0)
    }

    pub async fn connect(self: &Arc<Self>, endpoint: Endpoint, tls: Option<&BackendTls>) -> io::Result<Sender> {
        let Endpoint { address, protocol, .. } = endpoint;
        let (stream, watch) = WatchedStream::new(tcp(address).await?);
        self.unanswered.note_answer(address);
        let mut stream: Stream = Box::new(stream);
        if matches!(protocol, Protocol::Https | Protocol::H2) {
            let (mut config, name) = match tls {
                Some(tls) => (tls.config()?, tls.server_name.clone()),
                None => {
                    (TLS.clone().ok_or_else(|| io::Error::other("cannot configure TLS"))?, address.ip().to_string())
                }
            };
            config.alpn_protocols.extend((protocol == Protocol::H2).then(|| b"h2".to_vec()));
            stream = Box::new(secure(Arc::new(config), &name, stream).await?);
        }
        // Errors of a connection also reach its requests.
        if matches!(protocol, Protocol::Http | Protocol::Https) {
            let mut builder = http1::Builder::new();
            // Most requests are only a head, for which `send` is cheaper than `writev`.
            builder.max_buf_size(HEAD_BYTES_MAX).title_case_headers(true).writev(false);
            let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            #[expect(clippy::disallowed_methods, reason = "one connection")]
            self.scope.spawn("backend", async { _ = connection.with_upgrades().await });
            return Ok(Sender::Http1(sender, watch));
        }
        let handshake = http2::handshake(Executor(self.scope.clone()), TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        #[expect(clippy::disallowed_methods, reason = "one connection")]
        self.scope.spawn("backend", async { _ = connection.await });
        let shared = Arc::new(sender);
        self.keep(endpoint, Sender::Http2(shared.clone(), watch.clone()));
        Ok(Sender::Http2(shared, watch))
    }

    pub fn lease(self: &Arc<Self>, endpoint: Endpoint, sender: Sender) -> Lease {
        Lease { pool: self.clone(), endpoint, sender: Some(sender) }
    }

    fn keep(self: &Arc<Self>, endpoint: Endpoint, sender: Sender) {
        let mut idle = self.lock();
        if idle.count < IDLE_MAX {
            idle.count += 1;
            idle.senders.entry(endpoint).or_default().push((sender, true));
        }
        if !std::mem::replace(&mut idle.has_sweeper, true) {
            self.scope.supervise_with("idle connections", self.clone(), |pool| Box::pin(pool.sweep()));
        }
    }

    /// Closes unused connections, until the pool is empty.
    async fn sweep(&self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let mut idle = self.lock();
            idle.senders.retain(|_, senders| {
                senders.retain_mut(|(_, was_used)| std::mem::take(was_used));
                !senders.is_empty()
            });
            idle.count = idle.senders.values().map(Vec::len).sum();
            if idle.count == 0 {
                *idle = Idle::default();
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock()
    }
}

impl Sender {
    /// Queues the request at once, so that the future does not have to hold it.
    #[expect(clippy::result_large_err, reason = "hyper gives the request back in its error")]
    pub fn send(
        &mut self,
        request: Request<RequestBody>,
        silence_max: Option<Duration>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>> {
        let (response, watch) = match self {
            Self::Http1(sender, watch) => (Either::Left(sender.try_send_request(request)), watch),
            Self::Http2(shared, watch) => (Either::Right((**shared).clone().try_send_request(request)), watch),
        };
        watch.wait(response, silence_max)
    }

    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(sender, _) => sender.is_ready(),
            Self::Http2(shared, _) => shared.is_ready() && Arc::strong_count(shared) <= STREAMS_MAX,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(Sender::Http1(sender, watch)) = self.sender.take()
            && !sender.is_closed()
        {
            self.pool.keep(self.endpoint, Sender::Http1(sender, watch));
        }
    }
}
