//! Fair queuing for one priority level. Pure: the caller supplies the time.
//!
//! Each flow has a few queues (see `shuffle`), and a request joins the one with the least work. To give queues equal
//! shares of the seats, each has a virtual start time for its next request, and the request with the earliest virtual
//! finish time is dispatched. The virtual time is corrected with the actual duration when a request ends.
//!
//! The waiter type is opaque. Call [`QueueSet::take_dispatched`] after any operation that may free seats.

use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use super::demand::{Integrator, IntegratorResults};
use super::shuffle::{HAND_MAX, Hand};
use super::width::Width;

/// The estimated duration of a request.
const GUESS_NANOS: i128 = 3_000_000;

/// How a level handles requests beyond its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Executes them immediately.
    Exempt,
    /// Rejects them.
    Reject,
    Queue {
        queues: u16,
        hand: u8,
        length_max: u32,
    },
}

/// An arriving request.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The flow's hash, which selects its queues.
    pub hash: u64,
    pub width: Width,
}

/// The seats of an executing request. Release them with [`QueueSet::finish`].
#[derive(Debug, PartialEq, Eq)]
pub struct Ticket {
    queue: Option<u16>,
    width: Width,
    since: Duration,
}

impl Ticket {
    /// The dispatch time.
    pub(crate) fn since(&self) -> Duration {
        self.since
    }

    pub(crate) fn seats(&self) -> u32 {
        self.width.seats()
    }
}

/// Identifies a queued request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    queue: u16,
    number: u64,
}

/// The immediate outcome of submitting a request.
#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    Runs(Ticket),
    Waits(QueuePosition),
    /// All seats are taken, and the queue is full or there is none.
    Refused,
}

/// Counts of a level, for dumps and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub waiting: u32,
    pub waiting_seats: u32,
    pub running: u32,
    /// Includes seats that linger after the response.
    pub seats: u32,
    pub dispatched: u64,
    pub refused: u64,
    pub timed_out: u64,
    pub cancelled: u64,
    /// How often the next request needed more seats than were free.
    pub too_wide: u64,
}

/// A queue's row in the debug dump.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct QueueDump {
    pub waiting: u32,
    pub running: u32,
    pub seats: u32,
    pub next_secs: f64,
    pub initial_sum: u32,
    pub seats_sum: u32,
    pub work_secs: f64,
}

struct QueuedRequest<W> {
    number: u64,
    width: Width,
    /// In virtual time.
    arrived: i128,
    who: W,
}

struct Queue<W> {
    waiting: VecDeque<QueuedRequest<W>>,
    /// Virtual time, in seat-nanoseconds per queue, at which the next request begins.
    next: i128,
    /// The work of the waiting requests, in seat-nanoseconds.
    work: i128,
    running: u32,
    seats: u32,
}

/// Seats that linger after their request. The heap yields the earliest release first.
#[derive(PartialEq, Eq)]
struct LingeringSeats {
    until: Duration,
    queue: Option<u16>,
    seats: u32,
}

impl Ord for LingeringSeats {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        other.until.cmp(&self.until)
    }
}

impl PartialOrd for LingeringSeats {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

pub struct QueueSet<W> {
    policy: Policy,
    limit: u32,
    /// The configured queues, plus removed ones that are still draining.
    queues: Vec<Queue<W>>,
    virtual_now: i128,
    now: Duration,
    robin: usize,
    dealt: usize,
    numbers: u64,
    /// The number of queues with waiting or executing requests.
    active: u32,
    totals: Totals,
    lasting: BinaryHeap<LingeringSeats>,
    dispatched: Vec<(W, Ticket)>,
    demand: Integrator,
}

fn work(width: &Width) -> i128 {
    i128::from(width.initial) * GUESS_NANOS + i128::from(width.last) * width.lasting.as_nanos() as i128
}

impl<W> QueueSet<W> {
    pub fn new(now: Duration, policy: Policy, limit: u32) -> Self {
        let mut set = Self {
            policy,
            limit,
            queues: Vec::new(),
            virtual_now: 0,
            now,
            robin: 0,
            dealt: 0,
            numbers: 0,
            active: 0,
            totals: Totals::default(),
            lasting: BinaryHeap::new(),
            dispatched: Vec::new(),
            demand: Integrator::starting_at(now),
        };
        set.fit_queues();
        set
    }

