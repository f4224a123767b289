//! The containers of a pod that the runtime does not list, although they may run or have run.
//!
//! A containerd that starts on a full disk hides its containers from CRI (containerd issue 7247), but keeps their records
//! and tasks. A container that must not run twice is also known from [`started`]. Both kinds join the pod's other
//! containers: in an unknown state while they may run, and otherwise as ended.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use super::make::names;
use super::seen::{Exit, Instance, Seen, State};
use super::{started, status};
use crate::cgroups::tree::kill_all_in;
use crate::context::Context;
use skiff_cri::client::CriResult;
use skiff_object::{StringMap, Timestamp};
use skiff_pod::spec::NodePod;
use skiff_runtime::containerd::containers::{self, Record};

/// The exit code of a container whose end nobody has seen.
pub(super) const LOST_CODE: i32 = 137;

/// Tells one start of the runtime from another: each makes a new socket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RuntimeStart {
    inode: u64,
    changed_at: (i64, i64),
}

/// Adds the containers that the runtime hides to what one pod worker observes.
#[derive(Default)]
pub(super) struct Finder {
    /// Only a start of containerd hides containers. A later record that CRI lacks is of a container that is being created.
    surveyed: Option<RuntimeStart>,
    /// The IDs of the containers that this start has hidden, and that still have a record.
    hidden: HashSet<String>,
    /// The IDs of the hidden containers that were added to the last observation.
    added: HashSet<String>,
}

impl RuntimeStart {
    pub fn read(ctx: &Context) -> Option<Self> {
        let socket = ctx.config.runtime_socket().metadata().ok()?;
        Some(Self { inode: socket.ino(), changed_at: (socket.ctime(), socket.ctime_nsec()) })
    }
}

impl Finder {
    /// Keeps only what the runtime has reported itself, so that a container which it finds again is read again.
    pub fn without_added(&self, mut seen: Seen) -> Seen {
        seen.instances.retain(|instance| !self.added.contains(&instance.id));
        seen
    }

    /// Adds what the runtime has left out of `seen`. `start` was read before that look.
    pub async fn complete(
        &mut self,
        ctx: &Context,
        pod: &NodePod,
        start: Option<RuntimeStart>,
        before: &Seen,
        seen: &mut Seen,
    ) -> CriResult<()> {
        let is_new = seen.sandboxes.is_empty() && !ctx.paths.pod(pod.uid()).exists();
        let is_surveyed = self.surveyed.is_some() && self.surveyed == RuntimeStart::read(ctx);
        let has_none = is_new || (is_surveyed && self.hidden.is_empty());
        let mut records = if has_none { Vec::new() } else { list(ctx, &names::of_pod(pod.uid())).await? };
        records
            .retain(|record| seen.instance(&record.id).is_none() && (!is_surveyed || self.hidden.contains(&record.id)));

        let mut unlisted = Vec::new();
        for record in records {
            if is_listed_now(ctx, &record.id).await? {
                continue;
            }
            let has_ended = before.instance(&record.id).is_some_and(|known| known.exit().is_some());
            let runs = !has_ended && may_run(ctx, &record).await;
            unlisted.push((instance_of(record), runs));
        }
        self.surveyed = start;
        self.hidden = unlisted.iter().map(|(instance, _)| instance.id.clone()).collect();

        for run in started::read(&ctx.paths, pod) {
            let is_outdated = seen.newest(&run.name).is_some_and(|newest| newest.attempt >= run.attempt);
            if !is_outdated && !self.hidden.contains(&run.id) && !is_listed_now(ctx, &run.id).await? {
                let runs = has_processes(ctx, pod.uid(), &run.id);
                unlisted.push((run, runs));
            }
        }

        self.added.retain(|id| before.instance(id).is_some());
        self.added.extend(unlisted.iter().map(|(instance, _)| instance.id.clone()));
        add(pod, unlisted, before, seen, ctx.now());
        Ok(())
    }
}

