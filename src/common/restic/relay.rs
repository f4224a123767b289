//! The loopback listener between one restic process and its [`Backend`].
//!
//! It sees what restic does not tell: why a request has failed, which snapshot was saved, which locks are left.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use crate::locks::Record;
use crate::{Backend, Body, Error};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_base::text::abbreviate;
use skiff_security::same_secret;
use skiff_transport::listener::{Budget, Class, Limits, Place, Source, WhenFull};

/// restic itself would retry for up to 15 minutes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PERIOD: Duration = Duration::from_secs(5);
/// How long requests may be open without a byte in either direction.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The same while one of them is an upload. A server takes that at once, and answers when the destination has it, which
/// may be behind a slow link. The server notices if that link stalls.
const UPLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(3600);
/// What restic may have read without having begun to send it: the packs and chunks that it is working on.
const BUFFERED_BYTES_MAX: u64 = 48 << 20;
/// Of the requests that skiff makes itself.
const ASK_TIMEOUT: Duration = Duration::from_secs(60);
/// The removal of the locks that a process has left may take this long.
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTIONS_MAX: usize = 64;
const FAILURES_MAX: usize = 64;
const BUFFER_BYTES_MAX: usize = 128 << 10;
const CAUSE_BYTES_MAX: usize = 600;
const ANSWER_BYTES_MAX: usize = 64 << 10;

pub struct Relay {
    backend: Arc<dyn Backend>,
    authorization: String,
    traffic: Mutex<Traffic>,
    lock_record: Record,
    /// Each open request has a clone.
    open: Arc<()>,
}

pub struct Traffic {
    pub saved_snapshot: Option<String>,
    /// Counts only the packs whose upload has succeeded.
    pub uploaded_bytes: u64,
    /// Of packs.
    pub downloaded_bytes: u64,
    /// The sizes of the uploads that have begun and not succeeded, by their path.
    uploads: HashMap<String, u64>,
    /// The last result of `stored_of`.
    stored_bytes: u64,
    /// A node could not take back a snapshot that lacks files.
    pub refuses_snapshots: bool,
    /// The first that restic wanted to read. Some versions would ask for each again for minutes.
    pub missing_pack: Option<String>,
    locks: HashSet<String>,
    /// Of requests that have not succeeded since.
    failures: HashMap<Call, Failure>,
    fatal: Option<String>,
    active_at: Instant,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Call {
    method: Method,
    path: String,
}

struct Failure {
    since: Instant,
    cause: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Present,
    Absent,
}

/// A listener, and the URL with which restic gets in.
pub async fn listen(secret: &str) -> io::Result<(TcpListener, String)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("rest:http://skiff:{secret}@{}/", listener.local_addr()?);
    Ok((listener, url))
}

/// Sends a request without a body, and tells whether it has found its file.
pub async fn ask(backend: &dyn Backend, method: Method, path: &str) -> Result<Presence, Error> {
    let request = Request::builder().method(method).uri(path).body(empty());
    let request = request.map_err(|error| Error::Backend(error.to_string()))?;
    let answer = async {
        let response = backend.send(request).await.map_err(|error| Error::Backend(chain(&error)))?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(Presence::Absent),
            status if status.is_success() => Ok(Presence::Present),
            _ => Err(Error::Backend(cause_of(response).await)),
        }
    };
    timeout(ASK_TIMEOUT, answer).await.unwrap_or_else(|_| Err(Error::Backend("timed out".into())))
}

/// Stores a file that restic has handed over earlier. Retries as long as the relay lets restic do that.
pub async fn upload(
    backend: &dyn Backend,
    request: &(dyn Fn() -> io::Result<Request<Body>> + Sync),
) -> Result<(), Error> {
    let mut failed_at = None;
    loop {
        let sent = backend.send(request().map_err(Error::io("read a file for the repository"))?);
        let (status, cause) = match timeout(UPLOAD_STALL_TIMEOUT, sent).await {
            Ok(Ok(response)) if response.status().is_success() => return Ok(()),
            Ok(Ok(response)) => (response.status(), cause_of(response).await),
            Ok(Err(error)) => (StatusCode::BAD_GATEWAY, chain(&error)),
            Err(_) => return Err(Error::Backend("timed out".into())),
        };
        if is_permanent(status) || failed_at.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
            return Err(Error::Backend(cause));
        }
        tokio::time::sleep(RETRY_PERIOD).await;
    }
}

impl Relay {
    pub fn new(backend: Arc<dyn Backend>, secret: &str, lock_record: Record) -> Arc<Self> {
        let authorization = format!("Basic {}", STANDARD.encode(format!("skiff:{secret}")));
        let traffic = Mutex::new(Traffic::new(Instant::now()));
        Arc::new(Self { backend, authorization, traffic, lock_record, open: Arc::new(()) })
    }

