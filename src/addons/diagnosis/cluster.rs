//! Nodes, the network of their pods, and deletions that do not end.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::pods::{self, State};
use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Reader, SLOW_GRACE_SECS, condition, holds, kubectl, mentions, true_condition};
use skiff_object::kind::{NAMESPACE, NODE, POD};
use skiff_object::{ObjectRef, Timestamp, Tree, TreePath};

/// Other programs add conditions for which `True` is the healthy state, so only these count.
const BAD_CONDITIONS: [&str; 5] =
    ["NetworkUnavailable", "DiskPressure", "MemoryPressure", "PIDPressure", "HostProblem"];
/// The kubelet's message of waiting containers after a failure of the CNI plugin. A tenant can write any Event, but no status.
pub const NO_NETWORK: &str = "the CNI plugin has failed to set up the pod's network";
const NETWORK_GRACE_SECS: i64 = 60;
const NODES_MAX: usize = 20;
/// Parts of the annotations with which a pod can ask the impossible of a CNI plugin, such as a network of Multus.
const NETWORK_WISHES: [&str; 2] = ["cni", "-bandwidth"];
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";

pub fn of_node(reader: &Reader<'_>, node: &ObjectRef) -> Option<Problem> {
    if !reader.may_scan(node) {
        return None;
    }
    let bytes = node.bytes();
    let json = std::str::from_utf8(&bytes).unwrap_or_default();
    if holds(json, "Ready") && !BAD_CONDITIONS.iter().any(|kind| holds(json, kind)) {
        return None;
    }

    let tree = reader.tree(node);
    let remedy = format!("Run `skiff status` on {}.", node.key().name());
    if true_condition(&tree, "Ready").is_none() {
        let message = format!("it is not Ready. {}", condition(&tree, "Ready").map_or("", |it| it.text("message")));
        let has_had_time = reader.age_secs(node) >= FAILURE_GRACE_SECS;
        return has_had_time.then(|| Problem::new("NodeNotReady", node, &message, &remedy));
    }

    let bad = BAD_CONDITIONS.iter().find_map(|kind| true_condition(&tree, kind))?;
    let reason = bad.text("type");
    Some(Problem::new(reason, node, &format!("{reason}: {}", bad.text("message")), &remedy))
}

/// For each of the first nodes on which pods get no network, the newest pod that has waited for a minute.
///
/// A node on which a later pod became ready is left out: there the fault is the pod's.
pub fn pods_without_network<'a>(reader: &Reader<'a>) -> Vec<&'a ObjectRef> {
    let created = |pod: &ObjectRef| pod.meta().creation_timestamp;
    let all = reader.all(&POD);

    let mut waiting: Vec<&ObjectRef> =
        all.iter().filter(|pod| lacks_sandbox(reader, pod) && lacks_network(pod)).collect();
    if waiting.is_empty() {
        return waiting;
    }

    let mut last_success: BTreeMap<Option<&str>, Option<Timestamp>> = BTreeMap::new();
    for pod in all {
        if pods::is_ready(pod) && !mentions(pod, r#""hostNetwork":true"#) {
            let last = last_success.entry(pod.node_name()).or_default();
            *last = created(pod).max(*last);
        }
    }
    waiting.retain(|pod| last_success.get(&pod.node_name()).is_none_or(|last| *last <= created(pod)));
    waiting.sort_by_key(|pod| Reverse(created(pod)));

    let mut nodes = BTreeSet::new();
    waiting.into_iter().filter(|pod| nodes.insert(pod.node_name())).take(NODES_MAX).collect()
}

fn lacks_network(pod: &ObjectRef) -> bool {
    let is_waiting = |status: &Tree| status.text("state.waiting.message") == NO_NETWORK;
    mentions(pod, NO_NETWORK) && pod.tree().items("status.containerStatuses").iter().any(is_waiting)
}

