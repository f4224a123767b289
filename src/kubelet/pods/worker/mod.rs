//! The worker of a pod: reads its state, computes and executes actions, and reports the status.
//!
//! Actions are interrupted when the pod must terminate, or its grace period is shortened. The status is updated
//! meanwhile.

mod act;
mod end;
mod resizing;
mod volumes;

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use self::volumes::Volumes;
use super::allocate::Pending;
use super::backoff::BackOff;
use super::plan::{Ending, Eviction, KillReason, Memory, Step, Steps, Waiting, next_steps};
use super::report::{self, Report};
use super::seen::{Instance, Seen};
use super::status::{self, Facts};
use super::{offline, resize, runtime};
use crate::context::ContextRef;
use crate::images::Images;
use crate::logs::history;
use crate::metrics::{POD_START_SECONDS, RELIST_SECONDS, TERMINATED_CONTAINERS};
use crate::probes::Probes;
use crate::shutdown::interrupted;
use crate::spec::Pod;
use crate::static_pods::mirror;
use crate::volumes::persistent;
use crate::{devices, dra};
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_client::offline::log_failure;
use skiff_object::kind::POD;
use skiff_object::{Timestamp, Tree, TreePath};

/// Poll interval of a pod, since events may be lost. It doubles while nothing changes.
const LOOK_PERIOD_MIN: Duration = Duration::from_secs(5);
const LOOK_PERIOD_MAX: Duration = Duration::from_secs(90);
/// How long to wait until CRI reports the state of an event.
const LAG_MAX: Duration = Duration::from_secs(2);
const LAG_STEP: Duration = Duration::from_millis(15);
const LAG_STEP_MAX: Duration = Duration::from_millis(240);
/// Poll interval while CRI does not report the state of an event.
const LAG_PERIOD: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_secs(2);
const CLEAN_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
const RESIZE_RETRY: Duration = Duration::from_secs(10);
const RETRY_FIRST: Duration = Duration::from_secs(1);

/// The desired state of a pod.
#[derive(Clone)]
pub struct PodUpdate {
    pub pod: Arc<Pod>,
    /// The pod was deleted from the API.
    pub is_gone: bool,
    /// Set if pod admission failed.
    pub rejected: Option<Waiting>,
    /// Set if the pod is evicted.
    pub evicted: Option<Eviction>,
    /// Set if a resize is pending.
    pub pending: Option<Pending>,
    /// When it began to be, on the monotonic clock.
    pub pending_since: Option<Duration>,
    /// The worker only reports: the machine is shutting down.
    pub is_paused: bool,
}

impl PodUpdate {
    pub fn of(pod: Arc<Pod>) -> Self {
        Self {
            pod,
            is_gone: false,
            rejected: None,
            evicted: None,
            pending: None,
            pending_since: None,
            is_paused: false,
        }
    }

    /// A pod that disappears while it terminates was deleted by force. The update that says so may have been skipped.
    pub fn mark_gone(&mut self) {
        self.is_gone = true;
        if self.pod.metadata.is_deleting() {
            Arc::make_mut(&mut self.pod).metadata.deletion_grace_period_seconds = Some(0);
        }
    }

    /// Whether the pod counts as active.
    pub fn takes_room(&self) -> bool {
        !self.is_gone && self.rejected.is_none() && !self.pod.is_terminal()
    }
}

/// A handle to a worker.
pub struct Handle {
    pub updates: watch::Sender<PodUpdate>,
    pub signals: Arc<Signals>,
}

/// Notifications for a worker.
#[derive(Default)]
pub struct Signals {
    pub wake: Arc<Notify>,
    /// IDs of exited containers that CRI may still report as running.
    ended: Mutex<HashSet<String>>,
    exited: Notify,
    /// IDs of all sandboxes and containers of the pod.
    known_ids: Mutex<HashSet<String>>,
    sources_changed: std::sync::atomic::AtomicBool,
    seen: Mutex<Arc<Seen>>,
    /// Locked during calls to the runtime that must not be cancelled.
    pub calls: tokio::sync::Mutex<()>,
    /// The pod's volumes were unmounted without the worker.
    pub volumes_released: std::sync::atomic::AtomicBool,
}

impl Signals {
    pub fn container_ended(&self, id: &str) {
        lock(&self.ended).insert(id.to_owned());
        self.exited.notify_one();
        self.wake.notify_one();
    }

    async fn until_container_ends(&self) {
        while lock(&self.ended).is_empty() {
            self.exited.notified().await;
        }
    }

    pub fn knows(&self, id: &str) -> bool {
        lock(&self.known_ids).contains(id)
    }

