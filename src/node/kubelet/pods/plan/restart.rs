//! `RestartAllContainers`: restarts all containers of a pod in its sandbox.
//!
//! All containers are removed. The containers that triggered the restart are removed last, so that an interrupted
//! restart is continued.

use crate::pods::seen::{Instance, Seen};
use skiff_object::{Tree, TreePath};
use skiff_pod::spec::{Container, NodePod, Role};

/// Condition of the pod while its containers are killed and removed.
pub const CONDITION: &str = "AllContainersRestarting";
/// Reason in the status of removed containers.
pub(crate) const REASON: &str = "RestartingAllContainers";

/// Whether a container of the pod has such a rule.
pub(crate) fn is_possible(pod: &NodePod) -> bool {
    pod.all_containers()
        .any(|(_, container)| container.restart_policy_rules.iter().any(|rule| rule.action == "RestartAllContainers"))
}

/// Whether to restart all containers now. A completed pod is not restarted by its sidecars, unless the restart has
/// already begun.
pub(crate) fn is_due(pod: &NodePod, seen: &Seen) -> bool {
    let newest = |(_, container): (Role, &Container)| seen.newest(&container.name);
    pod.all_containers().filter_map(newest).any(|one| is_source(pod, one)) && (!is_done(pod, seen) || has_begun(pod))
}

/// Whether the condition in the pod's status is True.
pub(crate) fn has_begun(pod: &NodePod) -> bool {
    let is_it = |one: &Tree| one.text("type") == CONDITION && one.text("status") == "True";
    pod.status.items("conditions").iter().any(is_it)
}

/// The containers to remove, in order.
pub(crate) fn ids(pod: &NodePod, seen: &Seen) -> Vec<String> {
    let rank = |one: &Instance| match pod.container(&one.name)?.0 {
        Role::Ephemeral => None,
        role => Some((is_source(pod, one), role == Role::Init)),
    };
    let mut ranked: Vec<_> = seen.instances.iter().filter_map(|one| Some((rank(one)?, one.id.clone()))).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, id)| id).collect()
}

fn is_source(pod: &NodePod, instance: &Instance) -> bool {
    let container = pod.container(&instance.name).filter(|(role, _)| *role != Role::Ephemeral);
    container.zip(instance.exit()).is_some_and(|((_, container), exit)| container.restarts_all(exit.code))
}

/// Whether all main containers have exited and none will be restarted.
fn is_done(pod: &NodePod, seen: &Seen) -> bool {
    pod.spec.containers.iter().all(|container| {
        let exit = seen.newest(&container.name).and_then(Instance::exit);
        exit.is_some_and(|exit| !container.restarts(pod.restart_policy(), exit.code))
    })
}
