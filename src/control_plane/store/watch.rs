//! A watch: delivers each change after a revision in order, exactly once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::event::EventRef;
use super::queue::Queue;
use super::ring::{Next, give_back};
use super::state::State;
use super::topic::Topic;
use super::waiters::Seat;
use super::watch_cache::{Backlog, WatchCache};
use skiff_object::Revision;

/// Maximum number of events taken from the shared queue at once.
const TAKE_MAX: usize = 256;
/// Maximum number of compressed blocks that a watcher of [`Topic::ForAgents`] reads to catch up.
const AGENT_PACKS_MAX: usize = 4;

/// Why a revision cannot be watched or listed from.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    #[error("revisions before {oldest} have been compacted")]
    Compacted { oldest: Revision },
    #[error("revision {asked} is newer than the current revision {current}")]
    Future { asked: Revision, current: Revision },
    #[error("the store is closed")]
    Closed,
}

impl WatchError {
    pub(super) fn future(asked: Revision, state: &State) -> Self {
        Self::Future { asked, current: state.revision() }
    }
}

/// Why a watch ended. The client may watch again or list first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchEnd {
    #[error("the watcher fell behind the watch history")]
    TooSlow,
    #[error("the store is closed")]
    Closed,
}

/// A reader of the changes of a topic. Dropping it ends the watch.
pub struct Watch {
    watch_cache: Arc<WatchCache>,
    queue: Arc<Queue>,
    /// The position of the next event in the queue; `None` while older events are read from the history.
    place: Option<u64>,
    /// The position from which the queue holds events for this watcher.
    held_from: u64,
    /// Compressed blocks read since the watcher last reached the queue.
    packs_read: usize,
    /// Events taken from history or queue but not delivered yet.
    taken: VecDeque<EventRef>,
    /// The revision from which the client started.
    start: Revision,
    /// All events before this revision were taken, and this number of events at it.
    from: Revision,
    of_from: usize,
    seat: Seat,
}

impl Watch {
    pub(super) fn new(watch_cache: Arc<WatchCache>, queue: Arc<Queue>, past: Backlog, from: Revision) -> Self {
        let mut watch = Self {
            watch_cache,
            queue,
            place: None,
            held_from: past.end,
            packs_read: 0,
            taken: VecDeque::new(),
            start: from,
            from,
            of_from: usize::MAX,
            seat: Seat::default(),
        };
        if let Next::Fresh(events) = past.next {
            watch.take_fresh(events, past.end);
        }
        watch
    }

    /// Waits for the next event. Cancel safe.
    pub async fn next(&mut self) -> Result<EventRef, WatchEnd> {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    /// Polls for the next event, see [`Watch::next`].
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<EventRef, WatchEnd>> {
        if self.taken.is_empty() {
            self.take(Some(context.waker()))?;
        }
        self.taken.pop_front().map_or(Poll::Pending, |event| Poll::Ready(Ok(event)))
    }

    /// The next event, if it is available.
    pub fn try_next(&mut self) -> Result<Option<EventRef>, WatchEnd> {
        if self.taken.is_empty() {
            self.take(None)?;
        }
        Ok(self.taken.pop_front())
    }

    /// The revision up to which everything was delivered, for bookmarks; `None` while events are pending.
    pub fn progress(&mut self) -> Option<Revision> {
        let published = self.watch_cache.published(); // read first: everything published is in the queue
        if self.taken.is_empty() && self.take(None).is_err() {
            return None;
        }
        self.taken.is_empty().then(|| published.max(self.start))
    }

    /// Takes the available events. If there are none, `waker` is woken when one arrives.
    fn take(&mut self, waker: Option<&Waker>) -> Result<(), WatchEnd> {
        give_back(&mut self.taken);
        loop {
            if let Some(place) = self.place {
                self.place = self.take_queued(place, waker)?;
            }
            if self.place.is_some() || !self.taken.is_empty() {
                return Ok(());
            }
            let before = Revision(self.from.0.saturating_sub(u64::from(self.of_from != usize::MAX)));
            let past = self.watch_cache.past(&self.queue, before).map_err(|_| WatchEnd::TooSlow)?;
            self.take_past(past)?;
        }
    }

    /// Takes events from position `place` of the queue and returns the next position; `None` if they were dropped.
    fn take_queued(&mut self, place: u64, waker: Option<&Waker>) -> Result<Option<u64>, WatchEnd> {
        let queue = self.queue.clone();
        let mut events = queue.lock();
        if events.is_reset {
            return Err(WatchEnd::TooSlow);
        }
        let Some(new) = events.from(place) else { return Ok(None) };
        let mut end = place;
        for event in new.take(TAKE_MAX) {
            end += 1;
            self.put(event.clone());
        }
        events.move_reader(Some(std::mem::replace(&mut self.held_from, end)), Some(end));

        match waker {
            _ if end > place => (),
            _ if events.closed => return Err(WatchEnd::Closed),
            Some(waker) => events.waiters.wait(&mut self.seat, waker),
            None => (),
        }
        Ok(Some(end))
    }

    /// Takes events that precede the queue, and continues with the queue after the last one.
    fn take_past(&mut self, past: Backlog) -> Result<(), WatchEnd> {
        match past.next {
            Next::Fresh(events) => self.take_fresh(events, past.end),
            Next::Packed(pack) => {
                self.packs_read += 1;
                let is_far_behind = self.packs_read > AGENT_PACKS_MAX || self.queue.lock().is_crowded();
                if is_far_behind && matches!(self.queue.topic, Topic::ForAgents(_)) {
                    return Err(WatchEnd::TooSlow);
                }
                self.put_new(pack.events().map_err(|_| WatchEnd::TooSlow)?);
                if pack.revision >= self.from {
                    (self.from, self.of_from) = (pack.revision, usize::MAX);
                }
            }
        }
        Ok(())
    }

    /// Takes all events before the queue's `end` and continues with the queue.
    fn take_fresh(&mut self, events: Vec<EventRef>, end: u64) {
        self.put_new(events);
        self.place = Some(end);
        self.packs_read = 0;
    }

    /// Takes the watched events that were not taken before.
    fn put_new(&mut self, events: Vec<EventRef>) {
        let (from, mut known) = (self.from, self.of_from);
        for event in events.into_iter().filter(|event| event.revision() >= from) {
            if !self.queue.topic.contains(&event) {
                continue;
            }
            match event.revision() == from && known > 0 {
                true => known -= 1,
                false => self.put(event),
            }
        }
    }

    fn put(&mut self, event: EventRef) {
        match event.revision() == self.from {
            true => self.of_from = self.of_from.saturating_add(1),
            false => (self.from, self.of_from) = (event.revision(), 1),
        }
        self.taken.push_back(event);
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.queue.lock().waiters.leave(&self.seat);
        self.watch_cache.leave(&self.queue, self.held_from);
    }
}
