//! Computes a pod's status. Pure.

mod conditions;
mod containers;
mod phase;

use std::net::IpAddr;

pub(crate) use conditions::{BY_KUBELET, OWNED};
pub(super) use containers::reported_exit;
pub(crate) use containers::{ReportedContainer, resources as resources_to_tree};
pub(crate) use phase::Phase;

use super::allocate::Pending;
use super::plan::{Ending, Memory, Steps, Waiting, restart};
use super::report::copy_fields;
use super::seen::{Instance, Seen, State};
use skiff_object::tree::json;
use skiff_object::{Timestamp, Tree};
use skiff_pod::qos::QosClass;
use skiff_pod::spec::{NodePod, Role};
use skiff_pod::totals;

pub(crate) const DEADLINE_REASON: &str = "DeadlineExceeded";
pub(crate) const DEADLINE_MESSAGE: &str = "Pod was active on the node longer than the specified deadline";
const REJECTED: &str = "Pod was rejected: ";

/// Inputs of a pod's status.
pub struct Facts<'a> {
    pub pod: &'a NodePod,
    pub seen: &'a Seen,
    pub memory: &'a Memory,
    pub steps: &'a Steps,
    pub ending: Option<&'a Ending>,
    /// Why a resize is pending.
    pub pending: Option<&'a Pending>,
    pub host_ips: &'a [IpAddr],
    /// The runtime's name, the prefix of container IDs.
    pub runtime: &'a str,
    /// `startTime`: when the kubelet first saw the pod.
    pub start_time: Timestamp,
    pub now: Timestamp,
}

pub fn status_of(facts: &Facts) -> Tree {
    let pod = facts.pod;
    let mut statuses = containers::report_containers(facts);
    let old = &pod.status;
    let old_phase = old.get("phase").and_then(Tree::as_str).and_then(Phase::parse);
    let is_over = facts.steps.is_over && facts.ending.is_some();
    // Such a pod is Failed before its sandbox has stopped.
    let has_failed = failure(facts.ending).is_some() && !facts.seen.instances.iter().any(Instance::may_run);
    if old_phase.is_some_and(Phase::is_terminal) {
        containers::omit_late_ephemeral(&mut statuses, pod);
    } else if is_over || has_failed {
        containers::close(&mut statuses, pod);
    }
    let owes_restart = pod.spec.containers.iter().any(|one| facts.memory.owes_restart(pod, one, facts.seen));
    let goes_on = owes_restart || restart::is_due(pod, facts.seen);
    let of_containers = phase::phase_of(pod, &statuses, is_over, goes_on);
    let phase = settle(of_containers, old_phase, facts);
    // The conditions do not wait until everything has stopped.
    let outcome = match facts.ending {
        _ if phase.is_terminal() => phase,
        Some(Ending::DeadlineExceeded) => Phase::Failed,
        Some(Ending::Evicted(_)) => phase,
        _ => of_containers,
    };
    containers::shorten_messages(&mut statuses);
    let has_sandbox = facts.seen.sandboxes.first().is_some_and(|sandbox| sandbox.is_ready);

    let mut status = json!({
        "phase": phase.as_str(),
        "observedGeneration": pod.metadata.generation,
        "conditions": conditions::conditions(facts, &statuses, outcome, has_sandbox),
        "startTime": facts.start_time,
        "qosClass": old.get("qosClass").and_then(Tree::as_str).unwrap_or(QosClass::of_pod(pod).as_str()),
    });
    let kept = ["nominatedNodeName", "resourceClaimStatuses", "resize", "extendedResourceClaimStatus"];
    copy_fields(old, &mut status, &kept);
    reason(&mut status, phase, old_phase, facts);
    addresses(&mut status, facts);
    resources(&mut status, facts, phase);
    containers::keep_final_ends(&mut statuses, pod);
    container_lists(&mut status, pod, &statuses);
    status
}

/// Sets the pod-level `allocatedResources` and `resources`.
fn resources(status: &mut Tree, facts: &Facts, phase: Phase) {
    let spec = &facts.pod.spec;
    let requests = totals::to_list(&totals::requests(spec));
    if !requests.is_empty() {
        status["allocatedResources"] = json!(requests);
    }
    let is_running = phase == Phase::Running;
    let applied = facts.memory.resized.applied.pod.clone().filter(|_| is_running);
    let resources = applied.unwrap_or_else(|| totals::reported(spec, is_running));
    status["resources"] = containers::resources(&resources);
}

