//! The state machine of a pod worker. Pure. See `docs/development/design/pods.md`.
//!
//! A pass is [`PodState::observe`], the start of a write of [`PodState::status`] if that is due, and the actions of
//! [`PodState::agenda`], whose outcomes go to [`PodState::record`]. No event is an input, and an action is due until
//! its effect is observed or recorded. A new state reaches the same end as one that was lost with its process.

mod action;
mod agenda;
mod events;
mod garbage;
mod retry;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{HashMap, HashSet};
use std::mem::discriminant;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::action::{Action, BUSY_PERIOD, Begun, Outcome};
use self::events::PodEvent;
pub(super) use self::garbage::Garbage;
use self::retry::Retry;
pub(super) use self::volumes::SetUp;
use self::volumes::VolumeState;
use super::PodUpdate;
use crate::pods::backoff::BackOff;
use crate::pods::plan::{EVICTED, Ending, Health, KillReason, Memory, Steps, cannot_resume, next_steps};
use crate::pods::report::{self, Report};
use crate::pods::resize::{self, Resizes};
use crate::pods::seen::Seen;
use crate::pods::status::{self, Facts};
use skiff_object::{Timestamp, Tree, TreePath};
use skiff_pod::spec::NodePod;

/// Poll interval of a pod, since events may be lost. It doubles while nothing changes.
const POLL_PERIOD_MIN: Duration = Duration::from_secs(5);
const POLL_PERIOD_MAX: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub wall: Timestamp,
    /// Monotonic.
    pub elapsed: Duration,
}

/// What a pass has found in the API and on the machine.
pub(super) struct Observation<'a> {
    pub update: PodUpdate,
    pub seen: Arc<Seen>,
    /// Differs after any change of the pod's ConfigMaps and Secrets.
    pub sources_version: u64,
    /// By container ID, as is `device_health`.
    pub health: HashMap<String, Health>,
    pub device_health: HashMap<String, Vec<Tree>>,
    pub has_prepared_claims: bool,
    pub host_ips: &'a [IpAddr],
    pub runtime: &'a str,
    pub now: Now,
}

#[derive(Debug)]
enum Lifecycle {
    /// The pod is to run. Only here is anything mounted or started. Lasts until it finishes or has an [`Ending`].
    Syncing,
    /// Something may still run, so the pod keeps all that it has. The grace period counts from `since`.
    Terminating { since: Duration },
    /// Nothing runs, and the pod gives back what it has. A container that appears late leads back to `Terminating`.
    Terminated(Cleanup),
}

#[derive(Debug, Default)]
struct Cleanup {
    holding: Holding,
    /// The resource version of the pod at the last deletion that the API has accepted.
    deleted_version: Option<String>,
    unprepare: Retry,
    release: Retry,
    delete: Retry,
    forget: Retry,
}

/// What a terminated pod still has on the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Holding {
    Nothing,
    /// Its directory and logs, until it is gone from the API.
    Files,
    /// As upstream, a driver that cannot unstage does not keep the pod in the API. `volumesInUse` prevents a detach.
    StagedVolumes,
    #[default]
    Volumes,
}

pub(super) struct PodState {
    lifecycle: Lifecycle,
    /// `startTime`: when the kubelet first saw the pod.
    start_time: Timestamp,
    /// The conditions that an earlier process has reported for a static pod, until the next observation.
    recalled_conditions: Option<Tree>,
    memory: Memory,
    pub report: Report,
    pub volumes: VolumeState,
    /// The runtime does not tell whether a sandbox that is not ready still has its address.
    stopped_sandboxes: HashSet<String>,
    poll_period: Duration,
    kill: Retry,
    resize: Retry,
    collect: Retry,
    /// Not recorded yet.
    events: Vec<PodEvent>,
    /// An eviction has outlasted its grace period.
    was_overdue: bool,

    // The last observation, and what follows from it.
    update: PodUpdate,
    seen: Arc<Seen>,
    sources_version: u64,
    steps: Steps,
    grace_seconds: i64,
    resizes: Resizes,
}

impl PodState {
    pub fn new(update: PodUpdate, restarts: BackOff, now: Timestamp) -> Self {
        Self {
            lifecycle: Lifecycle::Syncing,
            start_time: update.pod.start_time().unwrap_or(now),
            recalled_conditions: None,
            memory: Memory { restarts, ..Memory::default() },
            report: Report::default(),
            volumes: VolumeState::default(),
            stopped_sandboxes: HashSet::new(),
            poll_period: POLL_PERIOD_MIN,
            kill: Retry::default(),
            resize: Retry::default(),
            collect: Retry::default(),
            events: Vec::new(),
            was_overdue: false,
            update,
            seen: Arc::default(),
            sources_version: 0,
            steps: Steps::default(),
            grace_seconds: 0,
            resizes: Resizes::default(),
        }
    }