    pub fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock()
    }

    /// Whether waiting for restic's retries is in vain.
    pub fn has_given_up(&self) -> bool {
        let mut traffic = self.traffic();
        let limit = if traffic.uploads.is_empty() { STALL_TIMEOUT } else { UPLOAD_STALL_TIMEOUT };
        if Arc::strong_count(&self.open) > 1 && traffic.active_at.elapsed() > limit {
            traffic.fatal.get_or_insert_with(|| format!("no answer for {} seconds", limit.as_secs()));
        }
        traffic.fatal.is_some() || traffic.missing_pack.is_some()
    }

    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> ! {
        let anonymous = Limits::anonymous(CONNECTIONS_MAX, CONNECTIONS_MAX, WhenFull::CloseOldest);
        let budget = Budget::new("restic", Limits { members_max: CONNECTIONS_MAX, ..anonymous });
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                (stream, _, place) = budget.accept(&listener) => connections.push(self.clone().connection(stream, place)),
                Some(()) = connections.next() => (),
            }
        }
    }

    /// Removes the locks of a process that has ended. They would keep others out for 30 minutes.
    pub async fn release_locks(self: &Arc<Self>) {
        let locks = std::mem::take(&mut self.traffic().locks);
        let release = async {
            for path in locks {
                ask(&*self.backend, Method::DELETE, &path).await?;
            }
            Ok::<(), Error>(())
        };

        if let Ok(Ok(())) = timeout(RELEASE_TIMEOUT, release).await {
            let relay = self.clone();
            Scope::blocking(move || relay.lock_record.discard()).await;
        } else {
            tracing::debug!("cannot remove a lock of restic; the next process will try again");
        }
    }

    async fn record_locks(self: &Arc<Self>) {
        let locks = Vec::from_iter(self.traffic().locks.iter().cloned());
        let relay = self.clone();
        if let Err(error) = Scope::blocking(move || relay.lock_record.write(&locks)).await {
            tracing::debug!(%error, "cannot record a lock of restic; after a crash, it has to expire");
        }
    }

    fn connection(self: Arc<Self>, stream: TcpStream, place: Arc<Place>) -> BoxFuture<'static, ()> {
        // Head and body are written apart; without this, small files only take longer.
        let _ = stream.set_nodelay(true);
        let own_place = place.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let is_restic = self.is_restic(request.headers().get(header::AUTHORIZATION));
            if is_restic {
                own_place.identify(Class::Member, Source::Account("restic".into()));
            }
            let answer: BoxFuture<'static, Response<Body>> = match is_restic {
                true => self.clone().forward(request).boxed(),
                false => std::future::ready(bare(StatusCode::UNAUTHORIZED)).boxed(),
            };
            answer.map(Ok::<_, !>)
        });

        let mut builder = hyper::server::conn::http1::Builder::new();
        let served = builder.max_buf_size(BUFFER_BYTES_MAX).serve_connection(TokioIo::new(stream), service);
        let served: BoxFuture<'static, ()> = served.map(drop).boxed();
        Box::pin(async move {
            tokio::select! {
                () = served => (),
                () = place.closed() => (),
            }
        })
    }

    fn is_restic(&self, authorization: Option<&HeaderValue>) -> bool {
        authorization.is_some_and(|given| same_secret(given.as_bytes(), self.authorization.as_bytes()))
    }

    async fn forward(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let call = Call { method: request.method().clone(), path: request.uri().path().to_owned() };
        let bytes = request.body().size_hint().lower();
        if !self.traffic().begin(&call, bytes, Instant::now()) {
            return bare(StatusCode::FORBIDDEN);
        }
        let _open = self.open.clone();
        if call.is_new_lock() {
            self.record_locks().await;
        }

        let (mut head, body) = request.into_parts();
        for name in [header::AUTHORIZATION, header::HOST, header::CONNECTION, header::ACCEPT_ENCODING] {
            head.headers.remove(name);
        }
        let body = self.metered(body.map_err(io::Error::other).boxed_unsync(), false);

        let response = match self.backend.send(Request::from_parts(head, body)).await {
            Ok(response) => response,
            Err(error) => {
                self.traffic().failed(call, StatusCode::BAD_GATEWAY, chain(&error), Instant::now());
                return bare(StatusCode::BAD_GATEWAY);
            }
        };
        let status = response.status();
        let is_absent = status == StatusCode::NOT_FOUND || status == StatusCode::RANGE_NOT_SATISFIABLE;
        if !(status.is_success() || (is_absent && call.method != Method::POST)) {
            let cause = cause_of(response).await;
            self.traffic().failed(call, status, cause, Instant::now());
            return bare(status);
        }

        let (mut head, body) = response.into_parts();
        head.version = http::Version::HTTP_11;
        // Metering hides the length, which restic compares with what it has asked for.
        if let Some(length) = body.size_hint().exact().filter(|_| call.method != Method::HEAD) {
            head.headers.insert(header::CONTENT_LENGTH, length.into());
        }
        if status == StatusCode::NOT_FOUND {
            self.traffic().not_found(&call);
        }
        self.traffic().succeeded(&call);
        let body = self.metered(body, call.is_pack());
        let noted = body.map_err(move |error| {
            self.traffic().failed(call.clone(), StatusCode::BAD_GATEWAY, chain(&error), Instant::now());
            error
        });
        Response::from_parts(head, noted.boxed_unsync())
    }

    fn metered(self: &Arc<Self>, body: Body, is_pack_download: bool) -> Body {
        let relay = self.clone();
        let open = self.open.clone();
        let metered = body.map_frame(move |frame| {
            let _open = &open;
            let mut traffic = relay.traffic();
            traffic.active_at = Instant::now();
            if let Some(data) = frame.data_ref().filter(|_| is_pack_download) {
                traffic.downloaded_bytes += data.len() as u64;
            }
            frame
        });
        metered.boxed_unsync()
    }
}

