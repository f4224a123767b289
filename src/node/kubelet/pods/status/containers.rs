//! Container statuses.

use super::{Facts, with_texts};
use crate::pods::plan::{Step, Waiting, restart};
use crate::pods::seen::{Exit, Instance, State, User};
use skiff_object::tree::json;
use skiff_object::{Timestamp, Tree, TreePath};
use skiff_pod::spec::{Container, NodePod, Resources, Role};

/// `lastState` of containers that were removed by `RestartAllContainers`.
fn reset() -> Exit {
    Exit { reason: restart::REASON.into(), ..unknown(RESET) }
}

const RESET: &str = "The container is removed because RestartAllContainers in place";

/// Limit of the termination messages of all containers of a pod.
const MESSAGES_BYTES_MAX: usize = 12 << 10;

/// The status of a container.
#[derive(Clone, Debug, PartialEq)]
pub struct ReportedContainer {
    pub name: String,
    pub role: Role,
    pub is_sidecar: bool,
    pub now: Shown,
    pub before: Option<Ended>,
    pub is_ready: bool,
    pub is_started: bool,
    pub restarts: u32,
    image: String,
    image_id: String,
    container_id: String,
    /// Applied resources of a running container.
    given: Option<Resources>,
    user: Option<User>,
    recursive_read_only: Vec<String>,
    device_health: Vec<Tree>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Shown {
    Waiting(Waiting),
    Running { since: Timestamp },
    Ended(Ended),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Ended {
    pub exit: Exit,
    container_id: String,
}

impl ReportedContainer {
    pub fn is_running(&self) -> bool {
        matches!(self.now, Shown::Running { .. })
    }

    /// The exit of a container that is not running.
    pub(crate) fn last_exit(&self) -> Option<&Exit> {
        match &self.now {
            Shown::Ended(ended) => Some(&ended.exit),
            Shown::Waiting(_) => self.before.as_ref().map(|ended| &ended.exit),
            Shown::Running { .. } => None,
        }
    }
}

/// The statuses of all containers, in the order of the specification.
pub fn report_containers(facts: &Facts) -> Vec<ReportedContainer> {
    let pod = facts.pod;
    let first_reason = if pod.spec.init_containers.is_empty() { "ContainerCreating" } else { "PodInitializing" };
    pod.all_containers().map(|(role, container)| one(facts, role, container, first_reason)).collect()
}

/// Gives each container an equal share of [`MESSAGES_BYTES_MAX`].
pub fn shorten_messages(report: &mut [ReportedContainer]) {
    let share = MESSAGES_BYTES_MAX / report.len().max(1);
    let shorten = |ended: &mut Ended| {
        let message = &mut ended.exit.message;
        message.truncate(message.floor_char_boundary(share));
    };
    for one in report {
        one.before.iter_mut().for_each(shorten);
        if let Shown::Ended(ended) = &mut one.now {
            shorten(ended);
        }
    }
}

/// Shows an init container as terminated while it runs again after an end that is final by its policy, as it does in a
/// new sandbox. The API refuses any other state for it, and with that the whole status.
pub fn keep_final_ends(report: &mut [ReportedContainer], pod: &NodePod) {
    if restart::is_possible(pod) {
        return;
    }
    for one in report.iter_mut().filter(|one| one.role == Role::Init && !matches!(one.now, Shown::Ended(_))) {
        let Some(stored) = reported(one, pod).and_then(|old| read_ended(&old["state"]["terminated"])) else { continue };
        let Some((_, container)) = pod.container(&one.name) else { continue };
        if !container.restarts(pod.restart_policy(), stored.exit.code) {
            // The latest end: once the API has a failure, it accepts the back-off that follows.
            one.now = Shown::Ended(one.before.take().unwrap_or(stored));
        }
    }
}

/// An ephemeral container that was added after the pod had ended never starts, so it must not be shown as waiting.
pub fn omit_late_ephemeral(report: &mut Vec<ReportedContainer>, pod: &NodePod) {
    report.retain(|one| one.role != Role::Ephemeral || !one.container_id.is_empty() || reported(one, pod).is_some());
}

/// For terminated pods: containers without a known exit become `ContainerStatusUnknown`. Containers that were never due
/// stay waiting: main containers of a pod that was not initialized, and init containers after the last started one.
pub fn close(report: &mut [ReportedContainer], pod: &NodePod) {
    let began = |one: &ReportedContainer| !matches!(one.now, Shown::Waiting(_)) || one.before.is_some();
    let inits = report.iter().filter(|one| one.role == Role::Init).count();
    let (init, others) = report.split_at_mut(inits);
    let reached = init.iter().rposition(began).unwrap_or(0);
    let main = |one: &ReportedContainer| one.role == Role::Main;
    // A sidecar's exit code does not tell whether it had started.
    let was_initialized =
        pod.status.items("conditions").iter().any(|one| one["type"] == "Initialized" && one["status"] == "True");
    let is_done = |last: &ReportedContainer| {
        if last.is_sidecar { was_initialized } else { last.last_exit().is_some_and(|exit| exit.code == 0) }
    };
    let initialized = others.iter().any(|one| main(one) && began(one)) || init.last().is_none_or(is_done);
    let turns = init.iter_mut().take(reached + 1).chain(others.iter_mut().filter(|one| initialized && main(one)));
    for one in turns.filter(|one| !matches!(one.now, Shown::Ended(_))) {
        let exit = unknown("The container could not be located when the pod was terminated");
        one.now = Shown::Ended(Ended { exit, container_id: String::new() });
        (one.is_ready, one.is_started) = (false, false);
    }
}

fn one(facts: &Facts, role: Role, container: &Container, first_reason: &str) -> ReportedContainer {
    let Facts { pod, seen, steps, .. } = *facts;
    let mut report = ReportedContainer {
        name: container.name.clone(),
        role,
        is_sidecar: role == Role::Init && container.is_sidecar(),
        now: Shown::Waiting(Waiting::new(first_reason, "")),
        before: None,
        is_ready: false,
        is_started: false,
        restarts: 0,
        image: container.image.clone(),
        image_id: String::new(),
        container_id: String::new(),
        given: None,
        user: None,
        recursive_read_only: Vec::new(),
        device_health: Vec::new(),
    };
    match seen.newest(&container.name) {
        Some(instance) => {
            report_instance(&mut report, container, instance, facts);
            recall_removed(&mut report, pod);
        }
        None => {
            recall(&mut report, pod);
            infer_completion(&mut report, facts);
        }
    }

    let between_runs = || comes_back(&report, container, facts).then(|| Waiting::new(first_reason, ""));
    let waiting = steps.waiting.get(&container.name).cloned().or_else(between_runs);
    if let Some(waiting) = waiting
        && !report.is_running()
    {
        if let Shown::Ended(ended) = report.now {
            report.before = Some(ended);
        }
        report.now = Shown::Waiting(waiting);
    }
    report
}

/// Whether the container starts again after an end that is final by its policy. The API would refuse the next status.
fn comes_back(report: &ReportedContainer, container: &Container, facts: &Facts) -> bool {
    let Facts { pod, seen, memory, steps, ending, .. } = *facts;
    let Shown::Ended(ended) = &report.now else { return false };
    if ending.is_some() || steps.has_finished || container.restarts(pod.restart_policy(), ended.exit.code) {
        return false;
    }
    let starts_it = |step: &Step| matches!(step, Step::Start { name, .. } if *name == container.name);
    memory.owes_restart(pod, container, seen) || steps.steps.iter().any(starts_it)
}

fn report_instance(report: &mut ReportedContainer, container: &Container, instance: &Instance, facts: &Facts) {
    let Facts { seen, memory, runtime, .. } = *facts;
    report.restarts = instance.attempt;
    report.image = instance.image.clone();
    report.image_id = instance.image_id.clone();
    report.container_id = runtime_id(runtime, &instance.id);
    report.before = seen.previous(&report.name).and_then(|previous| ended(runtime, previous));
    report.given = memory.resized.applied.of_container(&instance.id).cloned();
    report.user = instance.user.clone();
    report.recursive_read_only = instance.recursive_read_only.clone();
    report.device_health = memory.device_health.get(&instance.id).cloned().unwrap_or_default();
    match &instance.state {
        State::Running { started_at } => {
            report.now = Shown::Running { since: *started_at };
            report.is_started = memory.is_started(container, instance);
            report.is_ready = match (report.role, report.is_sidecar) {
                (Role::Init, false) | (Role::Ephemeral, _) => false,
                _ => memory.is_ready(container, instance),
            };
        }
        State::Exited(exit) => {
            // Completed init containers are ready.
            report.is_ready = report.role == Role::Init && !report.is_sidecar && exit.code_of_init() == 0;
            report.now = Shown::Ended(Ended { exit: exit.clone(), container_id: report.container_id.clone() });
        }
        State::Created | State::Unknown => report.now = Shown::Waiting(Waiting::new("", "")),
    }
}

fn ended(runtime: &str, instance: &Instance) -> Option<Ended> {
    Some(Ended { exit: instance.exit()?.clone(), container_id: runtime_id(runtime, &instance.id) })
}

/// The container's status in the API.
fn reported<'a>(report: &ReportedContainer, pod: &'a NodePod) -> Option<&'a Tree> {
    let list = match report.role {
        Role::Init => "initContainerStatuses",
        Role::Main => "containerStatuses",
        Role::Ephemeral => "ephemeralContainerStatuses",
    };
    pod.status.items(list).iter().find(|status| status["name"] == report.name.as_str())
}

