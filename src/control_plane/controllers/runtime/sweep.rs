//! Finds the work that no trigger has announced, and timers that a change of the clock has made wrong.
//!
//! A sweep plans for each key as a new leader would, and discards the plan. It only says which keys are due, so it
//! causes no request and no Event where nothing differs.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::Controller;
use super::plan::{Plan, Step};
use skiff_client::{Change, Snapshot, quarantine};
use skiff_object::Key;
use skiff_object::kind::POD;

/// From the end of one sweep to the start of the next.
const PERIOD: Duration = Duration::from_secs(300);
/// A large cluster is swept more slowly, not at a higher cost.
const STEP_OBJECTS_MAX: usize = 128;
const STEP_PAUSE: Duration = Duration::from_secs(1);

/// The progress of one controller's sweep.
#[derive(Default)]
pub(super) struct Sweep {
    remaining_objects: Vec<Key>,
    planned: HashSet<Key>,
}

impl Sweep {
    /// The time until the next step.
    pub fn pause(&self) -> Duration {
        if self.remaining_objects.is_empty() { PERIOD } else { STEP_PAUSE }
    }

    /// Looks at the next objects. Returns the keys that have work, each with the time until it is due.
    pub fn step(
        &mut self,
        controller: &Controller,
        snap: &Snapshot,
        new_plan: impl Fn() -> Plan,
    ) -> Vec<(Key, Duration)> {
        if self.remaining_objects.is_empty() {
            self.remaining_objects = objects(controller, snap);
        }

        let mut keys = Vec::new();
        let first = self.remaining_objects.len().saturating_sub(STEP_OBJECTS_MAX);
        for key in self.remaining_objects.drain(first..) {
            let Some(object) = snap.object(&key) else { continue };
            let appeared = Change { before: None, after: Some(object.clone()) };
            controller.wake(snap, &key, &appeared, &mut |key| keys.push(key));
        }
        keys.retain(|key| self.planned.insert(key.clone()));

        if self.remaining_objects.is_empty() {
            *self = Self::default();
        }
        keys.into_iter().filter_map(|key| due_in(controller, snap, &key, new_plan()).map(|due| (key, due))).collect()
    }
}

/// The objects that lead to all keys of the controller.
fn objects(controller: &Controller, snap: &Snapshot) -> Vec<Key> {
    let mut prefixes = vec![String::new()];
    if controller.kind.is_some() || !controller.watches_all_kinds() {
        // Pods are many, and lead only to owners, Services and claims that are visited anyway.
        let needs_pods = controller.kind.is_none_or(|own| *own == POD);
        let kinds = controller.named_kinds().filter(|kind| needs_pods || **kind != POD);
        prefixes = kinds.map(|kind| kind.resource().prefix()).collect();
        prefixes.sort();
        prefixes.dedup();
    }
    prefixes.iter().flat_map(|prefix| snap.range(prefix)).map(|object| object.key().clone()).collect()
}

fn due_in(controller: &Controller, snap: &Snapshot, key: &Key, mut plan: Plan) -> Option<Duration> {
    let _working = match snap.object(key) {
        Some(object) => Some(quarantine::enter(controller.name, object)?),
        None => None,
    };
    let planned = catch_unwind(AssertUnwindSafe(|| (controller.reconcile)(snap, key, &mut plan)));

    // An Event alone describes a lasting state, which was reported when it began.
    if planned.is_ok() && plan.steps.iter().all(|step| matches!(step, Step::Note(_))) {
        return plan.again_after;
    }
    tracing::debug!(controller = controller.name, %key, "the sweep found work");
    Some(Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{plan_of, snapshot};
    use crate::{cronjob, endpoints, gc, serviceaccount};

    fn sweep(controller: &Controller, text: &str) -> Vec<String> {
        let found = Sweep::default().step(controller, &snapshot(text), Plan::default);
        found.iter().map(|(key, due)| format!("{} in {}", key.name(), due.as_secs())).collect()
    }

    #[test]
    fn leftovers_of_missed_deletions_are_found() {
        let owners = "configmap a\n configmap b\n pod lost owner=a\n pod kept owner=b\n configmap a metadata.uid=new";
        assert_eq!(sweep(&gc::CONTROLLER, owners), ["lost in 0"]);

        let left = "endpoints web labels=endpoints.kubernetes.io/managed-by:endpoint-controller";
        assert_eq!(sweep(&endpoints::legacy::CONTROLLER, left), ["web in 0"]);
    }

    #[test]
    fn timers_are_set_again_and_events_are_not_repeated() {
        let hourly = "cronjob c age=0 status={} spec.schedule=@hourly";
        assert_eq!(sweep(&cronjob::CONTROLLER, hourly), ["c in 3600"]);

        let broken = format!("{hourly} spec.timeZone=Mars");
        let key = Key::of("cronjobs.batch", "default", "c");
        assert!(plan_of(&cronjob::CONTROLLER, &key, &broken).starts_with("event"));
        assert!(sweep(&cronjob::CONTROLLER, &broken).is_empty());
    }

    #[test]
    fn many_objects_take_several_steps_in_each_sweep() {
        let snap = snapshot(&(0..130).map(|number| format!("ns n{number} phase=Active\n")).collect::<String>());
        let mut sweep = Sweep::default();
        for expected in [(128, STEP_PAUSE), (2, PERIOD), (128, STEP_PAUSE)] {
            let found = sweep.step(&serviceaccount::CONTROLLER, &snap, Plan::default);
            assert_eq!((found.len(), sweep.pause()), expected);
        }
    }
}
