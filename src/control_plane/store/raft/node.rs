//! The Raft state machine: no waiting, no threads, no I/O.
//!
//! [`Node::step`] is the only function that handles a `Ready`, in this order:
//!
//! 1. Messages that may be sent immediately are returned (a leader's, so that followers write in parallel).
//! 2. Committed entries, which are on this disk, are returned to be applied.
//! 3. New entries and votes are queued for writing; Raft may read them from memory.
//! 4. Messages that acknowledge them are held back. The answer to a heartbeat promises nothing, and is returned at once.
//! 5. [`Node::written`], called after the fsync, reports the entries to Raft and releases these messages.
//!
//! One write is in progress at a time; whatever becomes ready meanwhile forms the next one.
//!
//! Raft cannot handle a log that cannot be read. The node then stops participating ([`Node::failure`]) but still
//! observes who leads.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, Message, MessageType};
use raft::{Config, ProgressState, RawNode, ReadState, SnapshotStatus, StateRole};

use super::log::{Log, LogError, LogWrite};
use super::membership::Members;
use super::storage::{LogStorage, Unreadable};
use crate::Role;
use crate::state::Position;
use skiff_base::rand::RandRef;

/// Duration of a tick. By default, an election starts when the leader was silent for 10 to 20 ticks.
pub(super) const TICK: Duration = Duration::from_millis(50);
const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 2;
/// A new commit index is written after this time, unless entries take it along.
const COMMIT_TICKS: usize = 10;
/// A server whose write takes longer stops answering heartbeats, and stops leading. Others must not count on it.
const WRITE_TICKS_MAX: usize = 200;
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
const READY_BYTES_MAX: u64 = 8 << 20;

/// The work for the driver after a step.
#[derive(Default)]
pub(super) struct Work {
    /// A snapshot at this position replaces the state.
    pub installed: Option<Position>,
    pub messages: Vec<Message>,
    pub committed: Vec<Entry>,
    pub reads: Vec<ReadState>,
}

/// Changes that are not on the disk yet.
#[derive(Default)]
struct Unwritten {
    write: LogWrite,
    must_sync: bool,
    /// How long the commit index has been waiting, or the write has been under way.
    ticks: usize,
    /// Messages to send when it is written.
    promises: Vec<Message>,
    /// The index of the included snapshot, which counts as applied when it is written.
    installed: Option<u64>,
    /// The number of the last included `Ready`.
    number: u64,
}

pub(super) struct Node {
    raw: RawNode<LogStorage>,
    rand: RandRef,
    unwritten: Unwritten,
    writing: Option<Unwritten>,
    written_index: u64,
    /// Raft has stopped; the newest term and leader according to other servers.
    ended: Option<(u64, Option<u64>)>,
    failure: Option<LogError>,
    election_clock: ElectionClock,
}

/// Slows the ticks that count towards Raft's election timeout, which cannot be changed in a running node.
#[derive(Clone, Copy)]
struct ElectionClock {
    timeout_ticks: usize,
    /// The part of a tick that has not counted yet, in units of `1 / timeout_ticks`.
    remainder: usize,
}

impl ElectionClock {
    /// Returns whether this tick counts.
    fn tick(&mut self) -> bool {
        let sum = self.remainder + ELECTION_TICKS;
        self.remainder = sum % self.timeout_ticks;
        sum >= self.timeout_ticks
    }
}

