//! The store's task: receives requests, runs Raft, writes the log, applies entries and responds.
//!
//! While one batch is being written the next one forms. When the write is done, the next one starts before the first
//! is applied. A single-member cluster without requests does nothing: no ticks, no writes.

mod elections;
mod hung_disk;
mod members;
mod renewals;
mod rewrite;
mod snapshots;
mod witness;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raft::eraftpb::{Message, MessageType};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;

use crate::applier::Applier;
use crate::command::Outcome;
use crate::damage::Damages;
use crate::datadir::DataDir;
use crate::device;
use crate::disk::StateDatabase;
use crate::entry::{Entry, EntryBuilder, Op, encode_op};
use crate::files::DiskRef;
use crate::leases::LeaseGuard;
use crate::log_compactor::{CheckpointError, LogCompactor, LogLimits};
use crate::metrics::Metrics;
use crate::network::NetworkRef;
use crate::raft::log::{LogError, LogWrite};
use crate::raft::membership::{ChangeError, Members};
use crate::raft::node::{Node, TICK, Work};
use crate::raft::queue::{Input, PendingReadIndexes, Proposal, Queue, Reply};
use crate::raft::recover::Recovered;
use crate::raft::snapshot_transfer::{FetchError, SnapshotSender};
use crate::raft::transport::{Incoming, Link};
use crate::snapshot_state::SnapshotState;
use crate::state::Position;
use crate::timeline::Timeline;
use crate::watch_cache::WatchCache;
use crate::{Health, ProposeError, Role};
use elections::Confirmations;
use rewrite::Rewrite;
pub use rewrite::RewriteError;
pub(crate) use rewrite::RewriteReply;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::seal::SealRef;
use skiff_base::service::Scope;
use skiff_object::Revision;

const INPUTS_MAX: usize = 512;
/// Ticks between checks of slow conditions.
const HOUSEKEEPING_TICKS: u64 = 10;
/// Number of revisions reserved for volatile writes at once.
const RESERVE: u64 = 10_000;
/// Threshold for slow log writes, which delay all others.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// How long proposals to a former leader wait for the new leader's log.
const UNDECIDED_MAX: Duration = Duration::from_secs(3);
/// Pause between write attempts on a full disk.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);

/// State shared with the store's handles.
pub(crate) struct Shared {
    pub watch_cache: Arc<WatchCache>,
    pub metrics: Arc<Metrics>,
    pub damages: Damages,
    pub leases: Arc<LeaseGuard>,
    pub health: watch::Sender<Health>,
    pub role: watch::Sender<Role>,
    /// Snapshots for other servers.
    pub offers: SnapshotSender,
    pub members: watch::Sender<Members>,
    /// This server is the only member: its state needs no confirmation, even if its disk prevents it from leading.
    pub alone: Arc<AtomicBool>,
    pub seal: SealRef,
}

pub(crate) struct Driver {
    id: u64,
    dir: DataDir,
    disk: DiskRef,
    database: Arc<StateDatabase>,
    clock: ClockRef,
    shared: Shared,
    node: Node,
    members: Timeline<Members>,
    applier: Applier,
    log_compactor: LogCompactor,
    link: Link,
    network: NetworkRef,
    /// Runs requests to other servers.
    scope: Scope,
    /// The witnesses, which must not lead, and whether this server is one.
    witnesses: Vec<u64>,
    is_witness: bool,
    queue: Queue,
    pending_reads: PendingReadIndexes,
    confirmations: Confirmations,
    /// Responses that are sent after the state is published.
    answers: Vec<(Reply, Outcome)>,
    writing: Option<BoxFuture<'static, Result<u64, LogError>>>,
    checkpointing: Option<BoxFuture<'static, Result<Position, CheckpointError>>>,
    /// The snapshot being received, with Raft's message that announced it.
    fetching: Option<BoxFuture<'static, Result<(Message, SnapshotState), FetchError>>>,
    /// A received snapshot that is passed to Raft when no write is in progress.
    fetched: Option<(Message, SnapshotState)>,
    rewrite: Rewrite,
    scrubbing: Option<BoxFuture<'static, Result<(), LogError>>>,
    changes: VecDeque<(Position, oneshot::Sender<Result<(), ChangeError>>)>,
    /// When each other member was last heard from.
    heard: BTreeMap<u64, Duration>,
    ticks: u64,
    ticked_at: Duration,
    /// The operator's setting, for a node that replaces the present one. Zero is the default.
    election_timeout: Duration,
    /// The log index and revision up to which volatile writes were sent to the others.
    passed: (u64, Revision),
    /// The term in which this server became leader, and whether its first entry is applied.
    leading: Option<(u64, bool)>,
    /// When this server lost leadership.
    deposed_at: Duration,
    /// The next entry reserves revisions for volatile writes.
    reserving: bool,
    /// The log failed: nothing is written any more.
    failed: bool,
    /// The store is stopping: nothing new is started.
    stopping: bool,
    retry_at: Duration,
    opened: Option<oneshot::Sender<()>>,
}

