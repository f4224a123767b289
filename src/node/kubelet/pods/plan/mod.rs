//! Computes the next actions for a pod from its specification and its state in the runtime. Pure.
//!
//! The worker executes the actions in order and calls this again after each change. [`Memory`] contains the only other
//! state, such as back-offs and failed starts.

pub mod restart;
mod waiting;

use std::collections::{BTreeMap, HashMap, HashSet};

use super::backoff::BackOff;
use super::seen::{Exit, Instance, Sandbox, Seen, State};
use skiff_object::{Timestamp, Tree, TreePath};
use skiff_pod::spec::{Container, NodePod, RestartPolicy, Role};
pub(crate) use waiting::{Failure, Waiting};

/// The reason in the status of a pod that had to go for lack of a resource.
pub(crate) const EVICTED: &str = "Evicted";

/// An action of the pod worker.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Stop all containers, then the sandbox.
    KillPod {
        grace_seconds: i64,
    },
    /// Create a sandbox. Older ones are stopped.
    MakeSandbox {
        attempt: u32,
    },
    Kill {
        id: String,
        why: KillReason,
        grace_seconds: Option<i64>,
    },
    Start {
        name: String,
        role: Role,
        attempt: u32,
    },
    /// Kill and remove these containers in order, for `RestartAllContainers`.
    Reset {
        ids: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillReason {
    LivenessFailed,
    StartupFailed,
    SpecChanged,
    /// Its resources have changed, and its resize policy is `RestartContainer`.
    Resized,
    /// One of its host devices was unplugged, or has other nodes now.
    DeviceChanged,
    /// A `RestartAllContainers` rule of another container matched.
    RestartAllContainers,
    /// The runtime does not know whether it runs.
    StateUnknown,
    /// It runs although there is a newer container or sandbox.
    Superseded,
}

/// Why the pod is terminated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The pod was deleted.
    Deleted,
    /// `activeDeadlineSeconds` is exceeded.
    DeadlineExceeded,
    /// The phase in the API is Succeeded or Failed, or the pod was rejected.
    Terminal,
    /// The kubelet evicts the pod.
    Evicted(Eviction),
}

impl Ending {
    /// At least a second, so that preStop hooks begin.
    pub(crate) fn grace_seconds(&self, pod: &NodePod) -> i64 {
        let seconds = match self {
            Self::Deleted | Self::DeadlineExceeded | Self::Terminal => pod.grace_seconds(),
            Self::Evicted(eviction) => eviction.grace_seconds.min(pod.grace_seconds()),
        };
        seconds.max(1)
    }
}

/// An eviction by the kubelet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    pub reason: &'static str,
    pub message: String,
    /// Whether to set the condition `DisruptionTarget`.
    pub is_disruption: bool,
    /// The pod's own grace period applies if it is shorter.
    pub grace_seconds: i64,
}

impl Eviction {
    /// For a hard threshold or a limit.
    pub(crate) fn at_once(message: String, is_disruption: bool) -> Self {
        Self { reason: EVICTED, message, is_disruption, grace_seconds: 1 }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Steps {
    pub steps: Vec<Step>,
    /// When to compute the actions again, if nothing changes before.
    pub ask_again_at: Option<Timestamp>,
    /// `state.waiting` of containers.
    pub waiting: BTreeMap<String, Waiting>,
    /// The pod is terminated: nothing runs or will be started.
    pub is_over: bool,
    /// All containers have exited and none will be restarted. The sandbox may still run.
    pub has_finished: bool,
}

/// State of the worker that is lost when the kubelet restarts, as upstream.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    pub restarts: BackOff,
    pub failures: BTreeMap<String, Failure>,
    /// Failure to create the sandbox.
    pub sandbox_failure: Option<Failure>,
    pub health: HashMap<String, Health>,
    /// IDs of the containers that are stopped in order to start them with another image, size or sandbox.
    pub replaced: HashSet<String>,
    pub resized: super::resize::ResizeReport,
    /// The machine is shutting down, so Services must stop using the pod.
    pub is_paused: bool,
    /// `allocatedResourcesStatus` of running containers, by ID.
    pub device_health: HashMap<String, Vec<skiff_object::Tree>>,
    /// Drivers have prepared devices for its ResourceClaims.
    pub has_prepared_claims: bool,
    /// The pod cannot start on this node, and fails.
    pub given_up: Option<Eviction>,
    /// How often each container has run before this process, according to its logs. Only for static pods.
    pub logged_runs: BTreeMap<String, u32>,
}

/// The message of waiting containers after the CNI plugin has failed. Unlike an Event, a tenant cannot write it.
pub const NO_NETWORK: &str = "the CNI plugin has failed to set up the pod's network";
/// The reason of a [`Failure`] of the CNI plugin. Users see `ContainerCreating` instead, as upstream.
pub(crate) const CNI_FAILED: &str = "CniFailed";

impl Failure {
    /// What the containers of a pod without a sandbox show. Other causes are only in events, as upstream.
    fn shown_without_sandbox(&self) -> Option<Waiting> {
        if self.waiting.reason == CNI_FAILED {
            return Some(Waiting::new("ContainerCreating", NO_NETWORK));
        }
        self.is_for_want_of_resources().then(|| self.waiting.clone())
    }

