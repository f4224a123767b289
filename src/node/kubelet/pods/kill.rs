//! Stops containers: preStop hooks first, sidecars last.

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{FusedFuture, join_all};
use skiff_runtime::containerd::cni_cache::{self, Results};
use tokio::sync::watch;

use super::plan::KillReason;
use super::seen::{Instance, Seen};
use super::{hidden, hooks};
use crate::context::Context;
use skiff_cri::client::CriError;
use skiff_pod::spec::{Container, Handler, NodePod, Role};

/// Minimum grace period after the preStop hook.
const GRACE_SECONDS_MIN: i64 = 2;

/// Stops all containers of the pod, then its sandboxes.
///
/// All preStop hooks run concurrently. A sidecar is stopped when the main containers and all later sidecars have
/// exited, or the grace period is over.
pub(crate) async fn pod(ctx: &Context, pod: &NodePod, seen: &Seen, grace_seconds: i64) -> Result<(), CriError> {
    let _thawed = ctx.cgroups.as_ref().map(|cgroups| cgroups.freezer().stopping(pod.uid()));
    let live = to_stop(seen);
    let running = watch::Sender::new(live.iter().map(|one| one.name.clone()).collect::<BTreeSet<_>>());
    join_all(live.into_iter().map(async |one| {
        let turn = Turn { running: running.subscribe(), after: stopped_before(pod, &one.name) };
        container(ctx, pod, one, seen, grace_seconds, None, Some(turn)).await;
        running.send_modify(|names| _ = names.remove(&one.name));
    }))
    .await;
    for ready in seen.sandboxes.iter().filter(|sandbox| sandbox.is_ready) {
        sandbox(ctx, &ready.id).await?;
    }
    Ok(())
}

/// Stops a sandbox, which releases its address. A sandbox that is gone counts as stopped.
pub async fn sandbox(ctx: &Context, id: &str) -> Result<(), CriError> {
    let stopped = ctx.cri.stop_sandbox(id).await.or_else(unless_gone);

    // A disk that was full when the sandbox started leaves a result on which every attempt would fail.
    if stopped.is_err() && cni_cache::remove_damaged(Path::new(cni_cache::DIR), Results::OfSandbox(id)) > 0 {
        return ctx.cri.stop_sandbox(id).await.or_else(unless_gone);
    }
    stopped
}

/// A container that was only created gets no signal, hook or Event.
fn to_stop(seen: &Seen) -> Vec<&Instance> {
    seen.instances.iter().filter(|one| one.may_run()).collect()
}

fn unless_gone(error: CriError) -> Result<(), CriError> {
    if error.is_not_found() { Ok(()) } else { Err(error) }
}

/// Termination order: the containers to wait for after the preStop hook.
pub struct Turn {
    running: watch::Receiver<BTreeSet<String>>,
    after: Vec<String>,
}

impl Turn {
    async fn wait(mut self) {
        let has_come = |running: &BTreeSet<String>| !self.after.iter().any(|name| running.contains(name));
        let _ = self.running.wait_for(has_come).await;
    }
}

/// The containers that must exit before `name`. Only sidecars wait.
fn stopped_before(pod: &NodePod, name: &str) -> Vec<String> {
    let inits = &pod.spec.init_containers;
    let Some(at) = inits.iter().position(|one| one.name == name && one.is_sidecar()) else {
        return Vec::new();
    };
    let later = inits.iter().skip(at + 1).filter(|one| one.is_sidecar());
    pod.spec.containers.iter().chain(later).map(|one| one.name.clone()).collect()
}

/// Stops a container. Failures are recorded as events, and the worker retries.
pub async fn container(
    ctx: &Context,
    pod: &NodePod,
    instance: &Instance,
    seen: &Seen,
    grace_seconds: i64,
    why: Option<KillReason>,
    turn: Option<Turn>,
) {
    // No hook can run in such a container.
    if hidden::stop(ctx, pod, instance, Duration::from_secs(grace_seconds.max(GRACE_SECONDS_MIN).unsigned_abs())).await
    {
        return;
    }
    let Some((role, spec)) = pod.container(&instance.name) else {
        let _ = ctx.cri.stop_container(&instance.id, grace_seconds.max(GRACE_SECONDS_MIN)).await;
        return;
    };
    ctx.record_event(pod, Some(&spec.name), false, "Killing", message(pod, role, spec, why));
    let target = Target { id: &instance.id, spec, is_running: instance.is_running() };
    stop(ctx, pod, target, seen, grace_seconds, turn).await;
}

/// Stops the container `id`, which has just been started, because its postStart hook has failed.
pub(crate) async fn after_failed_hook(ctx: &Context, pod: &NodePod, spec: &Container, id: &str, seen: &Seen) {
    ctx.record_event(pod, Some(&spec.name), false, "Killing", "FailedPostStartHook".into());
    stop(ctx, pod, Target { id, spec, is_running: true }, seen, pod.grace_seconds(), None).await;
}

struct Target<'a> {
    id: &'a str,
    spec: &'a Container,
    is_running: bool,
}

