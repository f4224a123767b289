//! Runs the probes of a pod, one task for each probe of each running container.
//!
//! Liveness and readiness probes start after the startup probe has succeeded. Failures of liveness and startup probes
//! are final for a container. Results from before a restart of the kubelet are kept until a threshold is reached.

mod count;
mod grpc;
pub mod http;
mod recall;
pub mod run;
mod schedule;
mod url;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::count::{Counter, Purpose};
use self::run::{Outcome, Place};
use self::schedule::{FirstFailure, Schedule};
use super::context::{Context, ContextRef};
use super::metrics::{PROBE_TIMES, PROBES};
use super::pods::plan::{Health, KillReason};
use super::pods::seen::{Instance, Seen, State};
use skiff_base::service::{OwnedScope, Scope};
use skiff_object::Timestamp;
use skiff_pod::spec::{Container, NodePod, Probe};

/// Attempts to run a probe before its result is discarded.
const TRIES_MAX: usize = 3;

/// All probes of a pod.
pub struct Probes {
    ctx: ContextRef,
    scope: OwnedScope,
    /// Notified when a result changes.
    changed: Arc<Notify>,
    running: HashMap<String, Watched>,
}

/// The probes of one container.
struct Watched {
    _scope: OwnedScope,
    /// Of the liveness and startup probes.
    fatal: OwnedScope,
    results: Arc<ProbeResults>,
}

struct ProbeResults {
    health: Mutex<Health>,
    started: watch::Sender<bool>,
}

impl Probes {
    pub fn new(ctx: ContextRef, scope: &Scope, changed: Arc<Notify>) -> Self {
        Self { ctx, scope: scope.owned_child("probes"), changed, running: HashMap::new() }
    }

    /// Starts probes of running containers and stops the others.
    pub fn follow(&mut self, pod: &Arc<NodePod>, seen: &Seen) {
        self.running.retain(|id, _| seen.instance(id).is_some_and(Instance::is_running));
        let pod_ip = seen.pod_ip(pod, &self.ctx.config.node_ips());
        for instance in seen.running() {
            if self.running.contains_key(&instance.id) {
                continue;
            }
            let Some((_, container)) = pod.container(&instance.name) else { continue };
            let State::Running { started_at } = instance.state else { continue };
            let place = Place { container_id: instance.id.clone(), pod_ip: pod_ip.clone() };
            let watched = self.watch(pod, container, place, started_at);
            self.running.insert(instance.id.clone(), watched);
        }
    }

    /// Probe results by container ID.
    pub fn health(&self) -> HashMap<String, Health> {
        self.running.iter().map(|(id, watched)| (id.clone(), *watched.results.health.lock())).collect()
    }

    /// Leaves only the readiness probes. A container that is being stopped is expected to fail the others.
    pub fn stop_fatal(&self) {
        self.running.values().for_each(|watched| watched.fatal.cancel());
    }

    /// Stops all probes for good.
    pub fn stop(&mut self) {
        self.scope.cancel();
        self.running.clear();
    }

    fn watch(&self, pod: &Arc<NodePod>, container: &Container, place: Place, started_at: Timestamp) -> Watched {
        let (no_startup, no_readiness) = (container.startup_probe.is_none(), container.readiness_probe.is_none());
        let reported = recall::reported(&pod.status, &place.container_id);
        let health = Health {
            is_started: no_startup || reported.is_some_and(|health| health.is_started),
            is_ready: no_readiness || reported.is_some_and(|health| health.is_ready),
            failed: None,
        };
        let started = watch::Sender::new(health.is_started);
        let results = Arc::new(ProbeResults { health: Mutex::new(health), started });
        let scope = self.scope.owned_child("probe");
        let fatal = self.scope.owned_child("probe");
        let probes = [
            (Purpose::Startup, &container.startup_probe),
            (Purpose::Liveness, &container.liveness_probe),
            (Purpose::Readiness, &container.readiness_probe),
        ];
        for (purpose, probe) in probes {
            let Some(probe) = probe.clone() else { continue };
            if purpose == Purpose::Startup && health.is_started {
                continue;
            }
            let task = Task {
                ctx: self.ctx.clone(),
                pod: pod.clone(),
                container: container.clone(),
                place: place.clone(),
                purpose,
                probe,
                started_at,
                goes_on: reported.is_some_and(|old| old.is_started && (purpose != Purpose::Readiness || old.is_ready)),
                results: results.clone(),
                changed: self.changed.clone(),
            };
            let owner = if purpose == Purpose::Readiness { &scope } else { &fatal };
            owner.supervise_with("probe", task, |task| Box::pin(task.run()));
        }
        Watched { _scope: scope, fatal, results }
    }
}

struct Task {
    ctx: ContextRef,
    pod: Arc<NodePod>,
    container: Container,
    place: Place,
    purpose: Purpose,
    probe: Probe,
    started_at: Timestamp,
    /// Whether it continues after a restart of the kubelet, with a previous result.
    goes_on: bool,
    results: Arc<ProbeResults>,
    changed: Arc<Notify>,
}

