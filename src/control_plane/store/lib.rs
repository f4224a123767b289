//! The store: a replicated, revisioned key-value store that never loses an acknowledged write.
//!
//! [`Command`]s are proposed, become durable in the Raft log, and are applied by the pure function [`mvcc::apply`].
//! With [`Store::external`] an external etcd replaces the log. Reads are served from memory: [`Store::state`] returns
//! the current state without copying, and [`Store::watch`] delivers every change after a revision. Writes use only
//! an object's key, revision and bytes. Its content matters only to the index of pods by node, and to [`Topic`]s.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

mod aging;
mod applier;
mod backend;
mod blocks;
mod cipher;
pub mod command;
mod damage;
mod datadir;
mod device;
mod disk;
mod entry;
mod etcd;
mod event;
mod exposition;
mod fan_out;
pub mod files;
mod leases;
mod log_compactor;
mod metrics;
mod mvcc;
pub mod network;
mod pack;
mod queue;
mod quorum;
mod raft;
mod range;
mod reserve;
mod reset;
mod ring;
mod snapshot;
mod snapshot_state;
mod state;
#[cfg(test)]
mod tests;
mod timeline;
mod topic;
mod waiters;
mod watch;
mod watch_cache;
mod wire;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

pub use self::raft::{Change, ChangeError, MemberStatus, OpenError, Status};
use self::raft::{Members, RewriteError};
pub use cipher::SnapshotKey;
pub use command::{Action, Command, CommandError, Expect, Outcome, Payload, Write};
use damage::Damages;
pub use damage::{Damage, Part, Remedy};
pub use datadir::adopt_second_copy;
pub use etcd::{Endpoint, Etcd, EtcdEntry, EtcdError, EtcdErrorKind, EtcdOptions, External, ExternalError};
pub use event::{Event, EventKind, EventRef};
pub use leases::is_election;
pub use log_compactor::LogLimits;
pub use metrics::{Count, Metrics};
pub use network::{Network, NetworkError, NetworkRef, PeerRequest};
pub use range::KeyRange;
pub use reset::{PendingReset, Reset, import};
pub use ring::RingLimits;
pub use snapshot::SnapshotError;
pub use state::State;
pub use topic::Topic;
pub use watch::{Watch, WatchEnd, WatchError};

use self::raft::{Driver, Input, Link, Peers, SnapshotSender};
use backend::Backend;
use datadir::DataDir;
use files::{DiskRef, SystemDisk};
use leases::LeaseGuard;
use skiff_base::clock::{ClockRef, SystemClock};
use skiff_base::error::ErrorChain;
use skiff_base::rand::{RandRef, SystemRand};
use skiff_base::seal::{NoSeal, SealRef};
use skiff_base::service::Scope;
use skiff_object::Revision;
use watch_cache::WatchCache;

/// Timeout of a consistent read.
const BARRIER_MAX: Duration = Duration::from_secs(5);
/// Timeout of a leadership transfer before stopping.
const RESIGN_MAX: Duration = Duration::from_secs(2);

/// Maximum number of queued proposals; further ones wait.
const QUEUE_LEN_MAX: usize = 4_096;

/// Settings and dependencies of a store.
#[derive(Clone)]
pub struct Options {
    /// The store's directory; created if it does not exist.
    pub dir: PathBuf,
    pub clock: ClockRef,
    pub rand: RandRef,
    pub disk: DiskRef,
    pub history: RingLimits,
    pub log: LogLimits,
    /// The connection to the other servers of the cluster.
    pub network: NetworkRef,
    /// Encrypts data on its way to the disk.
    pub seal: SealRef,
    /// A new directory waits to be added to an existing cluster instead of founding one.
    pub joins: bool,
    /// Other servers are known: lost data is fetched from them, under a new member ID.
    pub rejoins: bool,
    /// Run as a Raft witness: vote and store the log, but no objects.
    pub witness: bool,
}

impl Options {
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            clock: SystemClock::shared(),
            rand: SystemRand::shared(),
            disk: SystemDisk::shared(),
            history: RingLimits::default(),
            log: LogLimits::default(),
            network: Arc::new(network::NoPeers),
            seal: NoSeal::shared(),
            joins: false,
            rejoins: false,
            witness: false,
        }
    }
}

