//! The parent's loop for one kind of child: opens its sockets, starts it for the first client, feeds it, and restarts it.
//!
//! A child of another build keeps serving until its successor has the whole state and the same sockets. Only then is it
//! told to drain, so no client finds a socket closed or unserved.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::channel::{Frame, Message};
use super::endpoint::Sockets;
use super::process::{Process, RESPONSE_TIMEOUT, build_id};
use super::{Children, Desired, Endpoint, Entry, Kind, Launch, Owner};
use skiff_base::backoff::Backoff;
use skiff_base::host_files;
use skiff_base::service::Scope;
use skiff_base::service::status::Registration;

/// Short, because clients wait in the socket's backlog meanwhile.
const RESTART: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// A child that has run for this long starts again without a history of failures.
const STABLE: Duration = Duration::from_secs(30);
const PING_INTERVAL: Duration = Duration::from_secs(60);
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const SOCKETS_MAX: usize = 1 << 16;

pub struct Setup {
    pub children: Arc<Children>,
    pub scope: Scope,
    pub kind: &'static Kind,
    pub launch: Launch,
    pub desired: watch::Receiver<Option<Desired>>,
    pub owner: Arc<dyn Owner>,
    pub scrapes: mpsc::Receiver<oneshot::Sender<String>>,
}

struct Keeper {
    setup: Setup,
    registration: Registration,
    sockets: Sockets,
    current: Option<Current>,
    /// Children of another build that still serve.
    predecessors: Vec<Process>,
    /// Whether a client has come since the sockets were opened.
    has_work: bool,
    failures: u32,
    restart_at: Instant,
}

/// The child that gets the desired state, and what it has of it.
struct Current {
    process: Process,
    since: Instant,
    /// `None` before the first commit.
    entries: Option<BTreeMap<String, Entry>>,
    endpoints: BTreeSet<Endpoint>,
    /// When to send the next ping, or by when the last one has to be answered.
    ping_due: Instant,
    awaits_ping: bool,
    scrapes: Vec<oneshot::Sender<String>>,
}

pub fn start(setup: Setup) {
    let scope = setup.scope.clone();
    let keeper = Keeper {
        registration: Registration::new(setup.kind.program),
        setup,
        sockets: Sockets::default(),
        current: None,
        predecessors: Vec::new(),
        has_work: false,
        failures: 0,
        restart_at: Instant::now(),
    };
    scope.supervise_with("child keeper", keeper, |keeper| Box::pin(keeper.run()));
}

impl Keeper {
    async fn run(&mut self) {
        self.take_over().await;

        let mut has_changed = true;
        loop {
            if let Err(error) = self.reconcile(std::mem::take(&mut has_changed)).await {
                self.lose_child(&error).await;
            }

            let is_idle = self.current.is_none() && !self.has_work;
            let timer = self.next_timer();
            let handled = tokio::select! {
                // An answer that has arrived counts, also if this process was paused beyond its deadline.
                biased;
                Ok(()) = self.setup.desired.changed() => {
                    has_changed = true;
                    Ok(())
                }
                Some(reply) = self.setup.scrapes.recv() => self.scrape(reply).await,
                frame = receive(&mut self.current) => async { self.handle(frame?).await }.await,
                () = self.sockets.client_waits(), if is_idle => {
                    self.has_work = true;
                    Ok(())
                }
                () = sleep_until(timer.unwrap_or_else(Instant::now)), if timer.is_some() => self.check_ping().await,
            };
            if let Err(error) = handled {
                self.lose_child(&error).await;
            }
        }
    }

    /// Collects the children of a former parent, or those of this task before a panic, and their sockets.
    async fn take_over(&mut self) {
        let Setup { children, kind, .. } = &self.setup;
        let mut found = children.take_found(kind);
        // A panic may have cut a message short, so connect again.
        (self.current, self.predecessors) = (None, Vec::new());
        if found.is_empty() {
            found = Process::find_all(&children.options.dir, kind.program);
        }

        let build = self.argument_and_build().map(|(_, build)| build);
        for mut process in found {
            if process.is_retired() {
                self.retire(process);
                continue;
            }
            let greeting = timeout(GREETING_TIMEOUT, greeting(&mut process, &mut self.sockets)).await;
            let program = self.setup.kind.program;
            let pid = process.pid();
            match greeting.unwrap_or_else(|late| Err(late.into())) {
                Ok(endpoints) if self.current.is_none() && build.as_ref().is_ok_and(|it| process.has_build(it)) => {
                    tracing::info!(program, pid, "adopted a child process");
                    self.current = Some(Current::new(process, endpoints));
                }
                Ok(_) => self.predecessors.push(process),
                Err(error) => {
                    let why = process.bury(&error).await;
                    tracing::warn!(program, pid, why, "cannot adopt a child process");
                }
            }
            self.has_work = true;
        }
    }

