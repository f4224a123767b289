//! In-place resize of running pods.

use std::collections::HashMap;

use super::seen::Seen;
use super::{allocate, status};
use crate::cgroups::amounts;
use crate::cgroups::tree::CgroupError;
use crate::context::Context;
use crate::usage;
use skiff_base::error::ErrorChain;
use skiff_cri::client::CriError;
use skiff_object::tree::{from_tree, json};
use skiff_object::{StringMap, Tree, TreePath};
use skiff_pod::qos::QosClass;
use skiff_pod::spec::{Container, NodePod, Resources};
use skiff_pod::totals;
use skiff_pod::totals::{millis, whole};

/// Resources that were last applied to a running pod.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    /// By container ID.
    containers: HashMap<String, Given>,
    /// Of the pod's cgroup.
    pub pod: Option<Resources>,
}

impl Applied {
    pub(crate) fn of_container(&self, id: &str) -> Option<&Resources> {
        self.containers.get(id).map(|given| &given.resources)
    }
}

#[derive(Clone, Debug)]
struct Given {
    resources: Resources,
    amounts: Amounts,
}

impl Given {
    fn new(pod: &NodePod, resources: &Resources) -> Self {
        Self { resources: resources.clone(), amounts: Amounts::of(pod, resources) }
    }
}

/// Request and limit of resizable resources. Pod-level limits apply where the container has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Amounts {
    cpu: [i64; 2],
    memory: [i64; 2],
}

impl Amounts {
    fn of(pod: &NodePod, resources: &Resources) -> Self {
        let of_pod = pod.spec.resources.as_ref();
        let both = |name: &str, read: fn(&StringMap, &str) -> i64| {
            let limit = match read(&resources.limits, name) {
                0 => of_pod.map_or(0, |of_pod| read(&of_pod.limits, name)),
                own => own,
            };
            [read(&resources.requests, name), limit]
        };
        Self { cpu: both("cpu", millis), memory: both("memory", whole) }
    }
}

/// The state of a resize, for the pod's status.
#[derive(Clone, Debug, Default)]
pub struct ResizeReport {
    pub in_progress: bool,
    /// The generation of the pod that has asked for it, if this process has seen it begin.
    pub generation: Option<i64>,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    pub applied: Applied,
}

/// The messages are in the pod's status. One with the usage would change it, and so start the next attempt at once.
#[derive(Debug, thiserror::Error)]
pub enum ResizeError {
    #[error("cannot set the memory limit ({limit}) below current usage of {user}")]
    BelowUsage { user: String, limit: i64 },
    #[error("cannot lower the memory limit of container {0}: the runtime does not report its usage")]
    UnknownUsage(String),
    #[error("cannot resize container {0}: {message}", message = .1.message())]
    Runtime(String, CriError),
    #[error("cannot resize the pod: {}", ErrorChain(.0))]
    Cgroup(#[from] CgroupError),
}

/// Pending changes of a pod's resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resizes {
    pub containers: Vec<Resize>,
    /// Whether the limits of the pod's cgroup change.
    pod: bool,
}

impl Resizes {
    pub fn is_empty(&self) -> bool {
        self.containers.is_empty() && !self.pod
    }
}

/// A running container whose resources differ from the applied ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    pub id: String,
    pub name: String,
    pub needs_restart: bool,
}

/// Compares the specification with the applied resources. New containers were created with their current resources.
pub fn wanted(pod: &NodePod, seen: &Seen, applied: &mut Applied) -> Resizes {
    applied.containers.retain(|id, _| seen.instance(id).is_some_and(|instance| instance.is_running()));
    let mut containers = Vec::new();
    for instance in seen.running() {
        let Some((_, container)) = pod.container(&instance.name) else { continue };
        let before = || Given::new(pod, &given_before(pod, container, &instance.id));
        let given = applied.containers.entry(instance.id.clone()).or_insert_with(before);
        let now = Amounts::of(pod, &container.resources);
        if given.amounts != now {
            let needs_restart = needs_restart(container, given.amounts, now);
            containers.push(Resize { id: instance.id.clone(), name: instance.name.clone(), needs_restart });
        }
    }

    // The cgroup is made with the sandbox, and stays while containers restart.
    let now = totals::reported(&pod.spec, true);
    if !seen.sandboxes.iter().any(|sandbox| sandbox.is_ready) {
        applied.pod = Some(now);
        return Resizes::default();
    }
    let of_pod = applied.pod.get_or_insert_with(|| pod_before(pod).unwrap_or_else(|| now.clone()));
    Resizes { containers, pod: *of_pod != now }
}