/// Why a command has no outcome. Only [`ProposeError::Unknown`] may have been written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("invalid command")]
    Invalid(#[from] CommandError),
    #[error("this server is not the leader")]
    NotLeader { leader: Option<u64> },
    #[error("the datastore's disk is full")]
    DiskFull,
    #[error("the log failed and the server must be restarted: {reason}")]
    LogFailed { reason: Arc<str> },
    #[error("the outcome of the command is unknown")]
    Unknown,
    #[error("{reason}")]
    Unreachable { reason: Arc<str> },
    #[error("the store is closed")]
    Closed,
}

/// A malformed request from another server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed request")]
pub struct BadQuestion(#[source] wire::WireError);

/// Whether the store accepts writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Good,
    /// Writes are rejected until there is space; reads continue.
    DiskFull,
    /// A write of the log has not ended for ten seconds. It may still succeed.
    DiskHung,
    /// The log could not be made durable. Reads continue; writes need a restart, which reads what is really on the
    /// disk.
    LogFailed { reason: Arc<str> },
    /// The external datastore does not respond. Reads from memory continue.
    Unreachable { reason: Arc<str> },
}

/// The server's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader { term: u64 },
    Follower { term: u64, leader: Option<u64> },
}

impl Role {
    pub fn term(self) -> u64 {
        match self {
            Self::Leader { term } | Self::Follower { term, .. } => term,
        }
    }
}

/// Reads and verifies a snapshot file.
pub fn read_snapshot(path: &std::path::Path, seal: &SealRef) -> Result<State, SnapshotError> {
    snapshot::load(&*SystemDisk::shared(), path, seal).map(|base| base.state)
}

/// As [`read_snapshot`], for a file with which that fails as [`SnapshotError::Encrypted`].
pub fn read_encrypted_snapshot(path: &Path, key: &SnapshotKey, seal: &SealRef) -> Result<State, SnapshotError> {
    snapshot::load_encrypted(&*SystemDisk::shared(), path, key, seal).map(|base| base.state)
}

/// Makes the file of [`Export::write_encrypted`] from that of [`Export::write`], without encoding anything again.
pub fn encrypt_snapshot(from: &Path, to: &Path, keys: &[u8], key: &SnapshotKey) -> Result<(), SnapshotError> {
    snapshot::encrypt(&*SystemDisk::shared(), from, to, keys, key)
}

/// The keys that [`Export::write`] put into a snapshot file. `None` for the snapshots of earlier versions.
pub fn read_snapshot_keys(path: &Path) -> Result<Option<Vec<u8>>, SnapshotError> {
    snapshot::keys(&*SystemDisk::shared(), path)
}

/// The members of the cluster when a snapshot file was saved. Verifies the file, and needs no keys.
pub fn read_snapshot_members(path: &Path) -> Result<Members, SnapshotError> {
    snapshot::check(&*SystemDisk::shared(), path).map(|summary| summary.members)
}

/// The state at one revision, with the encryption settings of that moment.
#[derive(Clone)]
pub struct Export {
    base: snapshot_state::SnapshotState,
    seal: SealRef,
}

impl Export {
    pub fn state(&self) -> &State {
        &self.base.state
    }

    /// Leaves these objects out of the snapshot.
    #[must_use]
    pub fn without(mut self, keys: &[skiff_object::Key]) -> Self {
        for key in keys {
            self.base.state.remove(key);
        }
        self
    }

    /// Writes a snapshot to a file of its own and returns the revision. The store does not interpret `keys`.
    pub async fn write(self, path: PathBuf, compress: bool, keys: Vec<u8>) -> Result<Revision, SnapshotError> {
        let revision = self.base.state.revision();
        let packing = if compress { snapshot::Packing::Gzip } else { snapshot::Packing::None };
        let write = move || snapshot::export(&*SystemDisk::shared(), &path, &self.base, &keys, &*self.seal, packing);
        Scope::blocking(write).await?;
        Ok(revision)
    }

