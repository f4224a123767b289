//! Runs controllers: one queue each, one reconcile at a time for each key.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::attempts::Attempts;
use super::execute::{Expectation, Outcome, execute};
use super::metrics::{QueueMetrics, RETRIES, WORK};
use super::observation::{self, Observation};
use super::plan::{Failure, Memo, Plan};
use super::sweep::Sweep;
use super::{Controller, Settings};
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_base::work_queue::WorkQueue;
use skiff_client::{Cache, Client, EventRecorder, Snapshot, Subscription, quarantine};
use skiff_object::{Key, Reason, User};

/// Maximum concurrent reconciles per controller.
const PARALLEL_KEYS_MAX: usize = 32;
const RETRY: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(120));
/// How long to wait for a commit to show up in the snapshot: only a broken watch takes longer.
const HOLD_MAX: Duration = Duration::from_secs(10);
/// A key whose reconcile took this long, such as a DaemonSet on thousands of nodes, collects its changes for a while.
const SLOW_RECONCILE: Duration = Duration::from_millis(2);
/// Such a key runs once in this many times its duration, and so takes a tenth of a core.
const SLOW_PERIOD_FACTOR: u32 = 10;
const SLOW_PERIOD_MAX: Duration = Duration::from_secs(1);
/// With a backlog, as after a start, a controller lets other tasks run this often.
const TIME_SLICE: Duration = Duration::from_millis(4);
/// Timers of at least this length are rounded up to [`TIMER_STEP`], so that those of all nodes share few wake-ups.
const LONG_TIMER: Duration = Duration::from_secs(10);
const TIMER_STEP: Duration = Duration::from_millis(250);