    /// Changes the policy. Waiting requests stay in their queues.
    pub(crate) fn set_policy(&mut self, now: Duration, policy: Policy) {
        self.advance(now);
        self.policy = policy;
        self.fit_queues();
        self.dispatch();
    }

    pub(crate) fn set_limit(&mut self, now: Duration, limit: u32) {
        self.advance(now);
        self.limit = limit;
        self.dispatch();
    }

    pub fn policy(&self) -> Policy {
        self.policy
    }

    pub fn limit(&self) -> u32 {
        self.limit
    }

    /// Submits a request. `who` is called only if it is queued.
    pub fn start(&mut self, now: Duration, arrival: Arrival, who: impl FnOnce() -> W) -> Start {
        self.advance(now);
        let seats = arrival.width.seats();
        let Policy::Queue { queues, hand, length_max } = self.policy else {
            if !self.has_room(seats) {
                self.totals.refused += 1;
                return Start::Refused;
            }
            return Start::Runs(self.run(None, arrival.width));
        };
        let at = self.choose(arrival.hash, usize::from(queues), usize::from(hand));
        if self.totals.waiting == 0 && self.totals.seats < self.limit && self.has_room(seats) {
            // No other request is waiting.
            self.begin_if_idle(at);
            self.queues[usize::from(at)].next += work(&arrival.width);
            return Start::Runs(self.run(Some(at), arrival.width));
        }
        let queue = &self.queues[usize::from(at)];
        if self.totals.seats >= self.limit && queue.waiting.len() >= length_max as usize {
            self.totals.refused += 1;
            return Start::Refused;
        }
        self.begin_if_idle(at);
        self.numbers += 1;
        let place = QueuePosition { queue: at, number: self.numbers };
        let waiting =
            QueuedRequest { number: place.number, width: arrival.width, arrived: self.virtual_now, who: who() };
        let queue = &mut self.queues[usize::from(at)];
        self.active += u32::from(queue.is_idle());
        queue.work += work(&arrival.width);
        queue.waiting.push_back(waiting);
        queue.bound();
        self.totals.waiting += 1;
        self.totals.waiting_seats += seats;
        self.note_demand();
        self.dispatch();
        Start::Waits(place)
    }

    /// Cancels a waiting request. Returns false if it is no longer queued.
    pub fn cancel(&mut self, now: Duration, place: QueuePosition, timed_out: bool) -> bool {
        self.advance(now);
        let Some(queue) = self.queues.get_mut(usize::from(place.queue)) else { return false };
        let Some(at) = queue.waiting.iter().position(|waiting| waiting.number == place.number) else { return false };
        let Some(gone) = queue.waiting.remove(at) else { return false };
        queue.work -= work(&gone.width);
        queue.bound();
        let is_idle = queue.is_idle();
        self.active -= u32::from(is_idle);
        self.totals.waiting -= 1;
        self.totals.waiting_seats -= gone.width.seats();
        self.totals.refused += 1;
        let count = if timed_out { &mut self.totals.timed_out } else { &mut self.totals.cancelled };
        *count += 1;
        self.note_demand();
        // It may have blocked a narrower request.
        self.dispatch();
        true
    }

    /// Releases seats, immediately or after the request's additional latency.
    pub fn finish(&mut self, now: Duration, ticket: Ticket) {
        self.advance(now);
        self.totals.running -= 1;
        let took = now.saturating_sub(ticket.since).as_nanos() as i128;
        if let Some(queue) = ticket.queue.and_then(|at| self.queues.get_mut(usize::from(at))) {
            queue.next -= i128::from(ticket.width.initial) * (GUESS_NANOS - took);
            queue.running -= 1;
            queue.bound();
            self.active -= u32::from(queue.is_idle());
        }
        let seats = ticket.seats();
        if ticket.width.lasting.is_zero() || ticket.width.last == 0 {
            self.release(ticket.queue, seats);
        } else {
            self.lasting.push(LingeringSeats { until: now + ticket.width.lasting, queue: ticket.queue, seats });
        }
        self.dispatch();
    }