async fn stop(ctx: &Context, pod: &NodePod, target: Target<'_>, seen: &Seen, grace_seconds: i64, turn: Option<Turn>) {
    let _thawed = ctx.cgroups.as_ref().map(|cgroups| cgroups.freezer().stopping(pod.uid()));
    let Target { id, spec, is_running } = target;
    let began = ctx.clock.elapsed();
    let hook = spec.lifecycle.pre_stop.as_ref().filter(|_| grace_seconds > 0 && is_running);
    let preparing = async {
        let Some(hook) = hook else { return };
        let limit = hook_limit(hook, grace_seconds);
        let pod_ip = seen.pod_ip(pod, &ctx.config.node_ips());
        let run = hooks::run(ctx, pod, spec, id, &pod_ip, hook, limit);
        let late = || if hook.sleep.is_some() { Ok(()) } else { Err("timeout".to_owned()) };
        if let Err(error) = tokio::time::timeout(limit, run).await.unwrap_or_else(|_| late()) {
            tracing::debug!(pod = %pod.display(), container = spec.name, error, "preStop hook failed");
            ctx.record_event(pod, Some(&spec.name), true, "FailedPreStopHook", "PreStopHook failed".into());
        }
    };
    let mut preparing = pin!(preparing.fuse());
    let _ = tokio::time::timeout(Duration::from_secs(grace_seconds.unsigned_abs()), &mut preparing).await;

    let left = || grace_seconds - (ctx.clock.elapsed() - began).as_secs() as i64;
    if let Some(turn) = turn
        && let Ok(limit @ 1..) = u64::try_from(left())
    {
        let _ = tokio::time::timeout(Duration::from_secs(limit), turn.wait()).await;
    }

    // The signal does not wait for a hook that is late, and does not end it.
    let overrun = async {
        if !preparing.is_terminated() {
            preparing.await;
        }
    };
    let (stopped, ()) = tokio::join!(ctx.cri.stop_container(id, left().max(GRACE_SECONDS_MIN)), overrun);
    if let Err(error) = stopped {
        tracing::warn!(pod = %pod.display(), container = spec.name, %error, "cannot stop a container");
        ctx.record_event(pod, None, true, "FailedKillPod", format!("error killing pod: {error}"));
    }
}

/// A hook may work as long as its container lives. Sleeping only serves to delay the signal.
fn hook_limit(hook: &Handler, grace_seconds: i64) -> Duration {
    let overrun = if hook.sleep.is_some() { 0 } else { GRACE_SECONDS_MIN };
    Duration::from_secs(grace_seconds.saturating_add(overrun).unsigned_abs())
}

fn message(pod: &NodePod, role: Role, spec: &Container, why: Option<KillReason>) -> String {
    let kind = if role == Role::Init { "Init container" } else { "Container" };
    let name = &spec.name;
    let what = match why {
        None => return format!("Stopping container {name}"),
        Some(KillReason::LivenessFailed) => format!("{kind} {name} failed liveness probe"),
        Some(KillReason::StartupFailed) => format!("{kind} {name} failed startup probe"),
        Some(KillReason::DeviceChanged) => format!("{kind} {name} has a device that was unplugged or changed"),
        Some(KillReason::Resized) => return format!("Container {name} resize requires restart"),
        Some(KillReason::RestartAllContainers) => return format!("{kind} {name} is stopped to restart all containers"),
        Some(KillReason::StateUnknown) => format!("{kind} {name} is in an unknown state"),
        Some(KillReason::Superseded) => return format!("Stopping an earlier run of container {name}"),
        Some(KillReason::SpecChanged) => format!("{kind} {name} definition changed"),
    };
    let policy = spec.own_restart_policy().unwrap_or_else(|| pod.restart_policy());
    let restarts = why == Some(KillReason::SpecChanged) || policy.restarts(1);
    if restarts && role == Role::Main { format!("{what}, will be restarted") } else { what }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pods::seen::State;
    use serde_json::json;
    use skiff_object::Timestamp;

    #[test]
    fn sidecars_end_after_what_they_serve() {
        let sidecar = |name: &str| json!({"name": name, "restartPolicy": "Always"});
        let spec = json!({
            "initContainers": [sidecar("s1"), {"name": "i"}, sidecar("s2")],
            "containers": [{"name": "c"}],
        });
        let pod: NodePod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        let before = |name: &str| stopped_before(&pod, name);
        assert_eq!(before("s1"), ["c", "s2"]);
        assert_eq!(before("s2"), ["c"]);
        assert!(before("i").is_empty() && before("c").is_empty());
    }

    #[test]
    fn only_a_hook_that_does_something_outlasts_the_grace_period() {
        let limit = |hook| hook_limit(&serde_json::from_value(hook).unwrap(), 5).as_secs();
        assert_eq!(limit(json!({"exec": {"command": ["flush"]}})), 7);
        assert_eq!(limit(json!({"sleep": {"seconds": 30}})), 5);
    }

    #[test]
    fn a_container_that_was_never_started_is_not_killed() {
        let instance = |state| Instance {
            id: String::new(),
            name: String::new(),
            attempt: 0,
            sandbox_id: String::new(),
            state,
            created_at: Timestamp::UNIX_EPOCH,
            image: String::new(),
            image_id: String::new(),
            spec_hash: String::new(),
            log_path: String::new(),
            user: None,
            recursive_read_only: Vec::new(),
            devices: Default::default(),
        };
        let states = [State::Created, State::Unknown, State::Running { started_at: Timestamp::UNIX_EPOCH }];
        let seen = Seen { sandboxes: Vec::new(), instances: states.map(instance).into() };
        assert_eq!(to_stop(&seen), [&seen.instances[1], &seen.instances[2]]);
    }

    #[test]
    fn a_sandbox_that_is_gone_has_stopped() {
        assert!(unless_gone(tonic::Status::not_found("no such sandbox").into()).is_ok());
        assert!(unless_gone(tonic::Status::unavailable("no connection").into()).is_err());
    }
}