/// Terminal phases are final. A pod is not terminal while containers run, or while it has devices of ResourceClaims.
fn settle(phase: Phase, old: Option<Phase>, facts: &Facts) -> Phase {
    if let Some(old) = old.filter(|old| old.is_terminal()) {
        return old;
    }
    let something_runs = facts.seen.instances.iter().any(Instance::may_run);
    let is_over = facts.steps.is_over && facts.ending.is_some();
    let fails = failure(facts.ending).is_some() || (is_over && !phase.is_terminal());
    let phase = if fails { Phase::Failed } else { phase };
    let is_uncertain = facts.seen.instances.iter().any(|one| one.state == State::Unknown);
    let waits = match phase {
        Phase::Succeeded | Phase::Failed => something_runs || facts.memory.has_prepared_claims,
        Phase::Pending => is_uncertain,
        Phase::Running => false,
    };
    if waits { old.unwrap_or(Phase::Pending) } else { phase }
}

/// Reason and message of pods that the kubelet fails.
fn failure(ending: Option<&Ending>) -> Option<(&'static str, &str)> {
    match ending? {
        Ending::DeadlineExceeded => Some((DEADLINE_REASON, DEADLINE_MESSAGE)),
        Ending::Evicted(eviction) => Some((eviction.reason, &eviction.message)),
        Ending::Deleted | Ending::Terminal => None,
    }
}

fn reason(status: &mut Tree, phase: Phase, old_phase: Option<Phase>, facts: &Facts) {
    if let Some((reason, message)) = failure(facts.ending).filter(|_| phase == Phase::Failed) {
        status["reason"] = reason.into();
        status["message"] = message.into();
    } else if Some(phase) == old_phase {
        copy_fields(&facts.pod.status, status, &["reason", "message"]);
    }
}

fn addresses(status: &mut Tree, facts: &Facts) {
    let ip_list = |ips: &[String]| -> Tree { ips.iter().map(|ip| json!({ "ip": ip })).collect::<Vec<_>>().into() };
    let host: Vec<String> = facts.host_ips.iter().map(IpAddr::to_string).collect();
    if let Some(first) = host.first() {
        status["hostIP"] = first.as_str().into();
        status["hostIPs"] = ip_list(&host);
    }
    let of_sandbox = facts.seen.sandboxes.first().map(|sandbox| sandbox.ips.clone()).unwrap_or_default();
    let pod_ips = if facts.pod.spec.host_network { host } else { of_sandbox };
    if let Some(first) = pod_ips.first() {
        status["podIP"] = first.as_str().into();
        status["podIPs"] = ip_list(&pod_ips);
    } else {
        // A stopped sandbox has no IPs. Keep those in the status.
        copy_fields(&facts.pod.status, status, &["podIP", "podIPs"]);
    }
}

fn container_lists(status: &mut Tree, pod: &NodePod, statuses: &[ReportedContainer]) {
    let lists = [
        (Role::Init, "initContainerStatuses"),
        (Role::Main, "containerStatuses"),
        (Role::Ephemeral, "ephemeralContainerStatuses"),
    ];
    for (role, key) in lists {
        let mut of_role: Vec<&ReportedContainer> = statuses.iter().filter(|one| one.role == role).collect();
        if role != Role::Init {
            of_role.sort_by(|a, b| a.name.cmp(&b.name));
        }
        let trees: Vec<Tree> =
            of_role.iter().filter_map(|one| Some(containers::to_tree(one, pod.container(&one.name)?.1))).collect();
        if !trees.is_empty() {
            status[key] = trees.into();
        }
    }
}

/// Adds those of `fields` that are not empty.
fn with_texts(mut tree: Tree, fields: &[(&str, &str)]) -> Tree {
    for &(key, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        tree[key] = value.into();
    }
    tree
}

/// The status of a rejected pod.
pub fn rejected(pod: &NodePod, why: &Waiting, start_time: Timestamp) -> Tree {
    let mut status = pod.status.clone();
    if !status.is_object() {
        status = json!({});
    }
    status["phase"] = "Failed".into();
    status["reason"] = why.reason.as_str().into();
    status["message"] = format!("{REJECTED}{}", why.message).into();
    status["startTime"] = start_time.into();
    status["observedGeneration"] = pod.metadata.generation.into();
    status["qosClass"] = QosClass::of_pod(pod).as_str().into();
    status
}

/// Whether the kubelet has reported that the pod has ended and its sandbox has stopped.
pub(crate) fn is_concluded(pod: &NodePod) -> bool {
    let conditions = || pod.status["conditions"].as_array().into_iter().flatten();
    let has_stopped = conditions().any(|one| one["type"] == "PodReadyToStartContainers" && one["status"] == "False");
    has_stopped && conditions().any(|one| one["reason"] == "PodFailed" || one["reason"] == "PodCompleted")
}

/// Whether the pod's status is from [`rejected`].
pub(crate) fn is_rejection(pod: &NodePod) -> bool {
    pod.status.get("message").and_then(Tree::as_str).is_some_and(|message| message.starts_with(REJECTED))
}

#[cfg(test)]
mod tests;
