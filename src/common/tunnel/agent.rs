//! The agent's side: holds a session with each server and handles its dial requests.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::failover;
use super::pool::{Server, ServerPool};
use super::{DialRequest, HANG_UP, SESSION, STREAM, STREAM_ERROR, STREAM_ID, body_of, bytes_of, writer};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::rand::{RandRef, SystemRand};
use skiff_base::service::{OwnedScope, Scope};
use skiff_client::remote::{Endpoint, read};
use skiff_object::{Reason, Status};
use skiff_transport::relay::{self, Side, Writer};

const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// A session that lasted this long does not count as a failure.
const SETTLED: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A target has this long to read what the server has sent before it hung up.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum concurrent connections, across all servers.
const STREAMS_MAX: usize = 1_000;
/// Maximum length of a dial request.
const LINE_BYTES_MAX: usize = 4 * 1024;

/// Resolves a target on this node, or returns why servers may not connect to it.
pub type Resolve = Box<dyn Fn(&str) -> Result<SocketAddr, String> + Send + Sync>;

/// Lets servers reach this node.
pub struct Agent {
    pool: Arc<ServerPool>,
    /// The user as which it calls the servers.
    user: String,
    resolve: Resolve,
    streams: Semaphore,
    /// The connections by server and ID. The removal of an entry ends its connection.
    open: Mutex<HashMap<(Endpoint, u64), oneshot::Sender<()>>>,
    rand: RandRef,
}

impl Agent {
    pub fn new(pool: Arc<ServerPool>, user: &str, resolve: Resolve) -> Arc<Self> {
        let (user, streams, rand) = (user.to_owned(), Semaphore::new(STREAMS_MAX), SystemRand::shared());
        Arc::new(Self { pool, user, resolve, streams, open: Mutex::default(), rand })
    }

    /// Keeps a session with every server until the scope stops.
    pub fn start(self: Arc<Self>, scope: &Scope) {
        scope.supervise_with("tunnels", (self, scope.clone()), |(agent, scope)| Box::pin(agent.keep_sessions(scope)));
    }

    async fn keep_sessions(self: &Arc<Self>, scope: &Scope) {
        let mut changes = self.pool.changes();
        let mut held: HashMap<Endpoint, OwnedScope> = HashMap::new();
        loop {
            changes.mark_unchanged();
            let wanted = self.pool.to_hold();
            held.retain(|endpoint, _| wanted.iter().any(|server| server.endpoint == *endpoint));
            for server in wanted {
                held.entry(server.endpoint.clone()).or_insert_with(|| self.start_session(scope, server));
            }
            // The pool owns the sender, so this cannot fail.
            let _ = changes.changed().await;
        }
    }

    fn start_session(self: &Arc<Self>, scope: &Scope, server: Arc<Server>) -> OwnedScope {
        let session = scope.owned_child("tunnel");
        session.supervise_to_end("tunnel", (self.clone(), server, session.clone()), |(agent, server, session)| {
            Box::pin(async {
                tokio::select! {
                    () = agent.keep_session(server, session) => (),
                    () = session.stopping() => (),
                }
                agent.pool.set_up(server, false);
            })
        });
        session
    }

    async fn keep_session(self: &Arc<Self>, server: &Arc<Server>, scope: &Scope) {
        let (authority, mut failures) = (server.endpoint.authority(), 0);
        loop {
            let pause = match self.begin(server).await {
                Ok(session) => {
                    tracing::info!(server = authority, "connected to a server");
                    let began = Instant::now();
                    self.pool.set_up(server, true);
                    let ended = self.serve(server, session, scope).await;
                    self.pool.set_up(server, false);
                    // They are pinged less often, and would notice much later.
                    server.remote.disconnect(|user| user != self.user);
                    tracing::warn!(server = authority, why = ended, "lost the connection to a server");
                    failures = if began.elapsed() < SETTLED { failures + 1 } else { 1 };
                    RETRY.delay(failures)
                }
                Err(status) => {
                    failures += 1;
                    tracing::debug!(server = authority, %status, failures, "cannot reach a server");
                    RETRY.delay(failures)
                }
            };
            sleep(self.jitter(pause)).await;
        }
    }

    /// Jitters `pause` to between 50% and 100%, so that agents do not all reconnect at once.
    fn jitter(&self, pause: Duration) -> Duration {
        pause.mul_f64(0.5 + (self.rand.next_u64() % 1_000) as f64 / 2_000.0)
    }

    async fn begin(&self, server: &Server) -> Result<Incoming, Status> {
        let request = Request::post(SESSION).body(Default::default()).map_err(Status::internal)?;
        let asking = server.remote.send(&self.user, request);
        let late = |_| Err(Status::new(Reason::Timeout, "no response"));
        let (head, body) = timeout(RESPONSE_TIMEOUT, asking).await.unwrap_or_else(late)?.into_parts();
        match head.status {
            StatusCode::OK => Ok(body),
            code => Err(Status::from_wire(code.as_u16(), &read(body).await?)),
        }
    }