/// The containers with these labels that may run, and are not among those that the runtime has `listed`.
pub(crate) async fn running(
    ctx: &Context,
    labels: &StringMap,
    listed: &[k8s_cri::v1::Container],
) -> CriResult<Vec<Record>> {
    let mut running = Vec::new();
    for record in list(ctx, labels).await? {
        if listed.iter().all(|one| one.id != record.id) && may_run(ctx, &record).await {
            running.push(record);
        }
    }
    Ok(running)
}

/// Stops the container if the runtime does not list it, and returns whether that is so. The next look shows the effect.
pub(super) async fn stop(ctx: &Context, pod: &NodePod, instance: &Instance, grace: Duration) -> bool {
    let id = &instance.id;
    if instance.state != State::Unknown || !matches!(ctx.cri.container(id).await, Ok(None)) {
        return false;
    }

    tracing::warn!(pod = %pod.display(), id, "stopping a container that the runtime has lost; check for a full disk");
    let _thawed = ctx.cgroups.as_ref().map(|cgroups| cgroups.freezer().stopping(pod.uid()));
    if ctx.has_containerd()
        && let Err(error) = containers::stop(ctx.cri.channel(), id, grace).await
    {
        tracing::warn!(pod = %pod.display(), id, error = error.message(), "cannot stop a container through its shim");
    }
    if let Some(dir) = ctx.cgroups.as_ref().and_then(|cgroups| cgroups.running_containers(pod.uid()).remove(id)) {
        kill_all_in(&dir);
    }
    true
}

/// Removes a container that has ended, whether the runtime lists it or not.
pub(super) async fn remove_container(ctx: &Context, pod: &NodePod, id: &str) -> CriResult<()> {
    started::forget(&ctx.paths, pod, id);
    if ctx.has_containerd() && ctx.cri.container(id).await?.is_none() {
        return Ok(containers::remove(ctx.cri.channel(), id).await?);
    }
    ctx.cri.remove_container(id).await
}

/// The worker creates containers while it looks. One that has come since the list must not be reported as ended.
async fn is_listed_now(ctx: &Context, id: &str) -> CriResult<bool> {
    Ok(ctx.cri.container(id).await?.is_some())
}

async fn list(ctx: &Context, labels: &StringMap) -> CriResult<Vec<Record>> {
    if !ctx.has_containerd() {
        return Ok(Vec::new());
    }
    match containers::list(ctx.cri.channel(), labels).await {
        // A proxy in front of containerd may offer only CRI.
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(Vec::new()),
        listed => Ok(listed?),
    }
}

async fn may_run(ctx: &Context, record: &Record) -> bool {
    let uid = record.labels.get(names::POD_UID);
    uid.is_some_and(|uid| has_processes(ctx, uid, &record.id))
        || containers::may_run(ctx.cri.channel(), &record.id).await
}

/// Other cgroups in that of the pod are none of the runtime's: Docker in a pod may put its containers there.
fn has_processes(ctx: &Context, uid: &str, id: &str) -> bool {
    ctx.cgroups.as_ref().is_some_and(|cgroups| cgroups.running_containers(uid).contains_key(id))
}

fn instance_of(record: Record) -> Instance {
    let name = record.labels.get(names::CONTAINER_NAME).cloned().unwrap_or_default();
    Instance {
        image: record.image,
        image_id: record.image_id,
        log_path: record.log_path,
        ..unknown(record.id, name, record.attempt, record.sandbox_id, record.created_at)
    }
}

pub(super) fn unknown(id: String, name: String, attempt: u32, sandbox_id: String, created_at: Timestamp) -> Instance {
    Instance {
        id,
        name,
        attempt,
        sandbox_id,
        state: State::Unknown,
        created_at,
        image: String::new(),
        image_id: String::new(),
        spec_hash: String::new(),
        log_path: String::new(),
        user: None,
        recursive_read_only: Vec::new(),
        devices: Default::default(),
    }
}

