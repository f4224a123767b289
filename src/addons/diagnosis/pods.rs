//! Why a pod is not ready: its node, the scheduler, its claims or its containers.

use crate::containers::READINESS_PROBE_FAILS;
use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Reader, SILENT_GRACE_SECS, condition, holds, kubectl};
use crate::{claims, cluster, containers, remedies, standbys, templates};
use skiff_object::kind::{NODE, PERSISTENT_VOLUME_CLAIM, STATEFUL_SET};
use skiff_object::{ObjectRef, Tree, TreePath};

/// Of one workload or Service. Its pods nearly always fail alike.
const EXAMINED_MAX: usize = 3;
const LAST_EXIT: &str = r#""lastState":{"terminated":{"#;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Ready,
    /// Ready, but one of its containers has ended before.
    Restarted,
    Unready,
    Succeeded,
    Failed,
}

/// Read from the canonical JSON, without parsing it: this runs for every pod of the cluster.
pub fn state(pod: &ObjectRef) -> State {
    let bytes = pod.bytes();
    let status = status_of(&bytes);

    if holds(status, "Ready") {
        if status.contains(LAST_EXIT) { State::Restarted } else { State::Ready }
    } else if status.contains(r#""phase":"Succeeded""#) {
        State::Succeeded
    } else if status.contains(r#""phase":"Failed""#) {
        State::Failed
    } else {
        State::Unready
    }
}

pub fn is_ready(pod: &ObjectRef) -> bool {
    matches!(state(pod), State::Ready | State::Restarted)
}