    /// Whether the start waits for a device or for memory, and has not been tried.
    pub(crate) fn is_for_want_of_resources(&self) -> bool {
        [crate::devices::assign::REASON, super::pace::REASON].contains(&self.waiting.reason.as_str())
    }
}

/// Probe results of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Health {
    pub is_started: bool,
    pub is_ready: bool,
    pub failed: Option<(KillReason, Option<i64>)>,
}

impl Memory {
    /// A new image or size may be the remedy, so it is tried at once.
    pub(crate) fn forget_failures_of_changed(&mut self, before: &NodePod, now: &NodePod) {
        let is_resized = before.spec.resources != now.spec.resources;
        for ((_, old), (_, new)) in before.all_containers().zip(now.all_containers()) {
            if is_resized || old.image != new.image || old.resources != new.resources {
                self.restarts.clear(&new.name);
                self.failures.remove(&new.name);
            }
        }
    }

    /// Remembers which containers `steps` stop in order to replace them.
    pub(crate) fn note_replaced(&mut self, steps: &Steps, seen: &Seen) {
        self.replaced.retain(|id| seen.instance(id).is_some());
        for step in &steps.steps {
            if let Step::Kill { id, why: KillReason::SpecChanged | KillReason::Resized, .. } = step {
                self.replaced.insert(id.clone());
            }
        }
    }

    /// Remembers the containers that run on in a sandbox that has died. They are stopped before their work is done, so an
    /// exit with 0 is no success.
    pub(crate) fn note_interrupted(&mut self, pod: &NodePod, seen: &Seen) {
        for container in &pod.spec.containers {
            let Some(instance) = seen.newest(&container.name).filter(|one| one.is_running()) else { continue };
            let has_lost_sandbox = seen.sandboxes.iter().any(|one| one.id == instance.sandbox_id && !one.is_ready);
            let policy = container.own_restart_policy().unwrap_or(pod.restart_policy());
            if has_lost_sandbox && policy == RestartPolicy::OnFailure {
                self.replaced.insert(instance.id.clone());
            }
        }
    }

    /// Whether the container is restarted whatever its exit code, because the kubelet has stopped it. One that was stopped
    /// for its health has failed, even if it answers SIGTERM with 0.
    pub(crate) fn owes_restart(&self, pod: &NodePod, container: &Container, seen: &Seen) -> bool {
        let Some(newest) = seen.newest(&container.name) else { return false };
        let has_failed = self.health.get(&newest.id).is_some_and(|health| health.failed.is_some());
        let policy = container.own_restart_policy().unwrap_or(pod.restart_policy());
        self.replaced.contains(&newest.id) || (has_failed && policy == RestartPolicy::OnFailure)
    }

    /// Whether the container is running and its startup probe has succeeded.
    pub(crate) fn is_started(&self, container: &Container, instance: &Instance) -> bool {
        instance.is_running()
            && self.health.get(&instance.id).map_or(container.startup_probe.is_none(), |health| health.is_started)
    }

    pub fn is_ready(&self, container: &Container, instance: &Instance) -> bool {
        !self.is_paused
            && self.is_started(container, instance)
            && self.health.get(&instance.id).map_or(container.readiness_probe.is_none(), |health| health.is_ready)
    }
}

/// Computes the next actions for `pod`. `ending` is set if the pod must terminate.
pub fn next_steps(pod: &NodePod, ending: Option<&Ending>, seen: &Seen, memory: &Memory, now: Timestamp) -> Steps {
    let mut plan = Planner { pod, seen, memory, now, out: Steps::default() };
    match ending {
        Some(ending) => plan.end(ending),
        None => plan.carry_on(),
    }
    plan.out
}