    /// Releases the lingering seats that are due.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.advance(now);
        self.dispatch();
    }

    /// When lingering seats are next released for a queued request.
    pub(crate) fn next_tick(&self) -> Option<Duration> {
        let lasting = self.lasting.peek().filter(|_| self.totals.waiting > 0);
        lasting.map(|lasting| lasting.until)
    }

    /// The requests dispatched since the last call, with their tickets.
    pub(crate) fn take_dispatched(&mut self) -> Vec<(W, Ticket)> {
        std::mem::take(&mut self.dispatched)
    }

    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// The seat demand since the last call.
    pub(crate) fn take_demand(&mut self, now: Duration) -> IntegratorResults {
        self.advance(now);
        self.demand.take(now)
    }

    /// Virtual time, in seconds.
    pub(crate) fn virtual_secs(&self) -> f64 {
        self.virtual_now as f64 / 1e9
    }

    pub fn shown(&self) -> impl Iterator<Item = QueueDump> {
        self.queues.iter().map(|queue| QueueDump {
            waiting: queue.waiting.len() as u32,
            running: queue.running,
            seats: queue.seats,
            next_secs: queue.next as f64 / 1e9,
            initial_sum: queue.waiting.iter().map(|waiting| waiting.width.initial).sum(),
            seats_sum: queue.waiting.iter().map(|waiting| waiting.width.seats()).sum(),
            work_secs: queue.work as f64 / 1e9,
        })
    }

    /// The waiting requests, with their queue, position and width.
    pub fn waiting(&self) -> impl Iterator<Item = (usize, usize, &Width, &W)> {
        let queues = self.queues.iter().enumerate();
        queues.flat_map(|(at, queue)| {
            let waiting = queue.waiting.iter().enumerate();
            waiting.map(move |(place, waiting)| (at, place, &waiting.width, &waiting.who))
        })
    }

    fn fit_queues(&mut self) {
        let Policy::Queue { queues, .. } = self.policy else { return };
        let wanted = usize::from(queues.max(1));
        while self.queues.len() > wanted && self.queues.last().is_some_and(|last| last.is_unused()) {
            self.queues.pop();
        }
        if self.queues.len() < wanted {
            let new = || Queue { waiting: VecDeque::new(), next: self.virtual_now, work: 0, running: 0, seats: 0 };
            self.queues.resize_with(wanted, new);
        }
    }

    /// Advances virtual time at the service rate of one active queue.
    fn advance(&mut self, now: Duration) {
        while let Some(over) = self.lasting.peek().filter(|lasting| lasting.until <= now) {
            let until = over.until;
            self.pass(until);
            if let Some(over) = self.lasting.pop() {
                self.release(over.queue, over.seats);
            }
        }
        self.pass(now);
    }

    fn pass(&mut self, now: Duration) {
        let nanos = now.saturating_sub(self.now).as_nanos() as i128;
        self.now = self.now.max(now);
        if self.active > 0 {
            let wanted = self.totals.seats + self.totals.waiting_seats;
            self.virtual_now += nanos * i128::from(wanted.min(self.limit)) / i128::from(self.active);
        }
    }

    /// Picks the hand's queue with the least work, round-robin among ties.
    fn choose(&mut self, hash: u64, queues: usize, size: usize) -> u16 {
        let size = size.clamp(1, HAND_MAX).min(queues.max(1));
        let first = self.dealt % size;
        self.dealt = self.dealt.wrapping_add(1);
        if self.totals.waiting == 0 {
            // No queue has work, so the rest of the hand is not needed.
            return Hand::deal(hash, queues, first + 1).cards().last().copied().unwrap_or_default();
        }
        let hand = Hand::deal(hash, queues, size);
        let cards = hand.cards();
        let in_turn = cards[first..].iter().chain(&cards[..first]).copied();
        in_turn.min_by_key(|card| self.queues[usize::from(*card)].work).unwrap_or_default()
    }