impl Call {
    fn is_new_lock(&self) -> bool {
        self.method == Method::POST && self.path.starts_with("/locks/")
    }

    fn is_pack(&self) -> bool {
        self.path.starts_with("/data/")
    }
}

impl Traffic {
    fn new(now: Instant) -> Self {
        Self {
            saved_snapshot: None,
            uploaded_bytes: 0,
            downloaded_bytes: 0,
            uploads: HashMap::new(),
            stored_bytes: 0,
            refuses_snapshots: false,
            missing_pack: None,
            locks: HashSet::new(),
            failures: HashMap::new(),
            fatal: None,
            active_at: now,
        }
    }

    /// Why the backend has made restic fail, if it has.
    pub fn cause(&self) -> Option<String> {
        let oldest = self.failures.values().min_by_key(|failure| failure.since);
        self.fatal.clone().or_else(|| oldest.map(|failure| failure.cause.clone()))
    }

    /// How much of the `read_bytes` of a backup the repository has. Never less than before.
    ///
    /// restic does not tell what it has skipped or compressed. So that counts only once it cannot be in its buffers.
    pub fn stored_of(&mut self, read_bytes: u64) -> u64 {
        let unconfirmed_bytes = self.uploads.values().sum::<u64>() + BUFFERED_BYTES_MAX;
        let stored_bytes = self.uploaded_bytes.max(read_bytes.saturating_sub(unconfirmed_bytes)).min(read_bytes);
        self.stored_bytes = self.stored_bytes.max(stored_bytes);
        self.stored_bytes
    }

    /// Whether the request, whose body has `bytes`, may go on.
    fn begin(&mut self, call: &Call, bytes: u64, now: Instant) -> bool {
        self.active_at = now;
        if call.method != Method::POST {
            return true;
        }
        self.uploads.insert(call.path.clone(), bytes);
        // A lock may get stored although no answer arrives.
        if call.is_new_lock() && self.locks.len() < FAILURES_MAX {
            self.locks.insert(call.path.clone());
        }
        !(self.refuses_snapshots && call.path.starts_with("/snapshots/"))
    }

    fn succeeded(&mut self, call: &Call) {
        self.failures.remove(call);
        if call.method == Method::POST
            && let Some(bytes) = self.uploads.remove(&call.path)
            && call.is_pack()
        {
            self.uploaded_bytes += bytes;
            // The link works. On a slow one, two interruptions of one upload are minutes apart.
            self.failures.values_mut().for_each(|failure| failure.since = self.active_at);
        }
        if call.method == Method::DELETE {
            self.locks.remove(&call.path);
        }
        // The summary of restic 0.14 has only eight digits of it.
        if let Some(id) = call.path.strip_prefix("/snapshots/").filter(|_| call.method == Method::POST) {
            self.saved_snapshot = Some(id.to_owned());
        }
    }

    fn not_found(&mut self, call: &Call) {
        let pack = call.path.strip_prefix("/data/").filter(|name| !name.is_empty() && call.method == Method::GET);
        if let Some(pack) = pack {
            self.missing_pack.get_or_insert_with(|| pack.to_owned());
        }
    }

    fn failed(&mut self, call: Call, status: StatusCode, cause: String, now: Instant) {
        // restic tries to delete what it could not write, which a node may not.
        let upload = Call { method: Method::POST, path: call.path.clone() };
        if call.method == Method::DELETE && self.failures.contains_key(&upload) {
            return;
        }

        let since = self.failures.get(&call).map_or(now, |failure| failure.since);
        if is_permanent(status) || now - since >= RETRY_TIMEOUT || self.failures.len() >= FAILURES_MAX {
            self.fatal.get_or_insert(cause);
        } else {
            self.failures.insert(call, Failure { since, cause });
        }
    }
}

