//! Mounts a pod's volumes before its first container, and updates them when their sources change.

use std::sync::Arc;
use std::time::Duration;

use super::{RETRY_FIRST, Worker, lock};
use crate::pods::plan::{Eviction, Steps};
use crate::pods::seen::Seen;
use crate::spec::Pod;
use crate::volumes::{self, Mounted, VolumeError, tokens::Tokens};
use skiff_object::Timestamp;

const RETRY_LONGEST: Duration = Duration::from_secs(15);
/// How often CSI volumes are published again if their driver requires it, and their claims read for an expansion.
const REFRESH_PERIOD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Volumes {
    pub mounted: Mounted,
    pub tokens: Tokens,
    failures: u32,
    retry_at: Option<Timestamp>,
    refresh_at: Option<Timestamp>,
    /// The pod at the last setup, to notice changed labels and annotations.
    set_up_for: Option<Arc<Pod>>,
}

impl Volumes {
    /// When a token or a driver needs the next setup.
    pub fn due_at(&self) -> Option<Timestamp> {
        self.tokens.renew_at().into_iter().chain(self.refresh_at).min()
    }

    /// An ephemeral container may use a volume that was not mounted before.
    fn has_all(&self, pod: &Pod) -> bool {
        volumes::used(pod).all(|volume| self.mounted.contains_key(&volume.name))
    }
}

impl Worker {
    /// Mounts the volumes if necessary, or `again`. Returns whether it succeeded.
    pub(super) async fn volumes_ready(&self, pod: &Pod, seen: &Seen, again: bool) -> bool {
        let mut volumes = self.volumes.lock().await;
        let volumes = &mut *volumes;
        if self.signals.volumes_released.swap(false, std::sync::atomic::Ordering::Relaxed) {
            volumes.mounted.clear();
        }
        if volumes.has_all(pod) && !again {
            return true;
        }
        if let Some(at) = volumes.retry_at
            && self.ctx.now() < at
        {
            tokio::time::sleep(at.since(self.ctx.now())).await;
        }
        let ips = seen.sandboxes.first().map(|sandbox| sandbox.ips.clone()).unwrap_or_default();
        let on_node = self.ctx.on_node(&ips);
        let errors = volumes::set_up(&self.ctx, pod, &on_node, &mut volumes.tokens, &mut volumes.mounted).await;

        let needs_refresh = volumes.mounted.values().any(|volume| volume.needs_refresh);
        volumes.refresh_at = needs_refresh.then(|| self.ctx.now() + REFRESH_PERIOD);
        if errors.is_empty() {
            volumes.failures = 0;
            volumes.retry_at = None;
            return true;
        }

        for error in errors {
            // Its controller can then make a pod on another node.
            if matches!(error.source, VolumeError::AttachLimit) && seen.instances.is_empty() {
                let reason = "VolumeAttachmentLimitExceeded";
                let failure = Eviction { reason, message: error.to_string(), is_disruption: false, grace_seconds: 0 };
                lock(&self.memory).given_up = Some(failure);
            }
            self.ctx.record_event(pod, None, true, "FailedMount", error.to_string());
        }
        let delay = RETRY_FIRST * 2u32.saturating_pow(volumes.failures.min(10));
        volumes.failures += 1;
        volumes.retry_at = Some(self.ctx.now() + delay.min(RETRY_LONGEST));
        false
    }

    /// Whether a referenced ConfigMap or Secret has changed. Failed starts are then retried immediately.
    pub(super) fn sources_changed(&self) -> bool {
        let changed = self.signals.sources_changed.swap(false, std::sync::atomic::Ordering::Relaxed);
        if changed {
            let now = self.ctx.now();
            lock(&self.memory).failures.values_mut().for_each(|failure| failure.retry_at = failure.retry_at.min(now));
        }
        changed
    }

    /// Updates mounted volumes from their sources.
    pub(super) async fn refresh_volumes(&self, pod: &Arc<Pod>, seen: &Seen, steps: &Steps, changed: bool) {
        if steps.is_over || seen.running().next().is_none() {
            return;
        }
        let is_due = {
            let mut volumes = self.volumes.lock().await;
            let now = self.ctx.now();
            let is_stale = volumes.due_at().is_some_and(|at| at <= now);
            let same = |old: &Arc<Pod>| {
                old.metadata.labels == pod.metadata.labels && old.metadata.annotations == pod.metadata.annotations
            };
            let pod_changed = !volumes.set_up_for.as_ref().is_some_and(same);
            volumes.set_up_for = Some(pod.clone());
            changed || is_stale || pod_changed || !volumes.has_all(pod)
        };
        if !is_due || pod.spec.volumes.is_empty() {
            return;
        }

        // A driver that hangs must not delay the end of the pod, or the restart of a container.
        let mut updates = self.updates.clone();
        let ends = async { drop(updates.wait_for(|update| self.ending(update).is_some()).await) };
        tokio::select! {
            biased;
            _ = self.volumes_ready(pod, seen, true) => return,
            () = ends => (),
            () = self.signals.until_container_ends() => (),
        }
        self.volumes.lock().await.set_up_for = None;
        self.signals.wake.notify_one();
    }
}
