//! Executes actions. It neither decides nor retries.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;

use super::Signals;
use super::state::{Action, Begun, Outcome};
use super::volumes::Volumes;
use crate::context::ContextRef;
use crate::devices::assign;
use crate::failover::gate;
use crate::images::Images;
use crate::metrics::{
    Counted, FAILED_CONTAINERS, FAILED_PODS, FAILED_USER_NAMESPACES, STARTED_CONTAINERS, STARTED_PODS,
    STARTED_USER_NAMESPACES,
};
use crate::pods::manager::Pods;
use crate::pods::plan::{CNI_FAILED, Failure, KillReason, Step, Waiting};
use crate::pods::resize::{self, Applied, Resizes};
use crate::pods::seen::Seen;
use crate::pods::start::{self, SandboxError};
use crate::pods::{hidden, kill, offline, pace};
use skiff_pod::spec::NodePod;

const CONFIRM_RETRY: Duration = Duration::from_secs(2);
const SANDBOX_RETRY: Duration = Duration::from_secs(5);
/// How many messages are remembered, so that retries do not repeat them.
const LOGGED_MAX: usize = 4;

pub(super) struct Executor {
    pub ctx: ContextRef,
    pub images: Arc<Images>,
    pub pods: Weak<Pods>,
    pub volumes: Volumes,
    signals: Arc<Signals>,
    logged: Vec<String>,
}

impl Executor {
    pub fn new(ctx: ContextRef, images: Arc<Images>, signals: Arc<Signals>) -> Self {
        Self { ctx, images, pods: Weak::new(), volumes: Volumes::default(), signals, logged: Vec::new() }
    }

    pub async fn execute(&mut self, action: &Action, begun: &Begun) -> Outcome {
        let Begun { pod, seen, .. } = begun;
        match action {
            Action::Confirm => self.confirm(pod).await,
            Action::SetUpVolumes => self.set_up_volumes_under_lease(pod, seen).await,
            Action::Step(step) => self.step(pod, step, seen).await,
            Action::Resize(resizes, applied) => self.resize(pod, resizes, applied.clone()).await,
            Action::Collect(garbage) => self.collect(pod, garbage, seen).await,
            Action::Unprepare => self.unprepare(pod).await,
            Action::Release => self.release(pod).await,
            Action::Delete => self.delete(pod).await,
            Action::Forget => self.forget(pod).await,
        }
    }

    /// Logs a failure, unless an earlier attempt has.
    pub fn failed(&mut self, pod: &NodePod, what: &str, error: &dyn std::fmt::Display) -> Outcome {
        if self.is_news(&format!("{what}: {error}")) {
            tracing::warn!(pod = %pod.display(), %error, "{what}; trying again");
        }
        Outcome::Failed
    }

    fn is_news(&mut self, message: &str) -> bool {
        let is_news = self.logged.iter().all(|logged| logged != message);
        if is_news {
            self.logged.insert(0, message.to_owned());
            self.logged.truncate(LOGGED_MAX);
        }
        is_news
    }

    async fn confirm(&mut self, pod: &NodePod) -> Outcome {
        let alone = match self.pods.upgrade() {
            Some(pods) => pods.check_predecessors(pod).await,
            None => Ok(()),
        };
        let confirmed = match &alone {
            Ok(()) => offline::confirm(&self.ctx, pod).await,
            Err(error) => Err(error.to_string()),
        };
        let Err(why) = confirmed else { return Outcome::Done };

        if self.is_news(&why) {
            tracing::info!(pod = %pod.display(), "not starting a pod: {why}");
            if alone.is_err() {
                self.ctx.record_event(
                    pod,
                    None,
                    false,
                    "WaitingForPredecessor",
                    format!("Not starting the pod: {why}"),
                );
            }
        }
        let waiting = Waiting::new("ContainerCreating", why);
        Outcome::NotStarted(Failure { waiting, retry_at: self.ctx.now() + CONFIRM_RETRY })
    }

    async fn set_up_volumes_under_lease(&mut self, pod: &NodePod, seen: &Seen) -> Outcome {
        let ctx = self.ctx.clone();
        if let Some(set_up) = gate::while_open(&ctx, pod, Box::pin(self.set_up_volumes(pod, seen))).await {
            return Outcome::SetUp(set_up);
        }
        gate::until_open(&ctx, pod, CONFIRM_RETRY).await;
        Outcome::Interrupted
    }