fn is_permanent(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 401 | 403 | 404 | 405 | 413 | 507)
}

async fn cause_of(response: Response<Body>) -> String {
    let status = response.status();
    let text = text_of(response.into_body()).await;
    match String::from_utf8_lossy(&text).trim() {
        "" => status.to_string(),
        text => abbreviate(text, CAUSE_BYTES_MAX).into_owned(),
    }
}

/// Nothing for a body that is broken or too long: then the status has to do.
fn text_of(body: Body) -> BoxFuture<'static, Bytes> {
    let collected = Limited::new(body, ANSWER_BYTES_MAX).collect();
    collected.map(|result| result.map(|all| all.to_bytes()).unwrap_or_default()).boxed()
}

fn chain(error: &io::Error) -> String {
    ErrorChain(error).to_string()
}

fn bare(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(empty());
    *response.status_mut() = status;
    response
}

fn empty() -> Body {
    Empty::<Bytes>::new().map_err(|never| match never {}).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(method: Method, path: &str) -> Call {
        Call { method, path: path.into() }
    }

    #[test]
    fn an_outage_is_retried_for_a_while_and_keeps_its_cause() {
        let start = Instant::now();
        let mut traffic = Traffic::new(start);
        let upload = call(Method::POST, "/data/a");
        traffic.failed(upload.clone(), StatusCode::BAD_GATEWAY, "unreachable".into(), start);
        traffic.failed(call(Method::DELETE, "/data/a"), StatusCode::FORBIDDEN, "append only".into(), start);
        assert_eq!(traffic.fatal, None);
        assert_eq!(traffic.cause().as_deref(), Some("unreachable"));

        traffic.failed(upload, StatusCode::BAD_GATEWAY, "unreachable".into(), start + RETRY_TIMEOUT);
        assert_eq!(traffic.fatal.as_deref(), Some("unreachable"));
    }

    #[test]
    fn a_success_ends_an_outage_and_a_full_disk_is_not_retried() {
        let now = Instant::now();
        let mut traffic = Traffic::new(now);
        let upload = call(Method::POST, "/data/a");
        traffic.failed(upload.clone(), StatusCode::BAD_GATEWAY, "unreachable".into(), now);
        traffic.succeeded(&upload);
        assert_eq!(traffic.cause(), None);

        traffic.failed(upload, StatusCode::INSUFFICIENT_STORAGE, "full".into(), now);
        assert_eq!(traffic.fatal.as_deref(), Some("full"));
    }

    #[test]
    fn progress_counts_a_pack_once_and_only_when_it_is_stored() {
        const MIB: u64 = 1 << 20;
        let now = Instant::now();
        let mut traffic = Traffic::new(now);
        let upload = call(Method::POST, "/data/a");
        traffic.begin(&upload, 8 * MIB, now);
        traffic.failed(upload.clone(), StatusCode::BAD_GATEWAY, "unreachable".into(), now);
        traffic.begin(&upload, 8 * MIB, now);
        assert_eq!(traffic.stored_of(50 * MIB), 0);

        traffic.succeeded(&upload);
        assert_eq!([traffic.stored_of(50 * MIB), traffic.uploaded_bytes], [8 * MIB; 2]);
        // The repository had the rest already.
        assert_eq!(traffic.stored_of(1000 * MIB), 1000 * MIB - BUFFERED_BYTES_MAX);
    }

    #[test]
    fn only_a_pack_that_cannot_be_read_is_missing() {
        let mut traffic = Traffic::new(Instant::now());
        for harmless in [call(Method::HEAD, "/data/a"), call(Method::GET, "/data/"), call(Method::GET, "/locks/a")] {
            traffic.not_found(&harmless);
        }
        assert_eq!(traffic.missing_pack, None);

        traffic.not_found(&call(Method::GET, "/data/b"));
        assert_eq!(traffic.missing_pack.as_deref(), Some("b"));
    }

    #[test]
    fn an_incomplete_snapshot_is_not_stored_and_left_locks_are_known() {
        let now = Instant::now();
        let mut traffic = Traffic::new(now);
        traffic.refuses_snapshots = true;
        assert!(!traffic.begin(&call(Method::POST, "/snapshots/a"), 0, now));

        assert!(traffic.begin(&call(Method::POST, "/locks/a"), 0, now));
        assert!(traffic.begin(&call(Method::POST, "/locks/b"), 0, now));
        traffic.succeeded(&call(Method::DELETE, "/locks/a"));
        assert_eq!(Vec::from_iter(traffic.locks), ["/locks/b"]);
    }
}
