//! What is due in each state of a pod's lifecycle.

use std::time::Duration;

use super::{Action, Cleanup, Garbage, Holding, Lifecycle, Now, PodState};
use crate::pods::plan::Step;
use skiff_base::backoff::Backoff;

const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
const RESIZE_RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
/// For what no container waits for.
const SLOW_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));
/// Then the stopped remains of a deleted pod are left to the sweep: a static pod's successor waits for the worker's end.
pub(super) const REMOVAL_ATTEMPTS_MAX: u32 = 5;

#[derive(Debug)]
pub struct Agenda {
    /// To be executed in order. Another pass follows at once.
    pub actions: Vec<Action>,
    /// Without actions: the longest time until the next pass.
    pub wait: Duration,
}

impl Agenda {
    /// Adds the action if it is due now, and otherwise a pass at its time. Returns whether it was added.
    fn add(&mut self, action: Action, due_in: Duration) -> bool {
        if due_in.is_zero() {
            self.actions.push(action);
        } else {
            self.look_again(due_in);
        }
        due_in.is_zero()
    }

    fn look_again(&mut self, within: Duration) {
        self.wait = self.wait.min(within);
    }
}

impl PodState {
    pub fn agenda(&self, now: Now) -> Agenda {
        let mut agenda = Agenda { actions: Vec::new(), wait: self.poll_period };
        if let Some(at) = self.report.retry_at().filter(|_| !self.update.is_gone) {
            agenda.look_again(at.saturating_sub(now.elapsed));
        }

        match &self.lifecycle {
            Lifecycle::Terminated(cleanup) => self.plan_cleanup(cleanup, &mut agenda, now),
            _ if self.update.is_paused => (),
            Lifecycle::Terminating { since } => self.plan_termination(*since, &mut agenda, now),
            Lifecycle::Syncing => self.plan_sync(&mut agenda, now),
        }
        agenda
    }

    fn plan_sync(&self, agenda: &mut Agenda, now: Now) {
        for at in self.steps.ask_again_at.into_iter().chain(self.deadline(self.pod())) {
            agenda.look_again(at.since(now.wall));
        }

        // First, so that a new sandbox can have the address of the old one.
        self.plan_collection(Garbage::outdated(&self.seen, &self.stopped_sandboxes), agenda, now);
        if !self.resizes.is_empty() {
            let resize = Action::Resize(self.resizes.clone(), self.memory.resized.applied.clone());
            agenda.add(resize, self.resize.remaining(RESIZE_RETRY, now));
        }

        let (starts, kills): (Vec<&Step>, Vec<&Step>) = self.steps.steps.iter().partition(|step| is_start(step));
        for &step in &kills {
            agenda.add(Action::Step(step.clone()), self.kill.remaining(RETRY, now));
        }
        // A new sandbox waits until a pass has seen that everything in the old one has stopped.
        if !kills.iter().any(|step| matches!(step, Step::KillPod { .. })) && !starts.is_empty() {
            self.plan_starts(&starts, agenda, now);
        }

        // Also while no container runs: one that crashes may be waiting for just these files.
        if starts.is_empty()
            && agenda.actions.is_empty()
            && !self.seen.is_quiet()
            && let Some(due_in) = self.volumes.due_in(self.pod(), SLOW_RETRY, now)
        {
            agenda.add(Action::SetUpVolumes, due_in);
        }
    }

    fn plan_starts(&self, starts: &[&Step], agenda: &mut Agenda, now: Now) {
        // A volume that is mounted but cannot be updated keeps no container from starting.
        let volumes_due_in = self.volumes.due_in(self.pod(), RETRY, now);
        if let Some(due_in) = volumes_due_in.filter(|due_in| !due_in.is_zero())
            && !self.volumes.are_mounted(self.pod())
        {
            return agenda.look_again(due_in);
        }

        // Before the volumes, which another instance of the pod may be using.
        if matches!(starts, [Step::MakeSandbox { .. }]) {
            agenda.actions.push(Action::Confirm);
        }
        if let Some(due_in) = volumes_due_in {
            agenda.add(Action::SetUpVolumes, due_in);
        }
        agenda.actions.extend(starts.iter().map(|&step| Action::Step(step.clone())));
    }

    fn plan_termination(&self, since: Duration, agenda: &mut Agenda, now: Now) {
        let used_seconds = now.elapsed.saturating_sub(since).as_secs() as i64;
        for step in &self.steps.steps {
            if let Step::KillPod { grace_seconds } = step {
                let kill = Step::KillPod { grace_seconds: (grace_seconds - used_seconds).max(0) };
                agenda.add(Action::Step(kill), self.kill.remaining(RETRY, now));
            }
        }
    }

    fn plan_cleanup(&self, cleanup: &Cleanup, agenda: &mut Agenda, now: Now) {
        // In a pass of its own: the terminal phase waits for it, but must not wait for the volumes.
        if self.memory.has_prepared_claims && agenda.add(Action::Unprepare, cleanup.unprepare.remaining(RETRY, now)) {
            return;
        }

        // Until the API has the exit codes, only the containers do.
        let is_writing = self.report.is_writing();
        let is_reported = self.update.is_gone || (!is_writing && (self.pod().is_terminal() || !self.report.is_behind));
        let is_removable = self.update.is_deleted() && is_reported && !self.memory.has_prepared_claims;
        if is_removable && cleanup.holding < Holding::Volumes {
            self.plan_removal(cleanup, agenda, now);
        } else if self.gives_up_containers() && !is_writing && !self.report.is_behind {
            self.plan_collection(Garbage::all(&self.seen, &self.stopped_sandboxes), agenda, now);
        } else {
            self.plan_collection(Garbage::outdated(&self.seen, &self.stopped_sandboxes), agenda, now);
        }

        // Last, since a driver may hang.
        if cleanup.holding > Holding::Files {
            agenda.add(Action::Release, cleanup.release.remaining(RETRY, now));
        }
    }

    fn plan_removal(&self, cleanup: &Cleanup, agenda: &mut Agenda, now: Now) {
        let garbage = Garbage::all(&self.seen, &self.stopped_sandboxes);
        let is_collected = garbage.is_empty() || self.collect.attempts >= REMOVAL_ATTEMPTS_MAX;
        self.plan_collection(garbage, agenda, now);

        let metadata = &self.pod().metadata;
        let waits_for_finalizers = metadata.deletion_grace_period_seconds == Some(0)
            && cleanup.deleted_version.as_ref() == Some(&metadata.resource_version);
        if !self.update.is_gone && !waits_for_finalizers {
            agenda.add(Action::Delete, cleanup.delete.remaining(RETRY, now));
        }
        if self.update.is_gone && is_collected && cleanup.holding == Holding::Files {
            agenda.add(Action::Forget, cleanup.forget.remaining(SLOW_RETRY, now));
        }
    }

    fn plan_collection(&self, garbage: Garbage, agenda: &mut Agenda, now: Now) {
        if !garbage.is_empty() {
            agenda.add(Action::Collect(garbage), self.collect.remaining(SLOW_RETRY, now));
        }
    }
}

/// Whether the step needs the pod's volumes. All others stop something.
pub fn is_start(step: &Step) -> bool {
    matches!(step, Step::MakeSandbox { .. } | Step::Start { .. })
}