    /// Takes the times from the status of a mirror pod. Nothing else in it is trusted: its pod does not depend on the API.
    pub fn recall(&mut self, mirror: &Tree) {
        // A deadline counts from the start time, and nothing would replace a static pod that it fails after a boot.
        if self.pod().spec.active_deadline_seconds.is_some() {
            return;
        }
        if let Some(start_time) = Timestamp::parse(mirror.text("startTime")) {
            self.start_time = self.start_time.min(start_time);
            self.recalled_conditions = mirror.get("conditions").cloned();
        }
    }

    /// Notes a log of the run `attempt`. If the runtime has forgotten that run, the next one must not append to its log.
    pub fn recall_run(&mut self, container: String, attempt: u32) {
        let runs = self.memory.logged_runs.entry(container).or_default();
        *runs = attempt.saturating_add(1).max(*runs);
    }

    pub fn observe(&mut self, found: Observation) {
        self.retry_what_changed(&found);
        let now = found.now;
        let before = std::mem::replace(&mut self.update, found.update).pod;
        self.seen = found.seen;
        self.sources_version = found.sources_version;
        // A failure outlasts its container, whose restart depends on it.
        let has_exited = |id: &str| self.seen.instance(id).is_some_and(|one| one.exit().is_some());
        self.memory.health.retain(|id, health| health.failed.is_some() && has_exited(id));
        self.memory.health.extend(found.health);
        self.memory.device_health = found.device_health;
        self.memory.has_prepared_claims = found.has_prepared_claims;
        self.memory.is_paused = self.update.is_paused;
        self.stopped_sandboxes.retain(|id| self.seen.sandboxes.iter().any(|sandbox| sandbox.id == *id));

        // The API may be behind or restored. Restart counts and ends come from the newest status.
        let mut pod = NodePod::clone(&self.update.pod);
        pod.status = self.report.base(&pod.status);
        if let Some(conditions) = self.recalled_conditions.take() {
            pod.status.set("conditions", conditions);
        }
        if self.memory.given_up.is_none() && self.ending(&self.update, now).is_none() {
            self.memory.given_up = cannot_resume(&pod, &self.seen, &self.memory, now.wall);
        }
        let mut ending = self.ending(&self.update, now);
        self.compare_resources(ending.as_ref());
        self.note_resize(&before, ending.as_ref());
        self.steps = next_steps(&pod, ending.as_ref(), &self.seen, &self.memory, now.wall);
        self.volumes.explain(&pod, &mut self.steps);
        self.memory.note_replaced(&self.steps, &self.seen);
        if ending.is_none() {
            self.memory.note_interrupted(&pod, &self.seen);
        }

        let status = self.status_of(&Facts {
            pod: &pod,
            seen: &self.seen,
            memory: &self.memory,
            steps: &self.steps,
            ending: ending.as_ref(),
            pending: self.update.pending.as_ref(),
            host_ips: found.host_ips,
            runtime: found.runtime,
            start_time: self.start_time,
            now: now.wall,
        });

        // A pod that runs once fails when its container is lost. The steps would start it again.
        if ending.is_none() && report::is_terminal(&status) {
            ending = Some(Ending::Terminal);
            self.steps = next_steps(&pod, ending.as_ref(), &self.seen, &self.memory, now.wall);
        }
        self.grace_seconds = ending.as_ref().map_or(pod.grace_seconds(), |ending| ending.grace_seconds(&pod));
        self.report.set(status);
        self.note_ending(ending.as_ref(), now);
        self.advance(ending.as_ref(), now);
    }

    pub fn pod(&self) -> &Arc<NodePod> {
        &self.update.pod
    }

    /// What the API should say; `None` if it does not have the pod.
    pub fn status(&self) -> Option<&Tree> {
        self.report.latest().filter(|_| !self.update.is_gone)
    }

