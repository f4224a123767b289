//! The actions that clean up.

use super::act::Executor;
use super::state::{Garbage, Outcome};
use crate::logs::history;
use crate::pods::seen::{Instance, Seen};
use crate::pods::{hidden, kill, report, start, user_namespace};
use crate::volumes;
use skiff_base::service::Scope;
use skiff_client::outage::log_failure;
use skiff_object::kind::POD;
use skiff_pod::spec::NodePod;
use skiff_volumes::{mounts, persistent};

impl Executor {
    /// One failure does not keep the rest.
    pub(super) async fn collect(&mut self, pod: &NodePod, garbage: &Garbage, seen: &Seen) -> Outcome {
        let cri = &self.ctx.cri;
        let mut errors = Vec::new();
        for id in &garbage.sandboxes_to_stop {
            errors.extend(kill::sandbox(&self.ctx, id).await.err());
        }
        for id in &garbage.containers {
            // First, since nothing leads to the logs of a container that is gone.
            if let Some(instance) = seen.instance(id) {
                self.retire_logs(pod, instance, seen).await;
            }
            errors.extend(hidden::remove_container(&self.ctx, pod, id).await.err());
        }
        for id in &garbage.sandboxes {
            errors.extend(cri.remove_sandbox(id).await.err());
        }

        match errors.iter().find(|error| !error.is_not_found()) {
            Some(error) => self.failed(pod, "cannot clean up an old container or sandbox", error),
            None => Outcome::Done,
        }
    }

    async fn retire_logs(&self, pod: &NodePod, instance: &Instance, seen: &Seen) {
        let name = instance.name.clone();
        let restart = instance.attempt;
        let _ = std::fs::remove_file(start::log_link(&self.ctx, pod, &name, &instance.id)); // or else by the sweep

        // While the runtime hid this run, a later one may have got its number, and with that its files.
        let owner = seen.instances.iter().find(|other| other.name == name && other.attempt == restart);
        if owner.is_some_and(|owner| owner.id != instance.id) {
            return;
        }
        history::retire(&self.ctx, history::id_of(pod), move |file| file.container == name && file.restart == restart)
            .await;
    }

    pub(super) async fn unprepare(&mut self, pod: &NodePod) -> Outcome {
        let Err(error) = crate::dra::claims::unprepare(&self.ctx, pod.uid()).await else { return Outcome::Done };
        self.warn(pod, "FailedUnprepareDynamicResources", format!("Failed to unprepare dynamic resources: {error}"));
        self.failed(pod, "cannot unprepare the ResourceClaims of a pod", &error)
    }

    pub(super) async fn release(&mut self, pod: &NodePod) -> Outcome {
        if let Some(cgroups) = &self.ctx.cgroups {
            cgroups.kill_pod(pod.uid());
        }

        // Before the volumes, whose driver may hang.
        if std::fs::remove_file(self.ctx.paths.pod(pod.uid()).join(crate::devices::records::FILE)).is_ok() {
            self.ctx.cpus_changed.notify_one();
        }
        let _ = std::fs::remove_file(self.ctx.paths.pod(pod.uid()).join(user_namespace::FILE));

        self.volumes = Default::default();
        self.ctx.volumes.mounts.forget(pod.uid());
        if let Err(error) = volumes::unmount(&self.ctx, pod.uid()).await {
            self.warn(pod, "FailedUnMount", format!("UnmountVolume.TearDown failed: {error}"));
            let failed = self.failed(pod, "cannot unmount a pod's volumes", &error);
            return if persistent::is_only_staged(&self.ctx.volumes, pod.uid()).await {
                Outcome::OnlyStaged
            } else {
                failed
            };
        }
        if let Some(cgroups) = &self.ctx.cgroups {
            cgroups.remove_pod(pod.uid()).await;
        }
        Outcome::Done
    }

    pub(super) async fn delete(&self, pod: &NodePod) -> Outcome {
        let Err(error) = report::delete(&self.ctx.client, pod).await else { return Outcome::Done };
        log_failure(&error, format_args!("cannot delete pod {}, which has ended", pod.display()));
        Outcome::Failed
    }

    pub(super) async fn forget(&mut self, pod: &NodePod) -> Outcome {
        self.images.forget_pod(pod.uid());
        if !pod.name().is_empty() {
            self.ctx.cache.assume_readiness(&POD.key(pod.namespace(), pod.name()), None);
            self.ctx.probe_counts.forget(&[pod.name(), pod.namespace()]);

            history::retire(&self.ctx, history::id_of(pod), |_| true).await;
            let logs = self.ctx.paths.pod_log_dir(pod.namespace(), pod.name(), pod.uid());
            if let Err(error) = Scope::blocking(move || mounts::remove_all(&logs)).await {
                return self.failed(pod, "cannot remove a pod's logs", &error);
            }
            remove_log_links(&self.ctx.paths.container_logs, pod);
        }

        // Last: by its directory, the next process finds a pod whose removal was cut off.
        match volumes::tear_down(&self.ctx, pod.uid()).await {
            Ok(()) => Outcome::Done,
            Err(error) => self.failed(pod, "cannot remove a pod's directory", &error),
        }
    }

    /// Records an event, unless the pod is an orphan of which only the UID is known.
    fn warn(&self, pod: &NodePod, reason: &str, message: String) {
        if !pod.name().is_empty() {
            self.ctx.record_event(pod, None, true, reason, message);
        }
    }
}

fn remove_log_links(dir: &std::path::Path, pod: &NodePod) {
    let prefix = format!("{}_{}_", pod.name(), pod.namespace());
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_dangling = !entry.path().exists();
        if is_dangling && entry.file_name().to_string_lossy().starts_with(&prefix) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}