/// Why the pod fails, if it must not run twice and a new sandbox would repeat its init containers.
pub(crate) fn cannot_resume(pod: &NodePod, seen: &Seen, memory: &Memory, now: Timestamp) -> Option<Eviction> {
    if pod.restart_policy() != RestartPolicy::Never || !seen.is_quiet() || restart::is_due(pod, seen) {
        return None;
    }
    let plan = Planner { pod, seen, memory, now, out: Steps::default() };
    let has_completed = |init: &Container| !init.is_sidecar() && plan.ended(init) == Some(0);
    // One that has no exit yet is treated as if the loss of the sandbox had killed it.
    let asks_for_restart = |main: &Container| main.restarts(RestartPolicy::Never, plan.ended(main).unwrap_or(137));

    let repeats = pod.spec.init_containers.iter().any(has_completed) && !plan.nothing_left_to_run();
    (repeats && !pod.spec.containers.iter().any(asks_for_restart)).then(|| Eviction {
        reason: "SandboxLost",
        message: "The pod's sandbox ended after an init container had completed, and its restartPolicy is Never."
            .into(),
        is_disruption: false,
        grace_seconds: 0,
    })
}

struct Planner<'a> {
    pod: &'a NodePod,
    seen: &'a Seen,
    memory: &'a Memory,
    now: Timestamp,
    out: Steps,
}

/// Progress of init containers.
enum Init {
    Done,
    /// An init container is running or will be started.
    Busy,
    /// An init container failed and is not restarted.
    Failed,
}

impl<'a> Planner<'a> {
    fn end(&mut self, ending: &Ending) {
        if self.seen.is_quiet() {
            self.out.is_over = true;
            return;
        }
        self.out.steps.push(Step::KillPod { grace_seconds: ending.grace_seconds(self.pod) });
    }

    fn carry_on(&mut self) {
        if restart::is_due(self.pod, self.seen) {
            return self.out.steps.push(Step::Reset { ids: restart::ids(self.pod, self.seen) });
        }
        match self.usable_sandbox() {
            Some(sandbox) => self.containers(sandbox),
            None => self.new_sandbox(),
        }
    }

