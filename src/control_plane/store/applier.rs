//! Applies committed log entries: updates the state and the watch history, and produces the responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::command::{Action, Command, Outcome, Payload};
use super::entry::{Entry, Op};
use super::event::EventRef;
use super::metrics::Metrics;
use super::mvcc::{self, Effects};
use super::raft::Members;
use super::ring::Record;
use super::snapshot_state::SnapshotState;
use super::state::{Position, State};
use super::timeline::Timeline;
use super::watch_cache::WatchCache;
use skiff_base::clock::ClockRef;
use skiff_object::{Key, ObjectRef, Revision};

/// Maximum number of events collected before they are published.
const PUBLISH_EVENTS_MAX: usize = 4_096;

pub(super) struct Applier {
    state: State,
    /// Set on a witness, which stores no objects.
    is_witness: bool,
    records: Vec<Record>,
    /// The state has changed since the last publish.
    unpublished: bool,
    /// The logged version of each object that has been overwritten by volatile writes since the last entry with
    /// commands. Volatile writes that the log does not contain are rolled back to it.
    volatile: BTreeMap<Key, ObjectRef>,
    volatile_bytes: usize,
    /// The reserved revisions as of each log index: a replay from a checkpoint must resume at the same revision.
    reserved: Timeline<Revision>,
    watch_cache: Arc<WatchCache>,
    metrics: Arc<Metrics>,
    clock: ClockRef,
}

/// The results of a log entry besides its writes.
#[derive(Debug, Default)]
pub(super) struct Applied {
    /// One outcome per command, in order.
    pub outcomes: Vec<Outcome>,
    pub resumed: bool,
}

impl Applier {
    pub fn new(watch_cache: Arc<WatchCache>, metrics: Arc<Metrics>, clock: ClockRef) -> Self {
        let state = State::clone(&watch_cache.state());
        let reserved = Timeline::new(state.position.index, state.reserved);
        Self {
            state,
            is_witness: false,
            records: Vec::new(),
            unpublished: false,
            volatile: BTreeMap::new(),
            volatile_bytes: 0,
            reserved,
            watch_cache,
            metrics,
            clock,
        }
    }

    /// Ignores commands from now on: a witness stores no objects.
    pub fn ignore_commands(&mut self) {
        self.is_witness = true;
    }

