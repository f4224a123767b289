//! A client for etcd's API with several endpoints.
//!
//! One endpoint is in use. If it does not respond, the client switches to the next one for all calls, including
//! streams. Reads are then repeated; writes only if the first endpoint certainly did not receive them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::watch;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::connect::{Endpoint, RESPONSE_BYTES_MAX, channel};
use super::error::{EtcdError, EtcdErrorKind};
use super::layout::{Layout, created, put};
use super::proto::*;

/// Timeout of a call. A write that times out may still be applied.
const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// Timeout of reading a key before another endpoint is tried.
const SMALL_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Connection settings and key prefix.
#[derive(Clone)]
pub struct EtcdOptions {
    pub endpoints: Vec<Endpoint>,
    /// TLS settings for `https` endpoints.
    pub tls: Option<rustls::ClientConfig>,
    /// Prefix of all keys, without a trailing slash.
    pub prefix: String,
}

/// An etcd client. Clones share its connections.
#[derive(Clone)]
pub struct Etcd(Arc<Inner>);

struct Inner {
    endpoints: Vec<(Arc<str>, Channel)>,
    /// Incremented whenever the client switches endpoints.
    current: watch::Sender<usize>,
    layout: Layout,
    /// The newest revision seen in any response.
    newest: AtomicU64,
}

impl Etcd {
    /// Creates a client that connects on the first call. `options` must have at least one endpoint.
    pub fn new(options: &EtcdOptions) -> Self {
        let endpoints = &options.endpoints;
        let connect = |it: &Endpoint| (it.to_string().into(), channel(it, options.tls.as_ref()));
        Self(Arc::new(Inner {
            endpoints: endpoints.iter().map(connect).collect(),
            current: watch::Sender::new(0),
            layout: Layout::new(&options.prefix),
            newest: AtomicU64::new(0),
        }))
    }