    /// Opens and closes sockets, starts or retires the child, and sends it what it lacks.
    async fn reconcile(&mut self, has_changed: bool) -> io::Result<()> {
        let Setup { desired, owner, .. } = &self.setup;
        match &*desired.borrow() {
            Some(desired) => self.sockets.follow(&desired.endpoints, |at, error| owner.cannot_listen(at, error)),
            // Until the state is known, a child keeps what it has.
            None => return Ok(()),
        }
        if self.sockets.next_retry().is_none() {
            owner.listens_everywhere();
        }

        if self.sockets.open.is_empty() {
            self.has_work = false;
            self.registration.restarted();
            self.predecessors.extend(self.current.take().map(|current| current.process));
            self.retire_predecessors();
        }
        if self.has_work && self.current.is_none() && Instant::now() >= self.restart_at {
            self.current = Some(Current::new(self.start_child()?, BTreeSet::new()));
            self.registration.restarted();
        }

        let Some(current) = &mut self.current else { return Ok(()) };
        let is_first = current.entries.is_none();
        if is_first {
            for path in self.setup.kind.files {
                current.send_file(path).await?;
            }
        }
        // Entries first: a child must not answer a client before it knows them.
        if is_first || has_changed {
            let frames = self.setup.desired.borrow().as_ref().map(|desired| current.update(&desired.entries));
            for frame in frames.into_iter().flatten() {
                current.process.send(frame).await?;
            }
        }
        current.send_sockets(&self.sockets).await?;
        if is_first { current.ping().await } else { Ok(()) }
    }

    fn start_child(&self) -> io::Result<Process> {
        let Setup { children, kind, .. } = &self.setup;
        let (argument, build) = self.argument_and_build()?;
        let is_quiet = children.has_warned.swap(true, Ordering::Relaxed);
        let process = Process::start(&children.options.dir, kind, &argument, &build, is_quiet)?;
        tracing::info!(program = kind.program, pid = process.pid(), "started a child process");
        Ok(process)
    }

    fn argument_and_build(&self) -> io::Result<(String, String)> {
        let argument = serde_json::to_string(&self.setup.launch)?;
        let build = build_id(&argument)?;
        Ok((argument, build))
    }

    async fn handle(&mut self, frame: Frame) -> io::Result<()> {
        let Some(current) = &mut self.current else { return Ok(()) };
        match frame.message {
            Message::Ping => {
                (current.awaits_ping, current.ping_due) = (false, Instant::now() + PING_INTERVAL);
                if current.entries.is_some() {
                    self.retire_predecessors();
                }
            }
            Message::Metrics => {
                let mut page = String::from_utf8_lossy(&frame.payload).into_owned();
                self.setup.owner.add_metrics(&mut page);
                current.scrapes.drain(..).for_each(|reply| _ = reply.send(page.clone()));
            }
            Message::File { path } if self.setup.kind.files.contains(&path.as_str()) => {
                current.send_file(&path).await?
            }
            Message::Report => self.setup.owner.reported(&frame.payload),
            _ => (),
        }
        Ok(())
    }

    async fn scrape(&mut self, reply: oneshot::Sender<String>) -> io::Result<()> {
        let Some(current) = &mut self.current else {
            let mut page = String::new();
            self.setup.owner.add_metrics(&mut page);
            let _ = reply.send(page); // the scraper may have left
            return Ok(());
        };
        current.scrapes.retain(|earlier| !earlier.is_closed());
        current.scrapes.push(reply);
        current.process.send(Message::Metrics).await
    }

    async fn check_ping(&mut self) -> io::Result<()> {
        match self.current.as_mut().filter(|current| Instant::now() >= current.ping_due) {
            Some(current) if current.awaits_ping => Err(io::Error::new(io::ErrorKind::TimedOut, "it does not answer")),
            Some(current) => current.ping().await,
            None => Ok(()),
        }
    }

