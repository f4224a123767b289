//! Executes actions.

use std::sync::Arc;

use futures_util::future::join_all;

use super::{FAILURE_PAUSE, PodUpdate, RETRY_FIRST, Worker, lock};
use crate::devices::assign;
use crate::logs::history;
use crate::metrics::{
    Counted, FAILED_CONTAINERS, FAILED_PODS, FAILED_USER_NAMESPACES, POD_WORKER_SECONDS, STARTED_CONTAINERS,
    STARTED_PODS, STARTED_USER_NAMESPACES,
};
use crate::pods::plan::{Failure, KillReason, Step, Steps, Waiting};
use crate::pods::seen::{Seen, State};
use crate::pods::start::{self, SandboxError};
use crate::pods::{kill, offline};
use crate::probes::Probes;
use crate::spec::Pod;

impl Worker {
    /// Executes the actions, until the pod must terminate or its grace period is shortened.
    pub(super) async fn carry_out(&self, update: &PodUpdate, steps: &Steps, seen: &Arc<Seen>, probes: &mut Probes) {
        let mut updates = self.updates.clone();
        // It may have been paused while the worker was writing the status.
        if updates.borrow_and_update().is_paused {
            return;
        }
        let work = async {
            for step in &steps.steps {
                if !self.step(&update.pod, step, seen).await {
                    break;
                }
            }
        };
        tokio::pin!(work);
        let is_killing = steps.steps.iter().all(|step| matches!(step, Step::KillPod { .. }));
        let operation = if seen.sandboxes.is_empty() { "create" } else { "sync" };
        let _timer = (!is_killing).then(|| POD_WORKER_SECONDS.timer(&[operation]));
        let mut now_seen = seen.clone();
        loop {
            tokio::select! {
                () = &mut work => return,
                changed = updates.changed() => {
                    let new = updates.borrow_and_update().clone();
                    let ends = new.is_gone || new.pod.metadata.is_deleting() || new.evicted.is_some();
                    let is_sooner = new.pod.grace_seconds() < update.pod.grace_seconds();
                    if changed.is_err() || new.is_paused || (ends && (!is_killing || is_sooner)) {
                        tokio::select! {
                            () = &mut work => (),
                            _ = self.signals.calls.lock() => (),
                        }
                        return;
                    }
                }
                () = self.signals.wake.notified() => {
                    let Ok(fresh) = self.look(update.pod.uid(), &now_seen).await else { continue };
                    now_seen = fresh;
                    probes.follow(&update.pod, &now_seen);
                    lock(&self.memory).health = probes.health();
                    let told = Steps { waiting: steps.waiting.clone(), ..Steps::default() };
                    let ending = self.ending(update);
                    self.publish(update, &now_seen, &told, ending.as_ref()).await;
                }
            }
        }
    }

    /// Executes an action. Returns whether to continue with the next.
    pub(super) async fn step(&self, pod: &Pod, step: &Step, seen: &Seen) -> bool {
        let ctx = &self.ctx;
        match step {
            Step::KillPod { grace_seconds } => {
                if let Err(error) = kill::pod(ctx, pod, seen, *grace_seconds).await {
                    ctx.record_event(pod, None, true, "FailedKillPod", format!("error killing pod: {error}"));
                    tokio::time::sleep(FAILURE_PAUSE).await;
                    return false;
                }
                true
            }
            Step::Reset { ids } => self.reset(pod, ids, seen).await,
            Step::MakeSandbox { attempt } => {
                self.prune_sandboxes(pod, seen).await;
                self.make_sandbox(pod, *attempt).await
            }
            Step::Kill { id, why, grace_seconds } => {
                if let Some(instance) = seen.instance(id) {
                    let grace = grace_seconds.unwrap_or_else(|| pod.grace_seconds());
                    kill::container(ctx, pod, instance, seen, grace, Some(*why), None).await;
                }
                true
            }
            Step::Start { name, role, attempt } => {
                let Some((_, container)) = pod.container(name) else { return true };
                if !self.volumes_ready(pod, seen, false).await {
                    return false;
                }
                let mounted = self.volumes.lock().await.mounted.clone();
                let (images, calls, kind) = (&self.images, &self.signals.calls, role.counted_as());
                ctx.counts.add(&STARTED_CONTAINERS, &[kind]);
                let started =
                    start::container(ctx, images, calls, pod, container, *role, *attempt, seen, &mounted).await;

                // The longer a device was away, the longer the container would otherwise wait after its return.
                let lacks_device = started.as_ref().is_err_and(|failure| failure.waiting.reason == assign::REASON);
                if !lacks_device && let Some(State::Exited(exit)) = seen.newest(name).map(|last| &last.state) {
                    lock(&self.memory).restarts.tried(name, exit.finished_at, ctx.now());
                }
                match started {
                    Ok(()) => drop(lock(&self.memory).failures.remove(name)),
                    Err(failure) => {
                        ctx.counts.add(&FAILED_CONTAINERS, &[kind, &failure.waiting.reason]);
                        self.count_user_namespace(pod, &FAILED_USER_NAMESPACES);
                        lock(&self.memory).failures.insert(name.clone(), failure);
                    }
                }
                self.prune(seen, name).await;
                true
            }
        }
    }

