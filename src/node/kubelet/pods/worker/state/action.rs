//! The actions of a pod worker: when one is interrupted, and what its outcome means.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::agenda::{REMOVAL_ATTEMPTS_MAX, is_start};
use super::{Garbage, Holding, Lifecycle, Now, PodState, PodUpdate, SetUp};
use crate::pods::plan::{Ending, Failure, Step};
use crate::pods::resize::{Applied, Resizes};
use crate::pods::seen::{Instance, Seen};
use skiff_pod::spec::NodePod;

/// Poll interval during an action, and the longest time that an update of volumes holds up a step.
pub const BUSY_PERIOD: Duration = Duration::from_secs(3);

/// Each may fail, be cut off at any point, and be repeated.
#[derive(Debug)]
pub enum Action {
    /// Make sure that the pod would not run beside another instance of itself.
    Confirm,
    /// Mount the volumes, or update their files.
    SetUpVolumes,
    Step(Step),
    Resize(Resizes, Applied),
    Collect(Garbage),
    /// Give back the devices of ResourceClaims.
    Unprepare,
    /// Give back other devices, user IDs, volumes and the cgroup.
    Release,
    /// Remove the pod from the API.
    Delete,
    /// Remove its logs and directory.
    Forget,
}

#[derive(Debug)]
pub enum Outcome {
    Done,
    Failed,
    Interrupted,
    /// Of `Confirm`, and of the steps that start something.
    NotStarted(Failure),
    SetUp(SetUp),
    Resized {
        applied: Applied,
        error: Option<String>,
    },
    /// `Release` has done all but unstage volumes.
    OnlyStaged,
}

/// What an agenda was made from. The state goes on observing while the actions run.
pub struct Begun {
    pub pod: Arc<NodePod>,
    pub seen: Arc<Seen>,
    pub was_syncing: bool,
    grace_seconds: i64,
    sources_version: u64,
    volumes_version: u64,
}

impl Action {
    /// A container does not count before its start is complete, which includes its postStart hook.
    pub(crate) fn hide_unfinished(&self, seen: &mut Arc<Seen>) {
        if let Self::Step(Step::Start { name, attempt, .. }) = self {
            Arc::make_mut(seen).instances.retain(|one| one.name != *name || one.attempt != *attempt);
        }
    }
}

impl PodState {
    pub fn begin(&self) -> Begun {
        Begun {
            pod: self.pod().clone(),
            seen: self.seen.clone(),
            was_syncing: self.is_syncing(),
            grace_seconds: self.grace_seconds,
            sources_version: self.sources_version,
            volumes_version: self.volumes.version(),
        }
    }

    /// Whether `update` or the time has made the action wrong, so that it must not begin or go on.
    pub fn is_obsolete(&self, action: &Action, begun: &Begun, update: &PodUpdate, now: Now) -> bool {
        if !matches!(action, Action::Confirm | Action::SetUpVolumes | Action::Step(_)) {
            return false;
        }
        let is_sooner = |ending: Ending| begun.was_syncing || ending.grace_seconds(&update.pod) < begun.grace_seconds;
        update.is_paused || self.ending(update, now).is_some_and(is_sooner)
    }

    /// A driver or a server that hangs must not delay the steps that can do without it.
    pub fn is_in_the_way(&self, action: &Action, running_for: Duration) -> bool {
        let is_possible = |step| !is_start(step) || self.volumes.are_mounted(self.pod());
        matches!(action, Action::SetUpVolumes) && running_for >= BUSY_PERIOD && self.steps.steps.iter().any(is_possible)
    }