    /// Waits until etcd responds. Fails immediately if waiting cannot help.
    pub async fn ready(&self, limit: Duration) -> Result<(), EtcdError> {
        const RETRY: Duration = Duration::from_millis(500);
        let deadline = tokio::time::Instant::now() + limit;
        let mut has_logged = false;
        loop {
            match self.read(self.0.layout.head()).await {
                Ok(_) => return Ok(()),
                Err(error) if !error.kind.is_retriable() || tokio::time::Instant::now() > deadline => {
                    return Err(error);
                }
                Err(error) if !std::mem::replace(&mut has_logged, true) => tracing::warn!(%error, "waiting for etcd"),
                Err(_) => (),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// The value that a server stored for the others under `name`.
    pub async fn note(&self, name: &str) -> Result<Option<Bytes>, EtcdError> {
        Ok(self.read(self.0.layout.note(name)).await?.map(|kv| kv.value))
    }

    /// Stores a value for the other servers under `name` unless one exists; returns whether it was stored.
    pub async fn create_note(&self, name: &str, value: Bytes) -> Result<bool, EtcdError> {
        let key = self.0.layout.note(name);
        let compare = vec![created(key.clone(), Relation::Equal, 0)];
        let request = TxnRequest { compare, success: vec![put(key, value, 0)], failure: Vec::new() };
        Ok(self.txn(request).await?.succeeded)
    }

    /// Replaces the value under `name`.
    pub async fn replace_note(&self, name: &str, value: Bytes) -> Result<(), EtcdError> {
        let success = vec![put(self.0.layout.note(name), value, 0)];
        self.txn(TxnRequest { compare: Vec::new(), success, failure: Vec::new() }).await.map(drop)
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.0.layout
    }

    /// The newest revision seen in any response.
    pub(super) fn newest(&self) -> u64 {
        self.0.newest.load(Ordering::Relaxed)
    }

    pub(super) fn observe_revision(&self, header: Option<&Header>) {
        self.0.newest.fetch_max(revision(header), Ordering::Relaxed);
    }

    /// Forgets the revisions that a restore has undone.
    pub(super) fn roll_back_to(&self, revision: u64) {
        self.0.newest.store(revision, Ordering::Relaxed);
    }

    /// An error that concerns the content of etcd, and so all endpoints.
    pub(super) fn error(&self, kind: EtcdErrorKind, why: &str) -> EtcdError {
        let endpoints: Vec<&str> = self.0.endpoints.iter().map(|(name, _)| &**name).collect();
        EtcdError::new(kind, &endpoints.join(",").into(), why)
    }

    /// Reads a key, linearizably.
    pub(super) async fn read(&self, key: Bytes) -> Result<Option<KeyValue>, EtcdError> {
        let response = self.read_small(RangeRequest { key, ..RangeRequest::default() }).await?;
        Ok(response.kvs.into_iter().next())
    }

    /// Reads a few small keys.
    pub(super) async fn read_small(&self, request: RangeRequest) -> Result<RangeResponse, EtcdError> {
        let limit = if self.0.endpoints.len() > 1 { SMALL_READ_TIMEOUT } else { CALL_TIMEOUT };
        self.read_within(limit, "/etcdserverpb.KV/Range", request).await
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, EtcdError> {
        self.read_within(CALL_TIMEOUT, "/etcdserverpb.KV/Range", request).await
    }

    /// Reads several ranges at one revision.
    pub(super) async fn read_together(&self, reads: Vec<RequestOp>) -> Result<TxnResponse, EtcdError> {
        let request = TxnRequest { success: reads, ..TxnRequest::default() };
        self.read_within(CALL_TIMEOUT, "/etcdserverpb.KV/Txn", request).await
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, EtcdError> {
        let response: TxnResponse = self.write("/etcdserverpb.KV/Txn", request).await?;
        self.observe_revision(response.header.as_ref());
        Ok(response)
    }

    pub(super) async fn compact(&self, to: u64) -> Result<(), EtcdError> {
        let request = CompactRequest { revision: super::layout::signed(to) };
        self.write::<_, CompactResponse>("/etcdserverpb.KV/Compact", request).await.map(drop)
    }

    /// Whether `revision` has been compacted.
    pub(super) async fn is_compacted(&self, revision: u64) -> bool {
        let revision = super::layout::signed(revision);
        let request = RangeRequest { key: self.0.layout.head(), revision, ..RangeRequest::default() };
        self.read_small(request).await.is_err_and(|error| error.kind == EtcdErrorKind::Compacted)
    }

    pub(super) async fn grant(&self, ttl: Duration) -> Result<GrantResponse, EtcdError> {
        self.write("/etcdserverpb.Lease/LeaseGrant", GrantRequest { ttl: super::layout::signed(ttl.as_secs()) }).await
    }

    pub(super) async fn revoke(&self, id: i64) -> Result<(), EtcdError> {
        self.write::<_, RevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", RevokeRequest { id }).await.map(drop)
    }

    /// Watches everything below `state/` from `revision` on.
    pub(super) async fn watch(&self, revision: u64) -> Result<ResponseStream<WatchResponse>, EtcdError> {
        let (key, range_end) = self.0.layout.state();
        let start_revision = super::layout::signed(revision);
        let create = WatchCreate { key, range_end, start_revision, fragment: true };
        let requests = futures_util::stream::once(async { WatchRequest { create: Some(create) } });
        // The request stream stays open, because etcd ends the watch with it.
        let requests = futures_util::StreamExt::chain(requests, futures_util::stream::pending());
        self.stream("/etcdserverpb.Watch/Watch", requests).await
    }

    /// Opens a bidirectional stream that sends `requests`.
    pub(super) async fn keep_alive(
        &self,
        requests: impl Stream<Item = KeepAliveRequest> + Send + 'static,
    ) -> Result<ResponseStream<KeepAliveResponse>, EtcdError> {
        self.stream("/etcdserverpb.Lease/LeaseKeepAlive", requests).await
    }

    async fn read_within<Q, A>(&self, limit: Duration, path: &'static str, request: Q) -> Result<A, EtcdError>
    where
        Q: Message + Clone + 'static,
        A: HasHeader + Default + 'static,
    {
        let response: A = self.call(path, request, limit, EtcdErrorKind::is_endpoint_failure).await?;
        self.observe_revision(response.header());
        Ok(response)
    }

    pub(super) async fn write<Q, A>(&self, path: &'static str, request: Q) -> Result<A, EtcdError>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.call(path, request, CALL_TIMEOUT, EtcdErrorKind::is_undelivered).await
    }

    /// Calls one endpoint after the other while `may_repeat` allows repeating after the error.
    async fn call<Q, A>(
        &self,
        path: &'static str,
        request: Q,
        limit: Duration,
        may_repeat: fn(EtcdErrorKind) -> bool,
    ) -> Result<A, EtcdError>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let mut tries = self.0.endpoints.len();
        loop {
            let (at, endpoint, mut grpc) = self.pick();
            let pending_call = async {
                grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
                grpc.unary(require_leader(request.clone()), PathAndQuery::from_static(path), ProstCodec::default())
                    .await
            };
            let status = match tokio::time::timeout(limit, pending_call).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded(format!("no response within {limit:?}")),
            };
            let error = EtcdError::of(&status, &endpoint);
            self.fail_over(at, error.kind);
            tries -= 1;
            if tries == 0 || !may_repeat(error.kind) {
                return Err(error);
            }
        }
    }

    async fn stream<Q, A>(
        &self,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<ResponseStream<A>, EtcdError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (at, endpoint, mut grpc) = self.pick();
        let pending_call = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.streaming(require_leader(requests), PathAndQuery::from_static(path), ProstCodec::default()).await
        };
        let responses = tokio::time::timeout(CALL_TIMEOUT, pending_call).await;
        let responses = responses.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
        match responses {
            Ok(responses) => {
                let current = self.0.current.subscribe();
                Ok(ResponseStream { responses: responses.into_inner(), at, current, endpoint, etcd: self.clone() })
            }
            Err(status) => {
                let error = EtcdError::of(&status, &endpoint);
                self.fail_over(at, error.kind);
                Err(error)
            }
        }
    }

    fn pick(&self) -> (usize, Arc<str>, Grpc<Channel>) {
        let at = *self.0.current.borrow();
        let (endpoint, channel) = &self.0.endpoints[at % self.0.endpoints.len()];
        (at, endpoint.clone(), Grpc::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    /// Switches to the next endpoint, unless another call has done so already.
    fn fail_over(&self, at: usize, why: EtcdErrorKind) {
        if why.is_endpoint_failure() && self.0.endpoints.len() > 1 {
            self.0.current.send_if_modified(|now| {
                let is_in_use = *now == at;
                *now = now.wrapping_add(is_in_use.into());
                is_in_use
            });
        }
    }
}

/// A request that etcd rejects while it has no leader, instead of not responding.
fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// A response with a header that contains the revision.
trait HasHeader: Message {
    fn header(&self) -> Option<&Header>;
}

impl HasHeader for RangeResponse {
    fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }
}

impl HasHeader for TxnResponse {
    fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }
}

/// The responses of a stream, until it breaks or the client switches endpoints.
pub(super) struct ResponseStream<A> {
    responses: Streaming<A>,
    at: usize,
    current: watch::Receiver<usize>,
    endpoint: Arc<str>,
    etcd: Etcd,
}

impl<A> ResponseStream<A> {
    pub async fn next(&mut self) -> Result<A, EtcdError> {
        let at = self.at;
        let response = tokio::select! {
            biased;
            response = self.responses.message() => response,
            // A connection to a machine that is gone may stay silent for a long time.
            Ok(()) = async { self.current.wait_for(|now| *now != at).await.map(drop) } => {
                return Err(self.lost("the client switched endpoints"));
            }
        };
        match response {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(self.broken(&Status::unavailable("the stream ended"))),
            Err(status) => Err(self.broken(&status)),
        }
    }

    fn broken(&self, status: &Status) -> EtcdError {
        let error = EtcdError::of(status, &self.endpoint);
        self.etcd.fail_over(self.at, error.kind);
        error
    }

    /// The error for a stream that cannot continue, for example after an unexpected response.
    pub fn lost(&self, why: impl ToString) -> EtcdError {
        EtcdError::new(EtcdErrorKind::Lost, &self.endpoint, why)
    }
}