impl Task {
    async fn run(&self) {
        if self.purpose != Purpose::Startup {
            let mut started = self.results.started.subscribe();
            if started.wait_for(|started| *started).await.is_err() {
                return;
            }
        }
        let Schedule { delay, period, first_failure } = Schedule::of(self.purpose, &self.probe);
        tokio::time::sleep(delay.saturating_sub(self.ctx.now().since(self.started_at))).await;
        if self.goes_on {
            tokio::time::sleep(recall::phase(&self.place.container_id, period)).await;
        }
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut counter = Counter::default();
        let mut next_failure = if self.goes_on { FirstFailure::Counts } else { first_failure };
        loop {
            ticks.tick().await;
            let began = self.ctx.clock.elapsed();
            let Some(outcome) = self.perform_unless_frozen().await else { continue };
            match (&outcome, std::mem::replace(&mut next_failure, FirstFailure::Counts)) {
                (Outcome::Failure(_), FirstFailure::Ignored) => continue,
                (Outcome::Failure(_), FirstFailure::RetriedAfter(pause)) => ticks.reset_after(pause),
                _ => (),
            }

            // A probe that could not run has no result and does not reset earlier ones.
            let Some(success) = self.record_event(&self.ctx, outcome) else { continue };
            self.count(success, self.ctx.clock.elapsed() - began);
            if let Some(probe_result) = counter.note(success, &self.probe)
                && self.set_result(probe_result)
            {
                return;
            }
        }
    }

    /// `None` if the pod is frozen for a backup, or has failed a probe that overlaps with a freeze.
    async fn perform_unless_frozen(&self) -> Option<Outcome> {
        let freezer = self.ctx.cgroups.as_ref().map(|cgroups| cgroups.freezer());
        if freezer.is_some_and(|freezer| freezer.is_frozen(self.pod.uid())) {
            return None;
        }

        let began = Instant::now();
        let outcome = self.perform().await;
        let has_failed = matches!(outcome, Outcome::Failure(_) | Outcome::Errored(_));
        let is_excused = has_failed && freezer.is_some_and(|freezer| freezer.excuses(self.pod.uid(), began));
        (!is_excused).then_some(outcome)
    }

    /// Runs the probe once. Retries immediately if it could not run.
    async fn perform(&self) -> Outcome {
        let mut outcome = Outcome::Errored(String::new());
        for _ in 0..TRIES_MAX {
            outcome = run::probe(&self.ctx, &self.probe, &self.container, &self.place).await;
            if !matches!(outcome, Outcome::Errored(_)) {
                break;
            }
        }
        outcome
    }

    fn count(&self, success: bool, took: Duration) {
        let (pod, container, kind) = (&self.pod, &*self.container.name, self.purpose.word());
        let (name, namespace) = (pod.name(), pod.namespace());
        let result = if success { "successful" } else { "failed" };
        self.ctx.probe_counts.add(&PROBES, &[kind, result, container, name, namespace, pod.uid()]);
        if success {
            self.ctx.probe_counts.time(&PROBE_TIMES, &[kind, container, name, namespace], took);
        }
    }

    /// Records events for failures. Returns whether the probe succeeded; `None` if it could not run.
    fn record_event(&self, ctx: &Context, outcome: Outcome) -> Option<bool> {
        let name = Some(self.container.name.as_str());
        let word = self.purpose.word();
        match outcome {
            Outcome::Success => Some(true),
            Outcome::Warning(what) => {
                ctx.record_event(&self.pod, name, true, "ProbeWarning", format!("{word} probe warning: {what}"));
                Some(true)
            }
            Outcome::Failure(what) => {
                ctx.record_event(&self.pod, name, true, "Unhealthy", format!("{word} probe failed: {what}"));
                Some(false)
            }
            Outcome::Errored(what) => {
                let message = format!("{word} probe errored and resulted in unknown state: {what}");
                ctx.record_event(&self.pod, name, true, "Unhealthy", message);
                None
            }
        }
    }

    /// Stores a result. Returns whether the probe is finished.
    fn set_result(&self, success: bool) -> bool {
        // Locked throughout: the result of another probe must not overwrite a failure, which is never repeated.
        let mut health = self.results.health.lock();
        let before = *health;
        let mut after = before;
        let grace = self.probe.termination_grace_period_seconds;
        match (self.purpose, success) {
            (Purpose::Readiness, _) => after.is_ready = success,
            (Purpose::Startup, true) => after.is_started = true,
            (Purpose::Startup, false) => after.failed = Some((KillReason::StartupFailed, grace)),
            (Purpose::Liveness, true) => (),
            (Purpose::Liveness, false) => after.failed = Some((KillReason::LivenessFailed, grace)),
        }
        if after != before {
            *health = after;
            self.results.started.send_replace(after.is_started);
            self.changed.notify_one();
        }
        matches!((self.purpose, success), (Purpose::Startup, _) | (Purpose::Liveness, false))
    }
}