fn lacks_sandbox(reader: &Reader<'_>, pod: &ObjectRef) -> bool {
    if pods::state(pod) != State::Unready || pod.node_name().is_none() || pod.meta().is_deleting() {
        return false;
    }

    let has_wishes = pod.meta().annotations.keys().any(|key| NETWORK_WISHES.iter().any(|part| key.contains(part)));
    !has_wishes
        && reader.age_secs(pod) >= NETWORK_GRACE_SECS
        && !holds(pods::status_of(&pod.bytes()), "PodReadyToStartContainers")
}

pub fn of_networks(reader: &Reader<'_>) -> impl Iterator<Item = Problem> {
    // The pods of one namespace are too few to blame a node.
    let stuck = if reader.objects.namespace.is_empty() { pods_without_network(reader) } else { Vec::new() };
    stuck.into_iter().filter_map(move |pod| {
        let node = reader.find(&NODE, "", pod.node_name()?).found()?;
        // An Event has the plugin's error, but its absence must not hide the problem.
        let explained = pods::problem(reader, pod).filter(|problem| problem.reason == "NoPodNetwork");
        let cause =
            explained.unwrap_or_else(|| Problem::new("NoPodNetwork", pod, NO_NETWORK, "See the log of the node."));
        Some(cause.behind(node, "new pods get no network"))
    })
}

/// Whether its deletion takes too long. A pod's timestamp is the end of its grace period.
pub fn is_overdue(reader: &Reader<'_>, object: &ObjectRef) -> bool {
    // Without a kubelet the deletion cannot end, and a StatefulSet is down meanwhile.
    let is_stranded = || {
        let is_awaited = object.meta().controller().is_some_and(|owner| owner.kind == "StatefulSet");
        is_awaited && pods::of_lost_node(reader, object, &reader.tree(object)).is_some()
    };
    object
        .meta()
        .deletion_timestamp()
        .is_some_and(|since| reader.now.secs_since(since) >= SLOW_GRACE_SECS || is_stranded())
}

pub fn of_deletion(reader: &Reader<'_>, object: &ObjectRef) -> Option<Problem> {
    if !is_overdue(reader, object) {
        return None;
    }

    let meta = object.meta();
    let key = object.key();
    if NAMESPACE.is(key.resource()) && meta.finalizers.is_empty() {
        let tree = reader.tree(object);
        let holding = tree.items("status.conditions").iter().filter(|it| it.text("status") == "True");
        let why: Vec<&str> = holding.map(|it| it.text("message")).collect();
        let message = format!("its deletion does not end. {}", why.join(". "));
        let remedy = "Start the controller, webhook or API service that the message names. \
                      Do not remove the namespace's own finalizer, which would leave its objects behind.";
        return Some(Problem::new("NamespaceStuck", object, &message, remedy));
    }
    if meta.has_finalizer(CLAIM_PROTECTION) {
        let describe = kubectl(object, &format!("describe pvc {}", key.name()));
        let remedy = format!("Delete the pods that {describe} lists. That may erase the volume's data.");
        return Some(Problem::new("ClaimInUse", object, "it is deleted, but pods still use it", &remedy));
    }
    if POD.is(key.resource())
        && let Some(problem) = pods::of_lost_node(reader, object, &reader.tree(object))
    {
        return Some(problem);
    }

    // The garbage collector removes this finalizer once the dependents are gone.
    if meta.finalizers.iter().all(|name| name == "foregroundDeletion") {
        let message = "it is deleted, but it or what it owns has not stopped";
        let remedy = format!("See {}.", kubectl(object, &format!("describe {} {}", key.resource(), key.name())));
        return Some(Problem::new("DeletionStuck", object, message, &remedy));
    }
    let message = format!("its deletion waits for the finalizers {}", meta.finalizers.join(", "));
    let edit = kubectl(object, &format!("edit {} {}", key.resource(), key.name()));
    let remedy =
        format!("Start their controller. If that is gone for good, remove them with {edit}, which skips its cleanup.");
    Some(Problem::new("FinalizerStuck", object, &message, &remedy))
}