    /// As [`Self::write`], but everything after `keys` is encrypted with `key`.
    pub async fn write_encrypted(
        self,
        path: PathBuf,
        compress: bool,
        keys: Vec<u8>,
        key: SnapshotKey,
    ) -> Result<(), SnapshotError> {
        let packing = if compress { snapshot::Packing::Gzip } else { snapshot::Packing::None };
        let write = move || {
            snapshot::export_encrypted(&*SystemDisk::shared(), &path, &keys, &key, |output| {
                snapshot::write(output, &self.base, &[], &*self.seal, packing)
            })
        };
        Scope::blocking(write).await.map(drop)
    }
}

/// A handle of the store. Clones share it; the store runs in the scope in which it was opened.
#[derive(Clone)]
pub struct Store {
    watch_cache: Arc<WatchCache>,
    metrics: Arc<Metrics>,
    health: tokio::sync::watch::Receiver<Health>,
    role: tokio::sync::watch::Receiver<Role>,
    alone: Arc<AtomicBool>,
    standing: tokio::sync::watch::Receiver<quorum::Standing>,
    damages: Damages,
    dir: Arc<Path>,
    /// It is found at the start, since a disk that has failed may not tell.
    device: Arc<str>,
    id: u64,
    replaces: Option<u64>,
    is_joining: bool,
    members: tokio::sync::watch::Receiver<Members>,
    seal: SealRef,
    backend: Backend,
}

impl Store {
    /// Opens the store in `options.dir` and runs it in `scope`. Returns when the state contains every acknowledged
    /// write.
    pub async fn open(options: Options, scope: &Scope) -> Result<Self, OpenError> {
        let (inputs, received) = mpsc::channel(QUEUE_LEN_MAX);
        let (opened, opening) = oneshot::channel();
        let outer = scope.child("network");
        let clock = options.clock.clone();
        let (driver, mut store) = Scope::blocking(move || Self::recover(options, inputs, outer, opened)).await?;
        let running = scope.clone();
        scope.spawn_vital("store", async move { driver.run(received, running).await });
        opening.await.map_err(|_| OpenError::Ended)?;
        store.watch_cache.start(scope, store.metrics.clone(), clock);

        let standing = tokio::sync::watch::Sender::default();
        store.standing = standing.subscribe();
        scope.supervise_with("quorum", (store.role(), store.health(), standing), |(role, health, standing)| {
            Box::pin(quorum::follow(role, health, standing))
        });
        Ok(store)
    }

