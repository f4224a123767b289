//! The etcd backend of a [`crate::Store`] handle: writes and consistent reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::client::Etcd;
use super::error::{EtcdError, EtcdErrorKind};
use super::layout::{modified, read};
use super::lease::{LeaseKeeper, report_full, report_writable};
use super::proto::Response;
use super::txn::{self, Space, TxnResult};
use crate::command::{Command, CommandError, Outcome, Write};
use crate::metrics::Metrics;
use crate::raft::{Change, ChangeError, MemberStatus, Members, Status};
use crate::watch_cache::WatchCache;
use crate::{BARRIER_MAX, Health, ProposeError, Role};
use skiff_base::clock::ClockRef;
use skiff_object::Revision;

/// Maximum number of concurrent transactions; further ones wait.
const IN_FLIGHT_MAX: usize = 512;
/// Timeout for the event of a completed write.
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long this server does not campaign after it has resigned.
pub(super) const ELECTION_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum number of waiting readers.
pub(super) const READERS_MAX: usize = 4_096;

pub(super) type Reader = oneshot::Sender<Result<(), ProposeError>>;

/// Clones share everything.
#[derive(Clone)]
pub(crate) struct Handle {
    pub(super) lease_keeper: LeaseKeeper,
    pub(super) watch_cache: Arc<WatchCache>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) role: watch::Receiver<Role>,
    pub(super) members: watch::Receiver<Members>,
    pub(super) health: watch::Sender<Health>,
    pub(super) readers: mpsc::Sender<Reader>,
    pub(super) in_flight: Arc<Semaphore>,
    /// Set once a command has deleted without space to write `head`; see [`Space`].
    pub(super) lacks_headroom: Arc<AtomicBool>,
    pub(super) election_backoff: ElectionBackoff,
}

impl Handle {
    pub(crate) fn slots() -> Arc<Semaphore> {
        Arc::new(Semaphore::new(IN_FLIGHT_MAX))
    }

    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        let term = match *self.role.borrow() {
            Role::Leader { term } => term,
            Role::Follower { leader, .. } => return Err(ProposeError::NotLeader { leader }),
        };
        if command.term.is_some_and(|expected| expected != term) {
            return Ok(Outcome::Deposed { term });
        }
        let _slot = self.in_flight.acquire().await.map_err(|_| ProposeError::Closed)?;
        self.metrics.proposals.add(1);
        let is_delete_only = self.lease_keeper.election.state().is_delete_only();
        if is_delete_only && !txn::only_deletes(&command) {
            return Err(ProposeError::DiskFull);
        }
        let term = if is_delete_only { 0 } else { term };
        let commit = async |space| self.etcd().txn(txn::request(self.etcd().layout(), &command, term, space)).await;
        let lacks_headroom = self.lacks_headroom.load(Ordering::Relaxed);
        let was_full = *self.health.borrow() == Health::DiskFull;
        let mut response = match (is_delete_only, lacks_headroom) {
            (true, _) => commit(Space::Exhausted).await,
            (false, true) => commit(Space::Recovered).await,
            (false, false) => commit(Space::Available).await,
        };
        // etcd may apply the write that exceeds its quota, yet returns the same error as for those that its alarm
        // rejects afterwards.
        let is_uncertain = !was_full && response.as_ref().is_err_and(|error| error.kind == EtcdErrorKind::Full);
        match &response {
            Ok(_) if is_delete_only => (),
            Ok(response) => {
                report_writable(&self.health);
                if lacks_headroom && response.succeeded {
                    self.lacks_headroom.store(false, Ordering::Relaxed);
                }
            }
            Err(error) if error.kind == EtcdErrorKind::Full => {
                report_full(&self.health, error);
                if txn::only_deletes(&command) {
                    self.lacks_headroom.store(true, Ordering::Relaxed);
                    response = commit(Space::Exhausted).await;
                }
            }
            Err(_) => (),
        }
        if is_uncertain && !response.as_ref().is_ok_and(|response| response.succeeded) {
            return Err(ProposeError::Unknown);
        }
        let response = response.map_err(|error| refused(&error, &command))?;
        if response.succeeded {
            let revision = Revision(super::proto::revision(response.header.as_ref()));
            self.reach(revision).await?;
        }
        match txn::answer(&command, term, response, &self.watch_cache.state()) {
            TxnResult::Outcome(outcome) => Ok(outcome),
            TxnResult::Deposed => Err(ProposeError::NotLeader { leader: None }),
            TxnResult::Malformed => Err(ProposeError::Unknown),
        }
    }

    /// Waits until readers and watchers on this server have seen the write.
    async fn reach(&self, revision: Revision) -> Result<(), ProposeError> {
        let mut advanced = self.watch_cache.advanced();
        let arrived = advanced.wait_for(|now| *now >= revision);
        tokio::select! {
            biased;
            arrived = tokio::time::timeout(EVENT_TIMEOUT, arrived) => match arrived {
                Ok(Ok(_)) => Ok(()),
                _ => Err(ProposeError::Unknown),
            },
            () = self.closed() => Err(ProposeError::Unknown),
        }
    }

    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.readers.send(reply).await.map_err(|_| ProposeError::Closed)?;
        match tokio::time::timeout(BARRIER_MAX, answer).await {
            Ok(answered) => answered.unwrap_or(Err(ProposeError::Closed)),
            Err(_) => Err(ProposeError::Unreachable { reason: "timed out reading the revision of etcd".into() }),
        }
    }

    /// Servers register themselves in etcd; no membership change is needed.
    pub fn change_members(&self, change: Change) -> Result<(), ChangeError> {
        match change {
            Change::Add(_) => Ok(()),
            Change::Promote(_) | Change::Remove(_) => Err(ChangeError::External),
        }
    }

    pub fn status(&self) -> Status {
        let role = *self.role.borrow();
        let id = self.lease_keeper.identity.id;
        let member = |id: &u64| MemberStatus {
            id: *id,
            is_voter: true,
            matched: None,
            is_restoring: false,
            heard_ago: Some(Duration::ZERO),
        };
        Status {
            id,
            leader: match role {
                Role::Leader { .. } => Some(id),
                Role::Follower { leader, .. } => leader,
            },
            term: role.term(),
            last_index: self.watch_cache.published().0,
            applied_index: self.watch_cache.published().0,
            members: self.members.borrow().voters.iter().map(member).collect(),
        }
    }

    pub(crate) async fn transfer_leadership(&self) -> Result<(), ProposeError> {
        self.election_backoff.begin();
        self.lease_keeper.resign().await;
        Ok(())
    }

    pub async fn closed(&self) {
        self.readers.closed().await;
    }

    fn etcd(&self) -> &Etcd {
        &self.lease_keeper.etcd
    }
}