    /// The state of a witness after the entry at `position`.
    pub fn witness_state(&self, position: Position, members: Members) -> SnapshotState {
        let reserved = *self.reserved.at(position.index);
        SnapshotState { state: State { position, revision: reserved, reserved, ..State::default() }, members }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn entry(&mut self, position: Position, entry: Entry) -> Applied {
        let mut applied = Applied::default();
        let shown = self.state.revision;
        mvcc::raise(&mut self.state, entry.floor);
        if !entry.ops.is_empty() {
            self.return_to_log(&entry.ops);
        }
        self.state.position = position;
        self.unpublished = true;
        for op in entry.ops {
            match op {
                Op::Command(_) if self.is_witness => (),
                Op::Command(command) => applied.outcomes.push(self.command(position, command)),
                Op::Reserve(to) => {
                    self.state.reserved = self.state.reserved.max(to);
                    self.reserved.change(position.index, self.state.reserved);
                }
                Op::Resume => {
                    self.resume();
                    applied.resumed = true;
                }
                Op::Restore(key, revision, payload) => self.restore(position, shown, key, revision, &payload),
            }
        }
        if self.records.len() > PUBLISH_EVENTS_MAX {
            self.publish();
        }
        applied
    }

    /// Rolls back volatile writes that `ops` does not restore, so that all servers apply the entry to the same state.
    /// A renewal that only a former leader knew is lost.
    fn return_to_log(&mut self, ops: &[Op]) {
        self.volatile_bytes = 0;
        let restores = ops.iter().filter_map(|op| match op {
            Op::Restore(key, revision, _) => Some((*revision, key)),
            _ => None,
        });
        let restores: BTreeSet<(Revision, &Key)> = restores.collect();

        for (key, logged) in std::mem::take(&mut self.volatile) {
            let is_restored = self.state.get(&key).is_some_and(|object| restores.contains(&(object.revision(), &key)));
            if !is_restored {
                self.state.put(logged);
            }
        }
    }

    /// Publishes no event up to revision `shown`, which readers have seen.
    fn restore(&mut self, position: Position, shown: Revision, key: Key, revision: Revision, payload: &Payload) {
        let event = mvcc::restore(&mut self.state, key, revision, payload);
        self.unpublished = true;
        self.record(position, event.filter(|event| event.revision() > shown));
    }

    /// Applies the leader's volatile writes since the last applied entry, which come in order and without a gap.
    pub fn follow(&mut self, restores: Vec<Op>) {
        let position = self.state.position;
        let shown = self.state.revision;
        for op in restores {
            let Op::Restore(key, revision, payload) = op else { continue };
            let Some(logged) = self.state.get(&key).cloned() else { continue };
            if revision > shown {
                self.keep_logged(key.clone(), logged, payload.bytes.len());
                self.restore(position, shown, key, revision, &payload);
            }
        }
    }

    fn keep_logged(&mut self, key: Key, logged: ObjectRef, bytes: usize) {
        if let std::collections::btree_map::Entry::Vacant(place) = self.volatile.entry(key) {
            place.insert(logged);
            self.volatile_bytes += bytes;
        }
    }

    /// The size of the volatile writes since the last log entry, and the newest revision.
    pub fn volatile_extent(&self) -> (usize, Revision) {
        (self.volatile_bytes, self.state.revision)
    }

    /// The state without volatile writes.
    pub fn logged(&self) -> State {
        let mut state = self.state.clone();
        for logged in self.volatile.values() {
            state.put(logged.clone());
        }
        state
    }

    /// Continues after all revisions that clients may have seen.
    pub fn resume(&mut self) {
        let reserved = self.state.reserved;
        mvcc::raise(&mut self.state, reserved);
        self.unpublished = true;
    }

    /// Applies a volatile command without the log if it only overwrites objects and its revision is reserved. No log
    /// entry may be in flight.
    pub fn volatile(&mut self, command: Command) -> Result<Outcome, Command> {
        let overwrites = command
            .writes
            .iter()
            .all(|write| matches!(write.action, Action::Put(_)) && self.state.get(&write.key).is_some());
        if !overwrites || self.state.revision >= self.state.reserved {
            return Err(command);
        }
        self.metrics.volatile.add(1);
        let logged: Vec<ObjectRef> =
            command.writes.iter().filter_map(|write| self.state.get(&write.key).cloned()).collect();
        let position = self.state.position;
        let outcome = self.command(position, command);
        if matches!(outcome, Outcome::Committed { .. }) {
            for object in logged {
                self.keep_logged(object.key().clone(), object.clone(), object.bytes_len());
            }
        }
        Ok(outcome)
    }

    /// The volatile writes that the next log entry must start with, because its commands may depend on them.
    pub fn restores(&self) -> Vec<Op> {
        let mut objects: Vec<_> = self.volatile.keys().filter_map(|key| self.state.get(key)).collect();
        objects.sort_by_key(|object| object.revision());
        let restore =
            |object: &ObjectRef| Op::Restore(object.key().clone(), object.revision(), Payload::of_object(object));
        objects.into_iter().map(restore).collect()
    }

    /// Replaces the state with a snapshot from another server.
    pub fn reset(&mut self, state: State) {
        self.records.clear();
        self.volatile.clear();
        self.volatile_bytes = 0;
        self.unpublished = false;
        self.reserved = Timeline::new(state.position.index, state.reserved);
        self.state = state.clone();
        self.watch_cache.reset(state);
    }

    fn command(&mut self, position: Position, command: Command) -> Outcome {
        let Effects { outcome, events } = mvcc::apply(&mut self.state, position, command);
        self.unpublished = true;
        self.record(position, events);
        outcome
    }

    fn record(&mut self, position: Position, events: impl IntoIterator<Item = EventRef>) {
        let at = self.clock.elapsed();
        for event in events {
            self.records.push(Record { event, position, at });
        }
    }

    /// Makes applied changes visible to readers and watchers.
    pub fn publish(&mut self) {
        if !std::mem::take(&mut self.unpublished) {
            return;
        }
        let state = &self.state;
        self.metrics.applied_index.set(state.position.index);
        self.metrics.revision.set(state.revision.0);
        self.metrics.objects.set(state.len() as u64);
        self.metrics.object_bytes.set(state.object_bytes);
        let kept = self.watch_cache.publish(state.clone(), std::mem::take(&mut self.records), self.clock.elapsed());
        self.metrics.keeps(kept);
    }

    /// The log position of [`Applier::base`], which is expensive.
    pub fn base_position(&self) -> Position {
        self.watch_cache.base_position()
    }

    /// The oldest state that the watch history can reconstruct: the one to checkpoint.
    pub fn base(&self, members: impl FnOnce(u64) -> Members) -> SnapshotState {
        let mut state = self.watch_cache.base();
        if state.position == self.state.position {
            self.volatile.values().for_each(|logged| drop(state.put(logged.clone())));
        }
        state.reserved = *self.reserved.at(state.position.index);
        let members = members(state.position.index);
        SnapshotState { state, members }
    }

    /// Drops data that is only needed before `index`, where a checkpoint was taken.
    pub fn checkpointed(&mut self, index: u64) {
        self.reserved.forget(index);
    }
}