    /// A real store in a directory that is removed with the test's runtime.
    #[cfg(any(test, feature = "testing"))]
    pub async fn temporary() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let scope = Scope::root("test");
        let store = Self::open(Options::new(dir.path().join("store")), &scope).await.expect("a store");
        #[expect(clippy::disallowed_methods, reason = "it only holds a test's directory")]
        scope.spawn("directory", async move {
            std::future::pending::<()>().await;
            drop(dir);
        });
        store
    }

    fn recover(
        options: Options,
        inputs: mpsc::Sender<Input>,
        scope: Scope,
        opened: oneshot::Sender<()>,
    ) -> Result<(Driver, Self), OpenError> {
        let Options { dir, clock, rand, disk, history, log, network, seal, joins, rejoins, witness } = options;
        let path = dir.clone();
        let mut dir = DataDir::open(&dir, &*rand, joins, witness)?;
        if seal.generation() != 0 {
            dir.seals()?;
        }
        let metrics = Arc::<Metrics>::default();
        let damages = Damages::new(metrics.clone());
        let recovered = match self::raft::recover(&dir, &disk, &seal, log, &rand, &damages) {
            Err(error) if error.is_loss() && rejoins => {
                tracing::error!(error = %ErrorChain(&error), "rejoining the cluster to recover lost data");
                dir.rejoin_as_new_member(&*rand, &*disk)?;
                damages.add(Part::Log, dir.log(), Remedy::Rejoined { aside: dir.log().with_extension("damaged") });
                self::raft::recover(&dir, &disk, &seal, log, &rand, &damages)?
            }
            recovered => recovered?,
        };
        if recovered.base.members.contains(dir.member) {
            dir.finish_rejoining();
        }
        let mut inbox = None;
        let link = Link::new(|sender| {
            inbox = Some(sender.clone());
            Peers::new(network.clone(), scope.clone(), sender)
        });
        let inbox = inbox.expect("the transport was connected");
        let watch_cache = WatchCache::new(recovered.base.state.clone(), history);
        let shared = self::raft::Shared {
            leases: Arc::new(LeaseGuard::new(watch_cache.clone(), clock.clone())),
            watch_cache,
            metrics,
            damages,
            health: tokio::sync::watch::Sender::new(Health::Good),
            role: tokio::sync::watch::Sender::new(Role::Follower { term: 0, leader: None }),
            alone: Arc::default(),
            offers: SnapshotSender::new(clock.clone()),
            members: tokio::sync::watch::Sender::new(recovered.base.members.clone()),
            seal: seal.clone(),
        };
        let store = Self {
            watch_cache: shared.watch_cache.clone(),
            metrics: shared.metrics.clone(),
            health: shared.health.subscribe(),
            role: shared.role.subscribe(),
            alone: shared.alone.clone(),
            standing: tokio::sync::watch::channel(Default::default()).1,
            damages: shared.damages.clone(),
            device: device::of(&path).into(),
            dir: path.into(),
            id: dir.member,
            replaces: dir.replaces,
            is_joining: dir.is_joining,
            members: shared.members.subscribe(),
            seal,
            backend: Backend::Raft(self::raft::Handle {
                inputs,
                inbox,
                offers: shared.offers.clone(),
                leases: shared.leases.clone(),
                watch_cache: shared.watch_cache.clone(),
                role: shared.role.subscribe(),
                alone: shared.alone.clone(),
            }),
        };
        let driver = Driver::new(dir, disk, clock, log, recovered, shared, (link, network, scope), opened)?;
        Ok((driver, store))
    }

    /// Applies `command` durably and returns its outcome. [`Store::state`] and watchers have seen it by then.
    ///
    /// Cancelling the future does not cancel the command. The renewal of a lease may stay in memory.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        command.check()?;
        self.backend.propose(command).await
    }

    /// The outcome of `command` if it would end a lease whose renewals may have been lost before this server began to lead.
    pub fn lease_refusal(&self, command: &Command) -> Option<Outcome> {
        match &self.backend {
            Backend::Raft(raft) => raft.leases.refusal(command),
            Backend::Etcd(_) => None,
        }
    }

    /// The current state. On the leader it contains every write acknowledged before the call; on other servers call
    /// [`Store::read_barrier`] first.
    pub fn state(&self) -> Arc<State> {
        self.watch_cache.state()
    }

    /// The state at `revision`, if the watch history reaches back that far.
    pub fn state_at(&self, revision: Revision) -> Result<Arc<State>, WatchError> {
        self.watch_cache.state_at(revision)
    }

    /// Delivers every change in `keys` after `from`, in revision order, once each.
    ///
    /// A watcher that is slower than the history is kept is closed with [`WatchEnd::TooSlow`], so that a stopped
    /// client does not delay writes. Clients then list again, as after 410 Gone.
    ///
    /// All changes of a command have the same revision: resume only from a revision whose events were all read, see
    /// [`Watch::progress`].
    pub fn watch(&self, keys: KeyRange, from: Revision) -> Result<Watch, WatchError> {
        self.watch_topic(keys.into(), from)
    }

    /// Returns when `keys` may have changed after `from`. Returns `false` if the server stops instead.
    pub async fn wait_for_change(&self, keys: KeyRange, from: Revision) -> bool {
        match self.watch(keys, from) {
            Ok(mut watch) => !matches!(watch.next().await, Err(WatchEnd::Closed)),
            Err(error) => error != WatchError::Closed,
        }
    }

    /// As [`Store::watch`], for the changes of a topic.
    pub fn watch_topic(&self, topic: Topic, from: Revision) -> Result<Watch, WatchError> {
        self.watch_cache.watch(topic, from)
    }

    /// Ends every watch after its pending events, because the server stops.
    pub fn end_watches(&self) {
        self.watch_cache.close();
    }

    /// Waits until this server has applied every write that any server acknowledged before the call. A single server
    /// returns immediately.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        if self.alone.load(Ordering::Acquire) {
            return Ok(());
        }
        self.backend.read_barrier().await
    }

    /// Handles a request of another server, which arrived over its [`Network`].
    pub fn answer(&self, ask: PeerRequest, question: &[u8]) -> Result<Bytes, BadQuestion> {
        self.backend.answer(ask, question).map_err(BadQuestion)
    }

    /// The device and the mount point of the store's files, for a message.
    pub fn device(&self) -> &str {
        &self.device
    }

    /// This server's member ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The previous member ID, while this server recovers lost data under a new one.
    pub fn replaces(&self) -> Option<u64> {
        self.replaces
    }

    /// Whether this server still waits to be added to an existing cluster.
    pub fn is_outside(&self) -> bool {
        self.is_joining && !self.members.borrow().contains(self.id)
    }

    /// Corruption found since this server started.
    pub fn damages(&self) -> tokio::sync::watch::Receiver<Vec<Damage>> {
        self.damages.found()
    }

    /// The store's metrics in Prometheus text format.
    pub fn metrics_page(&self) -> String {
        let shown = exposition::Shown {
            metrics: &self.metrics,
            dir: &self.dir,
            health: self.health.borrow().clone(),
            role: *self.role.borrow(),
            members: self.members.borrow().clone(),
        };
        shown.page()
    }

    /// The members of the cluster, as far as this server knows.
    pub fn members(&self) -> tokio::sync::watch::Receiver<Members> {
        self.members.clone()
    }

    /// Whether an external datastore keeps the state, which then manages backups and members itself.
    pub fn is_external(&self) -> bool {
        matches!(self.backend, Backend::Etcd(_))
    }

    /// Whether this server is the only member.
    pub fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    /// Whether this server may accept or reject writes: it is the leader, or the only member.
    pub fn decides(&self) -> bool {
        self.leads() || self.is_alone()
    }

    /// Whether this server is the leader.
    pub fn leads(&self) -> bool {
        matches!(*self.role.borrow(), Role::Leader { .. })
    }

    /// Changes the members of the cluster; only the leader can. Returns when the change is complete.
    pub async fn change_members(&self, change: Change) -> Result<(), ChangeError> {
        self.backend.change_members(change).await
    }

    /// The current state, for a snapshot.
    pub fn export(&self) -> Export {
        let base = snapshot_state::SnapshotState {
            state: State::clone(&self.state()),
            members: self.members.borrow().clone(),
        };
        Export { base, seal: self.seal.now() }
    }

    /// Rewrites all files of the store with the current encryption settings.
    pub async fn rewrite(&self) -> Result<(), RewriteError> {
        self.backend.rewrite().await
    }

    /// Names the witnesses, which must not become leader.
    pub fn set_witnesses(&self, ids: Vec<u64>) {
        self.backend.set_witnesses(ids);
    }

    /// Sets how long the other servers may be silent before this one replaces its leader, or resigns. The least is 0.5 s.
    pub async fn set_election_timeout(&self, timeout: Duration) {
        self.backend.set_election_timeout(timeout).await;
    }

    pub async fn status(&self) -> Option<Status> {
        self.backend.status().await
    }

    /// Transfers leadership before this server stops, if there is another one. Waits a moment for the new leader, so
    /// that requests arriving here can still be forwarded.
    pub async fn resign(&self) {
        if !self.leads() || self.alone.load(Ordering::Acquire) || self.backend.transfer_leadership().await.is_err() {
            return;
        }
        let mut role = self.role.clone();
        // With an external etcd there may be no other server; one that exists takes over by itself.
        let may_be_last = self.is_external();
        let handed_over = role.wait_for(|role| match role {
            Role::Leader { .. } => false,
            Role::Follower { leader, .. } => leader.is_some() || may_be_last,
        });
        if tokio::time::timeout(RESIGN_MAX, handed_over).await.is_err() {
            tracing::warn!("leadership transfer timed out");
        }
    }

    /// Waits until the state has reached `revision`.
    pub async fn reached(&self, revision: Revision) -> Result<(), ProposeError> {
        let mut advanced = self.watch_cache.advanced();
        tokio::select! {
            biased;
            _ = advanced.wait_for(|now| *now >= revision) => Ok(()),
            () = self.backend.closed() => Err(ProposeError::Closed),
        }
    }

    pub fn health(&self) -> tokio::sync::watch::Receiver<Health> {
        self.health.clone()
    }

    pub fn role(&self) -> tokio::sync::watch::Receiver<Role> {
        self.role.clone()
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }
}