impl Driver {
    /// Creates the driver from recovered data and applies all committed entries.
    #[expect(clippy::too_many_arguments, reason = "a constructor with one caller")]
    pub fn new(
        dir: DataDir,
        disk: DiskRef,
        clock: ClockRef,
        limits: LogLimits,
        recovered: Recovered,
        shared: Shared,
        (link, network, scope): (Link, NetworkRef, Scope),
        opened: oneshot::Sender<()>,
    ) -> Result<Self, LogError> {
        let Recovered { base, database, single, mut node } = recovered;
        let is_witness = dir.is_witness;
        let mut applier = Applier::new(shared.watch_cache.clone(), shared.metrics.clone(), clock.clone());
        if is_witness {
            node.prefer_others();
            applier.ignore_commands();
        }
        let mut log_compactor = LogCompactor::new(limits);
        log_compactor.set_single(single);
        let pending_reads = PendingReadIndexes::from(node.rand().next_u64());
        let mut driver = Self {
            id: dir.member,
            dir,
            disk,
            database,
            clock,
            shared,
            node,
            members: Timeline::new(base.state.position().index, base.members),
            applier,
            log_compactor,
            link,
            network,
            scope,
            witnesses: Vec::new(),
            is_witness,
            queue: Queue::default(),
            pending_reads,
            confirmations: Confirmations::default(),
            answers: Vec::new(),
            writing: None,
            checkpointing: None,
            fetching: None,
            fetched: None,
            rewrite: Rewrite::default(),
            scrubbing: None,
            changes: VecDeque::new(),
            heard: BTreeMap::new(),
            ticks: 0,
            ticked_at: Duration::ZERO,
            election_timeout: Duration::ZERO,
            passed: (0, Revision::ZERO),
            leading: None,
            deposed_at: Duration::ZERO,
            reserving: false,
            failed: false,
            stopping: false,
            retry_at: Duration::ZERO,
            opened: Some(opened),
        };
        loop {
            let replayed = driver.node.step();
            if !replayed.committed.is_empty() {
                driver.handle(replayed)?;
                continue;
            }
            if let Some(error) = driver.node.failure() {
                return Err(error);
            }
            // A single member commits its log without leading, because a full disk may prevent an election.
            if !driver.is_alone() || !driver.node.commit_alone()? {
                break;
            }
        }
        // Whatever the members are: the previous process may have been alone under a change that is not replayed yet.
        driver.shared.leases.hold_all(driver.applier.state());
        if driver.is_alone() {
            driver.node.campaign()?;
        }
        Ok(driver)
    }