    /// Kills and removes containers, but keeps their logs. Returns whether it succeeded.
    async fn reset(&self, pod: &Pod, ids: &[String], seen: &Seen) -> bool {
        let live = seen.instances.iter().filter(|one| one.exit().is_none() && ids.contains(&one.id));
        let why = Some(KillReason::RestartAllContainers);
        join_all(live.map(|one| kill::container(&self.ctx, pod, one, seen, 0, why, None))).await;
        for id in ids {
            if let Err(error) = self.ctx.cri.remove_container(id).await {
                tracing::warn!(pod = %pod.display(), %error, "cannot remove a container to restart it");
                tokio::time::sleep(FAILURE_PAUSE).await;
                return false;
            }
        }
        true
    }

    pub(super) async fn make_sandbox(&self, pod: &Pod, attempt: u32) -> bool {
        if let Err(why) = Box::pin(offline::confirm(&self.ctx, pod)).await {
            let waiting = Waiting::new("ContainerCreating", why);
            let failure = Failure { waiting: waiting.clone(), retry_at: self.ctx.now() + RETRY_FIRST * 2 };
            if lock(&self.memory).sandbox_failure.replace(failure).is_none_or(|before| before.waiting != waiting) {
                tracing::info!(pod = %pod.display(), "not starting a pod: {}", waiting.message);
            }
            return false;
        }
        if !self.volumes_ready(pod, &Seen::default(), false).await {
            return false;
        }
        if attempt > 0 {
            let message = "Pod sandbox changed, it will be killed and re-created.".to_owned();
            self.ctx.record_event(pod, None, false, "SandboxChanged", message);
        }
        self.ctx.counts.add(&STARTED_PODS, &[]);
        self.count_user_namespace(pod, &STARTED_USER_NAMESPACES);
        match start::sandbox(&self.ctx, &self.signals.calls, pod, attempt).await {
            Ok(_) => {
                lock(&self.memory).sandbox_failure = None;
                true
            }
            Err(error) => {
                self.ctx.counts.add(&FAILED_PODS, &[]);
                self.count_user_namespace(pod, &FAILED_USER_NAMESPACES);
                let (reason, message) = match &error {
                    SandboxError::Device(assign::DeviceError::Claim(_)) => {
                        ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {error}"))
                    }
                    _ => ("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {error}")),
                };
                self.ctx.record_event(pod, None, true, reason, message.clone());
                let retry_at = self.ctx.now() + RETRY_FIRST * 5;
                let waiting = match error {
                    SandboxError::Device(error) => Waiting::new(assign::REASON, error.to_string()),
                    _ => Waiting::new("ContainerCreating", message),
                };
                lock(&self.memory).sandbox_failure = Some(Failure { waiting, retry_at });
                false
            }
        }
    }

    fn count_user_namespace(&self, pod: &Pod, what: &'static Counted) {
        if pod.spec.host_users == Some(false) {
            self.ctx.counts.add(what, &[]);
        }
    }

    /// Frees the addresses of sandboxes that have died, as all do in a reboot, and removes those without containers.
    /// The newest stays, because it counts the attempts.
    async fn prune_sandboxes(&self, pod: &Pod, seen: &Seen) {
        for (age, sandbox) in seen.sandboxes.iter().enumerate().filter(|(_, sandbox)| !sandbox.is_ready) {
            let mut pruned = self.ctx.cri.stop_sandbox(&sandbox.id).await;
            if pruned.is_ok() && age > 0 && seen.instances.iter().all(|one| one.sandbox_id != sandbox.id) {
                pruned = self.ctx.cri.remove_sandbox(&sandbox.id).await;
            }
            if let Err(error) = pruned {
                tracing::warn!(pod = %pod.display(), %error, "cannot clean up an old sandbox");
            }
        }
    }

    /// Removes old containers except the last one that exited.
    pub(super) async fn prune(&self, seen: &Seen, name: &str) {
        let old = seen.instances.iter().filter(|one| one.name == name && !one.is_running()).skip(1);
        for instance in old {
            if self.ctx.cri.remove_container(&instance.id).await.is_ok() && !instance.log_path.is_empty() {
                let pod = history::id_of(&self.updates.borrow().pod);
                let (name, restart) = (instance.name.clone(), instance.attempt);
                history::retire(&self.ctx, pod, move |file| file.container == name && file.restart == restart).await;
            }
        }
    }
}
