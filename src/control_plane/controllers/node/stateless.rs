//! Decides which pods leave a failed node before their default toleration has run out, because a second copy does no harm.

use std::time::Duration;

use super::{autonomy, taints};
use skiff_client::{ObjectView, Snapshot};
use skiff_failover::mobility;
use skiff_object::kind::{DEPLOYMENT, REPLICA_SET};
use skiff_object::view::{Deployment, Node, Pod, SHUTTING_DOWN, Taint, Toleration};
use skiff_object::{ObjectRef, Quantity, TreePath, quota, sums};

/// Admission gives a pod this toleration, unless the administrator has chosen another time.
const DEFAULT_TOLERATION_SECS: i64 = 300;
/// The taint comes 40 s after the last heartbeat.
const UNREACHABLE_WAIT: Duration = Duration::from_secs(20);
const NOT_READY_WAIT: Duration = Duration::from_secs(45);
/// When a whole site starts, its first machine must not take the pods of those that boot more slowly.
const BOOT_LEAD_MAX: Duration = Duration::from_secs(180);
/// The next pod gets the content of these volumes too, or would lose it after any wait.
const DISPOSABLE_VOLUMES: [&str; 6] = ["configMap", "downwardAPI", "emptyDir", "image", "projected", "secret"];

/// Why a pod need not wait for its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The node has stopped its pods.
    Shutdown,
    /// The pod leaves when it has borne the taint for so long.
    After(Duration),
}

/// Returns `None` if the pod's toleration of `taint` decides.
pub fn departure(snap: &Snapshot, pod: &ObjectView<Pod>, node: &ObjectView<Node>, taint: &Taint) -> Option<Departure> {
    let toleration = pod.spec.tolerations.iter().find(|toleration| toleration.tolerates(taint))?;
    if !taints::is_evicting(taint) || toleration.toleration_seconds != Some(DEFAULT_TOLERATION_SECS) {
        return None;
    }
    let set = replica_set(snap, pod)?;
    if autonomy::is_autonomous(node) || is_chosen_in(&set, taint) || has_data(pod) || is_recreated(snap, pod) {
        return None;
    }

    let ready = node.condition("Ready")?;
    Some(match ready.status.as_str() {
        "False" if ready.message.contains(SHUTTING_DOWN) => Departure::Shutdown,
        "False" => Departure::After(NOT_READY_WAIT),
        _ => Departure::After(UNREACHABLE_WAIT),
    })
}

/// If most nodes are silent, the network is the likely cause, and their pods still run.
pub fn can_move(snap: &Snapshot, pod: &ObjectView<Pod>) -> bool {
    let nodes = snap.list::<Node>("");
    let is_silent = |node: &&ObjectView<Node>| node.condition("Ready").is_some_and(|ready| ready.status == "Unknown");
    if nodes.iter().filter(is_silent).count() > nodes.len() / 2 || mobility::names_its_node(pod) {
        return false;
    }

    let mut places = nodes.iter().filter(|other| mobility::could_move_to(pod, other));
    let own = nodes.iter().find(|node| node.name() == pod.spec.node_name);
    let images = own.map(|node| unpulled_images(pod, node)).unwrap_or_default();
    let changed_at = |node: &Node| node.condition("Ready").and_then(|ready| ready.last_transition_time);
    let failed_at = own.and_then(|node| changed_at(node));
    let has_settled =
        |place: &Node| changed_at(place).is_none_or(|at| Some(at) <= failed_at || at + BOOT_LEAD_MAX <= snap.now());

    // The scheduler may choose any of them, and nothing would move a successor that lacks its image.
    places.clone().all(|place| images.iter().all(|name| names_of(place, name).is_some()))
        && places.any(|place| has_settled(place) && !is_taken_by_sibling(snap, pod, place) && fits(snap, pod, place))
}

