//! Whether the cluster is ready for the death of a machine.

use super::report::Problem;
use skiff_client::ObjectView;
use skiff_failover::crowding::{Return, crowded};
use skiff_failover::lease::{Lease, State};
use skiff_failover::mobility::Lookup;
use skiff_failover::suspicion::is_silent;
use skiff_object::ObjectRef;
use skiff_object::view::Node;

pub const CROWDED: &str = "ReplicasOnOneNode";
pub const NOT_FAILED_OVER: &str = "NotFailedOver";
const NODES_MAX: usize = 20;

pub fn refused(why: &str) -> Problem {
    Problem::error("FailoverRefused", format!("--failover has no effect: {why}"), "")
}

pub fn of_nodes(nodes: &[ObjectView<Node>]) -> Vec<Problem> {
    nodes.iter().filter_map(|node| Some(of_node(node)?.about("node", node.name()))).take(NODES_MAX).collect()
}

fn of_node(node: &ObjectView<Node>) -> Option<Problem> {
    let name = node.name();
    let is_down = is_silent(node) || !node.is_ready();
    match Lease::of(node.object())?.state {
        State::Idle if is_down => Some(Problem::warning(
            NOT_FAILED_OVER,
            format!("node {name} holds no lease, so its pods that may run only once do not start elsewhere"),
            "skiff was stopped there, or the node could not fence itself. Bring the node back, or remove it.",
        )),
        State::Fenced if !is_down => Some(Problem::warning(
            "NodeFenced",
            format!("node {name} is back, but takes no pods until it has cleaned up those that have failed over"),
            "If this lasts, look in its log for a volume that cannot be unmounted.",
        )),
        State::Idle | State::Held | State::Revoked | State::Fenced => None,
    }
}

pub fn of_replicas(pods: &[ObjectRef], nodes: &[ObjectView<Node>], find: Lookup<'_>) -> Option<Problem> {
    let returns =
        nodes.iter().filter_map(|node| Some(Return { node, time: node.condition("Ready")?.last_transition_time? }));
    let found = crowded(pods.iter(), nodes, &Vec::from_iter(returns), find);
    let pod = found.first()?;

    let more = if found.len() > 1 {
        format!(", and {} more workloads are as crowded", found.len() - 1)
    } else {
        String::new()
    };
    let message = format!(
        "pod {}/{} and all its other replicas run on node {}{more}",
        pod.namespace(),
        pod.name(),
        pod.spec.node_name
    );
    Some(Problem::warning(CROWDED, message, "Delete that pod, so that its successor can go to another node."))
}
