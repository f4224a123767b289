//! The watch cache: the current state, the watch history, and all watchers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::aging;
use super::fan_out::FanOut;
use super::metrics::Metrics;
use super::queue::{Queue, Queues};
use super::ring::{Kept, Next, Record, Ring, RingLimits, undo};
use super::state::{Position, State};
use super::topic::Topic;
use super::watch::{Watch, WatchError};
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_object::Revision;

pub(super) struct WatchCache {
    state: ArcSwap<State>,
    inner: Mutex<Inner>,
    /// Everything up to this revision is in the queues.
    published: AtomicU64,
    /// The same, for tasks that wait for a revision.
    advanced: watch::Sender<Revision>,
    pub fan_out: FanOut,
}

struct Inner {
    ring: Ring,
    queues: Queues,
    closed: bool,
}

/// Events that precede those of a queue.
pub(super) struct Backlog {
    pub next: Next,
    /// The position in the queue where the watcher continues after these events.
    pub end: u64,
}

impl WatchCache {
    /// Starts the tasks that wake watchers in turns and drop expired history.
    pub fn start(self: &Arc<Self>, scope: &Scope, metrics: Arc<Metrics>, clock: ClockRef) {
        scope.supervise_with("watch fan-out", self.clone(), |cache| Box::pin(cache.fan_out.run()));
        scope.supervise_with("watch history", (self.clone(), metrics, clock), |(cache, metrics, clock)| {
            Box::pin(aging::run(cache.clone(), metrics.clone(), clock.clone()))
        });
    }

    pub fn new(state: State, limits: RingLimits) -> Arc<Self> {
        let ring = Ring::new(limits, &state);
        let revision = state.revision();
        Arc::new(Self {
            state: ArcSwap::from_pointee(state),
            inner: Mutex::new(Inner { ring, queues: Queues::default(), closed: false }),
            published: AtomicU64::new(revision.0),
            advanced: watch::Sender::new(revision),
            fan_out: FanOut::default(),
        })
    }

    /// Publishes `state` and the `records` that led to it. Returns the extent of the history.
    pub fn publish(&self, state: State, records: Vec<Record>, now: Duration) -> Kept {
        let revision = state.revision();
        let mut touched: Vec<Arc<Queue>> = Vec::new();
        let kept = {
            let mut inner = self.lock();
            self.state.store(Arc::new(state));
            for record in records {
                inner.queues.push(&record.event, &mut touched);
                inner.ring.push(record);
            }
            let kept = inner.trim(now);
            self.published.store(revision.0, Ordering::Release);
            kept
        };
        touched.iter().for_each(|queue| queue.wake(&self.fan_out));
        self.advanced.send_if_modified(|seen| std::mem::replace(seen, revision) < revision);
        kept
    }

    /// Drops expired events at `now`. Returns the extent of the history.
    pub fn forget_old(&self, now: Duration) -> Kept {
        self.lock().trim(now)
    }

    /// Replaces the state with a snapshot. The changes in between are unknown, so the history starts over and all
    /// watches end.
    pub fn reset(&self, state: State) {
        let revision = state.revision();
        let ended = {
            let mut inner = self.lock();
            inner.ring = inner.ring.reset_to(&state);
            self.state.store(Arc::new(state));
            let ended = std::mem::take(&mut inner.queues);
            ended.all().for_each(|queue| queue.lock().reset());
            self.published.store(revision.0, Ordering::Release);
            ended
        };
        ended.all().for_each(|queue| queue.wake(&self.fan_out));
        self.advanced.send_if_modified(|seen| std::mem::replace(seen, revision) < revision);
    }

    pub fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    pub fn published(&self) -> Revision {
        Revision(self.published.load(Ordering::Acquire))
    }

    pub fn advanced(&self) -> watch::Receiver<Revision> {
        self.advanced.subscribe()
    }

    /// The state at `revision`.
    pub fn state_at(&self, revision: Revision) -> Result<Arc<State>, WatchError> {
        let (state, newer) = {
            let inner = self.lock();
            let state = self.state();
            if revision >= state.revision() {
                return if revision == state.revision() {
                    Ok(state)
                } else {
                    Err(WatchError::future(revision, &state))
                };
            }
            let newer = inner.ring.after(revision)?;
            (state, newer)
        };
        undo(&state, revision, &newer).map(Arc::new)
    }

    /// The log position of [`WatchCache::base`].
    pub fn base_position(&self) -> Position {
        self.lock().ring.base().1
    }

    /// The oldest state that the history can reconstruct.
    pub fn base(&self) -> State {
        let (state, newer, (revision, position)) = {
            let inner = self.lock();
            let (revision, position) = inner.ring.base();
            (self.state(), inner.ring.after(revision), (revision, position))
        };
        match newer.and_then(|newer| undo(&state, revision, &newer)) {
            Ok(base) => State { position, ..base },
            Err(_) => State::clone(&state), // the history always reaches its own base
        }
    }

    pub fn watch(self: &Arc<Self>, topic: impl Into<Topic>, from: Revision) -> Result<Watch, WatchError> {
        let mut inner = self.lock();
        let state = self.state();
        if from > state.revision() {
            return Err(WatchError::future(from, &state));
        }
        if inner.closed {
            return Err(WatchError::Closed);
        }
        let topic = topic.into();
        let (next, (queue, end)) = match inner.queues.resume(&topic, from) {
            Some(resumed) => (Next::Fresh(Vec::new()), resumed),
            None => (inner.ring.next(from, topic.tag())?, inner.queues.join(topic, state.revision())),
        };
        drop(inner);

        let past = Backlog { next, end };
        Ok(Watch::new(self.clone(), queue, past, from))
    }

    /// The events after `from` in all ranges, for a watcher that does not read from `queue` yet or fell behind.
    pub fn past(&self, queue: &Queue, from: Revision) -> Result<Backlog, WatchError> {
        let inner = self.lock();
        let next = inner.ring.next(from, queue.topic.tag())?;
        Ok(Backlog { next, end: queue.lock().end() })
    }

    /// Must be called for each watch that ends, with the position up to which it has read the queue.
    pub fn leave(&self, queue: &Queue, place: u64) {
        self.lock().queues.leave(queue, place);
    }

    #[cfg(test)]
    pub fn held_bytes(&self) -> usize {
        self.lock().queues.held_bytes()
    }

    /// Ends every watch after its pending events.
    pub fn close(&self) {
        let queues: Vec<Arc<Queue>> = {
            let mut inner = self.lock();
            inner.closed = true;
            inner.queues.all().cloned().collect()
        };
        for queue in queues {
            queue.lock().closed = true;
            queue.wake(&self.fan_out);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    /// Drops and compresses history as of `now`, also in the queues.
    fn trim(&mut self, now: Duration) -> Kept {
        for record in self.ring.trim(now) {
            self.queues.forget(&record.event);
        }
        self.ring.kept()
    }
}