impl Node {
    /// Creates a node from `log`, whose entries up to `applied` are in the state, with `members` at that index.
    pub fn new(id: u64, log: Arc<Log>, members: &Members, applied: u64, rand: RandRef) -> Result<Self, LogError> {
        let storage = LogStorage::new(log.clone(), log.saved()?, members.to_raft(), applied);
        let written_index = storage.last().index;
        if written_index < applied {
            let reason = "it ends before the received snapshot, for which there was no disk space";
            return Err(LogError::Failed { reason: reason.into() });
        }
        let config = Config {
            id,
            applied,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: 64,
            max_committed_size_per_ready: READY_BYTES_MAX,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let quiet = slog::Logger::root(slog::Discard, slog::o!());
        let raw = caught(|| RawNode::new(&config, storage, &quiet))?.map_err(|error| failed(&error))?;
        let (unwritten, writing) = (Unwritten::default(), None);
        let election_clock = ElectionClock { timeout_ticks: ELECTION_TICKS, remainder: 0 };
        Ok(Self { raw, rand, unwritten, writing, written_index, ended: None, failure: None, election_clock })
    }

    /// Sets how long a follower waits for its leader, and a leader for a quorum. Heartbeats keep their period.
    pub fn set_election_timeout(&mut self, timeout: Duration) {
        self.election_clock.timeout_ticks = (timeout.div_duration_f64(TICK).round() as usize).max(ELECTION_TICKS);
    }

    /// Runs `work` on Raft; `None` if it has stopped.
    fn work<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> Option<T> {
        if self.ended.is_some() {
            return None;
        }
        match caught(|| work(self)) {
            Ok(done) => Some(done),
            Err(error) => {
                self.failure = Some(error);
                self.end();
                None
            }
        }
    }

    /// Stops Raft: the server no longer leads, votes or acknowledges.
    pub fn end(&mut self) {
        let raft = &self.raw.raft;
        let leader = Some(raft.leader_id).filter(|id| *id != 0 && *id != raft.id);
        self.ended.get_or_insert((raft.term, leader));
    }

    /// Why Raft stopped; returned once.
    pub fn failure(&mut self) -> Option<LogError> {
        self.failure.take()
    }

    /// Gives other servers priority in elections.
    pub(crate) fn prefer_others(&mut self) {
        self.raw.raft.set_priority(-1);
    }

    /// The position of an entry that is still in the log.
    pub fn position(&mut self, index: u64) -> Option<Position> {
        let term = self.work(|node| node.raw.raft.raft_log.term(index).ok())??;
        Some(Position { index, term })
    }

    /// Commits the log of a server that was the only member when it was written, up to the entry that adds another
    /// member. The next steps return the entries; returns whether there are any.
    pub(crate) fn commit_alone(&mut self) -> Result<bool, LogError> {
        let (committed, last) = (self.raw.raft.raft_log.committed, self.raw.raft.raft_log.last_index());
        let (mut next, mut to) = (committed + 1, committed);
        while to < last && next == to + 1 {
            let entries = self.log().entries(next, last + 1, READY_BYTES_MAX)?;
            next += entries.len() as u64;
            let changes = entries.iter().find(|entry| entry.get_entry_type() != EntryType::EntryNormal);
            to = changes.map_or(next - 1, |entry| entry.index);
        }
        self.work(|node| node.raw.raft.raft_log.commit_to(to));
        Ok(to > committed)
    }

    /// Whether a received snapshot is not on the disk yet. It does not count as applied until then, and before an
    /// election Raft would search for membership changes in entries that no longer exist: the node must not campaign.
    fn is_installing(&self) -> bool {
        [Some(&self.unwritten), self.writing.as_ref()].into_iter().flatten().any(|it| it.installed.is_some())
    }

    pub(crate) fn campaign(&mut self) -> Result<(), LogError> {
        if self.is_installing() {
            return Ok(());
        }
        self.work(|node| node.raw.campaign()).unwrap_or(Ok(())).map_err(|error| failed(&error))
    }

    /// Replaces the random election timeout that Raft draws from a thread-local source, so that simulations are
    /// repeatable.
    pub fn tick(&mut self) {
        if let Some(write) = &mut self.writing {
            write.ticks += 1;
        }
        if self.is_installing() {
            return;
        }
        if self.raw.raft.election_elapsed == 0 {
            let more = self.rand.next_u64() % ELECTION_TICKS as u64;
            self.raw.raft.set_randomized_election_timeout(ELECTION_TICKS + more as usize);
        }
        if self.election_clock.tick() {
            self.work(|node| node.raw.tick());
        } else if self.is_leader() {
            // Only the heartbeats advance.
            let elapsed = std::mem::take(&mut self.raw.raft.election_elapsed);
            self.work(|node| node.raw.tick());
            self.raw.raft.election_elapsed = elapsed;
        }

        // A server that restarts without a quorum has nobody to tell it what was committed.
        let is_alone = self.raw.raft.prs().is_singleton();
        self.unwritten.ticks += usize::from(self.unwritten.write.hard_state.is_some() && !is_alone);
        self.unwritten.must_sync |= self.unwritten.ticks >= COMMIT_TICKS;
    }

    /// The randomness, for a node that replaces this one.
    pub fn rand(&self) -> RandRef {
        self.rand.clone()
    }

    /// Handles a message from another server. Invalid messages are dropped as if they were lost.
    pub(crate) fn receive(&mut self, message: Message) {
        if let Some((term, leader)) = &mut self.ended {
            use MessageType::{MsgAppend, MsgHeartbeat};
            if matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat) && message.term >= *term {
                (*term, *leader) = (message.term, Some(message.from));
            }
        } else if message.get_msg_type() == MessageType::MsgTimeoutNow && self.is_installing() {
            tracing::debug!("cannot become leader before the received snapshot is on the disk");
        } else if self.has_forgotten(&message) {
            let reason = "this server lacks entries that it has acknowledged, so its disk is an earlier copy or a clone. Run \
                `skiff member remove` for it on another server, unless it is a clone, and let it join again";
            self.failure = Some(LogError::Failed { reason: reason.into() });
            self.end();
        } else if let Some(Err(error)) = self.work(|node| node.raw.step(message)) {
            tracing::debug!(%error, "dropped a message");
        }
    }

