//! Gives workers to static pods.

use std::sync::Arc;

use super::Pods;
use crate::pods::worker::PodUpdate;
use crate::static_pods::Manifest;
use skiff_object::Key;
use skiff_pod::sources::Wanted;

impl Pods {
    /// Starts the `wanted` pods and ends all other static ones, among them those that were `recorded` before this process
    /// started. Returns the manifests that have to be recorded.
    pub(crate) async fn set_static(
        self: &Arc<Self>,
        wanted: &[Manifest],
        recorded: Vec<Manifest>,
    ) -> Vec<Arc<Manifest>> {
        let is_wanted = |uid: &str| wanted.iter().any(|manifest| manifest.uid() == uid);
        for manifest in recorded.iter().filter(|manifest| !is_wanted(manifest.uid())) {
            // After a panic, the records are read again.
            if self.lock().contains_key(manifest.uid()) {
                continue;
            }
            let Ok(pod) = manifest.to_pod().map(Arc::new) else { continue };
            let update = PodUpdate { is_gone: true, ..PodUpdate::of(pod.clone()) };
            self.spawn(&mut self.lock(), manifest.uid(), &manifest.key(), Wanted::default(), pod, update);
        }
        for (_, worker) in self.lock().iter().filter(|(uid, worker)| worker.desired.is_static && !is_wanted(uid)) {
            worker.handle.updates.send_if_modified(|update| !std::mem::replace(&mut update.is_gone, true));
        }

        let mut changed = Vec::new();
        for manifest in wanted {
            let key = manifest.key();
            if !self.has_static(&key)
                && let Ok(pod) = manifest.to_pod()
            {
                self.dispatch(&key, pod).await;
            }
            if let Some(worker) = self.lock().get_mut(manifest.uid())
                && worker.manifest.as_deref() != Some(manifest)
            {
                changed.push(worker.manifest.insert(Arc::new(manifest.clone())).clone());
            }
        }
        self.mirrors_changed.notify_one();
        self.knows_static_pods.cancel();
        changed
    }

    /// Until then, their containers would look orphaned.
    pub(crate) async fn static_pods_known(&self) {
        self.knows_static_pods.cancelled().await;
    }

    /// Of the static pods that have not ended yet.
    pub fn manifests(&self) -> Vec<Arc<Manifest>> {
        self.lock().values().filter_map(|worker| worker.manifest.clone()).collect()
    }

    /// A new mirror pod needs the status.
    pub(super) fn mirror_changed(&self, key: &Key) {
        self.lock()
            .values()
            .filter(|worker| worker.key == *key)
            .for_each(|worker| worker.handle.signals.wake.notify_one());
        self.mirrors_changed.notify_one();
    }

    fn has_static(&self, key: &Key) -> bool {
        self.lock().values().any(|worker| worker.desired.is_static && worker.key == *key)
    }
}