/// Whether the two versions of a pod have other amounts of CPU or memory.
pub fn differs(before: &NodePod, now: &NodePod) -> bool {
    let amounts = |pod: &NodePod| -> Vec<Amounts> {
        let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
        containers.map(|one| &one.resources).chain(&pod.spec.resources).map(|one| Amounts::of(pod, one)).collect()
    };
    amounts(before) != amounts(now)
}

/// The message of an Event about a resize, such as `Pod resize started: {"containers":[...],"generation":2}`.
pub fn describe(what: &str, pod: &NodePod, generation: i64, error: Option<&str>) -> String {
    let mut summary = json!({ "generation": generation });
    for (key, containers) in [("initContainers", &pod.spec.init_containers), ("containers", &pod.spec.containers)] {
        let sized = |one: &Container| json!({"name": one.name, "resources": status::resources_to_tree(&one.resources)});
        if !containers.is_empty() {
            summary.set(key, containers.iter().map(sized).collect::<Vec<Tree>>());
        }
    }
    if let Some(error) = error {
        summary.set("error", error);
    }
    format!("Pod resize {what}: {summary}")
}

/// The applied pod-level resources from the pod's status.
fn pod_before(pod: &NodePod) -> Option<Resources> {
    let is_running = pod.status.get("phase")?.as_str() == Some("Running");
    from_tree(pod.status.get("resources").filter(|_| is_running)?).ok()
}

/// The applied resources of a container that this process did not see before: from the pod's status, or else from its
/// specification.
fn given_before(pod: &NodePod, container: &Container, id: &str) -> Resources {
    let lists = ["containerStatuses", "initContainerStatuses"];
    let mut statuses = lists.iter().filter_map(|list| pod.status.get(list)?.as_array()).flatten();
    let is_reported = statuses.any(|status| status["containerID"].as_str().is_some_and(|known| known.ends_with(id)));
    let held = is_reported.then(|| allocate::held_by_status(pod));
    let held = held.as_ref().and_then(|held| held.container(&container.name));
    held.map_or_else(|| container.resources.clone(), |(_, held)| held.resources.clone())
}

fn needs_restart(container: &Container, given: Amounts, now: Amounts) -> bool {
    let policies = container.resize_policy.iter().filter(|policy| policy.restart_policy == "RestartContainer");
    policies.map(|policy| policy.resource_name.as_str()).any(|name| match name {
        "cpu" => given.cpu != now.cpu,
        "memory" => given.memory != now.memory,
        _ => false,
    })
}

/// Applies changed resources. The pod's limits are raised before those of its containers and lowered after them.
pub async fn apply(ctx: &Context, pod: &NodePod, resizes: &Resizes, applied: &mut Applied) -> Result<(), ResizeError> {
    // Cgroup v1 refuses this while a container has a higher limit.
    let _ = limit_pod(ctx, pod, applied).await;

    let mut outcome = Ok(());
    for resize in resizes.containers.iter().filter(|resize| !resize.needs_restart) {
        outcome = outcome.and(limit_container(ctx, pod, resize, applied).await);
    }

    match limit_pod(ctx, pod, applied).await {
        Ok(()) => applied.pod = Some(totals::reported(&pod.spec, true)),
        // It is tried again when those containers have stopped.
        Err(_) if resizes.containers.iter().any(|resize| resize.needs_restart) => (),
        Err(error) => outcome = outcome.and(Err(error)),
    }
    outcome
}

async fn limit_container(
    ctx: &Context,
    pod: &NodePod,
    resize: &Resize,
    applied: &mut Applied,
) -> Result<(), ResizeError> {
    let Some((_, container)) = pod.container(&resize.name) else { return Ok(()) };
    let failed = |error| ResizeError::Runtime(resize.name.clone(), error);
    let mut linux = amounts::of_container(pod, container, ctx.memory_bytes as i64, &ctx.cgroup_features);
    let before = applied.containers.get(&resize.id).map(|given| given.amounts);
    linux.cpu_quota = quota_update(before.map_or(0, |before| before.cpu[1]), linux.cpu_quota);

    let limit = linux.memory_limit_in_bytes;
    if is_lowered(before.map_or(0, |before| before.memory[1]), limit) {
        let used = usage::of_containers(ctx).await.map_err(failed)?.into_iter().find(|used| used.id == resize.id);
        let used = used.ok_or_else(|| ResizeError::UnknownUsage(resize.name.clone()))?;
        check_fits(used.memory_bytes, limit, format!("container {}", resize.name))?;
    }

    ctx.cri.update_resources(&resize.id, linux).await.map_err(failed)?;
    applied.containers.insert(resize.id.clone(), Given::new(pod, &container.resources));
    Ok(())
}

