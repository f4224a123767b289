//! Replaces the sandboxes whose addresses the node has lost. Their workers treat them like sandboxes that have died.

use super::Pods;
use crate::shutdown::interrupted;

impl Pods {
    pub(crate) async fn replace_sandboxes(&self, ids: &[String]) {
        for (pod, seen) in self.all() {
            let Some(sandbox) = seen.sandboxes.iter().find(|one| one.is_ready && ids.contains(&one.id)) else {
                continue;
            };
            tracing::warn!(pod = %pod.display(), "restarting a pod whose address is not in the node's pod CIDR");
            interrupted::try_to_record(&self.ctx.paths, &pod, &seen).await;
            if let Some(worker) = self.lock().get(pod.uid()) {
                worker.handle.signals.sandbox_lost(&sandbox.id);
            }
        }
    }
}
