//! Cleans up terminated pods.

use super::{FAILURE_PAUSE, PodUpdate, Worker};
use crate::logs::history;
use crate::pods::seen::Seen;
use crate::pods::{report, user_namespace};
use crate::spec::Pod;
use crate::volumes::{self, mounts};
use skiff_base::service::Scope;
use skiff_client::offline::log_failure;
use skiff_object::kind::POD;

impl Worker {
    /// Has the drivers unprepare the ResourceClaims of a terminated pod. Returns whether it succeeded.
    pub(super) async fn unprepare(&self, pod: &Pod) -> bool {
        let Err(error) = Box::pin(crate::dra::claims::unprepare(&self.ctx, pod.uid())).await else { return true };
        let message = format!("Failed to unprepare dynamic resources: {error}");
        self.ctx.record_event(pod, None, true, "FailedUnprepareDynamicResources", message);
        false
    }

    /// Frees the devices and user IDs, unmounts the volumes and removes the cgroup of a terminated pod. Returns whether it succeeded.
    pub(super) async fn clean(&self, update: &PodUpdate, failures: u32) -> bool {
        let pod = &update.pod;
        // Before the volumes, whose driver may hang.
        if std::fs::remove_file(self.ctx.paths.pod(pod.uid()).join(crate::devices::records::FILE)).is_ok() {
            self.ctx.cpus_changed.notify_one();
        }
        let _ = std::fs::remove_file(self.ctx.paths.pod(pod.uid()).join(user_namespace::FILE));

        self.volumes.lock().await.mounted.clear();
        self.ctx.mounts.forget(pod.uid());
        if let Err(error) = volumes::unmount(&self.ctx, pod.uid()).await {
            if failures == 0 {
                tracing::warn!(pod = %pod.display(), %error, "cannot unmount a pod's volumes; trying again");
            }
            self.ctx.record_event(pod, None, true, "FailedUnMount", format!("UnmountVolume.TearDown failed: {error}"));
            return false;
        }
        if let Some(cgroups) = &self.ctx.cgroups {
            cgroups.remove_pod(pod.uid()).await;
        }
        true
    }

    pub(super) async fn delete(&self, update: &PodUpdate, seen: &Seen) {
        let pod = &update.pod;
        self.remove_remains(seen).await;
        if let Err(error) = report::delete(&self.ctx.client, pod).await {
            log_failure(&error, format_args!("cannot delete pod {}, which has ended", pod.display()));
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
    }

    pub(super) async fn remove_remains(&self, seen: &Seen) {
        for instance in &seen.instances {
            let _ = self.ctx.cri.remove_container(&instance.id).await;
        }
        for sandbox in &seen.sandboxes {
            let _ = self.ctx.cri.remove_sandbox(&sandbox.id).await;
        }
    }

    /// Removes all data of a deleted pod.
    pub(super) async fn forget(&self, pod: &Pod, seen: &Seen) {
        self.remove_remains(seen).await;
        self.images.forget_pod(pod.uid());
        self.ctx.cache.assume_readiness(&POD.key(pod.namespace(), pod.name()), None);
        self.ctx.probe_counts.forget(&[pod.name(), pod.namespace()]);
        if let Err(error) = volumes::tear_down(&self.ctx, pod.uid()).await {
            tracing::warn!(pod = %pod.display(), %error, "cannot remove a pod's directory");
        }
        if !pod.name().is_empty() {
            history::retire(&self.ctx, history::id_of(pod), |_| true).await;
            let logs = self.ctx.paths.pod_log_dir(pod.namespace(), pod.name(), pod.uid());
            let _ = Scope::blocking(move || mounts::remove_all(&logs)).await;
            remove_log_links(&self.ctx.paths.container_logs, pod);
        }
    }
}

fn remove_log_links(dir: &std::path::Path, pod: &Pod) {
    let prefix = format!("{}_{}_", pod.name(), pod.namespace());
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_dangling = !entry.path().exists();
        if is_dangling && entry.file_name().to_string_lossy().starts_with(&prefix) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}
