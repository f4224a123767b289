//! The Events that follow from changes of a pod's state. Each is recorded once.

use std::time::Duration;

use super::{Lifecycle, Now, PodState};
use crate::pods::plan::Ending;
use crate::pods::resize;
use crate::pods::status::{DEADLINE_MESSAGE, DEADLINE_REASON};
use skiff_pod::spec::NodePod;

/// The shortest time after which an evicted pod should have stopped.
const OVERDUE_MIN: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
pub struct PodEvent {
    pub is_warning: bool,
    pub reason: &'static str,
    pub message: String,
}

impl PodState {
    pub fn take_events(&mut self) -> Vec<PodEvent> {
        std::mem::take(&mut self.events)
    }

    /// `before` is the pod of the last observation.
    pub(super) fn note_resize(&mut self, before: &NodePod, ending: Option<&Ending>) {
        let pod = self.update.pod.clone();
        if ending.is_some() {
            self.memory.resized.generation = None;
            return;
        }

        if resize::differs(before, &pod) {
            let generation = pod.metadata.generation;
            self.memory.resized.generation = Some(generation);
            self.inform("ResizeStarted", resize::describe("started", &pod, generation, None));
        }
        if !self.memory.resized.in_progress
            && let Some(generation) = self.memory.resized.generation.take()
        {
            self.inform("ResizeCompleted", resize::describe("completed", &pod, generation, None));
        }
    }

    /// Before the lifecycle advances. Whoever evicts a pod from outside records that.
    pub(super) fn note_ending(&mut self, ending: Option<&Ending>, now: Now) {
        match (&self.lifecycle, ending) {
            (Lifecycle::Syncing, Some(Ending::DeadlineExceeded)) => {
                self.inform(DEADLINE_REASON, DEADLINE_MESSAGE.into())
            }
            (Lifecycle::Syncing, Some(Ending::Evicted(own))) if self.update.evicted.is_none() => {
                self.warn(own.reason, own.message.clone());
            }
            (&Lifecycle::Terminating { since }, Some(Ending::Evicted(_))) if !self.steps.is_over => {
                let expected = Duration::from_secs(self.grace_seconds.unsigned_abs()).saturating_mul(3) / 2;
                let is_overdue = now.elapsed.saturating_sub(since) > expected.max(OVERDUE_MIN);
                if is_overdue && !std::mem::replace(&mut self.was_overdue, true) {
                    self.warn("ExceededGracePeriod", "The pod has not stopped within its grace period.".into());
                }
            }
            _ => (),
        }
    }

    fn inform(&mut self, reason: &'static str, message: String) {
        self.events.push(PodEvent { is_warning: false, reason, message });
    }

    fn warn(&mut self, reason: &'static str, message: String) {
        self.events.push(PodEvent { is_warning: true, reason, message });
    }
}