    /// A heartbeat commits only what this server has acknowledged. Raft panics if the log ends before that.
    fn has_forgotten(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgHeartbeat
            && message.term >= self.raw.raft.term
            && message.commit > self.last_index()
    }

    /// Appends an entry; returns its position, or `None` if this node is not the leader.
    pub fn propose(&mut self, data: Vec<u8>) -> Option<Position> {
        self.work(|node| node.raw.propose(Vec::new(), data).ok())??;
        let log = &self.raw.raft.raft_log;
        Some(Position { index: log.last_index(), term: self.raw.raft.term })
    }

    /// Requests the index up to which all acknowledged writes are; the answer arrives as a read with `context`.
    pub(crate) fn read_index(&mut self, context: u64) {
        self.work(|node| node.raw.read_index(context.to_le_bytes().to_vec()));
    }

    pub fn role(&self) -> Role {
        if let Some((term, leader)) = self.ended {
            return Role::Follower { term, leader };
        }
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Leader => Role::Leader { term: raft.term },
            _ => Role::Follower { term: raft.term, leader: Some(raft.leader_id).filter(|id| *id != 0) },
        }
    }

    pub fn is_leader(&self) -> bool {
        self.ended.is_none() && self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Transfers leadership to the most advanced reachable server among `voters`. This may take a moment or fail.
    pub(crate) fn transfer_leadership(&mut self, voters: &[u64]) {
        let id = self.raw.raft.id;
        let others = voters.iter().filter(|other| **other != id);
        let known = others.filter_map(|other| Some((self.raw.raft.prs().get(*other)?, *other)));
        let alive = known.filter(|(progress, _)| progress.recent_active);
        if let Some((_, best)) = alive.max_by_key(|(progress, _)| progress.matched) {
            self.work(|node| node.raw.transfer_leader(best));
        }
    }

    /// Appends a membership change; `None` if this node is not the leader or another change is in progress.
    pub(crate) fn propose_change(&mut self, change: &ConfChangeV2) -> Option<Position> {
        if self.raw.raft.has_pending_conf() {
            return None;
        }
        self.work(|node| node.raw.propose_conf_change(Vec::new(), change.clone()).ok())??;
        Some(Position { index: self.raw.raft.raft_log.last_index(), term: self.raw.raft.term })
    }

    /// For each other member, how far its log is written and whether it is receiving a snapshot. Only known to a
    /// leader.
    pub fn progress(&self) -> Vec<(u64, u64, bool)> {
        let id = self.raw.raft.id;
        let others = self.raw.raft.prs().iter().filter(|(other, _)| **other != id);
        others.map(|(id, it)| (*id, it.matched, it.state == ProgressState::Snapshot)).collect()
    }

    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Whether Raft waits for a snapshot to send.
    pub(crate) fn wants_offer(&self) -> bool {
        self.raw.store().wants_offer()
    }

    /// Announces a snapshot at `at` with `members` that other servers may fetch, or that there is none.
    pub(crate) fn set_offer(&mut self, offer: Option<(Position, &Members)>) {
        let offer = offer.map(|(at, members)| (at, members.to_raft()));
        self.raw.mut_store().set_offer(offer);
    }

    /// Reports that a message to `id` was lost.
    pub fn unreachable(&mut self, id: u64) {
        self.work(|node| node.raw.report_unreachable(id));
    }

    /// Reports that `id` did not accept the snapshot; it will be offered one again.
    pub(crate) fn snapshot_failed(&mut self, id: u64) {
        self.work(|node| node.raw.report_snapshot(id, SnapshotStatus::Failure));
    }

    /// Whether nothing is being written, queued, or left to handle.
    pub fn is_idle(&self) -> bool {
        self.writing.is_none() && !self.unwritten.must_sync && !self.raw.has_ready()
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// A busy machine skips ticks, and its disk hangs meanwhile too.
    pub(crate) fn age_write(&mut self, ticks: usize) {
        self.writing.iter_mut().for_each(|write| write.ticks += ticks);
    }

    pub(crate) fn is_disk_hung(&self) -> bool {
        self.writing.as_ref().is_some_and(|write| write.ticks > WRITE_TICKS_MAX)
    }

    pub fn base(&self) -> Position {
        self.raw.store().base()
    }

    pub fn log(&self) -> &Arc<Log> {
        self.raw.store().log()
    }

    /// Truncates the log up to `base`, which is in a checkpoint: in memory now, on disk with the next write. That
    /// write repeats the hard state, so that no old file is kept for it.
    pub fn truncate(&mut self, base: Position) {
        self.raw.mut_store().truncated(base);
        self.unwritten.write.truncate = Some(base);
        self.unwritten.write.hard_state = Some(self.raw.store().hard_state().clone());
        self.unwritten.must_sync = true;
    }

    /// Rewrites the remaining entries with the next truncation, using the current encryption settings.
    pub fn renew(&mut self) {
        self.unwritten.write.renew = true;
    }

    /// Handles a `Ready` in the order given in the module documentation. If it returns committed entries, call it
    /// again.
    pub fn step(&mut self) -> Work {
        self.work(Self::take_ready).unwrap_or_default()
    }

    fn take_ready(&mut self) -> Work {
        let mut work = Work::default();
        let mut bytes = 0;
        let is_disk_hung = self.is_disk_hung();
        while bytes < READY_BYTES_MAX && self.raw.has_ready() {
            let mut ready = self.raw.ready();
            if !ready.snapshot().is_empty() {
                let metadata = ready.snapshot().get_metadata();
                let at = Position { index: metadata.index, term: metadata.term };
                self.raw.mut_store().restore(at, metadata.get_conf_state().clone());
                self.unwritten.write = LogWrite { reset: Some(at), ..LogWrite::default() };
                self.unwritten.promises.clear(); // of replaced entries
                self.written_index = at.index;
                self.unwritten.installed = Some(at.index);
                work.installed = Some(at);
            }
            work.messages.append(&mut ready.take_messages());
            work.reads.append(&mut ready.take_read_states());

            let committed = ready.take_committed_entries();
            assert!(
                committed.last().is_none_or(|entry| entry.index <= self.written_index),
                "an entry was committed here before it was written here"
            );
            bytes += committed.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
            work.committed.extend(committed);

            let next = &mut self.unwritten;
            assert!(ready.number() > next.number, "readies are numbered in order");
            let entries = ready.take_entries();
            if let Some(first) = entries.first() {
                next.write.entries.retain(|entry| entry.index < first.index); // overwritten by a new leader
                self.raw.mut_store().append(&entries);
                next.write.entries.extend(entries);
            }
            if let Some(hard_state) = ready.hs() {
                self.raw.mut_store().set_hard_state(hard_state.clone());
                next.write.hard_state = Some(hard_state.clone());
            }
            for message in ready.take_persisted_messages() {
                match (message.get_msg_type(), is_disk_hung) {
                    // Behind a slow write, it would make the leader resign for want of a quorum.
                    (MessageType::MsgHeartbeatResponse, false) => work.messages.push(message),
                    // These would pile up for as long as the disk hangs.
                    (MessageType::MsgHeartbeatResponse | MessageType::MsgRequestPreVote, true) => (),
                    _ => next.promises.push(message),
                }
            }
            next.must_sync |= ready.must_sync();
            if next.write.reset.is_some() && next.write.hard_state.is_none() {
                next.write.hard_state = Some(self.raw.store().hard_state().clone()); // a reset removes it
            }
            next.number = ready.number();
            self.raw.advance_append_async(ready);
            if self.writing.is_none() && !self.unwritten.must_sync {
                work.messages.append(&mut self.nothing_to_write());
            }
        }
        work
    }

    /// The next batch to write. [`Node::written`] must follow.
    pub(crate) fn start_write(&mut self) -> Option<LogWrite> {
        if self.writing.is_some() || !self.unwritten.must_sync {
            return None;
        }
        let mut started = std::mem::take(&mut self.unwritten);
        self.unwritten.number = started.number;
        let write = std::mem::take(&mut started.write);
        self.written_index = write.entries.first().map_or(self.written_index, |entry| entry.index - 1);
        self.writing = Some(Unwritten { ticks: 0, ..started });
        Some(write)
    }

    /// Reports that the batch is on the disk. Returns the messages that depended on it.
    pub fn written(&mut self, last_index: u64) -> Vec<Message> {
        self.work(|node| node.count_written(last_index)).unwrap_or_default()
    }

    fn count_written(&mut self, last_index: u64) -> Vec<Message> {
        let done = self.writing.take().expect("a write was started");
        self.written_index = self.written_index.max(last_index);
        self.raw.on_persist_ready(done.number);
        if let Some(index) = done.installed {
            self.raw.advance_apply_to(index);
        }
        let mut messages = done.promises;
        if !self.unwritten.must_sync && self.unwritten.number > done.number {
            messages.append(&mut self.nothing_to_write());
        }
        messages
    }

    /// Whether only the commit index differs from the hard state on disk. Nothing waits for it: a restart finds it
    /// again.
    fn nothing_to_write(&mut self) -> Vec<Message> {
        debug_assert!(self.unwritten.write.entries.is_empty());
        self.raw.on_persist_ready(self.unwritten.number);
        std::mem::take(&mut self.unwritten.promises)
    }

    /// Writes the commit index after membership changes: a server that has forgotten a new member would contact only
    /// the old ones, which may no longer exist.
    fn keep_commit(&mut self) {
        self.unwritten.write.hard_state = Some(self.raw.store().hard_state().clone());
        self.unwritten.must_sync = true;
    }

    /// Reports that everything up to `index` is applied.
    pub fn applied(&mut self, index: u64) {
        self.work(|node| node.raw.advance_apply_to(index));
        self.raw.mut_store().forget(index);
    }

    /// Applies a membership change; `None` if the entry contains none.
    pub fn change_members(&mut self, entry: &Entry) -> Result<Option<Members>, LogError> {
        let changed = match entry.get_entry_type() {
            EntryType::EntryNormal => return Ok(None),
            EntryType::EntryConfChange => {
                let change = decode::<ConfChange>(entry)?;
                self.work(|node| node.raw.apply_conf_change(&change))
            }
            EntryType::EntryConfChangeV2 => {
                let change = decode::<ConfChangeV2>(entry)?;
                self.work(|node| node.raw.apply_conf_change(&change))
            }
        };
        let ended = || LogError::Failed { reason: "raft has stopped".into() };
        let Some(changed) = changed else { return Err(self.failure().unwrap_or_else(ended)) };
        let state = changed.map_err(|error| failed(&error))?;
        self.raw.mut_store().set_conf_state(state.clone());
        self.keep_commit();
        Ok(Some(Members::of_raft(&state)))
    }
}

/// Catches the panics that [`super::storage`] raises through Raft; others continue.
fn caught<T>(work: impl FnOnce() -> T) -> Result<T, LogError> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|thrown| match thrown.downcast::<Unreadable>() {
        Ok(unreadable) => unreadable.0,
        Err(panic) => resume_unwind(panic),
    })
}