/// Without parsing too: after a reboot every pod has restarted.
pub fn has_restarted_lately(reader: &Reader<'_>, pod: &ObjectRef) -> bool {
    let bytes = pod.bytes();
    let exits = status_of(&bytes).split(LAST_EXIT).skip(1);
    let mut times = exits.filter_map(|exit| exit.split_once(r#""finishedAt":""#)?.1.split('"').next());
    times.any(|time| reader.secs_since(time).is_some_and(|secs| secs < SILENT_GRACE_SECS))
}

/// Labels may have the names of its fields.
pub fn status_of(pod: &[u8]) -> &str {
    let json = std::str::from_utf8(pod).unwrap_or_default();
    json.rfind(r#""status":{"#).map_or("", |at| &json[at..])
}

/// The first problem among the oldest of these pods, whose grace periods end first.
pub fn first_problem(reader: &Reader<'_>, mut pods: Vec<&ObjectRef>) -> Option<Problem> {
    pods.sort_by_key(|pod| pod.meta().creation_timestamp);
    pods.into_iter().take(EXAMINED_MAX).find_map(|pod| problem(reader, pod))
}

pub fn problem(reader: &Reader<'_>, pod: &ObjectRef) -> Option<Problem> {
    if pod.meta().is_deleting() {
        return cluster::of_deletion(reader, pod);
    }
    match state(pod) {
        State::Succeeded => None,
        State::Ready | State::Restarted if reader.age_secs(pod) < FAILURE_GRACE_SECS => None,
        State::Ready => of_refusal(reader, pod),
        State::Restarted => containers::of_kills(reader, pod, &reader.tree(pod)).or_else(|| of_refusal(reader, pod)),
        State::Failed => Some(of_failed(reader, pod)),
        State::Unready => {
            let tree = reader.tree(pod);
            let found = of_unready(reader, pod, &tree)
                .or_else(|| containers::of_refused_start(pod, &tree).filter(|_| reader.is_asked));
            if found.is_none() {
                reader.note_starting();
            }
            let problem = found.filter(|problem| !standbys::is_standby(reader, pod, &tree, problem))?;
            Some(with_likely_cause(reader, pod, &tree, problem))
        }
    }
}

/// What a program says of its failure seldom names the mistake in the pod's spec.
fn with_likely_cause(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree, mut problem: Problem) -> Problem {
    let is_of_program = ["Crashed", "InitContainerWaits", READINESS_PROBE_FAILS].contains(&problem.reason.as_str());
    let mistake = if is_of_program { templates::of_pod(reader, pod, tree) } else { None };
    // Such a program runs well.
    if let Some(mistake) = mistake.filter(|it| it.reason != "DataOutsideVolume") {
        // The program's output may have led to the same mistake.
        let other_remedy = mistake.chain.iter().fold(problem.remedy, |text, link| text.replace(&link.message, ""));
        problem.chain.extend(mistake.chain);
        problem.remedy = format!("{} If that is not the cause: {}", mistake.remedy, other_remedy.trim_start());
    }
    if problem.reason != "NodeNotReady" && is_outdated(reader, pod) {
        let delete = kubectl(pod, &format!("delete pod {}", pod.key().name()));
        problem.remedy = format!("Its StatefulSet has a newer template, but waits for this pod: {delete}.");
    }
    problem
}

/// A rolling update does not replace a pod that is not ready, even if the new template is the cure.
fn is_outdated(reader: &Reader<'_>, pod: &ObjectRef) -> bool {
    let owner = pod.meta().controller().filter(|owner| owner.kind == "StatefulSet");
    let Some(set) = owner.and_then(|it| reader.find(&STATEFUL_SET, pod.key().namespace(), &it.name).found()) else {
        return false;
    };
    let set = reader.tree(set);

    // Once a pod has the newer template, the update moves on by itself. A partition holds it on purpose.
    let is_waiting = set.int("status.updatedReplicas").unwrap_or(0) == 0
        && set.int("spec.updateStrategy.rollingUpdate.partition").unwrap_or(0) == 0;
    let newest = set.text("status.updateRevision");
    is_waiting && !newest.is_empty() && pod.meta().label(standbys::REVISION_LABEL).is_some_and(|own| own != newest)
}

/// The problem of the pod's node, if that keeps the kubelet from acting.
pub fn of_lost_node(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let node = reader.find(&NODE, "", tree.text("spec.nodeName")).found()?;
    let cause = cluster::of_node(reader, node).filter(|cause| cause.reason == "NodeNotReady")?;
    Some(cause.behind(pod, "its node is not Ready"))
}

pub fn refusal<'a>(reader: &Reader<'a>, pod: &ObjectRef) -> Option<&'a String> {
    reader.objects.observed.refusals.get(pod.meta().uid())
}

fn of_refusal(reader: &Reader<'_>, pod: &ObjectRef) -> Option<Problem> {
    let message = format!("the API server keeps refusing it: {}", refusal(reader, pod)?);
    let remedy = "If it should have that right, bind its ServiceAccount to a Role, or for the cluster scope a ClusterRole. \
        If a binding exists, compare its namespace, its `subjects` and its role's `apiGroups` with this message.";
    Some(Problem::new("ApiForbidden", pod, &message, remedy))
}

fn of_failed(reader: &Reader<'_>, pod: &ObjectRef) -> Problem {
    let tree = reader.tree(pod);
    let message = format!("it has failed: {} {}", tree.text("status.reason"), tree.text("status.message"));
    if tree.text("status.reason") == "Evicted" {
        let remedy = "Set requests and limits that cover what it uses, then create it again.";
        return Problem::new("Evicted", pod, &message, remedy);
    }

    // The pod's own reason, such as a deadline, is why its containers were stopped.
    let of_container = if tree.has("status.reason") { None } else { containers::of_ended(reader, pod, &tree) };
    of_container.unwrap_or_else(|| Problem::new("PodFailed", pod, &message, "Correct that, then create it again."))
}

fn of_unready(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let age_secs = reader.age_secs(pod);
    // A gate is somebody's decision.
    if age_secs < FAILURE_GRACE_SECS || !tree.items("spec.schedulingGates").is_empty() {
        return None;
    }
    if tree.text("spec.nodeName").is_empty() {
        return of_unscheduled(reader, pod, tree);
    }

    let ready = condition(tree, "Ready");
    let unready_secs = ready.and_then(|it| reader.secs_since(it.text("lastTransitionTime"))).unwrap_or(age_secs);
    let found = of_lost_node(reader, pod, tree).or_else(|| containers::problem(reader, pod, tree, unready_secs));
    let found = found.or_else(|| containers::of_leftover(reader, pod, tree, containers::is_helper));
    if found.is_some() || unready_secs < SILENT_GRACE_SECS + containers::delay_secs(tree) {
        return found;
    }

    // With the policy `Always`, such containers wait for their next run.
    if containers::are_finishing(tree) {
        return None;
    }
    if let Some(problem) = containers::of_slow_init(reader, pod, tree) {
        return Some(problem);
    }

    // Other Events tell what went well.
    let events = reader.events(pod);
    let last = events.first().filter(|event| event.is_warning || event.reason == "Pulling");
    let known = last.map(|event| event.message.as_str()).or_else(|| ready.map(|it| it.text("message")));
    let why = known.filter(|why| !why.is_empty()).unwrap_or("its node reports no reason");
    let message = format!("it has not been ready for {} minutes: {why}", unready_secs / 60);
    let remedy = format!("See {}.", kubectl(pod, &format!("describe pod {}", pod.key().name())));
    Some(Problem::new("PodNotReady", pod, &message, &remedy))
}

fn of_unscheduled(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let namespace = pod.key().namespace();
    for volume in tree.items("spec.volumes") {
        let claim = reader.find(&PERSISTENT_VOLUME_CLAIM, namespace, volume.text("persistentVolumeClaim.claimName"));
        if let Some(cause) = claim.found().and_then(|claim| claims::problem(reader, claim)) {
            return Some(cause.behind(pod, "it waits for a volume"));
        }
    }

    let is_silent_for_long = reader.age_secs(pod) >= SILENT_GRACE_SECS;
    let Some(scheduled) = condition(tree, "PodScheduled") else {
        let message = format!("the scheduler {:?} has not placed it", tree.text("spec.schedulerName"));
        let remedy = "Correct `schedulerName`, or start that scheduler.";
        return is_silent_for_long.then(|| Problem::new("NotScheduled", pod, &message, remedy));
    };

    // What preemption could not do repeats other reasons.
    let why = scheduled.text("message");
    let why = why.split_once(" no new claims").or_else(|| why.split_once(" preemption:")).map_or(why, |(why, _)| why);
    let (reason, remedy) = remedies::look_up(remedies::SCHEDULING, why);

    // Victims of preemption are stopping, or a volume is being provisioned.
    let is_under_way = tree.has("status.nominatedNodeName") || reason == "ClaimUnbound";
    (is_silent_for_long || !is_under_way)
        .then(|| Problem::new(reason, pod, &format!("no node takes it: {why}"), remedy))
}