/// How the container with this ID of the runtime has ended, according to the API.
pub(in crate::pods) fn reported_exit(pod: &NodePod, id: &str) -> Option<Exit> {
    let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
    let statuses = lists.into_iter().flat_map(|list| pod.status.items(list));
    let ends = statuses.flat_map(|status| ["state", "lastState"].map(|state| read_ended(&status[state]["terminated"])));
    let has_id = |ended: &Ended| ended.container_id.split_once("://").is_some_and(|(_, own)| own == id);
    ends.flatten().find(has_id).map(|ended| ended.exit)
}

/// Restores restart count and last state from the API, if the previous container was removed.
fn recall_removed(report: &mut ReportedContainer, pod: &NodePod) {
    let Some(old) = reported(report, pod) else { return };
    report.restarts = report.restarts.max(old["restartCount"].as_u64().unwrap_or_default() as u32);
    if report.before.is_none() {
        let ends = ["state", "lastState"].map(|state| read_ended(&old[state]["terminated"]));
        report.before = ends.into_iter().flatten().find(|ended| ended.container_id != report.container_id);
    }
}

/// Restores the status of a container that the runtime does not have any more.
fn recall(report: &mut ReportedContainer, pod: &NodePod) {
    let Some(old) = reported(report, pod) else { return };
    report.restarts = old["restartCount"].as_u64().unwrap_or_default() as u32;
    let is_waiting = old["state"]["waiting"].is_object();
    if restart::has_begun(pod) && !is_waiting && report.role != Role::Ephemeral {
        report.restarts += 1;
        report.before = Some(Ended { exit: reset(), container_id: String::new() });
        report.now = Shown::Waiting(Waiting::new(restart::REASON, RESET));
    } else if let Some(end) = read_ended(&old["state"]["terminated"]) {
        report.is_ready = report.role == Role::Init && !report.is_sidecar && end.exit.code == 0;
        report.image_id = text(&old["imageID"]);
        report.container_id = text(&old["containerID"]);
        report.before = read_ended(&old["lastState"]["terminated"]);
        report.now = Shown::Ended(end);
    } else if old["state"]["running"].is_object() && report.role == Role::Ephemeral {
        report.container_id = text(&old["containerID"]);
        report.now = Shown::Ended(Ended { exit: lost(), container_id: report.container_id.clone() });
    } else if old["state"]["running"].is_object() {
        report.before = Some(Ended { exit: lost(), container_id: text(&old["containerID"]) });
        if pod.metadata.deletion_timestamp.is_none() {
            report.restarts += 1;
        }
    } else {
        report.before = read_ended(&old["lastState"]["terminated"]);
    }
}