/// Starts `controllers` in tasks of `scope`; they stop with it.
pub fn start(
    scope: &Scope,
    cache: &Arc<Cache>,
    client: &Client,
    recorder: &EventRecorder,
    settings: Settings,
    controllers: &[&'static Controller],
) {
    crate::INDEXERS.iter().for_each(|indexer| cache.add_indexer(indexer));

    let observation = Arc::new(Observation::new(cache.now()));
    scope.supervise_with("observation", (observation.clone(), cache.clone()), |(observation, cache)| {
        Box::pin(observe(observation, cache))
    });

    let settings = Arc::new(Settings { started_at: Some(cache.now()), ..settings });
    for controller in controllers {
        let driver = Arc::new(Driver {
            controller,
            cache: cache.clone(),
            client: client.acting_as(user_of(controller)),
            recorder: recorder.reporting_as(controller.component),
            settings: settings.clone(),
            observation: observation.clone(),
        });
        scope.supervise(controller.name, move || driver.clone().run());
    }
}

async fn observe(observation: &Observation, cache: &Cache) {
    loop {
        tokio::time::sleep(observation::TICK).await;
        observation.since(cache.now());
    }
}

fn user_of(controller: &Controller) -> Arc<User> {
    match controller.name {
        name if name.starts_with("system:") => User::named(name, &["system:authenticated"]),
        name => User::service_account("kube-system", name),
    }
}

struct Driver {
    controller: &'static Controller,
    cache: Arc<Cache>,
    client: Client,
    recorder: EventRecorder,
    settings: Arc<Settings>,
    observation: Arc<Observation>,
}

/// The result of reconciling a key.
struct ReconcileResult {
    key: Key,
    again_after: Option<Duration>,
    failure: Option<Failure>,
    carried: Carried,
}

/// What one plan for a key passes to the next.
#[derive(Default)]
struct Carried {
    attempts: Attempts,
    memo: Option<Memo>,
}

/// The minimum time from the start of a reconcile that computed for `took` to the start of the next.
fn period_min(took: Duration) -> Duration {
    if took < SLOW_RECONCILE { Duration::ZERO } else { (took * SLOW_PERIOD_FACTOR).min(SLOW_PERIOD_MAX) }
}

/// A controller that keeps up waits often enough by itself.
fn must_yield(queue_len: usize, since_last: Duration) -> bool {
    queue_len > PARALLEL_KEYS_MAX && since_last >= TIME_SLICE
}

fn due_at(now: Duration, delay: Duration) -> Duration {
    let exact = now + delay;
    if delay < LONG_TIMER {
        return exact;
    }
    Duration::new(exact.as_secs(), exact.subsec_nanos().next_multiple_of(TIMER_STEP.subsec_nanos()))
}

impl Driver {
    async fn run(self: Arc<Self>) -> Result<(), !> {
        self.cache.synced().await;
        let mut changes = self.subscribe().without_heartbeats();
        let mut queue = WorkQueue::default();
        let mut metrics = QueueMetrics::new(self.controller.name);
        let mut failures: HashMap<Key, (u32, Failure)> = HashMap::new();
        let mut carried: HashMap<Key, Carried> = HashMap::new();
        let mut running = FuturesUnordered::new();
        let mut sweep = Sweep::default();
        let mut sweep_timer = pin!(tokio::time::sleep(sweep.pause()));
        let mut yielded_at = self.cache.elapsed();
        loop {
            // With many objects this loop is always ready, so yield to other tasks.
            tokio::task::consume_budget().await;
            let mut now = self.cache.elapsed();
            // That budget lasts for 128 reconciles, and each step of a request would wait for those of all controllers.
            if must_yield(queue.len(), now.saturating_sub(yielded_at)) {
                tokio::task::yield_now().await;
                now = self.cache.elapsed();
                yielded_at = now;
            }

            while running.len() < PARALLEL_KEYS_MAX {
                let Some(key) = queue.pop(now) else { break };
                metrics.popped(queue.len(), now);
                let failure = failures.get(&key).map(|(_, failure)| failure.clone());
                let carried = carried.remove(&key).unwrap_or_default();
                running.push(self.turn(key, failure, carried));
            }
            metrics.set_len(queue.len(), now);
            let timer = queue.next_timer().map(|at| at.saturating_sub(now));
            tokio::select! {
                changes = changes.next() => {
                    let snap = self.cache.snapshot();
                    for (key, change) in changes {
                        tokio::task::consume_budget().await;
                        self.controller.wake(&snap, &key, &change, &mut |key| queue.add(key));
                    }
                }
                Some(turn) = running.next() => {
                    let now = self.cache.elapsed();
                    queue.done(&turn.key);
                    if !turn.carried.attempts.is_empty() || turn.carried.memo.is_some() {
                        carried.insert(turn.key.clone(), turn.carried);
                    }
                    if let Some(delay) = turn.again_after {
                        queue.add_at(turn.key.clone(), due_at(now, delay));
                    } else if timer.is_some() && self.cache.snapshot().object(&turn.key).is_none() {
                        // The deadline or TTL of a deleted object may be months away.
                        queue.cancel_timer(&turn.key);
                    }
                    match turn.failure {
                        None => drop(failures.remove(&turn.key)),
                        Some(failure) => {
                            let entry = failures.entry(turn.key.clone()).or_insert((0, failure.clone()));
                            *entry = (entry.0 + 1, failure);
                            queue.add_at(turn.key, now + RETRY.delay(entry.0));
                        }
                    }
                }
                () = &mut sweep_timer => {
                    let snap = self.cache.snapshot();
                    for (key, delay) in sweep.step(self.controller, &snap, || self.new_plan(&snap, None)) {
                        queue.add_at(key, due_at(self.cache.elapsed(), delay));
                    }
                    sweep_timer.set(tokio::time::sleep(sweep.pause()));
                }
                () = tokio::time::sleep(timer.unwrap_or(Duration::MAX)), if timer.is_some() => (),
            }
        }
    }

    fn subscribe(&self) -> Subscription {
        if self.controller.watches_all_kinds() {
            return self.cache.subscribe_all();
        }
        self.cache.subscribe(&self.controller.named_kinds().collect::<Vec<_>>())
    }

    fn new_plan(&self, snap: &Snapshot, failure: Option<Failure>) -> Plan {
        let servers = self.settings.servers.as_ref().map(|servers| servers.borrow().clone()).unwrap_or_default();
        let mut plan = Plan::new(self.settings.clone(), failure).with_servers(servers);
        plan.observing_since = Some(self.observation.since(snap.now()));
        plan.elapsed = self.cache.elapsed();
        plan.failover = self.settings.failover.as_ref().map(|setting| *setting.borrow()).unwrap_or_default();
        plan
    }

    /// Does nothing for an object that has crashed this controller.
    async fn turn(&self, key: Key, failure: Option<Failure>, carried: Carried) -> ReconcileResult {
        let object = self.cache.snapshot().object(&key).cloned();
        let reconciling = pin!(self.reconcile(key.clone(), failure, carried));
        let result = quarantine::guard(self.controller.name, || object.clone(), reconciling).await;
        result.unwrap_or_else(|| ReconcileResult { key, again_after: None, failure: None, carried: Carried::default() })
    }

    async fn reconcile(&self, key: Key, failure: Option<Failure>, carried: Carried) -> ReconcileResult {
        let timer = WORK.timer(&[self.controller.name]);
        let started = self.cache.elapsed();
        let snap = self.cache.snapshot();
        let mut plan = self.new_plan(&snap, failure);
        // The attempts of a deleted object would never be looked at again, and so never expire.
        if self.controller.kind.is_none() || snap.object(&key).is_some() {
            plan.attempts = carried.attempts;
            plan.memo = carried.memo;
            plan.attempts.expire(snap.now());
        }
        let reconciled = catch_unwind(AssertUnwindSafe(|| (self.controller.reconcile)(&snap, &key, &mut plan)));
        let took = self.cache.elapsed().saturating_sub(started);
        let carried = Carried { attempts: std::mem::take(&mut plan.attempts), memo: plan.memo.take() };
        if reconciled.is_err() {
            tracing::error!(controller = self.controller.name, %key, "reconcile panicked; this is a bug worth reporting");
            let failure = Some(Failure::new("reconcile", Reason::InternalError, "reconcile panicked"));
            return ReconcileResult { key, again_after: None, failure, carried };
        }
        drop(snap);
        if !plan.steps.is_empty() {
            tracing::trace!(controller = self.controller.name, %key, %plan, "reconciled");
        }
        let again_after = plan.again_after;
        let Outcome { held, failure } = execute(&self.client, &self.recorder, plan.steps).await;
        if let Some(failure) = &failure {
            RETRIES.with(&[self.controller.name]).add(1);
            self.log_failure(&key, failure);
        }
        if tokio::time::timeout(HOLD_MAX, self.hold(held)).await.is_err() {
            tracing::warn!(controller = self.controller.name, %key, "timed out waiting for the cache to observe own writes");
        }
        drop(timer);

        let pause = (started + period_min(took)).saturating_sub(self.cache.elapsed());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        ReconcileResult { key, again_after: again_after.map(|delay| delay.saturating_sub(pause)), failure, carried }
    }

    /// Logs a failure. Conflicts are expected: the next attempt sees the other write.
    fn log_failure(&self, key: &Key, Failure { verb, reason, message, .. }: &Failure) {
        let controller = self.controller.name;
        match reason {
            Reason::Conflict | Reason::NotFound | Reason::AlreadyExists => {
                tracing::debug!(controller, %key, "cannot {verb}: {message}; trying again");
            }
            _ => tracing::info!(controller, %key, "cannot {verb}: {message}; trying again"),
        }
    }

    /// Waits until the cache has observed the writes, so that the next reconcile does not see stale state.
    async fn hold(&self, held: Vec<Expectation>) {
        for held in held {
            match held {
                Expectation::Written(resource, revision) => self.cache.reached(&resource, revision).await,
                Expectation::Deleted(key, uid) => {
                    let is_gone = |snap: &Snapshot| {
                        snap.object(&key).is_none_or(|object| object.meta().uid() != uid || object.meta().is_deleting())
                    };
                    self.cache.until(|snap| is_gone(snap).then_some(())).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_keys_are_paced_and_by_at_most_a_second() {
        let periods = [1, 5, 400].map(|took| period_min(Duration::from_millis(took)).as_millis());
        assert_eq!(periods, [0, 50, 1_000]);
    }

    #[test]
    fn only_a_controller_with_a_backlog_yields_after_its_time_slice() {
        assert!(must_yield(5_000, TIME_SLICE));
        assert!(!must_yield(5_000, TIME_SLICE / 2));
        assert!(!must_yield(1, TIME_SLICE));
    }

    #[test]
    fn long_timers_are_rounded_up_and_short_ones_are_exact() {
        let due = |delay| due_at(Duration::from_millis(10), Duration::from_millis(delay)).as_millis();
        assert_eq!([100, 40_100, 40_240, 40_900].map(due), [110, 40_250, 40_250, 41_000]);
    }
}
