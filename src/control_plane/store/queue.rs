//! The queues of watch events: one for each topic that has watchers, who are only positions in it.
//!
//! An event is added to the queues of the four ranges that contain its key, of its pod's node, and of the agents. So
//! watchers of other topics cost nothing.
//!
//! The queue of a range drops an event when the history compresses it. The other queues *hold* it until all their
//! watchers have read it: waking thousands of agents takes longer than a busy cluster needs to compress an event, and
//! each of them would decompress it again. For the same reason, a queue of many agents keeps its last events for those
//! that join late.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use parking_lot::{Mutex, MutexGuard};

use super::event::{Event, EventRef};
use super::fan_out::{FanOut, TURN_LEN};
use super::range::ranges_of;
use super::ring::give_back;
use super::topic::{Topic, nodes_of};
use super::waiters::Waiters;
use skiff_object::Revision;

/// While all queues together hold more, they drop events like the queue of a range.
pub(super) const HELD_BYTES_MAX: usize = 32 << 20;

/// How many events a [crowded](Events::is_crowded) queue keeps after all its watchers have read them.
pub(super) const KEPT_EVENTS: u64 = 512;

type ByName = BTreeMap<Box<str>, Arc<Queue>>;

#[derive(Default)]
pub(super) struct Queues {
    by_range: ByName,
    by_node: ByName,
    for_agents: ByName,
    held_bytes: Arc<AtomicUsize>,
}

/// The events of one topic, for all its watchers.
pub(super) struct Queue {
    pub topic: Topic,
    events: Mutex<Events>,
}

#[derive(Default)]
pub(super) struct Events {
    /// The position of the first event that is still in the queue, counted from its creation.
    first: u64,
    events: VecDeque<EventRef>,
    /// The queue has every event of its topic after this revision.
    complete_after: Revision,
    is_for_agents: bool,
    watchers: usize,
    holding: Option<Holding>,
    pub waiters: Waiters,
    /// An event was added since the watchers were woken.
    unheard: bool,
    pub closed: bool,
    /// The history was reset: no watcher may continue.
    pub is_reset: bool,
}

struct Holding {
    /// How many watchers have read up to each position.
    readers: BTreeMap<u64, usize>,
    /// Of all queues.
    held_bytes: Arc<AtomicUsize>,
}

impl Queues {
    /// Adds an agent's watcher before the first event after `from`, if the queue still has that.
    pub fn resume(&self, topic: &Topic, from: Revision) -> Option<(Arc<Queue>, u64)> {
        let Topic::ForAgents(resource) = topic else { return None };
        let queue = self.for_agents.get(resource.as_str())?;
        let mut events = queue.lock();
        if from < events.complete_after {
            return None;
        }

        let place = events.first + events.events.partition_point(|event| event.revision() <= from) as u64;
        events.watchers += 1;
        events.move_reader(None, Some(place));
        Some((queue.clone(), place))
    }

    /// Adds a watcher at the end of the topic's queue, and returns that position. `now` is the current revision.
    pub fn join(&mut self, topic: Topic, now: Revision) -> (Arc<Queue>, u64) {
        let holds = !matches!(topic, Topic::Keys(_));
        let holding = holds.then(|| Holding { readers: BTreeMap::new(), held_bytes: self.held_bytes.clone() });
        let (queues, name) = self.place_of(&topic);
        let queue = queues.entry(name.into()).or_insert_with(|| Queue::new(topic.clone(), holding, now)).clone();

        let mut events = queue.lock();
        let end = events.end();
        events.watchers += 1;
        events.move_reader(None, Some(end));
        drop(events);
        (queue, end)
    }

    /// Removes a watcher that has read up to `place`.
    pub fn leave(&mut self, queue: &Queue, place: u64) {
        let mut events = queue.lock();
        events.watchers -= 1;
        events.move_reader(Some(place), None);
        if events.watchers == 0 && !events.is_reset {
            let (queues, name) = self.place_of(&queue.topic);
            queues.remove(name);
        }
    }

    /// Adds an event to its queues, and those whose watchers have to be woken to `touched`.
    pub fn push(&self, event: &EventRef, touched: &mut Vec<Arc<Queue>>) {
        let of_agents = self.for_agents.get(event.key().resource()).filter(|queue| queue.topic.contains(event));
        for queue in self.of_ranges(event).chain(self.of_nodes(event)).chain(of_agents) {
            if queue.lock().push(event) {
                touched.push(queue.clone());
            }
        }
    }

