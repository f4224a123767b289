//! Whether a pod's volumes are mounted, and show what the API has.

use std::time::Duration;

use super::Now;
use super::retry::Retry;
use crate::pods::plan::{Eviction, Step, Steps, Waiting};
use skiff_base::backoff::Backoff;
use skiff_object::Timestamp;
use skiff_pod::spec::{Container, NodePod, Role};

#[derive(Default)]
pub struct VolumeState {
    mounted: Vec<String>,
    /// Counts the changes of what the volumes should show. A set-up settles only those from before it began.
    version: u64,
    applied_version: Option<u64>,
    renew_at: Option<Timestamp>,
    lost: Option<String>,
    retry: Retry,
}

/// The result of setting up all volumes.
#[derive(Debug, Default)]
pub struct SetUp {
    /// Also those that could not be updated.
    pub mounted: Vec<String>,
    pub has_failed: bool,
    /// When a token or a driver needs the next one.
    pub renew_at: Option<Timestamp>,
    /// The pod cannot get its volumes on this node.
    pub given_up: Option<Eviction>,
    /// The message about a local volume whose directory is missing.
    pub lost: Option<String>,
}

impl VolumeState {
    /// The files may differ from their sources.
    pub fn invalidate(&mut self) {
        self.version += 1;
        self.retry = Retry::default();
    }

    /// The volumes may have been unmounted.
    pub fn forget(&mut self) {
        self.mounted.clear();
        self.invalidate();
    }

    pub fn is_mounted(&self, name: &str) -> bool {
        self.mounted.iter().any(|mounted| mounted == name)
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn are_mounted(&self, pod: &NodePod) -> bool {
        skiff_volumes::used(pod).all(|volume| self.is_mounted(&volume.name))
    }

    /// The time until the next set-up; `None` if only a change needs one.
    pub(super) fn due_in(&self, pod: &NodePod, backoff: Backoff, now: Now) -> Option<Duration> {
        skiff_volumes::used(pod).next()?;
        if self.applied_version == Some(self.version) {
            return self.renew_at.map(|at| at.since(now.wall));
        }
        Some(self.retry.remaining(backoff, now))
    }

    pub(super) fn record(&mut self, version: u64, set_up: SetUp, now: Now) {
        self.mounted = set_up.mounted;
        self.renew_at = set_up.renew_at;
        self.lost = set_up.lost;

        // A token that could not be renewed stays in its volume, and is overdue.
        if set_up.has_failed || set_up.renew_at.is_some_and(|at| at <= now.wall) {
            self.record_failure(now);
        } else {
            self.applied_version = Some(version);
            self.retry = Retry::default();
        }
    }

    /// Gives containers that wait for a missing directory its message. Other failures are only in Events, as upstream.
    pub(super) fn explain(&self, pod: &NodePod, steps: &mut Steps) {
        let needs_sandbox = steps.steps.iter().any(|step| matches!(step, Step::MakeSandbox { .. }));
        let Some(message) = self.lost.as_ref().filter(|_| needs_sandbox) else { return };

        let waiting = Waiting::new("ContainerCreating", message.as_str());
        let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
        steps.waiting.extend(containers.map(|container| (container.name.clone(), waiting.clone())));
    }

    pub(super) fn record_failure(&mut self, now: Now) {
        self.applied_version = None;
        self.retry.tried(now);
    }
}

/// Whether the downward API has the same values, and no ephemeral container was added, which may use another volume.
pub fn shows_the_same(old: &NodePod, new: &NodePod) -> bool {
    let resources = |(_, container): (Role, &Container)| container.resources.clone();
    old.metadata.labels == new.metadata.labels
        && old.metadata.annotations == new.metadata.annotations
        && old.spec.resources == new.spec.resources
        && old.all_containers().map(resources).eq(new.all_containers().map(resources))
}