    /// A referenced ConfigMap or Secret has changed.
    pub fn source_changed(&self) {
        self.sources_changed.store(true, std::sync::atomic::Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// The last known state in the runtime.
    pub fn seen(&self) -> Arc<Seen> {
        lock(&self.seen).clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub struct Worker {
    ctx: ContextRef,
    images: Arc<Images>,
    scope: Scope,
    updates: watch::Receiver<PodUpdate>,
    signals: Arc<Signals>,
    memory: Mutex<Memory>,
    report: tokio::sync::Mutex<Report>,
    volumes: tokio::sync::Mutex<Volumes>,
    /// `startTime`: when the kubelet first saw the pod.
    start_time: Timestamp,
}

impl Worker {
    pub fn new(ctx: ContextRef, images: Arc<Images>, scope: &Scope, update: PodUpdate) -> (Self, Handle) {
        let start_time = update.pod.start_time().unwrap_or_else(|| ctx.now());
        let (sender, updates) = watch::channel(update);
        let signals = Arc::new(Signals::default());
        let memory = Memory { restarts: BackOff::up_to(ctx.config.settings.restart_delay_max), ..Memory::default() };
        let worker = Self {
            ctx,
            images,
            scope: scope.clone(),
            updates,
            signals: signals.clone(),
            memory: Mutex::new(memory),
            report: tokio::sync::Mutex::default(),
            volumes: tokio::sync::Mutex::default(),
            start_time,
        };
        (worker, Handle { updates: sender, signals })
    }

    /// Runs until the pod is terminated and deleted from the API.
    pub async fn run(&mut self) {
        let mut probes = Probes::new(self.ctx.clone(), &self.scope, self.signals.wake.clone());
        let mut seen = Arc::new(Seen::default());
        let mut is_cleaned = false;
        let mut clean_failures = 0;
        let mut kill_began: Option<Duration> = None;
        let mut told_waits = std::collections::BTreeMap::new();
        let mut applied = resize::Applied::default();
        let mut log_record = Default::default();
        let mut starting_since = self.updates.borrow().pod.start_time().is_none().then(|| self.ctx.clock.elapsed());
        let mut period = LOOK_PERIOD_MIN;
        let mut known = self.updates.borrow().pod.clone();
        loop {
            let update = self.updates.borrow_and_update().clone();
            lock(&self.memory).forget_failures_of_changed(&known, &update.pod);
            known = update.pod.clone();
            seen = match self.look(update.pod.uid(), &seen).await {
                Ok(now) => {
                    period = if now == seen { (period * 2).min(LOOK_PERIOD_MAX) } else { LOOK_PERIOD_MIN };
                    now
                }
                Err(error) => {
                    tracing::warn!(pod = %update.pod.display(), %error, "cannot read the state of a pod from the container runtime");
                    tokio::time::sleep(FAILURE_PAUSE).await;
                    continue;
                }
            };
            if !update.is_gone && update.rejected.is_none() {
                Box::pin(history::record(&self.ctx, &update.pod, &mut log_record)).await;
            }
            if let Some(since) = starting_since.take_if(|_| !seen.instances.is_empty()) {
                POD_START_SECONDS.with(&[]).observe(self.ctx.clock.elapsed() - since);
            }
            let ending = self.ending(&update);
            if update.pod.metadata.is_deleting() && seen.is_quiet() {
                probes.stop();
            }
            probes.follow(&update.pod, &seen);
            lock(&self.memory).health = probes.health();
            self.check_devices(&seen);
            if !Box::pin(self.resize(&update, &seen, ending.as_ref(), &mut applied)).await {
                period = period.min(RESIZE_RETRY);
            }
            if update.pod.metadata.is_deleting() {
                // Probe failures do not matter during termination.
                lock(&self.memory).health.values_mut().for_each(|health| health.failed = None);
            }
            let mut steps = {
                let mut memory = lock(&self.memory);
                memory.is_paused = update.is_paused;
                next_steps(&update.pod, ending.as_ref(), &seen, &memory, self.ctx.now())
            };
            if update.is_paused {
                steps.steps.clear();
            }
            self.tell_waits(&update.pod, &steps, &told_waits);
            told_waits.clone_from(&steps.waiting);
            let is_unprepared = steps.is_over && self.unprepare(&update.pod).await;
            if (steps.is_over || steps.has_finished) && seen.running().next().is_none() && !is_cleaned {
                // Before the status tells that the pod has ended: a successor gets its `fsGroup` only on an unused volume.
                let _ = persistent::leave_directories(&self.ctx, update.pod.uid()).await; // `clean` reports a failure
            }
            self.publish(&update, &seen, &steps, ending.as_ref()).await;

            if steps.is_over && !(is_cleaned && is_unprepared) {
                is_cleaned = self.clean(&update, clean_failures).await && is_unprepared;
                kill_began = None;
                if !is_cleaned {
                    // As upstream, a driver that cannot unstage does not keep the pod. `volumesInUse` prevents a detach.
                    let is_due = is_unprepared && update.pod.metadata.is_deleting() && !update.is_gone;
                    if is_due && persistent::is_only_staged(&self.ctx, update.pod.uid()).await {
                        self.delete(&update, &seen).await;
                    }
                    clean_failures += 1;
                    tokio::time::sleep(CLEAN_RETRY.delay(clean_failures)).await;
                    continue;
                }
            }
            if steps.is_over && update.pod.metadata.is_deleting() && !update.is_gone {
                self.delete(&update, &seen).await;
            }
            if steps.is_over && (update.is_gone || self.updates.has_changed().is_err()) {
                self.forget(&update.pod, &seen).await;
                return;
            }
            if steps.steps.is_empty() {
                if self.sources_changed() {
                    // A missing ConfigMap or Secret may exist now.
                    self.refresh_volumes(&update.pod, &seen, &steps, true).await;
                    continue;
                }
                self.refresh_volumes(&update.pod, &seen, &steps, false).await;
                self.wait(&update, &steps, period).await;
                continue;
            }
            is_cleaned = false;
            let steps = shorten(steps, &mut kill_began, self.ctx.clock.elapsed());
            self.carry_out(&update, &steps, &seen, &mut probes).await;
        }
    }

    /// Containers whose devices are outdated are killed by the next actions.
    fn check_devices(&self, seen: &Seen) {
        let resources = self.ctx.devices.borrow();
        let mut memory = lock(&self.memory);
        memory.device_health.clear();
        for instance in seen.running().filter(|instance| !instance.devices.is_empty()) {
            let mut health = devices::health(&resources, &instance.devices);
            health.extend(dra::usage::health(&self.ctx.dra_drivers, &instance.devices.claimed));
            memory.device_health.insert(instance.id.clone(), health);
            if devices::is_outdated(&resources, &instance.devices)
                && let Some(health) = memory.health.get_mut(&instance.id)
            {
                health.failed = Some((KillReason::DeviceChanged, None));
            }
        }
    }

    /// Reads the pod's state, and repeats it until the state reflects all events or a timeout expires.
    async fn look(&self, uid: &str, before: &Seen) -> crate::cri::CriResult<Arc<Seen>> {
        let began = self.ctx.clock.elapsed();
        let mut pause = LAG_STEP;
        loop {
            let hints: HashSet<String> = lock(&self.signals.ended).clone();
            let timer = RELIST_SECONDS.timer(&[]);
            let mut seen = runtime::look(&self.ctx.cri, uid, before).await?;
            drop(timer);
            interrupted::apply(&self.ctx.paths, uid, before, &mut seen);
            let live: HashSet<&String> = seen.live_ids().collect();
            let lags = hints.iter().any(|id| live.contains(id));
            if lags && self.ctx.clock.elapsed() - began < LAG_MAX {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(LAG_STEP_MAX);
                continue;
            }
            lock(&self.signals.ended).retain(|id| !hints.contains(id) || live.contains(id));
            let ids = seen.instances.iter().map(|one| &one.id).chain(seen.sandboxes.iter().map(|one| &one.id));
            *lock(&self.signals.known_ids) = ids.cloned().collect();
            self.count_ends(&self.signals.seen(), &seen);
            let seen = Arc::new(seen);
            *lock(&self.signals.seen) = seen.clone();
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

    fn ending(&self, update: &PodUpdate) -> Option<Ending> {
        let pod = &update.pod;
        if update.is_gone || pod.metadata.is_deleting() {
            return Some(Ending::Deleted);
        }
        if update.rejected.is_some() || pod.is_terminal() {
            return Some(Ending::Terminal);
        }
        if let Some(eviction) = update.evicted.clone().or_else(|| lock(&self.memory).given_up.clone()) {
            return Some(Ending::Evicted(eviction));
        }
        let deadline = self.deadline(pod)?;
        (self.ctx.now() >= deadline).then_some(Ending::DeadlineExceeded)
    }

    fn deadline(&self, pod: &Pod) -> Option<Timestamp> {
        let seconds = u64::try_from(pod.spec.active_deadline_seconds?).ok()?;
        Some(self.start_time + Duration::from_secs(seconds))
    }

    /// Records events for new back-offs.
    fn tell_waits(&self, pod: &Pod, steps: &Steps, before: &std::collections::BTreeMap<String, Waiting>) {
        let begun = steps.waiting.iter().filter(|(name, waiting)| before.get(*name) != Some(*waiting));
        for (name, _) in begun.filter(|(_, waiting)| waiting.reason == "CrashLoopBackOff") {
            let message = format!("Back-off restarting failed container {name} in pod {}", pod.display());
            self.ctx.record_event(pod, Some(name), true, "BackOff", message);
        }
    }

    async fn publish(&self, update: &PodUpdate, seen: &Seen, steps: &Steps, ending: Option<&Ending>) {
        // The statuses of containers that were never due would hide why the pod was rejected.
        let was_rejected = update.pod.is_terminal() && seen.instances.is_empty() && status::is_rejection(&update.pod);
        if update.is_gone || was_rejected {
            return;
        }
        let mut report = self.report.lock().await;
        let mut pod = Pod::clone(&update.pod);
        pod.status = report.base(&update.pod.status);
        let status = match &update.rejected {
            Some(why) if !update.pod.is_terminal() => status::rejected(&pod, why, self.start_time),
            _ => {
                let mut memory = lock(&self.memory).clone();
                memory.has_prepared_claims =
                    !dra::usage::claim_names(&pod).is_empty() && dra::claims::has_any(&self.ctx, pod.uid());
                let facts = Facts {
                    pod: &pod,
                    seen,
                    memory: &memory,
                    steps,
                    ending,
                    pending: update.pending.as_ref(),
                    host_ips: &self.ctx.config.node_ips(),
                    runtime: &self.ctx.runtime_name,
                    start_time: self.start_time,
                    now: self.ctx.now(),
                };
                status::status_of(&facts)
            }
        };
        self.send(&mut report, &update.pod, status).await;
    }

    async fn send(&self, report: &mut Report, pod: &Pod, status: Tree) {
        let ctx = &self.ctx;
        let is_ready = report::is_ready(&status);
        let has_ended = matches!(status.text("phase"), "Succeeded" | "Failed");
        let sent = if pod.is_static {
            let Some(mirror) = mirror::of(&ctx.cache.snapshot(), pod).cloned() else { return };
            report.send(ctx, pod, mirror.meta().uid(), &mirror.tree()["status"], status).await
        } else {
            report.send(ctx, pod, pod.uid(), &pod.status, status).await
        };

        // Also at the first success after a failure: the controllers have yet to update the endpoints.
        let was_behind = std::mem::replace(&mut report.is_behind, sent.is_err());
        let assumed = (was_behind || report.is_behind).then_some(is_ready);
        ctx.cache.assume_readiness(&POD.key(pod.namespace(), pod.name()), assumed);
        if let Err(error) = sent {
            log_failure(&error, format_args!("cannot write the status of pod {}", pod.display()));
            if has_ended {
                offline::note_end(ctx, pod);
            }
        }
    }

    /// Waits for an update, a notification or the retry time, at most `period`.
    async fn wait(&mut self, update: &PodUpdate, steps: &Steps, period: Duration) {
        let now = self.ctx.now();
        let until = |at: Timestamp| at.since(now).max(Duration::from_millis(1));
        let mut limit = steps.ask_again_at.map_or(period, until).min(period);
        if let Some(deadline) = self.deadline(&update.pod).filter(|_| !steps.is_over) {
            limit = limit.min(until(deadline));
        }
        if self.report.lock().await.is_behind {
            limit = limit.min(LOOK_PERIOD_MIN);
        }
        let volumes = self.volumes.lock().await;
        // What is overdue has just failed, or waits for a running container.
        if let Some(at) = volumes.due_at().filter(|at| *at > now && !steps.is_over) {
            limit = limit.min(until(at));
        }
        drop(volumes);
        if !lock(&self.signals.ended).is_empty() {
            limit = limit.min(LAG_PERIOD);
        }
        tokio::select! {
            _ = self.updates.changed() => (),
            () = self.signals.wake.notified() => (),
            () = tokio::time::sleep(limit) => (),
        }
    }
}

/// Subtracts the time of an earlier, interrupted kill from the grace period.
fn shorten(mut steps: Steps, kill_began: &mut Option<Duration>, now: Duration) -> Steps {
    let Some(Step::KillPod { grace_seconds }) = steps.steps.first_mut() else {
        *kill_began = None;
        return steps;
    };
    let began = *kill_began.get_or_insert(now);
    *grace_seconds = (*grace_seconds - (now - began).as_secs() as i64).max(0);
    steps
}