/// Pods of a lower priority are not counted, since the scheduler would preempt them.
fn fits(snap: &Snapshot, pod: &ObjectView<Pod>, place: &ObjectView<Node>) -> bool {
    let use_of = |pod: &ObjectView<Pod>| quota::use_of("pods", &pod.object().tree(), &|_| None, snap.now());
    let mut own = use_of(pod);
    own.retain(|name, amount| name.starts_with("requests.") && !amount.is_zero());
    if own.is_empty() {
        return true;
    }

    let mut total = own.clone();
    for other in snap.pods_on_node(place.name()).iter().filter(|other| other.priority() >= pod.priority()) {
        sums::add(&mut total, &use_of(other));
    }
    own.keys().all(|name| {
        let allocatable = place.status.allocatable.get(name.trim_start_matches("requests."));
        allocatable.and_then(|text| Quantity::parse(text).ok()).is_some_and(|allocatable| total[name] <= allocatable)
    })
}

/// Returns the names of the pod's images that no registry has given to this node. It lists no digest for their repository.
///
/// The status may name any tag of an image, so all of them count.
fn unpulled_images(pod: &ObjectView<Pod>, node: &Node) -> Vec<String> {
    let pod = pod.object().tree();
    let containers = pod.items("status.containerStatuses").iter().chain(pod.items("status.initContainerStatuses"));

    let mut unpulled = Vec::new();
    for names in containers.filter_map(|container| names_of(node, container.text("image"))) {
        let pulled = Vec::from_iter(names.iter().filter_map(|name| Some(name.split_once('@')?.0)));
        let is_pulled = |tag: &str| tag.rsplit_once(':').is_some_and(|(repository, _)| pulled.contains(&repository));
        unpulled.extend(names.iter().filter(|name| !name.contains('@') && !is_pulled(name)).cloned());
    }
    unpulled
}

fn names_of<'a>(node: &'a Node, image: &str) -> Option<&'a [String]> {
    node.status.images.iter().map(|it| &it.names[..]).find(|names| names.iter().any(|name| name == image))
}

fn is_taken_by_sibling(snap: &Snapshot, pod: &ObjectView<Pod>, place: &ObjectView<Node>) -> bool {
    let repels = pod.spec.affinity.as_ref().and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let owner = |pod: &ObjectView<Pod>| pod.meta().controller().map(|owner| owner.uid.clone());
    (pod.has_host_ports() || repels.is_some_and(|it| !it.required.is_empty()))
        && snap.pods_on_node(place.name()).iter().any(|other| !other.is_terminal() && owner(other) == owner(pod))
}

/// With the strategy `Recreate`, the user says that two of the Deployment's pods must not overlap.
pub fn is_recreated(snap: &Snapshot, pod: &ObjectView<Pod>) -> bool {
    let deployment = replica_set(snap, pod).and_then(|set| {
        let owner = set.meta().controller().filter(|owner| owner.kind == DEPLOYMENT.kind)?;
        snap.find::<Deployment>(pod.namespace(), &owner.name)
    });
    deployment.is_some_and(|deployment| deployment.spec.strategy.kind == "Recreate")
}

fn replica_set(snap: &Snapshot, pod: &ObjectView<Pod>) -> Option<ObjectRef> {
    let owner = pod.meta().controller().filter(|owner| owner.kind == REPLICA_SET.kind)?;
    snap.object(&REPLICA_SET.key(pod.namespace(), &owner.name)).filter(|set| set.meta().uid() == owner.uid).cloned()
}

/// Only the template tells a toleration of the user from the default.
fn is_chosen_in(set: &ObjectRef, taint: &Taint) -> bool {
    let set = set.tree();
    let mut tolerations = set.items("spec.template.spec.tolerations").iter();
    tolerations.any(|it| skiff_object::tree::from_tree::<Toleration>(it).map_or(true, |it| it.tolerates(taint)))
}

fn has_data(pod: &ObjectView<Pod>) -> bool {
    let pod = pod.object().tree();
    !pod.items("spec.volumes").iter().all(|volume| DISPOSABLE_VOLUMES.iter().any(|kind| volume.has(kind)))
}

#[cfg(test)]
#[path = "stateless_tests.rs"]
mod tests;
