//! A running priority level: its locked queue set and the waiting requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use super::config;
use super::counters::SchemaCounters;
use super::demand::Demand;
use super::dropped::DroppedRequests;
use super::queues::{Arrival, Policy, QueuePosition, QueueSet, Start, Ticket};
use super::shares::{Bounds, LevelDemand, Shares};
use skiff_base::clock::ClockRef;

/// The largest fraction of a level's seats that one request may take.
const WIDTH_SHARE_MAX: f64 = 0.15;

pub struct Level {
    pub name: Box<str>,
    clock: ClockRef,
    /// Notified when a queued request waits for lingering seats.
    timer: Arc<Notify>,
    /// Maximum seats per request; 0 means no limit.
    width_max: AtomicU32,
    inner: Mutex<Inner>,
}

pub struct Inner {
    pub queues: QueueSet<Waiter>,
    /// By schema. Requests hold indexes, so the place of a deleted schema stays, without a name, until it is reused.
    pub schema_counters: Vec<(Box<str>, SchemaCounters)>,
    pub bounds: Bounds,
    pub demand: Demand,
    shares: Shares,
    dropped: DroppedRequests,
}

/// A waiting request.
pub struct Waiter {
    pub counters: usize,
    seats: u32,
    pub flow: Box<str>,
    pub since: Duration,
    ready: oneshot::Sender<Ticket>,
}

/// The seats of an executing request, released on drop.
pub struct Running {
    level: Arc<Level>,
    counters: usize,
    ticket: Option<Ticket>,
}

/// A queued request, removed on drop.
struct Queued {
    level: Arc<Level>,
    counters: usize,
    seats: u32,
    since: Duration,
    place: Option<QueuePosition>,
    ready: oneshot::Receiver<Ticket>,
    timed_out: bool,
}

/// The immediate outcome of submitting a request.
enum EnterOutcome {
    Runs(Running),
    Waits(Queued),
    Refused,
}

/// A rejection, with its retry delay.
#[derive(Debug, PartialEq, Eq)]
pub struct Refused {
    pub retry_secs: u64,
}

impl Level {
    pub fn new(config: &config::Level, clock: ClockRef, timer: Arc<Notify>) -> Self {
        let queues = QueueSet::new(clock.elapsed(), config.policy, 0);
        let inner = Inner {
            queues,
            schema_counters: Vec::new(),
            bounds: Bounds::default(),
            demand: Demand::default(),
            shares: config.shares,
            dropped: DroppedRequests::default(),
        };
        Self { name: config.name.as_str().into(), clock, timer, width_max: AtomicU32::new(0), inner: Mutex::new(inner) }
    }

    /// Applies a new configuration. A new level starts in the middle of its bounds.
    pub fn configure(self: &Arc<Self>, config: &config::Level, bounds: Bounds, is_new: bool) {
        let width_max = match config.policy {
            Policy::Queue { hand, .. } => {
                let share = (f64::from(bounds.nominal) * WIDTH_SHARE_MAX).ceil() as u32;
                share.min(bounds.nominal / u32::from(hand.max(1))).max(1)
            }
            _ => 0,
        };
        self.width_max.store(width_max, Ordering::Relaxed);
        let now = self.clock.elapsed();
        self.change(|inner| {
            inner.shares = config.shares;
            inner.bounds = bounds;
            inner.queues.set_policy(now, config.policy);
            if is_new {
                inner.queues.set_limit(now, bounds.nominal - (bounds.nominal - bounds.min) / 2);
            }
        });
    }

    pub(crate) fn width_max(&self) -> u32 {
        self.width_max.load(Ordering::Relaxed)
    }

    pub(super) fn retain_counters(&self, is_current: impl Fn(&str) -> bool) {
        for (name, counters) in self.lock().schema_counters.iter_mut().filter(|(name, _)| !is_current(name)) {
            *name = Box::default();
            counters.reset();
        }
    }

    /// The index of a schema's counters.
    pub(crate) fn counters_index(&self, schema: &str) -> usize {
        let all = &mut self.lock().schema_counters;
        let known = [schema, ""].into_iter().find_map(|wanted| all.iter().position(|(name, _)| **name == *wanted));
        let index = known.unwrap_or_else(|| {
            all.push(Default::default());
            all.len() - 1
        });
        all[index].0 = schema.into();
        index
    }

    /// Waits for seats, at most until `deadline`.
    pub async fn enter(
        self: &Arc<Self>,
        now: Duration,
        deadline: Duration,
        counters: usize,
        arrival: Arrival,
        flow: &str,
    ) -> Result<Running, Refused> {
        match self.arrive(now, counters, arrival, flow) {
            EnterOutcome::Runs(running) => Ok(running),
            EnterOutcome::Refused => Err(self.refuse(now)),
            EnterOutcome::Waits(queued) => queued.wait(deadline).await.ok_or_else(|| self.refuse(self.clock.elapsed())),
        }
    }