    /// Drops an event that the history has compressed or dropped, unless it is held.
    pub fn forget(&self, event: &Event) {
        self.of_ranges(event).for_each(|queue| queue.lock().drop_through(event));
        if self.held_bytes() > HELD_BYTES_MAX {
            let holding = self.of_nodes(event).chain(self.for_agents.get(event.key().resource()));
            holding.for_each(|queue| queue.lock().drop_through(event));
        }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes.load(Ordering::Relaxed)
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Queue>> {
        [&self.by_range, &self.by_node, &self.for_agents].into_iter().flat_map(BTreeMap::values)
    }

    fn of_ranges<'a>(&'a self, event: &'a Event) -> impl Iterator<Item = &'a Arc<Queue>> {
        ranges_of(event.key()).into_iter().filter_map(|range| self.by_range.get(range))
    }

    fn of_nodes<'a>(&'a self, event: &'a Event) -> impl Iterator<Item = &'a Arc<Queue>> {
        nodes_of(event).filter_map(|node| self.by_node.get(node))
    }

    fn place_of<'t>(&mut self, topic: &'t Topic) -> (&mut ByName, &'t str) {
        match topic {
            Topic::Keys(keys) => (&mut self.by_range, keys.as_str()),
            Topic::PodsOn(node) => (&mut self.by_node, node),
            Topic::ForAgents(resource) => (&mut self.for_agents, resource.as_str()),
        }
    }
}

impl Queue {
    fn new(topic: Topic, holding: Option<Holding>, now: Revision) -> Arc<Self> {
        let is_for_agents = matches!(topic, Topic::ForAgents(_));
        let events = Events { holding, complete_after: now, is_for_agents, ..Events::default() };
        Arc::new(Self { topic, events: Mutex::new(events) })
    }

    pub fn lock(&self) -> MutexGuard<'_, Events> {
        self.events.lock()
    }

    pub fn wake(&self, fan_out: &FanOut) {
        let (waiting, watchers) = {
            let mut events = self.lock();
            events.unheard = false;
            (events.waiters.take(), events.watchers)
        };
        if watchers > TURN_LEN { fan_out.wake(waiting) } else { waiting.for_each(Waker::wake) }
    }
}

impl Events {
    /// Drops all events and ends all watches.
    pub fn reset(&mut self) {
        self.is_reset = true;
        self.drop_before(self.end());
    }

    /// Whether so many agents watch that the server cannot decompress the history for each of them.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_for_agents && self.watchers > TURN_LEN
    }

    pub fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    /// The events from `place` on; `None` if the first one was dropped.
    pub fn from(&self, place: u64) -> Option<impl Iterator<Item = &EventRef>> {
        let skip = usize::try_from(place.checked_sub(self.first)?).ok()?;
        Some(self.events.iter().skip(skip))
    }

    /// Notes that a watcher has come, read on or left, and drops the held events that all watchers have read.
    pub(crate) fn move_reader(&mut self, from: Option<u64>, to: Option<u64>) {
        let Some(Holding { readers, .. }) = self.holding.as_mut().filter(|_| from != to) else { return };
        if let Some(from) = from
            && let Some(count) = readers.get_mut(&from)
        {
            *count -= 1;
            if *count == 0 {
                readers.remove(&from);
            }
        }
        if let Some(to) = to {
            *readers.entry(to).or_default() += 1;
        }

        let slowest = readers.keys().next().copied();
        let kept_from = self.end().saturating_sub(if self.is_crowded() { KEPT_EVENTS } else { 0 });
        self.drop_before(slowest.map_or(kept_from, |slowest| slowest.min(kept_from)));
    }

    /// Adds an event; returns whether it is the first since the watchers were woken.
    fn push(&mut self, event: &EventRef) -> bool {
        if let Some(holding) = &self.holding {
            holding.held_bytes.fetch_add(event.cost(), Ordering::Relaxed);
        }
        self.events.push_back(event.clone());
        !std::mem::replace(&mut self.unheard, true)
    }

    /// Drops the events up to the revision of `event`.
    fn drop_through(&mut self, event: &Event) {
        let old = self.events.iter().take_while(|queued| queued.revision() <= event.revision()).count();
        self.drop_before(self.first + old as u64);
    }

    fn drop_before(&mut self, place: u64) {
        while self.first < place
            && let Some(event) = self.events.pop_front()
        {
            self.first += 1;
            self.complete_after = event.revision();
            if let Some(holding) = &self.holding {
                holding.held_bytes.fetch_sub(event.cost(), Ordering::Relaxed);
            }
        }
        give_back(&mut self.events);
    }
}
