//! Effective requests and limits of a pod. Pure.
//!
//! The maximum of two sums: all main containers and sidecars, and each init container with the sidecars before it.
//! Pod-level resources override the sums.

use super::huge_pages;
use super::qos::QosClass;
use crate::spec::{PodSpec, Resources};
use skiff_object::StringMap;
use skiff_object::quantity::Quantity;
use skiff_object::sums::{Sum, add, raise};

/// The fewest CPU shares that the kernel takes.
pub const SHARES_MIN: i64 = 2;

/// The pod's requests, including overhead.
pub fn requests(spec: &PodSpec) -> Sum {
    let mut sum = container_requests(spec);
    sum.extend(pod_level(spec, |resources| &resources.requests));
    add(&mut sum, &parse(&spec.overhead));
    sum
}

/// The sum of the containers' requests, without pod-level resources and overhead.
pub fn container_requests(spec: &PodSpec) -> Sum {
    total(spec, |resources| &resources.requests, |_| ())
}

/// The pod's limits.
#[derive(Clone, Debug, PartialEq)]
pub struct PodLimits {
    pub amounts: Sum,
    /// Whether every container has a CPU limit, or the pod has one.
    pub limits_cpu: bool,
    pub limits_memory: bool,
}

pub fn limits(spec: &PodSpec) -> PodLimits {
    let (mut limits_cpu, mut limits_memory) = (true, true);
    let mut amounts = total(
        spec,
        |resources| &resources.limits,
        |running| {
            limits_cpu &= !amount(running, "cpu").is_zero();
            limits_memory &= !amount(running, "memory").is_zero();
        },
    );
    let own = pod_level(spec, |resources| &resources.limits);
    limits_cpu |= !amount(&own, "cpu").is_zero();
    limits_memory |= !amount(&own, "memory").is_zero();
    amounts.extend(own);
    for (name, overhead) in parse(&spec.overhead) {
        if let Some(limit) = amounts.get_mut(&name).filter(|limit| !limit.is_zero()) {
            *limit = *limit + overhead;
        }
    }
    PodLimits { amounts, limits_cpu, limits_memory }
}

/// The memory limit of the pod's cgroup, in bytes.
pub fn memory_limit(spec: &PodSpec) -> Option<i64> {
    let limits = limits(spec);
    let is_limited = limits.limits_memory && QosClass::of(spec) != QosClass::BestEffort;
    is_limited.then(|| amount(&limits.amounts, "memory").value())
}

/// `status.resources`. For running pods it contains only limits that its cgroup enforces.
pub fn reported(spec: &PodSpec, is_running: bool) -> Resources {
    let (mut requests, mut limits) = (requests(spec), limits(spec));
    if is_running {
        let has = |of: fn(&Resources) -> &StringMap, name: &str| {
            spec.resources.as_ref().is_some_and(|resources| of(resources).contains_key(name))
        };
        requests.retain(|name, amount| match name.as_str() {
            "memory" => true,
            "cpu" if amount.millis() > SHARES_MIN => true,
            _ => has(|resources| &resources.requests, name),
        });
        limits.amounts.retain(|name, _| match name.as_str() {
            "cpu" => limits.limits_cpu,
            "memory" => limits.limits_memory,
            _ => has(|resources| &resources.limits, name),
        });
    }
    Resources { requests: to_list(&requests), limits: to_list(&limits.amounts), claims: Vec::new() }
}

/// Converts a sum to a resource list.
pub fn to_list(sum: &Sum) -> StringMap {
    sum.iter().map(|(name, amount)| (name.as_str(), amount.to_string())).collect()
}

/// The quantity of `name`; 0 if it is missing.
pub fn amount(sum: &Sum, name: &str) -> Quantity {
    sum.get(name).copied().unwrap_or(Quantity::ZERO)
}

/// The quantity of `name` in thousandths; 0 if it is missing.
pub fn millis(list: &StringMap, name: &str) -> i64 {
    list.get(name).and_then(|text| Quantity::parse(text).ok()).map_or(0, |amount| amount.millis())
}

/// The quantity of `name` in whole units; 0 if it is missing.
pub fn whole(list: &StringMap, name: &str) -> i64 {
    list.get(name).and_then(|text| Quantity::parse(text).ok()).map_or(0, |amount| amount.value())
}