    fn arrive(self: &Arc<Self>, now: Duration, counters: usize, arrival: Arrival, flow: &str) -> EnterOutcome {
        let seats = arrival.width.seats();
        let mut inner = self.lock();
        let mut ready = None;
        let started = inner.queues.start(now, arrival, || {
            let (sender, receiver) = oneshot::channel();
            ready = Some(receiver);
            Waiter { counters, seats, flow: flow.into(), since: now, ready: sender }
        });
        let counts = &mut inner.schema_counters[counters].1;
        counts.widths.observe(f64::from(seats));
        match (started, ready) {
            (Start::Runs(ticket), _) => {
                counts.begin(ticket.seats(), Duration::ZERO);
                EnterOutcome::Runs(Running { level: self.clone(), counters, ticket: Some(ticket) })
            }
            (Start::Waits(place), Some(ready)) => {
                counts.waiting += 1;
                counts.waiting_seats += i64::from(seats);
                let queued = Queued {
                    level: self.clone(),
                    counters,
                    seats,
                    since: now,
                    place: Some(place),
                    ready,
                    timed_out: false,
                };
                self.settle(inner);
                EnterOutcome::Waits(queued)
            }
            _ => {
                let queued = inner.queues.policy() != Policy::Reject;
                let counts = &mut inner.schema_counters[counters].1;
                *(if queued { &mut counts.queue_full } else { &mut counts.no_seat }) += 1;
                EnterOutcome::Refused
            }
        }
    }

    fn refuse(&self, now: Duration) -> Refused {
        Refused { retry_secs: self.lock().dropped.count(now.as_secs()) }
    }

    fn finish(self: &Arc<Self>, counters: usize, ticket: Ticket) {
        let now = self.clock.elapsed();
        let mut inner = self.lock();
        inner.schema_counters[counters].1.end(ticket.seats(), now.saturating_sub(ticket.since()));
        inner.queues.finish(now, ticket);
        self.settle(inner);
    }

    /// Advances to the current time.
    pub(crate) fn tick(self: &Arc<Self>) {
        let now = self.clock.elapsed();
        self.change(|inner| inner.queues.tick(now));
    }

    /// When lingering seats are next released for a queued request.
    pub(crate) fn next_tick(&self) -> Option<Duration> {
        self.lock().queues.next_tick()
    }

    /// The level's demand over the last `periods` adjustment periods.
    pub fn claim(&self, now: Duration, periods: u32) -> LevelDemand {
        let mut inner = self.lock();
        let seen = inner.queues.take_demand(now);
        inner.demand.update(seen, periods);
        let (high, smoothed) = (inner.demand.high, inner.demand.smoothed);
        LevelDemand { is_exempt: inner.shares.is_exempt, bounds: inner.bounds, high, smoothed }
    }

    pub(crate) fn set_limit(self: &Arc<Self>, now: Duration, limit: u32) {
        self.change(|inner| inner.queues.set_limit(now, limit));
    }

    /// Gives metrics and debug pages access to the state.
    pub fn look<T>(&self, at: impl FnOnce(&mut Inner) -> T) -> T {
        at(&mut self.lock())
    }

    fn change(self: &Arc<Self>, change: impl FnOnce(&mut Inner)) {
        let mut inner = self.lock();
        change(&mut inner);
        self.settle(inner);
    }

    /// Wakes dispatched requests outside the lock. Seats of requests cancelled meanwhile go to others.
    fn settle(self: &Arc<Self>, mut inner: MutexGuard<'_, Inner>) {
        let turn = inner.queues.take_dispatched();
        let is_timed = inner.queues.next_tick().is_some();
        for (waiter, ticket) in &turn {
            let counts = &mut inner.schema_counters[waiter.counters].1;
            counts.waiting -= 1;
            counts.waiting_seats -= i64::from(waiter.seats);
            counts.begin(ticket.seats(), ticket.since().saturating_sub(waiter.since));
        }
        drop(inner);
        if is_timed {
            self.timer.notify_one();
        }
        for (waiter, ticket) in turn {
            if let Err(ticket) = waiter.ready.send(ticket) {
                drop(Running { level: self.clone(), counters: waiter.counters, ticket: Some(ticket) });
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.level.finish(self.counters, ticket);
        }
    }
}

impl Queued {
    async fn wait(mut self, deadline: Duration) -> Option<Running> {
        let left = deadline.saturating_sub(self.level.clock.elapsed());
        match tokio::time::timeout(left, &mut self.ready).await {
            Ok(Ok(ticket)) => {
                self.place = None;
                Some(Running { level: self.level.clone(), counters: self.counters, ticket: Some(ticket) })
            }
            Ok(Err(_)) | Err(_) => {
                self.timed_out = true;
                None
            }
        }
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let Some(place) = self.place.take() else { return };
        self.ready.close();
        let now = self.level.clock.elapsed();
        let mut inner = self.level.lock();
        if inner.queues.cancel(now, place, self.timed_out) {
            let counts = &mut inner.schema_counters[self.counters].1;
            counts.waiting -= 1;
            counts.waiting_seats -= i64::from(self.seats);
            counts.timed_out += 1;
            counts.waits_not_executed.observe(now.saturating_sub(self.since).as_secs_f64());
            self.level.settle(inner);
        } else {
            drop(inner);
            // The request was dispatched concurrently.
            if let Ok(ticket) = self.ready.try_recv() {
                drop(Running { level: self.level.clone(), counters: self.counters, ticket: Some(ticket) });
            }
        }
    }
}
