//! Allocation of resized pods: the new resources if they fit, else the previous ones. Pure.

use super::admit::{count, short_of};
use skiff_object::sums::{Sum, add, raise};
use skiff_object::tree::{Tree, from_tree};
use skiff_object::{StringMap, TreePath};
use skiff_pod::spec::{Container, NodePod, Resources};
use skiff_pod::totals;

/// The condition `PodResizePending`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// `Deferred` or `Infeasible`.
    pub reason: &'static str,
    pub message: String,
}

/// Returns `desired` with the resources to run it with. `allocated` is the pod with its current resources.
/// `is_pinned`: it has or would get CPUs of its own.
pub fn allocate(
    asked: NodePod,
    held: &NodePod,
    others: &[&NodePod],
    allocatable: &StringMap,
    is_pinned: bool,
) -> (NodePod, Option<Pending>) {
    let resources = |pod: &NodePod| -> Vec<Resources> {
        containers(pod).map(|one| &one.resources).chain(&pod.spec.resources).cloned().collect()
    };
    if resources(&asked) == resources(held) {
        return (asked, None);
    }
    // Its status tells what it has run with.
    if asked.is_terminal() {
        return (with_resources(asked, held), None);
    }

    let pinned =
        || Pending { reason: "Infeasible", message: "Resize is infeasible for a pod with exclusive CPUs".into() };
    match is_pinned.then(pinned).or_else(|| obstacle(&asked, held, others, allocatable)) {
        Some(pending) => (with_resources(asked, held), Some(pending)),
        None => (asked, None),
    }
}

fn obstacle(asked: &NodePod, held: &NodePod, others: &[&NodePod], allocatable: &StringMap) -> Option<Pending> {
    let requests = totals::requests(&asked.spec);
    let all_used = still_held(others);
    for name in ["cpu", "memory"] {
        let wanted = count(&requests, name);
        // Giving back is possible even on a node that has less than it has handed out.
        if wanted <= count(&totals::requests(&held.spec), name) {
            continue;
        }
        let capacity = count(&totals::parse(allocatable), name);
        if wanted > capacity {
            let message =
                format!("Node didn't have enough capacity: {name}, requested: {wanted}, capacity: {capacity}");
            return Some(Pending { reason: "Infeasible", message });
        }
        let used = count(&all_used, name);
        if wanted + used > capacity {
            return Some(Pending { reason: "Deferred", message: short_of(name, wanted, used, capacity).message });
        }
    }
    None
}

/// The requests of pods. What one gives up is free when its status says so.
fn still_held(pods: &[&NodePod]) -> Sum {
    let mut sum = Sum::new();
    for pod in pods {
        let mut requests = totals::requests(&pod.spec);
        raise(&mut requests, &totals::requests(&held_by_status(pod).spec));
        add(&mut sum, &requests);
    }
    sum
}

fn containers(pod: &NodePod) -> impl Iterator<Item = &Container> {
    pod.spec.containers.iter().chain(&pod.spec.init_containers)
}

/// Copies the resources of `allocated` to `pod`.
fn with_resources(mut pod: NodePod, held: &NodePod) -> NodePod {
    let spec = &mut pod.spec;
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        if let Some(old) = containers(held).find(|old| old.name == container.name) {
            container.resources = old.resources.clone();
        }
    }
    spec.resources.clone_from(&held.spec.resources);
    pod
}

/// Restores the allocation of a running pod from its status, after a restart of the kubelet.
pub fn held_by_status(pod: &NodePod) -> NodePod {
    let mut held = pod.clone();
    let lists = ["containerStatuses", "initContainerStatuses"];
    let statuses = lists.iter().filter_map(|list| pod.status.get(list)?.as_array()).flatten();
    for status in statuses.filter(|status| status["containerID"].is_string()) {
        let spec = &mut held.spec;
        let mut all = spec.containers.iter_mut().chain(&mut spec.init_containers);
        let container = all.find(|container| status["name"] == container.name.as_str());
        if let (Some(container), Some(resources)) = (container, status.get("resources").and_then(read)) {
            container.resources = resources;
        }
    }
    if let Some(own) = &mut held.spec.resources
        && pod.status.text("phase") == "Running"
        && let Some(given) = pod.status.get("resources").and_then(read)
    {
        // The status also contains sums of the containers' resources.
        for (own, given) in [(&mut own.requests, given.requests), (&mut own.limits, given.limits)] {
            let known: Vec<_> = given.iter().filter(|(name, _)| own.contains_key(name)).collect();
            own.extend(known);
        }
    }
    held
}

fn read(resources: &Tree) -> Option<Resources> {
    from_tree(resources).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(cpu: &str) -> NodePod {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        let status = json!({"containerStatuses": [
            {"name": "c", "containerID": "x://1", "resources": {"requests": {"cpu": "250m"}}}]});
        serde_json::from_value(json!({"spec": {"containers": [container]}, "status": status})).unwrap()
    }

    #[test]
    fn what_does_not_fit_waits_or_is_refused() {
        let allocatable = StringMap::from([("cpu", "2"), ("memory", "1Gi")]);
        let run = |asked: &str| {
            let (pod, pending) = allocate(pod(asked), &pod("500m"), &[&pod("1")], &allocatable, false);
            (pod.spec.containers[0].resources.requests["cpu"].to_owned(), pending.map(|pending| pending.reason))
        };
        assert_eq!(run("1"), ("1".into(), None));
        assert_eq!(run("1500m"), ("500m".into(), Some("Deferred")));
        assert_eq!(run("3"), ("500m".into(), Some("Infeasible")));
    }

    #[test]
    fn a_pod_that_has_ended_is_not_resized() {
        let mut ended = pod("1");
        ended.status.set("phase", "Succeeded");
        let (ended, pending) = allocate(ended, &pod("500m"), &[], &StringMap::from([("cpu", "2")]), false);
        assert_eq!((&ended.spec.containers[0].resources.requests["cpu"], pending), ("500m", None));
    }

    #[test]
    fn a_newer_process_goes_by_the_status() {
        assert_eq!(&held_by_status(&pod("2")).spec.containers[0].resources.requests["cpu"], "250m");
        let of_pod: NodePod = serde_json::from_value(json!({
            "spec": {"resources": {"limits": {"cpu": "2"}}},
            "status": {"phase": "Running", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}},
        }))
        .unwrap();
        assert_eq!(held_by_status(&of_pod).spec.resources.unwrap().limits, [("cpu", "1")].into());
    }

    #[test]
    fn room_is_free_when_it_has_been_given_up_and_shrinking_needs_none() {
        let allocatable = StringMap::from([("cpu", "2")]);
        let waits = |asked: &str, other: &str| {
            allocate(pod(asked), &pod("500m"), &[&pod(other)], &allocatable, false).1.is_some()
        };
        assert!(waits("1900m", "100m"), "the other still has 250m");
        assert!(!waits("400m", "2"));
    }
}
