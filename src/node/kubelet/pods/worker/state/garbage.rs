//! What the runtime has of a pod that nothing needs any more.

use std::collections::HashSet;

use crate::pods::seen::{Instance, Seen};

/// The runs of a container that its status and `kubectl logs --previous` show.
const RUNS_KEPT: usize = 2;

/// IDs, in the order of the work.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Garbage {
    /// A sandbox that has died, as all do in a reboot, keeps its address until it is stopped.
    pub sandboxes_to_stop: Vec<String>,
    pub containers: Vec<String>,
    pub sandboxes: Vec<String>,
}

impl Garbage {
    /// Of a pod that stays in the API.
    pub(super) fn outdated(seen: &Seen, stopped: &HashSet<String>) -> Self {
        let mut garbage = Self::default();
        for (age, sandbox) in seen.sandboxes.iter().enumerate().filter(|(_, sandbox)| !sandbox.is_ready) {
            let inside = || seen.instances.iter().filter(|one| one.sandbox_id == sandbox.id);
            // Stopping it would kill them without their grace period.
            if !stopped.contains(&sandbox.id) && !inside().any(Instance::may_run) {
                garbage.sandboxes_to_stop.push(sandbox.id.clone());
            }
            // The newest counts the attempts.
            if age > 0 && inside().next().is_none() {
                garbage.sandboxes.push(sandbox.id.clone());
            }
        }

        for (age, instance) in seen.instances.iter().enumerate() {
            let newer_runs = seen.instances[..age].iter().filter(|one| one.name == instance.name).count();
            if newer_runs >= RUNS_KEPT && !instance.may_run() {
                garbage.containers.push(instance.id.clone());
            }
        }
        garbage
    }

    /// Of a pod that has terminated, and is deleted or has to free its disk space.
    pub(super) fn all(seen: &Seen, stopped: &HashSet<String>) -> Self {
        Self {
            containers: seen.instances.iter().map(|one| one.id.clone()).collect(),
            sandboxes: seen.sandboxes.iter().map(|one| one.id.clone()).collect(),
            ..Self::outdated(seen, stopped)
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