    /// Handles dial requests until the session ends, and returns the reason. After a certificate rotation, a new
    /// session is opened before this one closes.
    async fn serve(self: &Arc<Self>, server: &Arc<Server>, session: Incoming, scope: &Scope) -> String {
        let mut renewals = self.pool.renewals();
        let mut serving = Box::pin(self.take_requests(server, session, scope));
        loop {
            let next = async {
                let _ = renewals.changed().await;
                self.begin(server).await
            };
            tokio::select! {
                ended = &mut serving => return ended,
                never = failover::follow_reports(&self.pool, server, &self.user) => match never {},
                next = next => if let Ok(session) = next {
                    serving = Box::pin(self.take_requests(server, session, scope));
                },
            }
        }
    }

    async fn take_requests(self: &Arc<Self>, server: &Arc<Server>, mut session: Incoming, scope: &Scope) -> String {
        let mut lines = Vec::new();
        while let Some(frame) = session.frame().await {
            let frame = match frame {
                Ok(frame) => frame,
                Err(error) => return ErrorChain(&error).to_string(),
            };
            lines.extend_from_slice(frame.data_ref().map_or(&[][..], |bytes| &bytes[..]));
            while let Some(end) = lines.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = lines.drain(..=end).collect();
                match serde_json::from_slice::<DialRequest>(&line) {
                    Ok(request) if request.target == HANG_UP => {
                        self.open.lock().remove(&(server.endpoint.clone(), request.id));
                    }
                    Ok(request) => {
                        let (agent, server) = (self.clone(), server.clone());
                        #[expect(clippy::disallowed_methods, reason = "one stream")]
                        scope.spawn("tunnel stream", async move { agent.dial(&server, request).await });
                    }
                    Err(error) => tracing::debug!(%error, "invalid dial request from the server"),
                }
            }
            if lines.len() > LINE_BYTES_MAX {
                return "the server sent a request that is too long".into();
            }
        }
        "the server closed the session".into()
    }

    /// Connects to a target and streams the connection to the server, or reports the error.
    async fn dial(&self, server: &Server, DialRequest { id, target }: DialRequest) {
        let permit = self.streams.try_acquire();
        let connected = match &permit {
            Ok(_) => self.connect(&target).await,
            Err(_) => Err(format!("this node has reached its limit of {STREAMS_MAX} tunnel connections")),
        };
        let mut request = Request::post(STREAM).header(STREAM_ID, id);
        if let Err(why) = &connected {
            tracing::debug!(address = target, why, "cannot dial a target for a server");
            request = request.header(STREAM_ERROR, HeaderValue::from_bytes(why.as_bytes()).unwrap_or(UNKNOWN));
        }
        let (to_server, body) = writer();
        let Ok(request) = request.body(body_of(body)) else { return };

        let abandoned = self.abandoned(server, id);
        let result = match (server.remote.stream(&self.user, request).await, connected) {
            (Ok(answer), Ok(mut stream)) if answer.status().is_success() => {
                let tunnel = Side { source: bytes_of(answer.into_body()), sink: Writer(to_server) };
                tokio::select! {
                    ended = relay::run(tunnel, relay::plain(&mut stream)) => ended,
                    () = abandoned => stream.set_zero_linger(),
                }
            }
            (Ok(_), _) => Ok(()), // the request was cancelled
            (Err(failure), _) => Err(io::Error::other(failure.status)),
        };
        if let Err(error) = result {
            // The connection's endpoints handle its errors.
            tracing::trace!(address = target, %error, "a connection through the tunnel ended");
        }
    }

    /// Ends when the server has hung up, and the target has had its time to read the rest.
    fn abandoned(&self, server: &Server, id: u64) -> impl Future<Output = ()> + use<> {
        let (entry, hung_up) = oneshot::channel();
        let mut open = self.open.lock();
        open.retain(|_, entry| !entry.is_closed());
        open.insert((server.endpoint.clone(), id), entry);
        async {
            let _ = hung_up.await;
            sleep(DRAIN_TIMEOUT).await;
        }
    }

    async fn connect(&self, target: &str) -> Result<TcpStream, String> {
        let address = (self.resolve)(target)?;
        match timeout(CONNECT_TIMEOUT, skiff_transport::tcp(address)).await {
            Ok(connected) => connected.map_err(|error| format!("connect: {error}")),
            Err(_) => Err("i/o timeout".into()),
        }
    }
}

const UNKNOWN: HeaderValue = HeaderValue::from_static("unknown error");
