//! Tells the state machine what the API and the machine have, and has the status published that it makes of that.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;

use super::handle::{PodUpdate, Signals};
use super::publish::Publisher;
use super::state::{Action, BUSY_PERIOD, Begun, Now, Observation, PodState};
use crate::context::ContextRef;
use crate::failover::killed;
use crate::logs::files::PodRecord;
use crate::logs::history;
use crate::metrics::{POD_START_SECONDS, RELIST_SECONDS, TERMINATED_CONTAINERS};
use crate::pods::hidden::{Finder, RuntimeStart};
use crate::pods::plan::{Health, KillReason};
use crate::pods::runtime;
use crate::pods::seen::{Instance, Seen};
use crate::probes::Probes;
use crate::shutdown::interrupted;
use crate::static_pods::mirror;
use crate::{devices, dra};
use skiff_base::service::Scope;
use skiff_cri::client::CriResult;
use skiff_object::Tree;

/// How long to wait until CRI reports the state of an event.
const LAG_MAX: Duration = Duration::from_secs(2);
const LAG_STEP: Duration = Duration::from_millis(15);
const LAG_STEP_MAX: Duration = Duration::from_millis(240);
/// Poll interval while CRI does not report the state of an event.
const LAG_PERIOD: Duration = Duration::from_secs(1);
/// For so long, lists alone tell whether something has changed. Only a status shows that a sandbox has lost its address.
const STATUS_TTL: Duration = Duration::from_secs(30);

pub(super) struct Observer {
    ctx: ContextRef,
    updates: watch::Receiver<PodUpdate>,
    signals: Arc<Signals>,
    probes: Probes,
    publisher: Publisher,
    log_record: PodRecord,
    finder: Finder,
    /// Until a new pod has its first container.
    starting_since: Option<Duration>,
    /// When the status of everything that runs was last read.
    statuses_read_at: Duration,
    has_seen_mirror: bool,
    has_seen_logs: bool,
}

impl Observer {
    pub fn new(ctx: ContextRef, scope: &Scope, updates: watch::Receiver<PodUpdate>, signals: Arc<Signals>) -> Self {
        let probes = Probes::new(ctx.clone(), scope, signals.wake.clone());
        let starting_since = updates.borrow().pod.start_time().is_none().then(|| ctx.clock.elapsed());
        Self {
            publisher: Publisher::new(ctx.clone(), scope.clone()),
            ctx,
            updates,
            signals,
            probes,
            log_record: PodRecord::default(),
            finder: Finder::default(),
            starting_since,
            statuses_read_at: Duration::ZERO,
            has_seen_mirror: false,
            has_seen_logs: false,
        }
    }

    pub fn now(&self) -> Now {
        Now { wall: self.ctx.now(), elapsed: self.ctx.clock.elapsed() }
    }

    /// Whether the worker's handle was dropped.
    pub fn is_abandoned(&self) -> bool {
        self.updates.has_changed().is_err()
    }

    /// The first half of a pass: brings `state` up to date, and begins to write its status.
    pub async fn observe(&mut self, state: &mut PodState) -> CriResult<()> {
        let update = self.updates.borrow_and_update().clone();
        if !update.is_gone && update.rejected.is_none() {
            history::record(&self.ctx, &update.pod, &mut self.log_record).await;
        }
        // Other pods have their restart counts in the API.
        if update.pod.is_static && !self.has_seen_logs {
            let files = self.ctx.log_history.files.clone();
            let id = history::id_of(&update.pod);
            for log in Scope::blocking(move || files.current(&id)).await {
                state.recall_run(log.container, log.restart);
            }
            self.has_seen_logs = true;
        }

        let seen = self.look(update.pod.uid()).await?;
        self.feed(state, update, seen);
        self.publisher.publish(state).await;
        Ok(())
    }

    /// Goes on observing during an action, and returns if that has to end. Cancel-safe.
    pub async fn until_interrupted(&mut self, state: &mut PodState, action: &Action, begun: &Begun) {
        let began = self.ctx.clock.elapsed();
        let mut is_look_due = false;
        loop {
            let update = self.updates.borrow_and_update().clone();
            if state.is_obsolete(action, begun, &update, self.now()) {
                return;
            }

            // The next pass reports a runtime that does not answer.
            if is_look_due && let Ok(mut seen) = self.look(begun.pod.uid()).await {
                action.hide_unfinished(&mut seen);
                self.feed(state, update, seen);
                self.publisher.publish(state).await;
            }
            if state.is_in_the_way(action, self.ctx.clock.elapsed() - began) {
                return;
            }

            is_look_due = tokio::select! {
                // At first, that is the echo of the status which this pass has written.
                Ok(()) = self.updates.changed() => self.ctx.clock.elapsed() - began >= BUSY_PERIOD,
                () = self.signals.wake.notified() => true,
                () = self.publisher.until_written() => true,
                () = tokio::time::sleep(BUSY_PERIOD) => true,
            };
        }
    }

    /// Waits for an update, a signal or the end of a write, at most for `limit`.
    pub async fn wait(&mut self, mut limit: Duration) {
        if !self.signals.ended.lock().is_empty() {
            limit = limit.min(LAG_PERIOD);
        }

        self.signals.is_waiting.store(true, Ordering::SeqCst);
        tokio::select! {
            _ = self.updates.changed() => (),
            () = self.signals.wake.notified() => (),
            () = self.publisher.until_written() => (),
            () = tokio::time::sleep(limit) => (),
        }
        self.signals.is_waiting.store(false, Ordering::SeqCst);
    }

