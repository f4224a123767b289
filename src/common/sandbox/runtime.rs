//! The main function of a child: confines itself, applies what its parent sends, and decides when to end.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval};

use super::channel::{self, Frame, Message, Receiver};
use super::{Endpoint, Entry, Kind, Launch, sandbox};
use skiff_base::host_files;
use skiff_base::rand::SystemRand;
use skiff_base::service::{OwnedScope, Scope};
use skiff_base::telemetry::{self, LogSettings};

/// The second argument of a child that need not say what its sandbox lacks.
pub(super) const QUIET: &str = "--quiet";

const ORPHAN_MAX: Duration = Duration::from_secs(300);
/// For the downloads and WebSockets of a child that has been replaced.
const DRAIN_MAX: Duration = Duration::from_secs(3600);
/// For the connections of a child that ends without a successor.
const STOP_MAX: Duration = Duration::from_secs(3);
/// Only while the child is orphaned or drains.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const OUTBOX_LEN_MAX: usize = 256;

static OUTBOX: Mutex<Option<mpsc::Sender<Frame>>> = Mutex::new(None);

/// What a child does.
pub trait Service: Send {
    fn apply(&mut self, update: Update) -> BoxFuture<'_, ()>;
    /// Serves a non-blocking socket. There has been an update before.
    fn listen(&mut self, endpoint: Endpoint, socket: OwnedFd) -> io::Result<()>;
    /// Closes a socket, and ends its connections.
    fn close(&mut self, endpoint: Endpoint);
    /// Closes all sockets. Their clients are to be served until they can reconnect without a failure.
    fn drain(&mut self);
    fn has_clients(&self) -> bool;
    fn write_metrics(&self, page: &mut String);

    /// Returns once all of the service's own threads have responded. The parent replaces a child that takes too long.
    fn ping(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// Changes of the parent's [`super::Desired::entries`].
#[derive(Default)]
pub struct Update {
    /// All earlier entries are gone.
    pub is_complete: bool,
    /// `None` deletes.
    pub changes: Vec<(String, Option<Entry>)>,
}

/// What a service is started with.
pub struct Context {
    pub scope: Scope,
    pub settings: serde_json::Value,
    pub memory: ResidentMemory,
}

/// How much memory the child has, and how much it should.
pub struct ResidentMemory {
    pub bytes_max: u64,
    /// `/proc/self/statm`, opened before the sandbox.
    statm: Option<File>,
    page_bytes: u64,
}

struct Child {
    /// The directory of the control socket, to see that it was removed.
    dir: File,
    scope: Scope,
    service: Box<dyn Service>,
    sockets: BTreeMap<Endpoint, Arc<OwnedFd>>,
    parent: Option<Parent>,
    orphaned_at: Instant,
    /// Set while the child drains.
    end_by: Option<Instant>,
}

struct Parent {
    receiver: Receiver,
    uncommitted: Update,
    _writer: OwnedScope,
}

/// Runs this process as a child of `kind`. `prepare` may still read files.
pub fn run(kind: &Kind, prepare: fn(), start: fn(Context) -> io::Result<Box<dyn Service>>) -> ExitCode {
    match confine_and_serve(kind, prepare, start) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}: {error}", kind.program);
            ExitCode::FAILURE
        }
    }
}

/// Sends `message` to the parent's [`super::Owner`]. It is lost if there is no parent, or one that does not keep up.
pub fn report(message: Vec<u8>) {
    send_to_parent(Frame::new(Message::Report, message));
}

fn send_to_parent(frame: Frame) -> bool {
    OUTBOX.lock().as_ref().is_some_and(|outbox| outbox.try_send(frame).is_ok())
}

fn ask_for_file(path: &Path) -> bool {
    send_to_parent(Message::File { path: path.to_string_lossy().into() }.into())
}

