//! Pods for which the cluster lacks memory or a network. The faults of pods themselves are in `skiff_diagnosis`.

use super::report::Problem;
use skiff_diagnosis::Objects;
use skiff_object::kind::POD;
use skiff_object::{ObjectRef, Timestamp, TreePath};

/// Kubernetes has no field for these causes. Its own scheduler and kubelet have these words too.
const FULL_NODE: [&str; 2] = ["Too many pods", "Insufficient memory"];
const LOW_MEMORY: &str = "The node was low on resource: memory";

/// One warning for each cause, with the first pod as an example. Reads every pod, so it may take long.
pub fn problems(pods: &[ObjectRef]) -> Vec<Problem> {
    let unscheduled = count(pods, fits_no_node).map(|which| {
        let message =
            format!("nodes have reached their allocatable memory or --max-pods, so {which} cannot be scheduled");
        Problem::warning("NodesFull", message, "Lower replicas or memory requests, or add a node.")
    });
    let evicted = count(pods, was_evicted).map(|which| {
        let message = format!("a lack of memory has evicted {which}");
        let remedy = "Set memory limits, or run fewer pods. `skiff kubectl describe pod` shows what one used; \
                      deleting them ends this warning.";
        Problem::warning("PodsEvicted", message, remedy)
    });
    unscheduled.into_iter().chain(evicted).collect()
}

/// One error for each node on which new pods get no network.
pub fn of_networks(pods: &[ObjectRef], now: Timestamp) -> Vec<Problem> {
    let objects = Objects { lists: vec![(&POD, pods.to_vec())], ..Objects::default() };

    let mut problems = Vec::new();
    for pod in skiff_diagnosis::pods_without_network(&objects, now) {
        let node = pod.node_name().unwrap_or_default();
        let key = pod.key();
        let remedy = format!("`skiff status -n {} pod/{}` shows the CNI plugin's error.", key.namespace(), key.name());
        let problem = Problem::error("NoPodNetwork", format!("new pods get no network on node {node}"), remedy);
        problems.push(problem.about("node", node));
    }
    problems
}

fn count(pods: &[ObjectRef], is_affected: fn(&ObjectRef) -> bool) -> Option<String> {
    let mut affected = pods.iter().filter(|pod| is_affected(pod));
    let key = affected.next()?.key();
    let first = format!("pod {}/{}", key.namespace(), key.name());
    Some(match affected.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}

fn fits_no_node(pod: &ObjectRef) -> bool {
    if !FULL_NODE.iter().any(|cause| mentions(pod, cause)) {
        return false;
    }

    let tree = pod.tree();
    let scheduled = tree.items("status.conditions").iter().find(|condition| condition.text("type") == "PodScheduled");
    let why = scheduled.map_or("", |condition| condition.text("message"));
    FULL_NODE.iter().any(|cause| why.contains(cause))
}

fn was_evicted(pod: &ObjectRef) -> bool {
    mentions(pod, LOW_MEMORY) && pod.tree().text("status.message").contains(LOW_MEMORY)
}

/// Spares parsing nearly all pods.
fn mentions(pod: &ObjectRef, text: &str) -> bool {
    std::str::from_utf8(&pod.bytes()).is_ok_and(|json| json.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_kubelet::pods::plan::NO_NETWORK;
    use skiff_object::tree::json;
    use skiff_object::{Key, Object, Revision, Tree};

    fn pod(name: &str, status: Tree) -> ObjectRef {
        Object::new(Key::of("pods", "web", name), Revision(1), json!({"status": status}).to_string().into())
    }

    fn pending(name: &str, why: &str) -> ObjectRef {
        pod(name, json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": why}]}))
    }

    #[test]
    fn pods_without_room_are_counted_by_cause() {
        let pods = [
            pending("a", "0/1 nodes are available: 1 Insufficient cpu."),
            pending("b", "0/1 nodes are available: 1 Too many pods."),
            pending("c", "0/1 nodes are available: 1 Insufficient memory."),
            pod("d", json!({"message": "The node was low on resource: memory. Threshold quantity: 41Mi"})),
            pod("e", json!({"message": "Too many pods"})),
        ];
        assert!(problems(&pods[..1]).is_empty());
        assert_eq!(count(&pods, fits_no_node).unwrap(), "pod web/b and 1 more");
        assert_eq!(count(&pods, was_evicted).unwrap(), "pod web/d");
        assert_eq!(problems(&pods).len(), 2);
    }

    #[test]
    fn the_kubelets_message_alone_shows_a_node_without_a_network() {
        let count = |message: &str| {
            let status =
                json!({"phase": "Pending", "containerStatuses": [{"state": {"waiting": {"message": message}}}]});
            let metadata = json!({"creationTimestamp": "1970-01-01T00:00:00Z"});
            let tree = json!({"metadata": metadata, "spec": {"nodeName": "n"}, "status": status});
            let pod = Object::new(Key::of("pods", "web", "a"), Revision(1), tree.to_string().into());
            of_networks(&[pod], Timestamp::from_secs(60)).len()
        };
        assert_eq!([count(NO_NETWORK), count("")], [1, 0]);
    }
}
