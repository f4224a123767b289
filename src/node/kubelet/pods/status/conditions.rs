//! Pod conditions. Those of other controllers are kept.

use super::containers::ReportedContainer;
use super::phase::Phase;
use super::{Facts, with_texts};
use crate::pods::plan::{Ending, restart};
use skiff_object::tree::json;
use skiff_object::{Timestamp, Tree};
use skiff_pod::spec::{NodePod, Role};

/// Conditions owned by the kubelet.
pub const OWNED: [&str; 8] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    "PodResizePending",
    "PodResizeInProgress",
    restart::CONDITION,
];

/// Set when a pod is terminated by a disruption.
const DISRUPTION: &str = "DisruptionTarget";
/// The reason if the kubelet terminates the pod.
pub const BY_KUBELET: &str = "TerminationByKubelet";

struct Condition {
    kind: &'static str,
    holds: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    fn yes(kind: &'static str) -> Self {
        Self { kind, holds: true, reason: "", message: String::new() }
    }

    fn no(kind: &'static str, reason: &'static str, message: String) -> Self {
        Self { kind, holds: false, reason, message }
    }
}

/// All conditions: first those of other controllers, then the kubelet's in upstream's order.
pub fn conditions(facts: &Facts, statuses: &[ReportedContainer], phase: Phase, has_sandbox: bool) -> Vec<Tree> {
    let Facts { pod, ending, now, .. } = *facts;
    let old = pod.status.get("conditions").and_then(Tree::as_array).map_or(&[][..], Vec::as_slice);
    let mut list: Vec<Tree> =
        old.iter().filter(|one| !OWNED.iter().any(|kind| one["type"] == *kind)).cloned().collect();
    if let Some(Ending::Evicted(eviction)) = ending
        && eviction.is_disruption
    {
        list.retain(|one| one["type"] != DISRUPTION);
        let reason = BY_KUBELET;
        let condition = Condition { reason, message: eviction.message.clone(), ..Condition::yes(DISRUPTION) };
        list.push(written(condition, old, pod.metadata.generation, now));
    }
    let pending = facts.pending.filter(|_| !phase.is_terminal()).map(|pending| {
        let message = pending.message.clone();
        Condition { reason: pending.reason, message, ..Condition::yes("PodResizePending") }
    });
    let resized = &facts.memory.resized;
    let in_progress = resized.in_progress.then(|| Condition {
        reason: if resized.error.is_some() { "Error" } else { "" },
        message: resized.error.clone().unwrap_or_default(),
        ..Condition::yes("PodResizeInProgress")
    });
    list.extend(pending.map(|condition| written(condition, old, pod.metadata.generation, now)));
    let applied_generation = resized.generation.unwrap_or(pod.metadata.generation);
    list.extend(in_progress.map(|condition| written(condition, old, applied_generation, now)));

    let sandbox = Condition { holds: has_sandbox, ..Condition::yes("PodReadyToStartContainers") };
    let containers = containers_ready(statuses, phase);
    let ready = pod_ready(pod, &list, &containers);
    let initialized = initialized(statuses, phase, old);
    let ours = [sandbox, initialized, ready, containers, Condition::yes("PodScheduled")];
    for condition in ours.into_iter().chain(all_restarting(facts, phase)) {
        list.push(written(condition, old, pod.metadata.generation, now));
    }
    list
}

/// Converts a condition. `lastTransitionTime` is kept if the status has not changed.
fn written(condition: Condition, old: &[Tree], generation: i64, now: Timestamp) -> Tree {
    let status = if condition.holds { "True" } else { "False" };
    let before = old.iter().find(|one| one["type"] == condition.kind && one["status"] == status);
    let since = before.and_then(|one| one.get("lastTransitionTime")).filter(|time| time.is_string()).cloned();
    let tree = json!({
        "type": condition.kind,
        "status": status,
        "lastProbeTime": null,
        "lastTransitionTime": since.unwrap_or_else(|| now.into()),
        "observedGeneration": generation,
    });
    with_texts(tree, &[("reason", condition.reason), ("message", &condition.message)])
}

/// The condition of `RestartAllContainers`, for pods with such a rule.
fn all_restarting(facts: &Facts, phase: Phase) -> Option<Condition> {
    let no = |reason| Condition::no(restart::CONDITION, reason, String::new());
    restart::is_possible(facts.pod).then(|| match phase {
        Phase::Succeeded => no("PodCompleted"),
        Phase::Failed => no("PodFailed"),
        Phase::Pending | Phase::Running if restart::is_due(facts.pod, facts.seen) => Condition {
            reason: "RestartAllContainersStarted",
            message: "container exited with restart policy rule".into(),
            ..Condition::yes(restart::CONDITION)
        },
        Phase::Pending | Phase::Running => no(""),
    })
}

/// Initialized stays True when init containers run again.
fn initialized(statuses: &[ReportedContainer], phase: Phase, old: &[Tree]) -> Condition {
    let init = statuses.iter().filter(|one| one.role == Role::Init);
    let missing: Vec<&str> = init
        .filter(|one| if one.is_sidecar { !one.is_started } else { !one.is_ready })
        .map(|one| one.name.as_str())
        .collect();
    if phase == Phase::Succeeded {
        return Condition { reason: "PodCompleted", ..Condition::yes("Initialized") };
    }
    let main_began =
        statuses.iter().any(|one| one.role == Role::Main && (one.is_running() || one.last_exit().is_some()));
    let was = old.iter().any(|one| one["type"] == "Initialized" && one["status"] == "True");
    if missing.is_empty() || main_began || was {
        return Condition::yes("Initialized");
    }
    let message = format!("containers with incomplete status: [{}]", missing.join(" "));
    Condition::no("Initialized", "ContainersNotInitialized", message)
}

fn containers_ready(statuses: &[ReportedContainer], phase: Phase) -> Condition {
    const KIND: &str = "ContainersReady";
    match phase {
        Phase::Succeeded => return Condition::no(KIND, "PodCompleted", String::new()),
        Phase::Failed => return Condition::no(KIND, "PodFailed", String::new()),
        Phase::Pending | Phase::Running => (),
    }
    let counted = statuses.iter().filter(|one| one.role == Role::Main || one.is_sidecar);
    let unready: Vec<&str> = counted.filter(|one| !one.is_ready).map(|one| one.name.as_str()).collect();
    if unready.is_empty() {
        return Condition::yes(KIND);
    }
    Condition::no(KIND, "ContainersNotReady", format!("containers with unready status: [{}]", unready.join(" ")))
}

fn pod_ready(pod: &NodePod, others: &[Tree], containers: &Condition) -> Condition {
    if !containers.holds {
        return Condition::no("Ready", containers.reason, containers.message.clone());
    }
    let gate_message = |gate: &str| match others.iter().find(|one| one["type"] == gate).map(|one| &one["status"]) {
        None => Some(format!("corresponding condition of pod readiness gate {gate:?} does not exist.")),
        Some(status) if status == "True" => None,
        Some(status) => {
            let status = status.as_str().unwrap_or_default();
            Some(format!("the status of pod readiness gate {gate:?} is not \"True\", but {status}"))
        }
    };
    let gates = pod.spec.readiness_gates.iter();
    let messages: Vec<String> = gates.filter_map(|gate| gate_message(&gate.condition_type)).collect();
    if messages.is_empty() {
        Condition::yes("Ready")
    } else {
        Condition::no("Ready", "ReadinessGatesNotReady", messages.join(", "))
    }
}
