//! What the containers of a pod need, and which of them can share it because they never run together. Pure.

use super::cpus;
use skiff_pod::qos::QosClass;
use skiff_pod::spec::{Container, NodePod};
use skiff_pod::totals::{millis, whole};

pub struct Need<'a> {
    pub container: &'a str,
    pub resource: &'a str,
    pub count: usize,
}

/// In the order in which the containers start.
pub fn of_pod<'a>(pod: &'a NodePod, is_device: impl Fn(&str) -> bool, pins_cpus: bool) -> Vec<Need<'a>> {
    let mut needs = Vec::new();
    for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
        let limits = &container.resources.limits;
        let devices = limits.iter().filter(|(name, _)| is_device(name)).map(|(name, _)| (name, whole(limits, name)));
        let cpus = (cpus::RESOURCE, if pins_cpus { exclusive_cpus(pod, container) } else { 0 });
        for (resource, count) in devices.chain([cpus]).filter(|(_, count)| *count > 0) {
            needs.push(Need { container: &container.name, resource, count: count.try_into().unwrap_or(usize::MAX) });
        }
    }
    needs
}

/// Whole CPUs of a Guaranteed pod, unless its resources are those of the pod as a whole.
pub fn exclusive_cpus(pod: &NodePod, container: &Container) -> i64 {
    let millis = millis(&container.resources.limits, "cpu");
    let is_pinned = millis % 1000 == 0 && pod.spec.resources.is_none() && QosClass::of_pod(pod) == QosClass::Guaranteed;
    if is_pinned { millis / 1000 } else { 0 }
}

/// False if one of them is an init container that has to finish before the other starts.
pub fn may_overlap(pod: &NodePod, one: &str, other: &str) -> bool {
    let inits = &pod.spec.init_containers;
    let earlier = inits.iter().find(|container| container.name == one || container.name == other);
    earlier.is_none_or(Container::is_sidecar)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_init_container_shares_with_all_that_start_after_it() {
        let sidecar = |name| json!({"name": name, "restartPolicy": "Always"});
        let inits = json!([sidecar("early"), {"name": "init"}, sidecar("late")]);
        let spec = json!({"initContainers": inits, "containers": [{"name": "a"}, {"name": "b"}]});
        let pod: NodePod = serde_json::from_value(json!({"spec": spec})).unwrap();

        assert_eq!(["early", "late", "a"].map(|other| may_overlap(&pod, "init", other)), [true, false, false]);
        assert_eq!(
            ["early", "init", "late", "b"].map(|other| may_overlap(&pod, "a", other)),
            [true, false, true, true]
        );
    }
}