    /// Returns whether the rest of the agenda still holds.
    pub fn record(&mut self, action: &Action, begun: &Begun, outcome: Outcome, now: Now) -> ControlFlow<()> {
        match (action, outcome) {
            (Action::SetUpVolumes, Outcome::SetUp(mut set_up)) => {
                self.memory.given_up = set_up.given_up.take().filter(|_| begun.seen.instances.is_empty());
                self.volumes.record(begun.volumes_version, set_up, now);
                if !self.volumes.are_mounted(&begun.pod) {
                    return ControlFlow::Break(());
                }
            }
            (Action::SetUpVolumes, _) => {
                self.volumes.record_failure(now);
                return ControlFlow::Break(());
            }
            (_, Outcome::Interrupted) => return ControlFlow::Break(()),
            (Action::Confirm | Action::Step(Step::MakeSandbox { .. }), Outcome::NotStarted(failure)) => {
                self.memory.sandbox_failure = Some(failure);
                return ControlFlow::Break(());
            }
            (Action::Confirm, _) => (),
            (Action::Step(step), outcome) => self.record_step(step, begun, outcome, now),
            (Action::Resize(..), outcome) => {
                self.resize.tried(now);
                if let Outcome::Resized { applied, error } = outcome {
                    self.memory.resized.applied = applied;
                    self.memory.resized.error = error;
                }
            }
            (Action::Collect(garbage), outcome) => self.record_collection(garbage, &outcome, now),
            (Action::Unprepare | Action::Release | Action::Delete | Action::Forget, outcome) => {
                self.record_cleanup(action, begun, &outcome, now);
            }
        }
        ControlFlow::Continue(())
    }

    fn record_step(&mut self, step: &Step, begun: &Begun, outcome: Outcome, now: Now) {
        match step {
            Step::MakeSandbox { .. } => self.memory.sandbox_failure = None,
            Step::Start { name, .. } => self.record_start(name, begun, outcome, now),
            Step::KillPod { .. } | Step::Kill { .. } | Step::Reset { .. } => {
                // Whatever the runtime has answered: only a pass that sees a change ends the back-off.
                if self.seen == begun.seen {
                    self.kill.tried(now);
                }
                if matches!((step, outcome), (Step::KillPod { .. }, Outcome::Done)) {
                    let stopped = begun.seen.sandboxes.iter().filter(|sandbox| sandbox.is_ready);
                    self.stopped_sandboxes.extend(stopped.map(|sandbox| sandbox.id.clone()));
                }
            }
        }
    }

    fn record_start(&mut self, name: &str, begun: &Begun, outcome: Outcome, now: Now) {
        // The longer a device or memory was lacking, the longer the container would otherwise wait after its return.
        let has_waited = matches!(&outcome, Outcome::NotStarted(failure) if failure.is_for_want_of_resources());
        if !has_waited && let Some(exit) = begun.seen.newest(name).and_then(Instance::exit) {
            self.memory.restarts.tried(name, exit.finished_at, now.wall);
        }

        // A failure says nothing about the sources or the image that the pod has got meanwhile.
        self.memory.failures.remove(name);
        if let Outcome::NotStarted(failure) = outcome
            && begun.sources_version == self.sources_version
        {
            self.memory.failures.insert(name.to_owned(), failure);
        }
        self.memory.forget_failures_of_changed(&begun.pod, &self.update.pod);
    }

    fn record_collection(&mut self, garbage: &Garbage, outcome: &Outcome, now: Now) {
        let is_done = matches!(outcome, Outcome::Done);
        if is_done {
            self.stopped_sandboxes.extend(garbage.sandboxes_to_stop.iter().cloned());
        }
        // A removal has succeeded when a pass sees it.
        if !is_done || !garbage.containers.is_empty() || !garbage.sandboxes.is_empty() {
            self.collect.tried(now);
        }
    }

    fn record_cleanup(&mut self, action: &Action, begun: &Begun, outcome: &Outcome, now: Now) {
        let Lifecycle::Terminated(cleanup) = &mut self.lifecycle else { return };
        match action {
            Action::Unprepare => cleanup.unprepare.tried(now),
            Action::Release => cleanup.release.tried(now),
            Action::Delete => cleanup.delete.tried(now),
            _ => cleanup.forget.tried(now),
        }
        match (action, outcome) {
            (Action::Release, Outcome::OnlyStaged) => cleanup.holding = Holding::StagedVolumes,
            (Action::Release, Outcome::Done) => cleanup.holding = Holding::Files,
            (Action::Forget, Outcome::Done) => cleanup.holding = Holding::Nothing,
            (Action::Forget, _) if cleanup.forget.attempts >= REMOVAL_ATTEMPTS_MAX => {
                cleanup.holding = Holding::Nothing
            }
            (Action::Delete, Outcome::Done) => {
                cleanup.deleted_version = Some(begun.pod.metadata.resource_version.clone());
            }
            _ => (),
        }
    }
}