/// Adds the `unlisted` containers to `seen`. The flag of each says whether it may run.
fn add(pod: &NodePod, unlisted: Vec<(Instance, bool)>, before: &Seen, seen: &mut Seen, now: Timestamp) {
    let listed = seen.instances.len();
    seen.instances.extend(unlisted.iter().map(|(instance, _)| instance.clone()));

    for (index, (instance, _)) in unlisted.iter().enumerate().filter(|(_, (_, runs))| !runs) {
        let earlier = before.instance(&instance.id);
        let known = earlier.and_then(Instance::exit).cloned().or_else(|| status::reported_exit(pod, &instance.id));
        let exit = known.unwrap_or_else(|| {
            let (code, reason) =
                if is_passed(pod, instance, seen) { (0, "Completed") } else { (LOST_CODE, "ContainerStatusUnknown") };
            Exit {
                code,
                reason: reason.into(),
                message: "The container runtime has lost track of the container, which may have run.".into(),
                started_at: None,
                finished_at: if earlier.is_some() { now } else { instance.created_at },
            }
        });
        seen.instances[listed + index].state = State::Exited(exit);
    }
    seen.sort();
}

/// Whether it is the last run of an init container that has completed, since a later container of its sandbox has begun.
fn is_passed(pod: &NodePod, instance: &Instance, seen: &Seen) -> bool {
    let inits = &pod.spec.init_containers;
    let Some(at) = inits.iter().position(|init| init.name == instance.name && !init.is_sidecar()) else { return false };

    let beside = || seen.instances.iter().filter(|other| other.sandbox_id == instance.sandbox_id);
    let is_last = beside().all(|other| other.name != instance.name || other.attempt <= instance.attempt);
    let mut later = inits[at + 1..].iter().chain(&pod.spec.containers);
    is_last && later.any(|later| beside().any(|other| other.name == later.name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pods::plan::{KillReason, Memory, Step, next_steps};
    use crate::pods::seen::Sandbox;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    /// A pod with a ready sandbox, of whose containers the runtime lists none.
    fn seen_of(pod: &NodePod, unlisted: &[(&str, bool)]) -> Seen {
        let sandbox = Sandbox { id: "s".into(), is_ready: true, ips: vec!["10.0.0.2".into()], ..Sandbox::default() };
        let mut seen = Seen { sandboxes: vec![sandbox], instances: Vec::new() };
        let instance = |name: &str| unknown(format!("{name}-id"), name.into(), 0, "s".into(), NOW);
        let unlisted = unlisted.iter().map(|(name, runs)| (instance(name), *runs)).collect();
        add(pod, unlisted, &Seen::default(), &mut seen, NOW);
        seen
    }

    fn steps(pod: &NodePod, unlisted: &[(&str, bool)]) -> Vec<Step> {
        next_steps(pod, None, &seen_of(pod, unlisted), &Memory::default(), NOW).steps
    }

    #[test]
    fn a_hidden_container_is_stopped_and_starts_again_only_by_its_own_policy() {
        let spec = json!({"containers": [{"name": "once", "restartPolicy": "Never"}, {"name": "web"}]});
        let pod: NodePod = serde_json::from_value(json!({ "spec": spec })).unwrap();

        let stopped = steps(&pod, &[("once", false), ("web", true)]);
        assert_eq!(stopped, [Step::Kill { id: "web-id".into(), why: KillReason::StateUnknown, grace_seconds: None }]);
        let started = steps(&pod, &[("once", false), ("web", false)]);
        assert!(matches!(&started[..], [Step::Start { name, attempt: 1, .. }] if name == "web"), "{started:?}");
    }

    #[test]
    fn an_end_that_is_reported_or_proven_stays_and_any_other_is_a_failure() {
        let spec = json!({"initContainers": [{"name": "init"}], "containers": [{"name": "done"}, {"name": "lost"}]});
        let done =
            json!({"name": "done", "state": {"terminated": {"exitCode": 0, "containerID": "containerd://done-id"}}});
        let pod: NodePod =
            serde_json::from_value(json!({"spec": spec, "status": {"containerStatuses": [done]}})).unwrap();
        let code = |seen: &Seen, name: &str| seen.newest(name).unwrap().exit().unwrap().code;

        let all = seen_of(&pod, &[("init", false), ("done", false), ("lost", false)]);
        assert_eq!(["init", "done", "lost"].map(|name| code(&all, name)), [0, 0, LOST_CODE]);
        assert_eq!(code(&seen_of(&pod, &[("init", false)]), "init"), LOST_CODE);
    }
}
