//! What the pod manager and a worker share.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::pods::allocate::Pending;
use crate::pods::plan::{EVICTED, Eviction, Waiting};
use crate::pods::seen::Seen;
use skiff_pod::spec::NodePod;

/// The desired state of a pod.
#[derive(Clone)]
pub struct PodUpdate {
    pub pod: Arc<NodePod>,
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
    /// The pod has ended, and the node needs the space of its containers.
    pub is_reclaimed: bool,
}

impl PodUpdate {
    pub fn of(pod: Arc<NodePod>) -> Self {
        Self {
            pod,
            is_gone: false,
            rejected: None,
            evicted: None,
            pending: None,
            pending_since: None,
            is_paused: false,
            is_reclaimed: false,
        }
    }

    /// A pod that disappears while it terminates was deleted by force. The update that says so may have been skipped.
    pub fn mark_gone(&mut self) {
        self.is_gone = true;
        if self.pod.metadata.is_deleting() {
            Arc::make_mut(&mut self.pod).metadata.deletion_grace_period_seconds = Some(0);
        }
    }

    /// Of two evictions, the faster one holds.
    pub fn evict(&mut self, eviction: Eviction) {
        if self.evicted.as_ref().is_none_or(|earlier| eviction.grace_seconds < earlier.grace_seconds) {
            self.evicted = Some(eviction);
        }
    }

    /// Ends the grace period of an eviction for a soft threshold. Returns whether the pod was in one.
    pub(crate) fn hurry_eviction(&mut self) -> bool {
        let is_soft = |eviction: &&Eviction| eviction.reason == EVICTED && eviction.grace_seconds > 1;
        let Some(soft) = self.evicted.as_ref().filter(is_soft) else { return false };
        self.evicted = Some(Eviction { grace_seconds: 1, ..soft.clone() });
        true
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.is_gone || self.pod.metadata.is_deleting()
    }

    /// Whether a restore has brought the pod back as `desired`. A deletion cannot be taken back halfway, so the worker
    /// completes it as for a pod that is gone, and another one starts the pod again.
    pub(crate) fn is_restored_as(&self, desired: &NodePod) -> bool {
        self.is_gone || (self.pod.metadata.is_deleting() && !desired.metadata.is_deleting())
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
    pub(super) ended: Mutex<HashSet<String>>,
    /// The ID of a sandbox that counts as dead, whatever the runtime says.
    pub(super) lost_sandbox: Mutex<Option<String>>,
    pub(super) sources_version: AtomicU64,
    pub(super) seen: Mutex<Arc<Seen>>,
    /// The worker has looked after its last action, so `seen` has all that it has started.
    pub(super) is_waiting: AtomicBool,
    /// Locked during calls to the runtime that must not be cancelled.
    pub calls: tokio::sync::Mutex<()>,
    /// The pod's volumes were unmounted without the worker.
    pub volumes_released: AtomicBool,
}

impl Signals {
    pub(crate) fn container_ended(&self, id: &str) {
        self.ended.lock().insert(id.to_owned());
        self.wake.notify_one();
    }

    pub(crate) fn sandbox_lost(&self, id: &str) {
        *self.lost_sandbox.lock() = Some(id.to_owned());
        self.wake.notify_one();
    }

    pub(crate) fn knows(&self, id: &str) -> bool {
        let seen = self.seen();
        seen.instance(id).is_some() || seen.sandboxes.iter().any(|sandbox| sandbox.id == id)
    }

    /// Whether the container is the pod's, or may be so new that the worker does not know its ID yet.
    pub(crate) fn may_own(&self, id: &str) -> bool {
        // In this order: a worker learns the ID before it begins to wait.
        !self.is_waiting.load(Ordering::SeqCst) || self.knows(id)
    }

    /// A referenced ConfigMap or Secret has changed.
    pub(crate) fn source_changed(&self) {
        self.sources_version.fetch_add(1, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// The last known state in the runtime.
    pub fn seen(&self) -> Arc<Seen> {
        self.seen.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pods::seen::Sandbox;

    #[test]
    fn the_exit_of_an_unknown_container_concerns_no_waiting_worker() {
        let signals = Signals::default();
        let sandbox = Sandbox { id: "own".into(), ..Sandbox::default() };
        *signals.seen.lock() = Arc::new(Seen { sandboxes: vec![sandbox], instances: Vec::new() });
        assert!(signals.may_own("new"));

        signals.is_waiting.store(true, Ordering::SeqCst);
        assert!(signals.may_own("own") && !signals.may_own("new"));
    }
}