/// The maximum over all container groups that run at the same time. `each` is called for each of them.
fn total(spec: &PodSpec, of: fn(&Resources) -> &StringMap, mut each: impl FnMut(&Sum)) -> Sum {
    let mut together = Sum::new();
    for container in &spec.containers {
        let own = parse(of(&container.resources));
        each(&own);
        add(&mut together, &own);
    }
    let (mut sidecars, mut peak) = (Sum::new(), Sum::new());
    for container in &spec.init_containers {
        let mut running = parse(of(&container.resources));
        if container.is_sidecar() {
            add(&mut together, &running);
            add(&mut sidecars, &running);
            running.clone_from(&sidecars);
        } else {
            add(&mut running, &sidecars);
        }
        each(&running);
        raise(&mut peak, &running);
    }
    raise(&mut together, &peak);
    together
}

/// Pod-level resources that override the containers' sums.
fn pod_level(spec: &PodSpec, of: fn(&Resources) -> &StringMap) -> Sum {
    let mut own = spec.resources.as_ref().map(|resources| parse(of(resources))).unwrap_or_default();
    own.retain(|name, _| matches!(name.as_str(), "cpu" | "memory") || huge_pages::page_size(name).is_some());
    own
}

/// Parses a resource list.
pub fn parse(list: &StringMap) -> Sum {
    list.iter().filter_map(|(name, text)| Some((name.to_owned(), Quantity::parse(text).ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn spec(spec: serde_json::Value) -> PodSpec {
        serde_json::from_value(spec).unwrap()
    }

    fn resources(limits: serde_json::Value) -> serde_json::Value {
        json!({"resources": {"requests": limits, "limits": limits}})
    }

    #[test]
    fn an_init_container_counts_with_the_sidecars_before_it() {
        let mut sidecar = resources(json!({"cpu": "500m"}));
        sidecar["restartPolicy"] = "Always".into();
        let pod = |init: [&serde_json::Value; 2]| {
            let overhead = json!({"cpu": "10m", "memory": "1Mi"});
            let pod = spec(json!({
                "containers": [resources(json!({"cpu": "1"}))], "initContainers": init, "overhead": overhead,
            }));
            (amount(&requests(&pod), "cpu").millis(), amount(&limits(&pod).amounts, "cpu").millis())
        };
        let init = resources(json!({"cpu": "2"}));
        assert_eq!(pod([&sidecar, &init]), (2510, 2510));
        assert_eq!(pod([&init, &sidecar]), (2010, 2010));
        assert_eq!(pod([&sidecar, &sidecar]), (2010, 2010));
    }

    #[test]
    fn overhead_limits_nothing_by_itself() {
        let pod = spec(json!({"containers": [{}], "overhead": {"memory": "1Mi"}}));
        assert_eq!(amount(&requests(&pod), "memory").value(), 1 << 20);
        assert!(!limits(&pod).amounts.contains_key("memory"));
    }

    #[test]
    fn a_pod_is_limited_if_it_is_at_each_moment() {
        let limited = resources(json!({"memory": "64Mi"}));
        let is_limited = |pod: serde_json::Value| limits(&spec(pod)).limits_memory;
        assert!(is_limited(json!({"containers": [limited, limited]})));
        assert!(!is_limited(json!({"containers": [limited, {}]})));
        assert!(!is_limited(json!({"containers": [limited], "initContainers": [{}]})));
        let own = json!({"limits": {"memory": "1Gi"}});
        assert!(is_limited(json!({"containers": [limited, {}], "resources": own})));
    }

    #[test]
    fn a_pod_that_runs_has_the_limits_that_are_in_force() {
        let partly = spec(json!({"containers": [resources(json!({"cpu": "500m", "memory": "1Gi"})), {}]}));
        let shown = |is_running| reported(&partly, is_running);
        assert_eq!(shown(true).requests, [("cpu", "500m"), ("memory", "1Gi")].into());
        assert!(shown(true).limits.is_empty());
        assert_eq!(shown(false).limits, shown(false).requests);
        assert_eq!(reported(&spec(json!({"containers": [{}]})), true), Resources::default());
    }

    #[test]
    fn amounts_of_the_pod_replace_those_of_its_containers() {
        let own = json!({"requests": {"cpu": "3", "hugepages-2Mi": "4Mi"}});
        let pod = spec(json!({"containers": [resources(json!({"cpu": "1", "memory": "1Mi"}))], "resources": own}));
        let sum = requests(&pod);
        assert_eq!(amount(&sum, "cpu").millis(), 3000);
        assert_eq!((amount(&sum, "memory").value(), amount(&sum, "hugepages-2Mi").value()), (1 << 20, 4 << 20));
    }
}