fn refused(error: &EtcdError, command: &Command) -> ProposeError {
    match error.kind {
        EtcdErrorKind::Full => ProposeError::DiskFull,
        EtcdErrorKind::TooLarge => too_large(command),
        EtcdErrorKind::Lost => {
            tracing::debug!(%error, "the outcome of a write is unknown");
            ProposeError::Unknown
        }
        _ => ProposeError::Unreachable { reason: error.to_string().into() },
    }
}

fn too_large(command: &Command) -> ProposeError {
    let len = command.writes.iter().map(Write::size).sum();
    let error = match command.writes.as_slice() {
        [write] => CommandError::ObjectTooLarge { key: write.key.clone(), len },
        _ => CommandError::TooLarge { len },
    };
    ProposeError::Invalid(error)
}

/// Until when this server does not campaign.
#[derive(Clone)]
pub(super) struct ElectionBackoff {
    clock: ClockRef,
    until_ms: Arc<AtomicU64>,
}

impl ElectionBackoff {
    pub fn new(clock: ClockRef) -> Self {
        Self { clock, until_ms: Arc::default() }
    }

    fn begin(&self) {
        self.until_ms.store((self.clock.elapsed() + ELECTION_BACKOFF).as_millis() as u64, Ordering::Release);
    }

    pub fn is_active(&self) -> bool {
        self.clock.elapsed().as_millis() < u128::from(self.until_ms.load(Ordering::Acquire))
    }
}

/// Completes consistent reads with one etcd request for all waiting readers. Ends with the store.
pub(super) async fn serve_read_barriers(etcd: Etcd, watch_cache: Arc<WatchCache>, mut readers: mpsc::Receiver<Reader>) {
    let mut waiting = Vec::new();
    while readers.recv_many(&mut waiting, READERS_MAX).await > 0 {
        let answer = match newest(&etcd).await {
            Ok((revision, objects_max)) => {
                let mut advanced = watch_cache.advanced();
                let is_new = |now: &Revision| *now >= revision && watch_cache.state().len() <= objects_max;
                match tokio::time::timeout(BARRIER_MAX, advanced.wait_for(is_new)).await {
                    Ok(Ok(_)) => Ok(()),
                    _ => Err(ProposeError::Unreachable { reason: "timed out waiting for events from etcd".into() }),
                }
            }
            Err(error) => Err(ProposeError::Unreachable { reason: error.to_string().into() }),
        };
        for reader in waiting.drain(..) {
            let _ = reader.send(answer.clone()); // the caller may be gone
        }
    }
}

/// The lower bound for a state that contains all previous commands: its revision and the number of objects.
async fn newest(etcd: &Etcd) -> Result<(Revision, usize), EtcdError> {
    let layout = etcd.layout();
    // Every command writes `head`, so `head` was last written by the last command,
    let heads = etcd.read_small(layout.heads()).await?.kvs;
    if let [] | [_, _] = heads.as_slice() {
        return Ok((heads.first().map_or(Revision::ZERO, modified), usize::MAX));
    }
    // unless etcd was out of space. All commands since then only deleted, so the number of objects shows whether they
    // were applied.
    let answer = etcd.read_together(vec![read(layout.heads()), read(layout.object_count())]).await?;
    let mut ranges = answer.responses.into_iter().filter_map(|op| match op.response {
        Some(Response::Range(range)) => Some(range),
        _ => None,
    });
    let head = ranges.next().and_then(|range| range.kvs.first().map(modified)).unwrap_or(Revision::ZERO);
    let count = ranges.next().and_then(|range| usize::try_from(range.count).ok()).unwrap_or(usize::MAX);
    Ok((head, count))
}