    /// Runs until the scope stops or all handles are dropped.
    pub async fn run(mut self, mut inputs: mpsc::Receiver<Input>, scope: Scope) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut batch = Vec::with_capacity(INPUTS_MAX);
        self.advance();
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick(), if !self.is_alone() || self.is_full() || self.writing.is_some() => self.tick(),
                written = settled(&mut self.writing) => self.on_written(written),
                taken = settled(&mut self.checkpointing) => self.on_checkpoint(taken),
                scrubbed = settled(&mut self.scrubbing) => self.on_scrubbed(scrubbed),
                fetched = settled(&mut self.fetching) => self.on_fetched(fetched),
                round = settled(&mut self.confirmations.round) => self.on_round(round),
                Some(incoming) = self.link.inbox.recv() => self.receive(incoming),
                count = inputs.recv_many(&mut batch, INPUTS_MAX) => {
                    if count == 0 {
                        break;
                    }
                    batch.drain(..).for_each(|input| self.accept(input));
                }
                () = scope.stopping() => break,
            }
            self.advance();
        }
        inputs.close();
        self.finish().await;
    }

    /// Completes writes that are in progress; rejects queued proposals.
    async fn finish(mut self) {
        self.stopping = true;
        self.queue.refuse_waiting(&ProposeError::Closed);
        self.finish_writing().await;

        // The next process may be of a version that holds no leases.
        self.settle_elections();
        self.advance();
        self.finish_writing().await;

        if self.checkpointing.is_some() {
            let taken = settled(&mut self.checkpointing).await;
            self.on_checkpoint(taken);
            self.advance(); // truncates the log
            self.finish_writing().await;
        }
        if self.scrubbing.is_some() {
            let scrubbed = settled(&mut self.scrubbing).await;
            self.on_scrubbed(scrubbed);
        }
    }

    async fn finish_writing(&mut self) {
        while self.writing.is_some() {
            let written = settled(&mut self.writing).await;
            self.on_written(written);
            self.advance();
        }
    }

    /// A single member then campaigns periodically, to detect free disk space.
    fn is_full(&self) -> bool {
        *self.shared.health.borrow() == Health::DiskFull
    }

    fn is_alone(&self) -> bool {
        self.members.current().is_alone(self.id)
    }

    /// Whether this server leads, and has applied all entries of its predecessors.
    fn has_resumed(&self) -> bool {
        self.leading.is_some_and(|(_, resumed)| resumed)
    }

    fn accept(&mut self, input: Input) {
        match input {
            Input::Propose(proposal) => self.accept_proposal(proposal),
            Input::ConsistentRead(reply) => self.pending_reads.push(reply),
            Input::Change(change, reply) => self.change_members(change, reply),
            Input::Rewrite(reply) => self.rewrite.push(reply),
            Input::TransferLeadership => self.transfer_leadership(),
            Input::Witnesses(ids) => self.witnesses = ids,
            Input::ElectionTimeout(timeout) => {
                self.election_timeout = timeout;
                self.node.set_election_timeout(timeout);
            }
            Input::Status(reply) => drop(reply.send(self.status())),
        }
    }

    fn receive(&mut self, incoming: Incoming) {
        match incoming {
            // Sent to the previous member ID, before a cluster reset.
            Incoming::Message(message) if message.to != self.id => (),
            Incoming::Message(message) => {
                self.heard.insert(message.from, self.clock.elapsed());
                match message.get_msg_type() {
                    MessageType::MsgSnapshot => self.fetch(message),
                    // Only the leader's own proposals pass the guard of leases.
                    MessageType::MsgPropose => (),
                    _ => self.node.receive(message),
                }
            }
            Incoming::Renewals(renewals) => self.follow(renewals),
            Incoming::Unreachable(id) => {
                self.node.unreachable(id);
                // The server may be restarting. Its consistent reads would then lack the renewals.
                if !self.witnesses.contains(&id) {
                    self.settle_elections();
                }
            }
        }
    }

    fn tick(&mut self) {
        self.node.tick();
        self.ticks += 1;
        if self.ticks.is_multiple_of(HOUSEKEEPING_TICKS) {
            self.pending_reads.again();
            self.expire_undecided();
            self.manage_members();
            self.pass_renewals();
        }
        // On every tick: Raft periodically forgets which servers are reachable, and any other period could match that.
        self.resign_witness();
        self.notice_hung_disk();
    }

    fn accept_proposal(&mut self, proposal: Proposal) {
        let Some(proposal) = self.guard_leases(proposal) else { return };
        let health = self.shared.health.borrow().clone();
        let refusal = match health {
            Health::LogFailed { reason } => Some(ProposeError::LogFailed { reason }),
            Health::DiskFull if self.clock.elapsed() < self.retry_at => Some(ProposeError::DiskFull),
            Health::DiskFull | Health::DiskHung | Health::Good | Health::Unreachable { .. } => None,
        };
        match (proposal.volatile, refusal) {
            (_, Some(error @ ProposeError::LogFailed { .. })) => drop(proposal.reply.send(Err(error))),
            (true, refusal) => self.accept_volatile(proposal, refusal),
            (false, Some(error)) => drop(proposal.reply.send(Err(error))),
            (false, None) => self.queue.push(proposal),
        }
    }

    /// Does all work that needs no waiting.
    fn advance(&mut self) {
        while !self.failed {
            self.lead();
            self.ask_reads();
            self.form_entry();
            self.seek_confirmation();
            let fetched = self.offer_fetched();
            let mut work = self.node.step();
            if let Some(error) = self.node.failure() {
                self.on_failure(error);
                break;
            }
            self.install(work.installed, fetched);
            self.start_write();
            self.link.out.send(std::mem::take(&mut work.messages));
            if work.committed.is_empty() && work.reads.is_empty() {
                break;
            }
            if let Err(error) = self.handle(work) {
                self.on_failure(error);
            }
        }
        self.shared.metrics.last_index.set(self.node.last_index());
        self.applier.publish();
        self.abandon_renewals();
        for (reply, outcome) in self.answers.drain(..) {
            let _ = reply.send(Ok(outcome)); // the caller may be gone
        }
        self.pending_reads.release(self.applier.state().position().index);
        self.publish_role();
        if self.node.wants_offer() {
            self.make_offer();
        }
        self.start_checkpoint();
    }

    /// Proposes the first entry of a new leader, which continues the revisions after those its predecessor may have
    /// used.
    fn lead(&mut self) {
        if self.is_witness {
            return;
        }
        let Role::Leader { term } = self.node.role() else {
            if self.leading.take().is_some() {
                // The next leader's log resolves pending proposals; reads are retried with that leader.
                self.deposed_at = self.clock.elapsed();
                self.pending_reads.again();
                self.changes.drain(..).for_each(|(_, reply)| drop(reply.send(Err(ChangeError::Unknown))));
            }
            return;
        };
        if self.leading.is_none_or(|(led, _)| led != term) {
            self.leading = Some((term, false));
            let mut entry = self.begin_entry();
            entry.push(&encode_op(&Op::Resume));
            self.node.propose(entry.finish());
        }
    }

    /// Fails proposals that wait for a log that makes no progress.
    fn expire_undecided(&mut self) {
        if self.queue.is_proposed() && self.is_long_deposed() {
            self.queue.refuse_proposed(&ProposeError::Unknown);
        }
    }

    fn is_long_deposed(&self) -> bool {
        self.leading.is_none() && self.clock.elapsed().saturating_sub(self.deposed_at) >= UNDECIDED_MAX
    }

    /// Becomes leader as the only member; this is needed again after a full disk.
    fn campaign_alone(&mut self) {
        if self.failed || self.is_witness || self.node.is_leader() || !self.is_alone() {
            return;
        }
        if self.is_full() {
            self.retry_at = self.clock.elapsed() + FULL_DISK_RETRY;
        }
        match self.node.campaign() {
            Ok(()) => self.lead(),
            Err(error) => self.on_failure(error),
        }
    }

    /// Puts queued proposals into one entry, unless a write is in progress.
    fn form_entry(&mut self) {
        if self.node.is_disk_hung() && !self.node.is_leader() && !self.is_alone() {
            // The new leader can have them at once.
            return self.queue.refuse_waiting(&self.not_leader());
        }
        if !self.queue.is_waiting() || self.node.is_writing() {
            return;
        }
        self.campaign_alone();
        let (mut entry, replies) = match self.node.is_leader() && !self.is_witness {
            true => self.queue.fill(self.begin_entry()),
            false => return self.queue.refuse_waiting(&self.not_leader()),
        };
        self.shared.metrics.batched(replies.len());
        if std::mem::take(&mut self.reserving) {
            let to = Revision(self.applier.state().revision().0 + RESERVE);
            entry.push(&encode_op(&Op::Reserve(to)));
        }
        match self.node.propose(entry.finish()) {
            Some(position) => self.queue.proposed(position, replies),
            None => replies.into_iter().for_each(|reply| drop(reply.send(Err(self.not_leader())))),
        }
    }

    /// Starts an entry with the volatile writes since the last one, which a replay needs.
    fn begin_entry(&self) -> EntryBuilder {
        let mut entry = EntryBuilder::new(self.applier.state().revision());
        self.applier.restores().iter().for_each(|restore| entry.push(&encode_op(restore)));
        entry
    }

    fn start_write(&mut self) {
        if self.failed {
            return;
        }
        let Some(write) = self.node.start_write() else { return };
        self.rewrite_writes(&write);
        let (log, metrics, clock) = (self.node.log().clone(), self.shared.metrics.clone(), self.clock.clone());
        let folder = self.dir.log();
        self.writing = Some(Box::pin(Scope::blocking(move || {
            let started = clock.elapsed();
            log.append(&write)?;
            let took = clock.elapsed().saturating_sub(started);
            metrics.wrote(entry_bytes(&write), took);
            if took >= SLOW_WRITE {
                metrics.slow_log_writes.add(1);
                let (slow, device) = (metrics.slow_log_writes.get(), device::of(&folder));
                if slow.is_power_of_two() {
                    tracing::warn!(
                        ?took,
                        device,
                        slow,
                        "slow log write: check for other load on this disk and for wear"
                    );
                }
            }
            Ok(write.entries.last().map_or(0, |entry| entry.index))
        })));
    }

    fn on_written(&mut self, written: Result<u64, LogError>) {
        self.rewrite_written(written.is_ok());
        match written {
            Ok(last_index) => {
                self.notice_answering_disk();
                let was_full = self.is_full();
                if was_full {
                    tracing::info!("disk space is available again: accepting writes");
                    self.shared.health.send_replace(Health::Good);
                }
                let promises = self.node.written(last_index);
                self.link.out.send(promises);
                if was_full {
                    self.campaign_alone(); // the truncation of the log may have made this space
                }
            }
            Err(LogError::Full) => self.on_full(),
            Err(error) => self.on_failure(error),
        }
    }

    /// Nothing of the write is on the disk: restarts Raft from the log and fails the waiting proposals.
    fn on_full(&mut self) {
        let error = if self.is_alone() { ProposeError::DiskFull } else { ProposeError::Unknown };
        self.queue.refuse_proposed(&error);
        self.queue.refuse_waiting(&ProposeError::DiskFull);
        self.retry_at = self.clock.elapsed() + FULL_DISK_RETRY;
        if self.shared.health.send_replace(Health::DiskFull) != Health::DiskFull {
            tracing::error!("disk full: rejecting writes, reads continue");
        }
        let applied = self.applier.state().position().index;
        match Node::new(self.id, self.node.log().clone(), self.members.current(), applied, self.node.rand()) {
            Ok(node) => self.node = node,
            Err(error) => return self.on_failure(error),
        }
        self.node.set_election_timeout(self.election_timeout);
        if self.is_witness {
            self.node.prefer_others();
        }
        self.leading = None;
        if self.is_alone() {
            self.applier.resume(); // with several servers only the log is the same everywhere
        }
        self.opened.take().map(|opened| opened.send(()));
    }

    /// Written data may not be durable, or the log cannot be read: nothing is acknowledged any more. Only a restart,
    /// which reads what is really on the disk, helps.
    fn on_failure(&mut self, error: LogError) {
        let reason: Arc<str> = ErrorChain(&error).to_string().into();
        tracing::error!(%reason, "log failed: rejecting writes until the server is restarted with a working disk, reads continue");
        self.queue.refuse_proposed(&ProposeError::Unknown);
        self.queue.refuse_waiting(&ProposeError::LogFailed { reason: reason.clone() });
        self.shared.health.send_replace(Health::LogFailed { reason });
        self.failed = true;
        self.node.end();
        self.opened.take().map(|opened| opened.send(()));
    }

    /// Applies committed entries and completes ReadIndex requests.
    fn handle(&mut self, work: Work) -> Result<(), LogError> {
        for entry in work.committed {
            let position = Position { index: entry.index, term: entry.term };
            if let Some(members) = self.node.change_members(&entry)? {
                self.change_applied(position, members);
                self.applier.entry(position, Entry::default());
            } else {
                self.apply(position, entry.data.into())?;
            }
            self.node.applied(position.index);
        }
        for read in work.reads {
            let question = read.request_ctx.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            self.pending_reads.place(question, read.index);
        }
        Ok(())
    }

    fn apply(&mut self, position: Position, data: Bytes) -> Result<(), LogError> {
        self.log_compactor.add(position.index, data.len());
        let entry = Entry::decode(&data).map_err(|source| LogError::Decode { what: "entry", source })?;
        let applied = self.applier.entry(position, entry);
        self.answers.extend(self.queue.take(position).into_iter().zip(applied.outcomes));
        self.acknowledge_logged(position);
        if applied.resumed && self.leading == Some((position.term, false)) {
            self.leading = Some((position.term, true));
            self.take_over_leases();
        }
        Ok(())
    }

    fn ask_reads(&mut self) {
        if let Some(question) = self.pending_reads.question() {
            self.node.read_index(question);
        }
    }

    /// Publishes the role. This server is announced as leader only after all entries of its predecessors are applied.
    fn publish_role(&mut self) {
        let role = match (self.node.role(), self.leading) {
            (Role::Leader { term }, Some((_, true))) => Role::Leader { term },
            (Role::Leader { term }, _) => Role::Follower { term, leader: None },
            (Role::Follower { term, leader }, _) => {
                Role::Follower { term, leader: leader.filter(|leader| !self.has_lost(*leader)) }
            }
        };
        let leads = matches!(role, Role::Leader { .. });
        self.shared.alone.store(self.is_alone(), Ordering::Release);
        if self.shared.role.send_if_modified(|published| std::mem::replace(published, role) != role) {
            self.shared.metrics.leader_changes.add(1);
            self.pending_reads.again(); // the new leader has not received them
        }
        if leads || !self.is_alone() {
            self.opened.take().map(|opened| opened.send(()));
        }
    }

    fn not_leader(&self) -> ProposeError {
        match self.node.role() {
            Role::Leader { .. } => ProposeError::NotLeader { leader: Some(self.id) },
            Role::Follower { leader, .. } => ProposeError::NotLeader { leader },
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.alone.store(false, Ordering::Release);
        self.pending_reads.refuse(&ProposeError::Closed);
        self.queue.refuse_waiting(&ProposeError::Closed);
        self.queue.refuse_proposed(&ProposeError::Unknown);
        self.shared.watch_cache.close();
    }
}

/// Waits for the running operation and clears it; never returns if there is none.
async fn settled<T>(running: &mut Option<BoxFuture<'static, T>>) -> T {
    match running {
        Some(future) => {
            let done = future.await;
            *running = None;
            done
        }
        None => std::future::pending().await,
    }
}

fn entry_bytes(write: &LogWrite) -> u64 {
    write.entries.iter().map(|entry| entry.data.len() as u64).sum()
}