fn confine_and_serve(kind: &Kind, prepare: fn(), start: fn(Context) -> io::Result<Box<dyn Service>>) -> io::Result<()> {
    sandbox::close_inherited_files()?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let launch = arguments.first().and_then(|argument| serde_json::from_str(argument).ok());
    let Launch { options, settings } = launch.ok_or_else(|| io::Error::other("only skiff starts this program"))?;
    telemetry::start(&LogSettings {
        level: options.log_level.parse().map_err(io::Error::other)?,
        format: options.log_format.parse().map_err(io::Error::other)?,
        warnings: Vec::new(),
    });

    let control = std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    control.set_nonblocking(true)?;
    let dir = File::open(&options.dir)?;
    let memory = ResidentMemory {
        bytes_max: options.memory_bytes,
        statm: File::open("/proc/self/statm").ok(),
        // The sandbox denies the calls that find it out.
        page_bytes: rustix::param::page_size() as u64,
    };
    // The number of cores is read from the files of the cgroup.
    let mut builder = if kind.uses_all_cores { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    builder.worker_threads(skiff_base::service::compute::cores()).enable_all();
    open_random_sources();
    prepare();

    let lacking = sandbox::enter(kind, &options)?;
    if !lacking.is_empty() && !arguments.iter().any(|argument| argument == QUIET) {
        tracing::warn!(?lacking, "this machine cannot confine the ingress and DNS fully; see SECURITY.md");
    }

    let runtime = builder.build()?;
    let served = runtime.block_on(async {
        let scope = Scope::root("child");
        let service = start(Context { scope: scope.clone(), settings, memory })?;
        let sockets = BTreeMap::new();
        let orphaned_at = Instant::now();
        let child = Child { dir, scope, service, sockets, parent: None, orphaned_at, end_by: None };
        child.run(control.try_into()?).await
    });
    runtime.shutdown_background();
    served
}

/// In a static binary, `getrandom` cannot look up libc's function, and keeps `/dev/urandom` open from its first use on.
/// We and hickory use different versions of that crate.
fn open_random_sources() {
    SystemRand::shared().next_u64();
    skiff_transport::resolver::seed_query_ids();
}

impl ResidentMemory {
    /// Only the limit, for a service in a test.
    pub fn unmeasured(bytes_max: u64) -> Self {
        Self { bytes_max, statm: None, page_bytes: 0 }
    }

    /// Without the pages of the executable, which the parent shares.
    pub fn bytes(&self) -> Option<u64> {
        let mut text = [0; 128];
        let len = self.statm.as_ref()?.read_at(&mut text, 0).ok()?;
        let mut pages = str::from_utf8(&text[..len]).ok()?.split(' ').skip(1).map(str::parse::<u64>);
        let resident = pages.next()?.ok()?;
        let shared = pages.next()?.ok()?;
        Some(resident.saturating_sub(shared) * self.page_bytes)
    }
}

impl Child {
    async fn run(mut self, control: UnixListener) -> io::Result<()> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let is_orphan = self.parent.is_none();
            tokio::select! {
                biased;
                _ = terminate.recv() => self.drain(STOP_MAX),
                // Out of file descriptors, the next check tries again.
                Ok((stream, _)) = control.accept(), if is_orphan => self.greet(stream),
                frame = receive(&mut self.parent) => match frame {
                    Ok(frame) => self.handle(frame).await?,
                    Err(_) => {
                        (self.parent, *OUTBOX.lock()) = (None, None);
                        self.orphaned_at = Instant::now();
                    }
                },
                _ = checks.tick(), if is_orphan || self.end_by.is_some() => {
                    if is_orphan && let Some(why) = self.reason_to_end() {
                        if self.end_by.is_none() {
                            tracing::info!(pid = std::process::id(), "a child process ends: {why}");
                        }
                        self.drain(STOP_MAX);
                    }
                    if self.end_by.is_some_and(|end_by| Instant::now() >= end_by || !self.service.has_clients()) {
                        return Ok(());
                    }
                }
            }
        }
    }

    fn greet(&mut self, stream: UnixStream) {
        let (sender, receiver) = channel::split(stream);
        let (outbox, queued) = mpsc::channel(OUTBOX_LEN_MAX + self.sockets.len());
        let sockets = self.sockets.iter().map(|(endpoint, socket)| Frame::socket(*endpoint, socket));
        sockets.chain([Message::Hello.into()]).for_each(|frame| _ = outbox.try_send(frame));
        *OUTBOX.lock() = Some(outbox);

        // In a task of its own: both sides may be writing, and a parent that is starting reads nothing.
        let writer = self.scope.owned_child("parent");
        writer.supervise_with("messages to the parent", (sender, queued), |(sender, queued)| {
            Box::pin(async {
                // After an error, the receiver finds the connection closed too.
                while let Some(frame) = queued.recv().await
                    && sender.send(frame).await.is_ok()
                {}
            })
        });
        self.parent = Some(Parent { receiver, uncommitted: Update::default(), _writer: writer });
    }

    async fn handle(&mut self, Frame { message, payload, socket }: Frame) -> io::Result<()> {
        let Some(Parent { uncommitted, .. }) = &mut self.parent else { return Ok(()) };
        match message {
            Message::Put { key, revision } => uncommitted.changes.push((key, Some(Entry { revision, bytes: payload }))),
            Message::Delete { key } => uncommitted.changes.push((key, None)),
            Message::Commit { is_complete } => {
                self.service.apply(Update { is_complete, ..std::mem::take(uncommitted) }).await;
            }
            Message::Socket(endpoint) => {
                if let Some(socket) = socket.filter(|_| self.end_by.is_none()) {
                    self.service.listen(endpoint, socket.try_clone()?)?;
                    self.sockets.insert(endpoint, socket);
                }
            }
            Message::Close(endpoint) => {
                self.sockets.remove(&endpoint);
                self.service.close(endpoint);
            }
            Message::Drain => self.drain(DRAIN_MAX),
            Message::File { path } => host_files::store(path, payload, ask_for_file),
            Message::Ping => {
                self.service.ping().await;
                answer(Message::Ping.into()).await;
            }
            Message::Metrics => {
                let mut page = String::new();
                self.service.write_metrics(&mut page);
                answer(Frame::new(Message::Metrics, page)).await;
            }
            Message::Hello | Message::Report => (),
        }
        Ok(())
    }

    fn drain(&mut self, limit: Duration) {
        let end_by = Instant::now() + limit;
        self.end_by = Some(self.end_by.map_or(end_by, |earlier| earlier.min(end_by)));
        self.sockets.clear();
        self.service.drain();
    }

    /// For an orphan.
    fn reason_to_end(&self) -> Option<&'static str> {
        if rustix::fs::fstat(&self.dir).is_ok_and(|dir| dir.st_nlink == 0) {
            return Some("its control socket was removed");
        }
        (self.orphaned_at.elapsed() >= ORPHAN_MAX).then_some("skiff has not been running for five minutes")
    }
}

/// Unlike a report, an answer must not be dropped.
async fn answer(frame: Frame) {
    let outbox = OUTBOX.lock().clone();
    if let Some(outbox) = outbox {
        let _ = outbox.send(frame).await; // fails if the parent has gone
    }
}

async fn receive(parent: &mut Option<Parent>) -> io::Result<Frame> {
    match parent {
        Some(parent) => parent.receiver.receive().await,
        None => std::future::pending().await,
    }
}