    fn next_timer(&self) -> Option<Instant> {
        let child = match &self.current {
            Some(current) => Some(current.ping_due),
            None => (self.has_work && self.setup.desired.borrow().is_some()).then_some(self.restart_at),
        };
        child.into_iter().chain(self.sockets.next_retry()).min()
    }

    async fn lose_child(&mut self, error: &io::Error) {
        let (why, was_stable) = match self.current.take() {
            Some(mut current) => (current.process.bury(error).await, current.since.elapsed() >= STABLE),
            None => (format!("cannot start it: {error}"), false),
        };
        self.failures = if was_stable { 1 } else { self.failures + 1 };
        let delay = RESTART.delay(self.failures);
        self.restart_at = Instant::now() + delay;

        tracing::error!(program = self.setup.kind.program, why, ?delay, "a child process is down; restarting it");
        self.registration.crashed();
    }

    fn retire_predecessors(&mut self) {
        for process in std::mem::take(&mut self.predecessors) {
            tracing::info!(program = self.setup.kind.program, pid = process.pid(), "draining a child process");
            self.retire(process);
        }
    }

    /// The connection stays open, or the child would count itself as orphaned.
    fn retire(&self, process: Process) {
        self.setup.scope.supervise_with("draining child", process, |process| {
            Box::pin(async {
                let ended = process.retire().await;
                process.bury(&ended).await;
            })
        });
    }
}

impl Current {
    fn new(process: Process, endpoints: BTreeSet<Endpoint>) -> Self {
        let since = Instant::now();
        let scrapes = Vec::new();
        Self { process, since, entries: None, endpoints, ping_due: since + PING_INTERVAL, awaits_ping: false, scrapes }
    }

    /// The frames that give the child these entries.
    fn update(&mut self, desired: &BTreeMap<String, Entry>) -> Vec<Frame> {
        let is_complete = self.entries.is_none();
        let sent = self.entries.get_or_insert_default();
        let gone = sent.extract_if(.., |key, _| !desired.contains_key(key));
        let mut frames: Vec<Frame> = gone.map(|(key, _)| Message::Delete { key }.into()).collect();

        for (key, entry) in desired {
            if sent.get(key) != Some(entry) {
                sent.insert(key.clone(), entry.clone());
                frames
                    .push(Frame::new(Message::Put { key: key.clone(), revision: entry.revision }, entry.bytes.clone()));
            }
        }
        if is_complete || !frames.is_empty() {
            frames.push(Message::Commit { is_complete }.into());
        }
        frames
    }

    async fn send_sockets(&mut self, sockets: &Sockets) -> io::Result<()> {
        let closed: Vec<_> = self.endpoints.extract_if(.., |endpoint| !sockets.open.contains_key(endpoint)).collect();
        for endpoint in closed {
            self.process.send(Message::Close(endpoint)).await?;
        }
        for (endpoint, socket) in &sockets.open {
            if self.endpoints.insert(*endpoint) {
                self.process.send(Frame::socket(*endpoint, socket)).await?;
            }
        }
        Ok(())
    }

    async fn send_file(&mut self, path: &str) -> io::Result<()> {
        let content = host_files::read(path.as_ref()).await;
        self.process.send(Frame::new(Message::File { path: path.into() }, content)).await
    }

    async fn ping(&mut self) -> io::Result<()> {
        self.process.send(Message::Ping).await?;
        (self.awaits_ping, self.ping_due) = (true, Instant::now() + RESPONSE_TIMEOUT);
        Ok(())
    }
}

/// Takes the sockets that a child shows to a new parent. Returns their endpoints.
async fn greeting(process: &mut Process, sockets: &mut Sockets) -> io::Result<BTreeSet<Endpoint>> {
    let mut endpoints = BTreeSet::new();
    while endpoints.len() < SOCKETS_MAX {
        match process.receiver.receive().await? {
            Frame { message: Message::Hello, .. } => return Ok(endpoints),
            Frame { message: Message::Socket(endpoint), socket: Some(socket), .. } => {
                sockets.open.entry(endpoint).or_insert(socket);
                endpoints.insert(endpoint);
            }
            _ => (),
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "too many sockets"))
}

async fn receive(current: &mut Option<Current>) -> io::Result<Frame> {
    match current {
        Some(current) => current.process.receiver.receive().await,
        None => std::future::pending().await,
    }
}
