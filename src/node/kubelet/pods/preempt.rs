//! Chooses the pods that give way to a critical pod which is bound to a full node. Pure.

use std::cmp::Reverse;

use super::admit::{Node, count, has_room};
use crate::evict::rank::is_critical;
use skiff_pod::qos::QosClass;
use skiff_pod::spec::NodePod;
use skiff_pod::totals;

/// None if the pod fits already, or would not fit even without them.
pub fn victims<'a>(pod: &NodePod, node: &Node<'a>) -> Vec<&'a NodePod> {
    let fits = |others: &[&NodePod]| has_room(pod, &Node { others, ..*node }).is_ok();
    if fits(node.others) {
        return Vec::new();
    }

    let is_lower =
        |other: &NodePod| other.spec.priority.zip(pod.spec.priority).is_some_and(|(theirs, own)| theirs < own);
    let (mut candidates, mut staying): (Vec<&NodePod>, Vec<&NodePod>) =
        node.others.iter().copied().partition(|other| !is_critical(other) || (is_lower(other) && !other.is_static));
    if !fits(&staying) {
        return Vec::new();
    }

    // Pods are spared in this order for as long as there is room.
    candidates.sort_by_cached_key(|other| {
        let class = QosClass::of_pod(other);
        let requests = totals::requests(&other.spec);
        let size = (count(&requests, "memory"), count(&requests, "cpu"));
        Reverse((is_critical(other), class == QosClass::Guaranteed, class == QosClass::Burstable, size))
    });
    candidates.retain(|other| {
        staying.push(other);
        !fits(&staying) && staying.pop().is_some()
    });
    candidates
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_object::StringMap;

    use super::*;

    fn pod(name: &str, cpu: &str, is_guaranteed: bool, priority: i64) -> NodePod {
        let amounts = json!({"cpu": cpu, "memory": "1Mi"});
        let resources = json!({"requests": amounts, "limits": if is_guaranteed { amounts.clone() } else { json!({}) }});
        let spec = json!({"priority": priority, "containers": [{"resources": resources}]});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    #[test]
    fn as_few_pods_as_needed_give_way_and_guaranteed_ones_last() {
        const CRITICAL: i64 = 2_000_000_000;
        let others = [
            pod("guaranteed", "1", true, 0),
            pod("large", "2", false, 0),
            pod("small", "1", false, 0),
            pod("critical", "1", false, CRITICAL),
        ];
        let others: Vec<&NodePod> = others.iter().collect();
        let allocatable = StringMap::from([("cpu", "5500m"), ("memory", "1Gi")]);
        let node = Node { allocatable: &allocatable, others: &others, ..Node::empty() };
        let names =
            |cpu| Vec::from_iter(victims(&pod("new", cpu, false, CRITICAL), &node).into_iter().map(NodePod::name));

        assert_eq!(names("500m"), [""; 0]);
        assert_eq!(names("1"), ["small"]);
        assert_eq!(names("2"), ["large"]);
        assert_eq!(names("4"), ["guaranteed", "large", "small"]);
        assert_eq!(names("5"), [""; 0], "nobody is evicted in vain");
    }
}