    /// The newest sandbox, if it is usable.
    fn usable_sandbox(&self) -> Option<&'a Sandbox> {
        let seen: &'a Seen = self.seen;
        let newest = seen.sandboxes.first()?;
        let others_ready = self.seen.sandboxes.iter().skip(1).any(|sandbox| sandbox.is_ready);
        let has_network = self.pod.spec.host_network || !newest.ips.is_empty();
        let same_network = newest.on_host_network == self.pod.spec.host_network;
        (newest.is_ready && !others_ready && has_network && same_network).then_some(newest)
    }

    fn new_sandbox(&mut self) {
        if self.nothing_left_to_run() {
            return self.finish();
        }
        if let Some(failure) = &self.memory.sandbox_failure {
            if let Some(waiting) = failure.shown_without_sandbox() {
                let containers = self.pod.spec.init_containers.iter().chain(&self.pod.spec.containers);
                self.out.waiting.extend(containers.map(|one| (one.name.clone(), waiting.clone())));
            }
            if super::backoff::is_awaited(failure.retry_at, self.now) {
                return self.ask_again(failure.retry_at);
            }
        }
        if !self.seen.is_quiet() {
            self.out.steps.push(Step::KillPod { grace_seconds: self.pod.grace_seconds() });
        }
        let attempt = self.seen.sandboxes.first().map_or(0, |sandbox| sandbox.attempt + 1);
        self.out.steps.push(Step::MakeSandbox { attempt });
    }

    /// Whether no container would be started in a new sandbox.
    fn nothing_left_to_run(&self) -> bool {
        let init_failed = self.pod.spec.init_containers.iter().any(|container| {
            !container.is_sidecar()
                && self.ended(container).is_some_and(|code| code != 0 && !self.restarts(Role::Init, container, code))
        });
        init_failed
            || self
                .pod
                .spec
                .containers
                .iter()
                .all(|container| self.ended(container).is_some_and(|code| !self.restarts(Role::Main, container, code)))
    }

    fn ended(&self, container: &Container) -> Option<i32> {
        match self.seen.newest(&container.name) {
            Some(instance) if self.is_plain_init(container) => instance.exit().map(Exit::code_of_init),
            Some(instance) => Some(instance.exit()?.code),
            None if restart::has_begun(self.pod) => None,
            // Work that is done is not repeated because its container was removed.
            None => self.reported(container)?.int("state.terminated.exitCode")?.try_into().ok(),
        }
    }

    fn is_plain_init(&self, container: &Container) -> bool {
        !container.is_sidecar() && self.pod.spec.init_containers.iter().any(|one| one.name == container.name)
    }

    fn reported(&self, container: &Container) -> Option<&'a Tree> {
        let status = &self.pod.status;
        let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
        lists.into_iter().flat_map(|list| status.items(list)).find(|one| one.text("name") == container.name)
    }

    /// Whether a container that exited with `code` is restarted.
    fn restarts(&self, role: Role, container: &Container, code: i32) -> bool {
        let of_pod = match (role, self.pod.restart_policy()) {
            // With `restartPolicy: Always`, init containers are restarted only if they fail.
            (Role::Init, RestartPolicy::Always) => RestartPolicy::OnFailure,
            (_, policy) => policy,
        };
        container.restarts(of_pod, code) || self.memory.owes_restart(self.pod, container, self.seen)
    }

    fn finish(&mut self) {
        self.out.has_finished = true;
        if self.seen.is_quiet() {
            self.out.is_over = true;
        } else {
            self.out.steps.push(Step::KillPod { grace_seconds: self.pod.grace_seconds() });
        }
    }

    fn containers(&mut self, sandbox: &Sandbox) {
        self.kill_strays(sandbox);
        let main_began =
            self.pod.spec.containers.iter().any(|container| self.seen.newest_in(&container.name, sandbox).is_some());
        // First, since they are used to find out why an init container does not start.
        self.ephemeral_containers();
        let init = if main_began {
            let pod = self.pod;
            self.keep_sidecars(&pod.spec.init_containers, sandbox);
            Init::Done
        } else {
            self.init_containers(sandbox)
        };
        match init {
            Init::Failed => self.finish(),
            Init::Busy => (),
            Init::Done => self.main_containers(sandbox),
        }
    }

    /// Stops what could make a container run twice.
    fn kill_strays(&mut self, sandbox: &Sandbox) {
        let seen = self.seen;
        for instance in &seen.instances {
            let is_current = seen.newest_in(&instance.name, sandbox).is_some_and(|newest| newest.id == instance.id);
            match instance.state {
                State::Unknown => self.kill(instance, KillReason::StateUnknown, None),
                State::Running { .. } if !is_current => self.kill(instance, KillReason::Superseded, None),
                _ => (),
            }
        }
    }

    /// Processes init containers in order, up to the first unfinished one.
    fn init_containers(&mut self, sandbox: &Sandbox) -> Init {
        let pod = self.pod;
        // The last one that has begun proves that those before it were done, even if they were removed or have crashed.
        let has_begun = |container: &Container| self.seen.newest_in(&container.name, sandbox).is_some();
        let reached = pod.spec.init_containers.iter().rposition(has_begun).unwrap_or(0);
        let (passed, remaining) = pod.spec.init_containers.split_at(reached);
        self.keep_sidecars(passed, sandbox);

        for container in remaining {
            let Some(instance) = self.seen.newest_in(&container.name, sandbox) else {
                self.start(container, Role::Init);
                return Init::Busy;
            };
            let code = instance.exit().filter(|_| !container.is_sidecar()).map(Exit::code_of_init);
            match code {
                Some(0) => (),
                Some(code) if !self.restarts(Role::Init, container, code) => return Init::Failed,
                _ if !instance.is_running() => {
                    self.restart(container, Role::Init, instance);
                    return Init::Busy;
                }
                _ if container.is_sidecar() => {
                    self.kill_if_due(container, instance);
                    if !self.memory.is_started(container, instance) {
                        return Init::Busy;
                    }
                }
                _ => {
                    self.kill_if_failed(instance);
                    return Init::Busy;
                }
            }
        }
        Init::Done
    }

    /// Of the init containers that the pod has passed, only sidecars are restarted.
    fn keep_sidecars(&mut self, passed: &[Container], sandbox: &Sandbox) {
        for container in passed.iter().filter(|container| container.is_sidecar()) {
            match self.seen.newest_in(&container.name, sandbox) {
                Some(instance) if instance.is_running() => self.kill_if_due(container, instance),
                Some(instance) => self.restart(container, Role::Init, instance),
                None => self.start(container, Role::Init),
            }
        }
    }

    fn main_containers(&mut self, sandbox: &Sandbox) {
        let pod = self.pod;
        let mut left = 0;
        for container in &pod.spec.containers {
            let restarts = |code| self.restarts(Role::Main, container, code);
            // Containers that completed in an older sandbox are not restarted.
            let done_before = self.ended(container).is_some_and(|code| !restarts(code));
            match self.seen.newest_in(&container.name, sandbox) {
                None if done_before => continue,
                // The back-off also holds for a container that takes its sandbox with it.
                None => match self.seen.newest(&container.name) {
                    Some(last) => self.restart(container, Role::Main, last),
                    None => self.start(container, Role::Main),
                },
                Some(instance) => match &instance.state {
                    State::Running { .. } => self.kill_if_due(container, instance),
                    State::Exited(exit) if !restarts(exit.code) => continue,
                    State::Exited(_) | State::Created | State::Unknown => {
                        self.restart(container, Role::Main, instance);
                    }
                },
            }
            left += 1;
        }
        if left == 0 {
            // The pod is finished, so nothing else must be started.
            self.out.steps.clear();
            self.finish();
        }
    }

    /// Each runs once, also if the pod gets another sandbox.
    fn ephemeral_containers(&mut self) {
        let pod = self.pod;
        for container in &pod.spec.ephemeral_containers {
            let was_created = self.reported(container).is_some_and(|status| !status.text("containerID").is_empty());
            if self.seen.newest(&container.name).is_none() && !was_created && self.ended(container).is_none() {
                self.start(container, Role::Ephemeral);
            }
        }
    }

    fn kill_if_due(&mut self, container: &Container, instance: &Instance) {
        if is_hash_of(&instance.spec_hash, container) {
            self.kill_if_failed(instance);
        } else {
            self.kill(instance, KillReason::SpecChanged, None);
        }
    }

    fn kill_if_failed(&mut self, instance: &Instance) {
        let failed = self.memory.health.get(&instance.id).and_then(|health| health.failed);
        if let Some((why, grace_seconds)) = failed {
            self.kill(instance, why, grace_seconds);
        }
    }

    fn kill(&mut self, instance: &Instance, why: KillReason, grace_seconds: Option<i64>) {
        self.out.steps.push(Step::Kill { id: instance.id.clone(), why, grace_seconds });
    }

    /// Restarts a container after its back-off.
    fn restart(&mut self, container: &Container, role: Role, last: &Instance) {
        if let State::Exited(exit) = &last.state
            && let Some(wait) = self.memory.restarts.waiting(&container.name, exit.finished_at, self.now)
        {
            let delay = skiff_base::duration::show_secs(wait.delay);
            let message =
                format!("back-off {delay} restarting failed container={} pod={}", container.name, self.pod.display());
            self.out.waiting.insert(container.name.clone(), Waiting::new("CrashLoopBackOff", message));
            return self.ask_again(wait.until);
        }
        self.start(container, role);
    }

    /// Starts a container, unless its last start failed recently or an earlier run has yet to be stopped.
    fn start(&mut self, container: &Container, role: Role) {
        if self.seen.instances.iter().any(|one| one.name == container.name && one.may_run()) {
            return;
        }
        if let Some(failure) = self.memory.failures.get(&container.name) {
            // Also during the next attempt, or the status would change twice for each.
            self.out.waiting.insert(container.name.clone(), failure.waiting.clone());
            if super::backoff::is_awaited(failure.retry_at, self.now) {
                return self.ask_again(failure.retry_at);
            }
        }
        let attempt = self.next_attempt(container);
        self.out.steps.push(Step::Start { name: container.name.clone(), role, attempt });
    }

    fn ask_again(&mut self, at: Timestamp) {
        self.out.ask_again_at = Some(self.out.ask_again_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// The next attempt number, from the runtime, or else from the pod's status or its logs.
    fn next_attempt(&self, container: &Container) -> u32 {
        if let Some(last) = self.seen.newest(&container.name) {
            return last.attempt + 1;
        }
        let logged = self.memory.logged_runs.get(&container.name).copied().unwrap_or(0);
        let Some(status) = self.reported(container) else { return logged };
        let ran = status["containerID"].as_str().is_some_and(|id| !id.is_empty());
        let count = status["restartCount"].as_u64().unwrap_or_default() as u32;
        logged.max(count + u32::from(ran))
    }
}

/// A hash of the fields that require a new container when they change.
pub fn spec_hash(container: &Container) -> String {
    use sha2::{Digest, Sha256};
    let digest =
        Sha256::new().chain_update(&container.name).chain_update([0]).chain_update(&container.image).finalize();
    skiff_base::hex::hex(&digest[..8])
}

/// Accepts the hash of upstream's kubelet too, so that its containers keep running after a migration.
fn is_hash_of(hash: &str, container: &Container) -> bool {
    hash == spec_hash(container) || hash == upstream_hash(&container.name, &container.image)
}

/// Since Kubernetes 1.31: FNV-1a of Go's dump of the bytes of a JSON object.
fn upstream_hash(name: &str, image: &str) -> String {
    let bytes: Vec<String> =
        format!(r#"{{"image":"{image}","name":"{name}"}}"#).bytes().map(|byte| byte.to_string()).collect();
    let dump = format!("([]uint8)[{}]", bytes.join(" "));
    format!("{:x}", dump.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)))
}

#[cfg(test)]
mod tests;