/// An init container of which nothing is known has completed if a main container exists.
fn infer_completion(report: &mut ReportedContainer, facts: &Facts) {
    let Facts { pod, seen, .. } = *facts;
    let is_unknown = report.role == Role::Init && !report.is_sidecar && matches!(report.now, Shown::Waiting(_));
    let Some(sandbox) = seen.sandboxes.first().filter(|_| is_unknown && !restart::has_begun(pod)) else { return };

    if pod.spec.containers.iter().any(|main| seen.newest_in(&main.name, sandbox).is_some()) {
        let message = "The container was removed after the pod had been initialized.";
        let exit = Exit { code: 0, reason: "Completed".into(), ..unknown(message) };
        report.now = Shown::Ended(Ended { exit, container_id: String::new() });
        report.is_ready = true;
    }
}

/// The exit of a container that is missing in the runtime.
fn unknown(message: &str) -> Exit {
    Exit {
        code: 137,
        reason: "ContainerStatusUnknown".into(),
        message: message.into(),
        started_at: None,
        finished_at: Timestamp::UNIX_EPOCH,
    }
}

/// The exit of a running container that disappeared.
fn lost() -> Exit {
    unknown("The container could not be located when the pod was deleted.  The container used to be Running")
}

fn read_ended(tree: &Tree) -> Option<Ended> {
    let time = |key: &str| tree[key].as_str().and_then(Timestamp::parse);
    let exit = Exit {
        code: i32::try_from(tree.get("exitCode")?.as_i64()?).ok()?,
        reason: text(&tree["reason"]),
        message: text(&tree["message"]),
        started_at: time("startedAt"),
        finished_at: time("finishedAt").unwrap_or(Timestamp::UNIX_EPOCH),
    };
    Some(Ended { exit, container_id: text(&tree["containerID"]) })
}