    async fn step(&mut self, pod: &NodePod, step: &Step, seen: &Seen) -> Outcome {
        let ctx = &self.ctx;
        match step {
            Step::KillPod { grace_seconds } => {
                let Err(error) = kill::pod(ctx, pod, seen, *grace_seconds).await else { return Outcome::Done };
                ctx.record_event(pod, None, true, "FailedKillPod", format!("error killing pod: {error}"));
                Outcome::Failed
            }
            Step::Reset { ids } => self.reset(pod, ids, seen).await,
            Step::MakeSandbox { attempt } => self.make_sandbox(pod, *attempt).await,
            Step::Kill { id, why, grace_seconds } => {
                if let Some(instance) = seen.instance(id) {
                    let grace = grace_seconds.unwrap_or_else(|| pod.grace_seconds());
                    kill::container(ctx, pod, instance, seen, grace, Some(*why), None).await;
                }
                Outcome::Done
            }
            // A start that passes here and then stalls finds its sandbox killed.
            Step::Start { .. } if !gate::is_open(ctx, pod) => {
                let waiting = Waiting::new("ContainerCreating", gate::CLOSED);
                Outcome::NotStarted(Failure { waiting, retry_at: ctx.now() + CONFIRM_RETRY })
            }
            Step::Start { name, role, attempt } => {
                let Some((_, container)) = pod.container(name) else { return Outcome::Done };
                if ctx.pace.renew_refusal(pod, container, seen) {
                    return self.wait_for_memory(pod);
                }

                let calls = &self.signals.calls;
                let mounted = &self.volumes.mounted;
                ctx.counts.add(&STARTED_CONTAINERS, &[role.counted_as()]);
                let started =
                    start::container(ctx, &self.images, calls, pod, container, *role, *attempt, seen, mounted);
                let Err(failure) = started.await else {
                    ctx.container_started.notify_one();
                    return Outcome::Done;
                };
                if failure.waiting.reason == pace::REASON {
                    return self.wait_for_memory(pod);
                }

                ctx.counts.add(&FAILED_CONTAINERS, &[role.counted_as(), &failure.waiting.reason]);
                self.count_user_namespace(pod, &FAILED_USER_NAMESPACES);
                Outcome::NotStarted(failure)
            }
        }
    }

    /// Kills and removes containers, but keeps their logs.
    async fn reset(&mut self, pod: &NodePod, ids: &[String], seen: &Seen) -> Outcome {
        let live = seen.instances.iter().filter(|one| one.exit().is_none() && ids.contains(&one.id));
        let why = Some(KillReason::RestartAllContainers);
        join_all(live.map(|one| kill::container(&self.ctx, pod, one, seen, 0, why, None))).await;
        for id in ids {
            if let Err(error) = hidden::remove_container(&self.ctx, pod, id).await {
                return self.failed(pod, "cannot remove a container to restart it", &error);
            }
        }
        Outcome::Done
    }

    fn wait_for_memory(&mut self, pod: &NodePod) -> Outcome {
        if self.is_news(pace::MESSAGE) {
            self.ctx.record_event(pod, None, true, pace::REASON, pace::MESSAGE.to_owned());
        }
        Outcome::NotStarted(pace::refusal(self.ctx.now()))
    }

    async fn make_sandbox(&mut self, pod: &NodePod, attempt: u32) -> Outcome {
        let ctx = self.ctx.clone();
        let Some(_turn) = ctx.pace.sandbox(pod).await else { return self.wait_for_memory(pod) };

        if attempt > 0 {
            let message = "Pod sandbox changed, it will be killed and re-created.".to_owned();
            self.ctx.record_event(pod, None, false, "SandboxChanged", message);
        }
        // The runtime has nothing of the pod that runs. What it has lost track of would run twice.
        if let Some(cgroups) = &self.ctx.cgroups {
            cgroups.kill_pod(pod.uid());
        }

        self.ctx.counts.add(&STARTED_PODS, &[]);
        self.count_user_namespace(pod, &STARTED_USER_NAMESPACES);
        let Err(error) = start::sandbox(&self.ctx, &self.signals.calls, pod, attempt).await else {
            return Outcome::Done;
        };

        self.ctx.counts.add(&FAILED_PODS, &[]);
        self.count_user_namespace(pod, &FAILED_USER_NAMESPACES);
        let (reason, message) = match &error {
            SandboxError::Device(assign::DeviceError::Claim(_)) => {
                ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {error}"))
            }
            SandboxError::NetworkNotReady(_) => ("NetworkNotReady", error.to_string()),
            _ => ("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {error}")),
        };
        self.ctx.record_event(pod, None, true, reason, message.clone());
        let waiting = match error {
            SandboxError::Device(error) => Waiting::new(assign::REASON, error.to_string()),
            _ if is_failure_of_cni(&message) => Waiting::new(CNI_FAILED, message),
            _ => Waiting::new("ContainerCreating", message),
        };
        Outcome::NotStarted(Failure { waiting, retry_at: self.ctx.now() + SANDBOX_RETRY })
    }

    async fn resize(&mut self, pod: &NodePod, resizes: &Resizes, mut applied: Applied) -> Outcome {
        let error = resize::apply(&self.ctx, pod, resizes, &mut applied).await.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|error| self.is_news(error)) {
            tracing::warn!(pod = %pod.display(), error, "cannot resize a pod yet");
            let message = resize::describe("error", pod, pod.metadata.generation, Some(error.as_str()));
            self.ctx.record_event(pod, None, true, "ResizeError", message);
        }
        Outcome::Resized { applied, error }
    }

    fn count_user_namespace(&self, pod: &NodePod, what: &'static Counted) {
        if pod.spec.host_users == Some(false) {
            self.ctx.counts.add(what, &[]);
        }
    }
}

/// Only the beginning of containerd's description counts, since the rest may quote the pod.
fn is_failure_of_cni(message: &str) -> bool {
    message.split_once(" desc = ").is_some_and(|(_, why)| why.starts_with("failed to setup network for sandbox"))
}