    fn feed(&mut self, state: &mut PodState, update: PodUpdate, seen: Arc<Seen>) {
        let pod = update.pod.clone();
        if let Some(since) = self.starting_since.take_if(|_| !seen.instances.is_empty()) {
            POD_START_SECONDS.with(&[]).observe(self.ctx.clock.elapsed() - since);
        }
        if pod.is_static
            && !self.has_seen_mirror
            && let Some(mirror) = mirror::of(&self.ctx.cache.snapshot(), &pod)
        {
            self.has_seen_mirror = true;
            state.recall(&mirror.tree()["status"]);
        }
        if update.is_deleted() && seen.is_quiet() {
            self.probes.stop();
        }
        self.probes.follow(&pod, &seen);
        let mut health = self.probes.health();
        let device_health = self.check_devices(&seen, &mut health);

        let backed_off: Vec<String> = state.backing_off().cloned().collect();
        state.observe(Observation {
            update,
            seen,
            sources_version: self.signals.sources_version.load(Ordering::Relaxed),
            health,
            device_health,
            has_prepared_claims: dra::claims::has_any(&self.ctx, pod.uid()),
            host_ips: &self.ctx.config.node_ips(),
            runtime: &self.ctx.runtime_name,
            now: self.now(),
        });

        if !state.is_syncing() {
            self.probes.stop_fatal();
        }
        for event in state.take_events() {
            self.ctx.record_event(&pod, None, event.is_warning, event.reason, event.message);
        }
        for name in state.backing_off().filter(|name| !backed_off.contains(name)) {
            let message = format!("Back-off restarting failed container {name} in pod {}", pod.display());
            self.ctx.record_event(&pod, Some(name), true, "BackOff", message);
        }
    }

    /// Returns the health of devices by container. A container whose devices are outdated has failed.
    fn check_devices(&self, seen: &Seen, health: &mut HashMap<String, Health>) -> HashMap<String, Vec<Tree>> {
        let resources = self.ctx.devices.borrow();
        let mut by_container = HashMap::new();
        for instance in seen.running().filter(|instance| !instance.devices.is_empty()) {
            let mut of_devices = devices::health(&resources, &instance.devices);
            of_devices.extend(dra::usage::health(&self.ctx.dra_drivers, &instance.devices.claimed));
            by_container.insert(instance.id.clone(), of_devices);
            if devices::is_outdated(&resources, &instance.devices)
                && let Some(health) = health.get_mut(&instance.id)
            {
                health.failed = Some((KillReason::DeviceChanged, None));
            }
        }
        by_container
    }

    /// Reads the pod's state, and repeats it until the state reflects all events or a timeout expires.
    async fn look(&mut self, uid: &str) -> CriResult<Arc<Seen>> {
        let before: &Seen = &self.signals.seen();
        let began = self.ctx.clock.elapsed();
        let mut pause = LAG_STEP;
        loop {
            let hints: HashSet<String> = self.signals.ended.lock().clone();
            let is_full = !hints.is_empty() || began >= self.statuses_read_at + STATUS_TTL;
            let known = self.finder.without_added(if is_full { runtime::only_exited(before) } else { before.clone() });
            let start = RuntimeStart::read(&self.ctx);
            let timer = RELIST_SECONDS.timer(&[]);
            let mut seen = runtime::look(&self.ctx.cri, uid, &known).await?;
            drop(timer);
            let pod = self.updates.borrow().pod.clone();
            self.finder.complete(&self.ctx, &pod, start, before, &mut seen).await?;
            if is_full || before.is_quiet() {
                self.statuses_read_at = began;
            }

            seen.order_ips(&pod, &self.ctx.config.node_ips());
            interrupted::apply(&self.ctx.paths, uid, before, &mut seen);
            killed::explain(&self.ctx.paths, uid, &mut seen);
            for sandbox in &mut seen.sandboxes {
                sandbox.is_ready &= self.signals.lost_sandbox.lock().as_ref() != Some(&sandbox.id);
            }

            let live: HashSet<&String> = seen.live_ids().collect();
            let lags = hints.iter().any(|id| live.contains(id));
            if lags && self.ctx.clock.elapsed() - began < LAG_MAX {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(LAG_STEP_MAX);
                continue;
            }
            self.signals.ended.lock().retain(|id| !hints.contains(id) || live.contains(id));
            self.count_ends(before, &seen);
            let seen = Arc::new(seen);
            *self.signals.seen.lock() = seen.clone();
            return Ok(seen);
        }
    }

    /// Updates the metrics of exited containers.
    fn count_ends(&self, before: &Seen, now: &Seen) {
        let pod = &self.updates.borrow().pod;
        // A short container has ended when it is first seen. Those of the very first look ended before this process began.
        let is_later_look = !before.sandboxes.is_empty();
        let ran = |one: &&Instance| before.instance(&one.id).map_or(is_later_look, |old| old.exit().is_none());
        for instance in now.instances.iter().filter(ran) {
            let Some(exit) = instance.exit() else { continue };
            let kind = pod.container(&instance.name).map_or("container", |(role, _)| role.counted_as());
            self.ctx.counts.add(&TERMINATED_CONTAINERS, &[kind, &exit.code.to_string(), &exit.reason]);
        }
    }
}