fn text(tree: &Tree) -> String {
    tree.as_str().unwrap_or_default().to_owned()
}

fn runtime_id(runtime: &str, id: &str) -> String {
    format!("{runtime}://{id}")
}

/// Converts the status to JSON.
pub fn to_tree(report: &ReportedContainer, container: &Container) -> Tree {
    let mut tree = json!({
        "name": report.name,
        "state": shown(&report.now),
        "lastState": report.before.as_ref().map_or(json!({}), |ended| json!({ "terminated": terminated(ended) })),
        "ready": report.is_ready,
        "restartCount": report.restarts,
        "image": report.image,
        "imageID": report.image_id,
    });
    if !report.container_id.is_empty() {
        tree["containerID"] = report.container_id.as_str().into();
    }
    if report.role != Role::Ephemeral {
        tree["started"] = report.is_started.into();
    }
    let mounts: Vec<Tree> = container.volume_mounts.iter().map(|mount| volume_mount(mount, report)).collect();
    if !mounts.is_empty() {
        tree["volumeMounts"] = mounts.into();
    }
    if !report.container_id.is_empty() {
        if !container.resources.requests.is_empty() {
            tree["allocatedResources"] = json!(container.resources.requests);
        }
        tree["resources"] = resources(report.given.as_ref().unwrap_or(&container.resources));
    }
    if !report.device_health.is_empty() {
        tree["allocatedResourcesStatus"] = report.device_health.clone().into();
    }
    if let Some(user) = &report.user {
        let mut linux = json!({ "uid": user.uid, "gid": user.gid });
        if !user.supplemental_groups.is_empty() {
            linux["supplementalGroups"] = json!(user.supplemental_groups);
        }
        tree["user"] = json!({ "linux": linux });
    }
    tree
}

/// Converts requests and limits to JSON.
pub fn resources(resources: &Resources) -> Tree {
    let mut tree = json!({});
    for (key, amounts) in [("limits", &resources.limits), ("requests", &resources.requests)] {
        if !amounts.is_empty() {
            tree[key] = json!(amounts);
        }
    }
    tree
}

fn volume_mount(mount: &skiff_pod::spec::VolumeMount, report: &ReportedContainer) -> Tree {
    let mut tree = json!({ "name": mount.name, "mountPath": mount.mount_path });
    if mount.read_only {
        tree["readOnly"] = true.into();
        let is_recursive = report.recursive_read_only.contains(&mount.mount_path);
        tree["recursiveReadOnly"] = if is_recursive { "Enabled" } else { "Disabled" }.into();
    }
    tree
}

fn shown(state: &Shown) -> Tree {
    match state {
        Shown::Waiting(Waiting { reason, message }) => {
            let tree = with_texts(json!({}), &[("reason", reason), ("message", message)]);
            json!({ "waiting": tree })
        }
        Shown::Running { since } => json!({ "running": { "startedAt": since } }),
        Shown::Ended(ended) => json!({ "terminated": terminated(ended) }),
    }
}

fn terminated(ended: &Ended) -> Tree {
    let exit = &ended.exit;
    let texts = [("reason", &*exit.reason), ("message", &*exit.message), ("containerID", &*ended.container_id)];
    let mut tree = with_texts(json!({ "exitCode": exit.code }), &texts);
    if let Some(started_at) = exit.started_at {
        tree["startedAt"] = started_at.into();
    }
    if exit.finished_at != Timestamp::UNIX_EPOCH {
        tree["finishedAt"] = exit.finished_at.into();
    }
    tree
}