    fn begin_if_idle(&mut self, at: u16) {
        let queue = &mut self.queues[usize::from(at)];
        if queue.is_idle() {
            queue.next = self.virtual_now;
        }
    }

    fn has_room(&self, seats: u32) -> bool {
        match self.policy {
            Policy::Exempt => true,
            // A request wider than the level's limit runs alone.
            _ if seats > self.limit => self.totals.running == 0,
            _ => self.totals.seats + seats <= self.limit,
        }
    }

    fn run(&mut self, queue: Option<u16>, mut width: Width) -> Ticket {
        if width.last > self.limit.max(1) {
            // Spread the same work over the available seats.
            width.lasting = width.lasting * width.last / self.limit.max(1);
            width.last = self.limit.max(1);
        }
        if let Some(queue) = queue.and_then(|at| self.queues.get_mut(usize::from(at))) {
            self.active += u32::from(queue.is_idle());
            queue.running += 1;
            queue.seats += width.seats();
        }
        self.totals.running += 1;
        self.totals.seats += width.seats();
        self.totals.dispatched += 1;
        self.note_demand();
        Ticket { queue, width, since: self.now }
    }

    fn release(&mut self, queue: Option<u16>, seats: u32) {
        self.totals.seats -= seats;
        if let Some(queue) = queue.and_then(|at| self.queues.get_mut(usize::from(at))) {
            queue.seats -= seats;
        }
        self.fit_queues();
        self.note_demand();
    }

    fn note_demand(&mut self) {
        self.demand.set(self.now, f64::from(self.totals.seats + self.totals.waiting_seats));
    }

    fn dispatch(&mut self) {
        while self.totals.waiting > 0 && self.totals.seats < self.limit && self.dispatch_one() {}
    }

    /// Dispatches the request with the earliest virtual finish time. Returns false if it does not fit; no request may
    /// overtake it.
    fn dispatch_one(&mut self) -> bool {
        let count = self.queues.len();
        let in_turn = (1..=count).map(|step| (self.robin + step) % count);
        let end = |at: &usize| {
            let queue = &self.queues[*at];
            queue.waiting.front().map(|first| queue.next + work(&first.width))
        };
        let Some((_, at)) = in_turn.filter_map(|at| Some((end(&at)?, at))).min_by_key(|(end, _)| *end) else {
            return false;
        };
        let seats = self.queues[at].waiting.front().map_or(0, |first| first.width.seats());
        if !self.has_room(seats) {
            self.totals.too_wide += 1;
            return false;
        }
        let queue = &mut self.queues[at];
        let Some(first) = queue.waiting.pop_front() else { return false };
        self.robin = at;
        queue.work -= work(&first.width);
        queue.next += work(&first.width);
        // The queue is already counted as active, and `run` must not count it again.
        self.active -= u32::from(queue.is_idle());
        self.totals.waiting -= 1;
        self.totals.waiting_seats -= seats;
        let ticket = self.run(Some(at as u16), first.width);
        self.queues[at].bound();
        self.dispatched.push((first.who, ticket));
        true
    }
}

impl<W> Queue<W> {
    /// Whether no request is waiting or executing.
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.running == 0
    }

    /// Whether the queue can be removed: nothing refers to it.
    fn is_unused(&self) -> bool {
        self.is_idle() && self.seats == 0
    }

    /// Prevents a queue from accumulating credit while it is empty.
    fn bound(&mut self) {
        if let Some(first) = self.waiting.front() {
            self.next = self.next.max(first.arrived);
        }
    }
}

#[cfg(test)]
#[path = "queues_tests.rs"]
mod tests;