    /// Whether the pod is still to run.
    pub fn is_syncing(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Syncing)
    }

    /// The containers in `CrashLoopBackOff`.
    pub fn backing_off(&self) -> impl Iterator<Item = &String> {
        self.steps.waiting.iter().filter(|(_, waiting)| waiting.reason == "CrashLoopBackOff").map(|(name, _)| name)
    }

    /// Whether the pod has volumes that no container will use again.
    pub fn has_idle_volumes(&self) -> bool {
        match &self.lifecycle {
            Lifecycle::Syncing => false,
            Lifecycle::Terminating { .. } => !self.seen.instances.iter().any(|one| one.may_run()),
            Lifecycle::Terminated(cleanup) => cleanup.holding == Holding::Volumes,
        }
    }

    /// Whether nothing is left for the worker to do, ever.
    pub fn is_finished(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Terminated(Cleanup { holding: Holding::Nothing, .. }))
    }

    /// A change may be the remedy for a failure, so that is not waited out.
    fn retry_what_changed(&mut self, found: &Observation) {
        if found.seen == self.seen {
            self.poll_period = (self.poll_period * 2).min(POLL_PERIOD_MAX);
        } else {
            self.poll_period = POLL_PERIOD_MIN;
            self.kill = Retry::default();
            self.resize = Retry::default();
            self.collect = Retry::default();
        }

        self.memory.forget_failures_of_changed(&self.update.pod, &found.update.pod);
        if !volumes::shows_the_same(&self.update.pod, &found.update.pod) {
            self.volumes.invalidate();
            self.resize = Retry::default();
        }

        if found.sources_version != self.sources_version {
            self.volumes.invalidate();
            for failure in self.memory.failures.values_mut() {
                failure.retry_at = failure.retry_at.min(found.now.wall);
            }
        }
    }

    /// A deletion comes last: it neither lengthens an eviction nor hides why the pod has failed.
    fn ending(&self, update: &PodUpdate, now: Now) -> Option<Ending> {
        let has_ended = update.pod.is_terminal() || self.report.latest().is_some_and(report::is_terminal);
        if update.rejected.is_some() || has_ended {
            return Some(Ending::Terminal);
        }
        if let Some(eviction) = update.evicted.as_ref().or(self.memory.given_up.as_ref()) {
            return Some(Ending::Evicted(eviction.clone()));
        }
        if self.deadline(&update.pod).is_some_and(|deadline| now.wall >= deadline) {
            return Some(Ending::DeadlineExceeded);
        }
        update.is_deleted().then_some(Ending::Deleted)
    }

    fn deadline(&self, pod: &NodePod) -> Option<Timestamp> {
        let seconds = u64::try_from(pod.spec.active_deadline_seconds?).ok()?;
        Some(self.start_time + Duration::from_secs(seconds))
    }

    fn compare_resources(&mut self, ending: Option<&Ending>) {
        let resized = &mut self.memory.resized;
        self.resizes = match ending {
            None => resize::wanted(&self.update.pod, &self.seen, &mut resized.applied),
            Some(_) => Resizes::default(),
        };
        resized.in_progress = !self.resizes.is_empty();
        if !resized.in_progress {
            resized.error = None;
        }

        for resize in self.resizes.containers.iter().filter(|resize| resize.needs_restart) {
            if let Some(health) = self.memory.health.get_mut(&resize.id) {
                health.failed = Some((KillReason::Resized, None));
            }
        }
    }

    fn status_of(&self, facts: &Facts) -> Tree {
        let pod = facts.pod;
        // The statuses of containers that were never due would hide why the pod was rejected.
        let was_rejected = self.seen.instances.is_empty() && status::is_rejection(pod);
        // Removing the containers does not change how they have ended.
        let is_terminated = matches!(self.lifecycle, Lifecycle::Terminated(_));
        let is_being_removed = is_terminated && (self.update.is_deleted() || self.gives_up_containers());
        let was_removed = self.seen.sandboxes.is_empty() && status::is_concluded(pod);

        match &self.update.rejected {
            _ if pod.is_terminal() && (was_rejected || is_being_removed || was_removed) => pod.status.clone(),
            Some(why) if !pod.is_terminal() => status::rejected(pod, why, self.start_time),
            _ => status::status_of(facts),
        }
    }

    /// Whether the containers go although the pod stays in the API. An eviction frees no disk space otherwise.
    fn gives_up_containers(&self) -> bool {
        let pod = self.pod();
        pod.is_terminal() && (self.update.is_reclaimed || pod.status.text("reason") == EVICTED)
    }

    /// The only place where the lifecycle changes.
    fn advance(&mut self, ending: Option<&Ending>, now: Now) {
        let next = if self.steps.is_over {
            Lifecycle::Terminated(Cleanup::default())
        } else if ending.is_some() || self.steps.has_finished {
            Lifecycle::Terminating { since: now.elapsed }
        } else {
            Lifecycle::Syncing
        };
        if discriminant(&next) != discriminant(&self.lifecycle) {
            self.lifecycle = next;
            self.kill = Retry::default();
            self.volumes.forget();
        }
    }
}
