//! Keeps the workers from acting while the machine shuts down. They still report what happens to their pods.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Pods;
use crate::pods::worker::Signals;
use crate::spec::Pod;

/// A pod that nothing will start.
pub struct Paused {
    pub pod: Arc<Pod>,
    /// `None` if only the runtime knows the pod, as on a node that has started without a server.
    worker: Option<Arc<Signals>>,
}

impl Pods {
    /// Pauses the chosen pods, and all that appear from now on.
    pub async fn pause(&self, is_chosen: impl Fn(&Pod) -> bool) -> Vec<Paused> {
        self.pauses_new.store(true, Relaxed);
        let mut unknown = self.in_runtime().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list pod sandboxes");
            Default::default()
        });

        let mut paused = Vec::new();
        for (uid, worker) in self.lock().iter() {
            unknown.remove(uid);
            let pod = worker.handle.updates.borrow().pod.clone();
            if is_chosen(&pod) {
                worker.handle.updates.send_modify(|update| update.is_paused = true);
                paused.push(Paused { pod, worker: Some(worker.handle.signals.clone()) });
            }
        }
        let unknown = unknown.into_values().filter(is_chosen);
        paused.extend(unknown.map(|pod| Paused { pod: Arc::new(pod), worker: None }));
        paused
    }

    pub fn resume(&self) {
        let workers = self.lock();
        self.pauses_new.store(false, Relaxed);
        workers.values().for_each(|worker| worker.handle.updates.send_modify(|update| update.is_paused = false));
    }
}

impl Paused {
    /// Waits for a call of the runtime that is creating a sandbox or a container.
    pub async fn until_idle(&self) {
        if let Some(signals) = &self.worker {
            drop(signals.calls.lock().await);
        }
    }

    /// The worker has to set the volumes up again if the pod is resumed.
    pub fn forget_volumes(&self) {
        if let Some(signals) = &self.worker {
            signals.volumes_released.store(true, Relaxed);
        }
    }
}