async fn limit_pod(ctx: &Context, pod: &NodePod, applied: &Applied) -> Result<(), ResizeError> {
    let Some(cgroups) = &ctx.cgroups else { return Ok(()) };
    let class = QosClass::of_pod(pod);
    let config = amounts::of_pod(&pod.spec, ctx.config.settings.limits);

    let limit = config.memory_bytes.unwrap_or(0);
    if is_lowered(applied.pod.as_ref().map_or(0, |given| whole(&given.limits, "memory")), limit) {
        let used = usage::group::read(cgroups, &cgroups.pod_path(pod.uid(), class));
        check_fits(used.working_set_bytes, limit, "the pod".into())?;
    }
    Ok(cgroups.apply_pod(pod.uid(), class, &config).await?)
}

/// In an update, 0 keeps the old quota and -1 lifts it. crun 1.8 fails on -1 with cgroup v1, so that is sent only if needed.
fn quota_update(limit_before: i64, quota: i64) -> i64 {
    if quota == 0 && limit_before != 0 { -1 } else { quota }
}

/// 0 is no limit.
fn is_lowered(before: i64, now: i64) -> bool {
    now != 0 && (before == 0 || now < before)
}

/// Cgroup v2 takes any limit, and kills what does not fit. It can drop the cache that is not in the working set.
fn check_fits(working_set_bytes: u64, limit: i64, user: String) -> Result<(), ResizeError> {
    if working_set_bytes < limit as u64 { Ok(()) } else { Err(ResizeError::BelowUsage { user, limit }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pods::seen::{Instance, Sandbox, State};
    use serde_json::json;
    use skiff_object::Timestamp;

    fn pod(cpu: &str, policy: &str) -> NodePod {
        serde_json::from_value(json!({"spec": {"containers": [{
            "name": "c", "resources": {"requests": {"cpu": cpu}},
            "resizePolicy": [{"resourceName": "cpu", "restartPolicy": policy}],
        }]}}))
        .unwrap()
    }

    fn running() -> Seen {
        let instance = Instance {
            id: "1".into(),
            name: "c".into(),
            attempt: 0,
            sandbox_id: String::new(),
            state: State::Running { started_at: Timestamp::UNIX_EPOCH },
            created_at: Timestamp::UNIX_EPOCH,
            image: String::new(),
            image_id: String::new(),
            spec_hash: String::new(),
            log_path: String::new(),
            user: None,
            recursive_read_only: Vec::new(),
            devices: Default::default(),
        };
        Seen { sandboxes: vec![Sandbox { is_ready: true, ..Sandbox::default() }], instances: vec![instance] }
    }

    #[test]
    fn a_changed_amount_is_applied_as_its_policy_says() {
        let (seen, mut applied) = (running(), Applied::default());
        let mut wanted = |pod: &NodePod| wanted(pod, &seen, &mut applied);
        assert!(wanted(&pod("1", "NotRequired")).is_empty());
        assert!(!wanted(&pod("2", "NotRequired")).containers[0].needs_restart);
        assert!(wanted(&pod("2", "RestartContainer")).containers[0].needs_restart);
        assert!(wanted(&pod("1000m", "RestartContainer")).is_empty());
    }

    #[test]
    fn only_a_quota_that_exists_is_lifted() {
        assert_eq!([quota_update(0, 0), quota_update(500, 0), quota_update(500, 20_000)], [0, -1, 20_000]);
    }

    #[test]
    fn limits_of_the_pod_are_those_of_its_containers_too() {
        let pod = |limit: &str| -> NodePod {
            let resources = json!({"limits": {"memory": limit}, "requests": {"memory": "1Mi"}});
            serde_json::from_value(json!({"spec": {"containers": [{"name": "c"}], "resources": resources}})).unwrap()
        };
        let (seen, mut applied) = (running(), Applied::default());
        assert!(wanted(&pod("1Gi"), &seen, &mut applied).is_empty());
        let resizes = wanted(&pod("2Gi"), &seen, &mut applied);
        assert!(resizes.pod && resizes.containers.len() == 1);

        let between_restarts = Seen { instances: Vec::new(), ..running() };
        assert!(wanted(&pod("2Gi"), &between_restarts, &mut applied).pod);
        assert!(wanted(&pod("2Gi"), &Seen::default(), &mut applied).is_empty());
        assert!(wanted(&pod("2Gi"), &between_restarts, &mut applied).is_empty(), "a new sandbox has the new limits");
    }
}