fn decode<M: protobuf::Message>(entry: &Entry) -> Result<M, LogError> {
    let mut change = M::new();
    let damaged = |source| LogError::Read { what: "change of members", source: raft_engine::Error::Protobuf(source) };
    change.merge_from_bytes(&entry.data).map_err(damaged)?;
    Ok(change)
}

fn failed(error: &raft::Error) -> LogError {
    LogError::Failed { reason: error.to_string().into() }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Snapshot;

    use super::*;
    use crate::files::SystemDisk;
    use skiff_base::rand::SystemRand;
    use skiff_base::seal::NoSeal;

    const GIVEN: Position = Position { index: 50, term: 2 };

    /// A new server of three that receives a snapshot.
    fn given(dir: &std::path::Path) -> (Node, Members) {
        let log = Log::open(dir, Arc::new(SystemDisk), NoSeal::shared(), 1 << 20).unwrap();
        let members = Members { voters: vec![1, 2, 3], ..Members::default() };
        let mut node = Node::new(1, Arc::new(log), &members, 0, SystemRand::seeded(1)).unwrap();
        let mut snapshot = Snapshot::default();
        (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = (GIVEN.index, GIVEN.term);
        snapshot.mut_metadata().set_conf_state(members.to_raft());
        let mut message =
            Message { msg_type: MessageType::MsgSnapshot.into(), from: 2, to: 1, term: 2, ..Message::default() };
        message.set_snapshot(snapshot);
        node.receive(message);
        assert_eq!(node.step().installed, Some(GIVEN));
        (node, members)
    }

    fn asks_for_votes(node: &mut Node) -> bool {
        let is_asked = |message: &Message| message.get_msg_type() == MessageType::MsgRequestPreVote;
        (0..4 * ELECTION_TICKS).any(|_| {
            node.tick();
            node.step().messages.iter().any(is_asked)
        })
    }

    #[test]
    fn a_node_does_not_campaign_until_its_snapshot_is_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let (mut node, _) = given(dir.path());
        assert!(!asks_for_votes(&mut node), "before the write starts");
        let write = node.start_write().unwrap();
        node.receive(Message {
            msg_type: MessageType::MsgTimeoutNow.into(),
            from: 2,
            to: 1,
            term: 2,
            ..Message::default()
        });
        assert!(!asks_for_votes(&mut node), "during the write");
        node.log().append(&write).unwrap();
        node.written(0);
        assert!(asks_for_votes(&mut node));
    }

    /// The first of three servers, with an empty log.
    fn member(dir: &std::path::Path) -> Node {
        let log = Log::open(dir, Arc::new(SystemDisk), NoSeal::shared(), 1 << 20).unwrap();
        let members = Members { voters: vec![1, 2, 3], ..Members::default() };
        Node::new(1, Arc::new(log), &members, 0, SystemRand::seeded(1)).unwrap()
    }

    fn from_second(kind: MessageType) -> Message {
        Message { msg_type: kind.into(), from: 2, to: 1, term: 1, ..Message::default() }
    }

    fn kinds(messages: &[Message]) -> Vec<MessageType> {
        messages.iter().map(Message::get_msg_type).collect()
    }

    #[test]
    fn a_follower_answers_heartbeats_while_it_writes_but_acknowledges_entries_only_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = member(dir.path());
        let mut append = from_second(MessageType::MsgAppend);
        append.mut_entries().push(Entry { index: 1, term: 1, ..Entry::default() });
        node.receive(append);
        assert_eq!(kinds(&node.step().messages), []);
        let write = node.start_write().unwrap();

        let mut answers = Vec::new();
        for _ in 0..=WRITE_TICKS_MAX {
            node.tick();
            node.receive(from_second(MessageType::MsgHeartbeat));
            answers.extend(kinds(&node.step().messages));
        }
        assert_eq!(answers, [MessageType::MsgHeartbeatResponse; WRITE_TICKS_MAX], "the last tick is one too many");

        node.log().append(&write).unwrap();
        assert_eq!(kinds(&node.written(1)), [MessageType::MsgAppendResponse]);
    }

    #[test]
    fn a_longer_election_timeout_delays_a_campaign() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = member(dir.path());
        node.set_election_timeout(TICK * 4 * ELECTION_TICKS as u32 + TICK);
        assert_eq!([asks_for_votes(&mut node), asks_for_votes(&mut node)], [false, true]);
    }

    #[test]
    fn a_longer_election_timeout_delays_a_resignation_but_no_heartbeat() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = member(dir.path());
        node.set_election_timeout(TICK * 60);
        node.campaign().unwrap();
        node.receive(from_second(MessageType::MsgRequestPreVoteResponse));
        node.receive(from_second(MessageType::MsgRequestVoteResponse));

        let mut heartbeats = 0;
        for _ in 0..58 {
            node.tick();
            heartbeats += kinds(&node.step().messages).iter().filter(|it| **it == MessageType::MsgHeartbeat).count();
        }
        assert!(node.is_leader());
        assert_eq!(heartbeats, 2 * 58 / HEARTBEAT_TICKS);

        (58..120).for_each(|_| node.tick());
        assert!(!node.is_leader());
    }

    #[test]
    fn a_state_ahead_of_the_log_is_an_error_not_a_panic() {
        let dir = tempfile::tempdir().unwrap();
        let (node, members) = given(dir.path());
        let again = Node::new(1, node.log().clone(), &members, GIVEN.index, SystemRand::seeded(2));
        assert!(matches!(again.err(), Some(LogError::Failed { .. })));
    }

    #[test]
    fn a_follower_that_has_not_fetched_its_snapshot_is_offered_one_again() {
        let dir = tempfile::tempdir().unwrap();
        let (mut node, members) = given(dir.path());
        let write = node.start_write().unwrap();
        node.log().append(&write).unwrap();
        node.written(0);

        let answer = |kind| Message { term: GIVEN.term + 1, ..from_second(kind) };
        node.campaign().unwrap();
        node.receive(answer(MessageType::MsgRequestPreVoteResponse));
        node.receive(answer(MessageType::MsgRequestVoteResponse));
        node.set_offer(Some((GIVEN, &members)));

        let offers_after = |node: &mut Node, message| {
            node.receive(message);
            kinds(&node.step().messages).contains(&MessageType::MsgSnapshot)
        };
        let has_no_entries = Message { reject: true, index: GIVEN.index, ..answer(MessageType::MsgAppendResponse) };
        assert!(offers_after(&mut node, has_no_entries));
        assert!(!offers_after(&mut node, answer(MessageType::MsgHeartbeatResponse)));

        node.snapshot_failed(2);
        assert!(offers_after(&mut node, answer(MessageType::MsgHeartbeatResponse)));
    }

    #[test]
    fn an_entry_that_removes_the_last_voter_is_an_error_not_a_panic() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = member(dir.path());
        let mut remove = |id| {
            let change = Members::alone(id).raft_change(crate::Change::Remove(id)).unwrap();
            let data = protobuf::Message::write_to_bytes(&change).unwrap();
            node.change_members(&Entry { entry_type: EntryType::EntryConfChangeV2.into(), data, ..Entry::default() })
        };

        remove(3).unwrap();
        assert_eq!(remove(2).unwrap(), Some(Members::alone(1)));
        assert!(matches!(remove(1), Err(LogError::Failed { reason }) if reason.contains("removed all voters")));
    }
}
