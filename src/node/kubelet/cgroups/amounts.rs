//! Requests and limits in the kernel's units. Pure.

use std::collections::{BTreeMap, HashMap};

use k8s_cri::v1::{HugepageLimit, LinuxContainerResources};

use crate::evict::rank::is_critical;
use skiff_object::StringMap;
use skiff_object::quantity::Quantity;
use skiff_pod::huge_pages::{self, HugePages};
use skiff_pod::qos::QosClass;
use skiff_pod::spec::{Container, NodePod, PodSpec};
use skiff_pod::totals::{self, amount};
use skiff_pod::totals::{SHARES_MIN, millis, whole};

/// The period of the CPU quota.
pub(crate) const PERIOD_US: i64 = 100_000;
const QUOTA_US_MIN: i64 = 1_000;
/// The kernel refuses more.
const QUOTA_US_MAX: i64 = (1 << 44) - 1;
const SHARES_MAX: i64 = 262_144;

/// `oom_score_adj` of guaranteed and of best-effort pods.
const OOM_SCORE_GUARANTEED: i64 = -997;
const OOM_SCORE_BEST_EFFORT: i64 = 1000;
const SWAP_MAX: &str = "memory.swap.max";
const NODE_CRITICAL: &str = "system-node-critical";

/// Limits of one cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceConfig {
    /// `None` keeps the current CPU shares.
    pub cpu_shares: Option<i64>,
    /// `None` is unlimited, here and below.
    pub cpu_quota_us: Option<i64>,
    pub memory_bytes: Option<i64>,
    pub pids: Option<i64>,
    /// Limits in bytes by page size; 0 for page sizes that are missing.
    pub huge_pages: Option<BTreeMap<u64, u64>>,
}

/// Cgroup features of the kernel, and how the node uses them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CgroupFeatures {
    /// Cgroup v2.
    pub is_unified: bool,
    pub limits_swap: bool,
    /// In bytes.
    pub huge_page_sizes: Vec<u64>,
    /// Of the machine.
    pub swap_bytes: u64,
    pub policy: LimitPolicy,
}

/// How the node applies limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitPolicy {
    pub pod_pids_max: Option<i64>,
    pub ignores_cpu_limits: bool,
    /// The OOM killer ends one process instead of its whole container.
    pub kills_one_process: bool,
    /// `LimitedSwap`.
    pub allows_swap: bool,
}

pub(crate) fn cpu_shares(millis: i64) -> i64 {
    (millis.saturating_mul(1024) / 1000).clamp(SHARES_MIN, SHARES_MAX)
}

fn cpu_quota_us(millis: i64) -> i64 {
    (millis.saturating_mul(PERIOD_US) / 1000).clamp(QUOTA_US_MIN, QUOTA_US_MAX)
}

/// The CRI resources of a container. Pod-level limits apply where the container has none.
pub(crate) fn of_container(
    pod: &NodePod,
    container: &Container,
    memory_capacity: i64,
    features: &CgroupFeatures,
) -> LinuxContainerResources {
    let (requests, limits) = (&container.resources.requests, &container.resources.limits);
    let no_limits = StringMap::new();
    let of_pod = pod.spec.resources.as_ref().map_or(&no_limits, |resources| &resources.limits);
    let limit = |read: fn(&StringMap, &str) -> i64, name: &str| match read(limits, name) {
        0 => read(of_pod, name),
        own => own,
    };
    let cpu_request = requests.contains_key("cpu").then(|| millis(requests, "cpu"));
    let huge_page_limit = |page_bytes: &u64| {
        let in_list = |list: &StringMap| {
            list.iter()
                .find(|(name, _)| huge_pages::page_size(name) == Some(*page_bytes))
                .map(|(name, _)| whole(list, name))
        };
        let limit = in_list(limits).or_else(|| in_list(of_pod)).unwrap_or_default();
        HugepageLimit { page_size: huge_pages::kernel_size(*page_bytes), limit: limit as u64 }
    };

    let mut resources = LinuxContainerResources {
        oom_score_adj: oom_score(pod, container, memory_capacity),
        hugepage_limits: features.huge_page_sizes.iter().map(huge_page_limit).collect(),
        ..linux(cpu_request, limit(millis, "cpu"), limit(whole, "memory"), features)
    };
    if let Some(swap) = resources.unified.get_mut(SWAP_MAX).filter(|_| features.policy.allows_swap) {
        *swap = swap_bytes(pod, container, memory_capacity, features.swap_bytes).to_string();
    }
    resources
}

/// The same share of the machine's swap as the container requests of its memory, unless it has to stay in memory.
fn swap_bytes(pod: &NodePod, container: &Container, memory_capacity: i64, swap_capacity: u64) -> i128 {
    let request = whole(&container.resources.requests, "memory").min(memory_capacity);
    let is_guaranteed = request == whole(&container.resources.limits, "memory");
    if is_guaranteed || is_critical(pod) || QosClass::of(&pod.spec) != QosClass::Burstable {
        return 0;
    }
    i128::from(request) * i128::from(swap_capacity) / i128::from(memory_capacity.max(1))
}

/// The resources and the overhead of the sandbox, which VM-based runtimes use to size the virtual machine.
pub fn of_sandbox(spec: &PodSpec, features: &CgroupFeatures) -> (LinuxContainerResources, LinuxContainerResources) {
    let mut without = spec.clone();
    let overhead = std::mem::take(&mut without.overhead);
    let (requests, limits) = (totals::requests(&without), totals::limits(&without).amounts);
    let cpu_request = requests.get("cpu").map(Quantity::millis);
    let (cpu, memory) = (amount(&limits, "cpu").millis(), amount(&limits, "memory").value());
    let of_overhead = match overhead.is_empty() {
        true => LinuxContainerResources::default(),
        false => linux(None, millis(&overhead, "cpu"), whole(&overhead, "memory"), features),
    };
    (linux(cpu_request, cpu, memory, features), of_overhead)
}

/// The CPU request defaults to the limit. 0 is unlimited.
fn linux(
    cpu_request: Option<i64>,
    cpu_limit: i64,
    memory_limit: i64,
    features: &CgroupFeatures,
) -> LinuxContainerResources {
    let mut unified = HashMap::new();
    if features.is_unified {
        if !features.policy.kills_one_process {
            unified.insert("memory.oom.group".to_owned(), "1".to_owned());
        }
        if features.limits_swap {
            unified.insert(SWAP_MAX.to_owned(), "0".to_owned());
        }
    }
    LinuxContainerResources {
        cpu_period: PERIOD_US,
        cpu_quota: if cpu_limit > 0 && !features.policy.ignores_cpu_limits { cpu_quota_us(cpu_limit) } else { 0 },
        cpu_shares: cpu_shares(cpu_request.unwrap_or(cpu_limit)),
        memory_limit_in_bytes: memory_limit,
        memory_swap_limit_in_bytes: if features.limits_swap && !features.is_unified { memory_limit } else { 0 },
        unified,
        ..Default::default()
    }
}

/// `oom_score_adj`: the smaller the memory request, the higher the score.
fn oom_score(pod: &NodePod, container: &Container, memory_capacity: i64) -> i64 {
    let spec = &pod.spec;
    if spec.priority_class_name == NODE_CRITICAL {
        return OOM_SCORE_GUARANTEED;
    }
    match QosClass::of(spec) {
        QosClass::Guaranteed => return OOM_SCORE_GUARANTEED,
        QosClass::BestEffort => return OOM_SCORE_BEST_EFFORT,
        QosClass::Burstable => (),
    }
    let memory = |container: &Container| whole(&container.resources.requests, "memory");
    let unassigned = unassigned_memory(spec);
    let score = |requested: i64| {
        let share = 1000 * i128::from(requested.saturating_add(unassigned)) / i128::from(memory_capacity.max(1));
        1000 - share.min(1000) as i64
    };
    let own = score(memory(container));
    // A sidecar is not killed before the main containers.
    let is_sidecar = container.is_sidecar() && spec.init_containers.iter().any(|one| one.name == container.name);
    let main = spec.containers.iter().map(memory).min().filter(|_| is_sidecar);
    main.map_or(own, |least| own.min(score(least))).clamp(1000 + OOM_SCORE_GUARANTEED, OOM_SCORE_BEST_EFFORT - 1)
}

/// The part of the pod-level memory request that no container requests, divided by the number of containers.
fn unassigned_memory(spec: &PodSpec) -> i64 {
    let of_pod = spec.resources.as_ref().map_or(0, |resources| whole(&resources.requests, "memory"));
    if of_pod == 0 {
        return 0;
    }
    let containers = (spec.containers.len() + spec.init_containers.len()).max(1) as i64;
    (of_pod - amount(&totals::container_requests(spec), "memory").value()) / containers
}

/// The limits of the pod's cgroup.
pub fn of_pod(spec: &PodSpec, policy: LimitPolicy) -> ResourceConfig {
    let pids = policy.pod_pids_max;
    let requests = totals::requests(spec);
    let sizes = requests.iter().filter_map(|(name, bytes)| Some((huge_pages::page_size(name)?, bytes.value() as u64)));
    let huge_pages = Some(sizes.collect());
    if QosClass::of(spec) == QosClass::BestEffort {
        return ResourceConfig { cpu_shares: Some(SHARES_MIN), pids, huge_pages, ..ResourceConfig::default() };
    }
    let limits = totals::limits(spec);
    let of = |name: &str| amount(&limits.amounts, name);
    ResourceConfig {
        cpu_shares: Some(cpu_shares(amount(&requests, "cpu").millis())),
        cpu_quota_us: (limits.limits_cpu && !policy.ignores_cpu_limits).then(|| cpu_quota_us(of("cpu").millis())),
        memory_bytes: totals::memory_limit(spec),
        pids,
        huge_pages,
    }
}

impl CgroupFeatures {
    /// Those of this machine. `own` is the cgroup of this process.
    pub fn read(hierarchy: &super::hierarchy::Hierarchy, own: &str) -> Self {
        // runc refuses to start a container with limits for a missing controller.
        let pages = if hierarchy.has_controller("hugetlb") { HugePages::read() } else { Vec::new() };
        let huge_page_sizes = pages.iter().map(|pages| pages.page_bytes).collect();
        Self {
            is_unified: hierarchy.is_unified(),
            limits_swap: hierarchy.limits_swap(own),
            huge_page_sizes,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    static V1: std::sync::LazyLock<CgroupFeatures> = std::sync::LazyLock::new(CgroupFeatures::default);

    #[test]
    fn the_node_decides_about_swap_cpu_limits_and_pids() {
        let policy = LimitPolicy {
            pod_pids_max: Some(99),
            ignores_cpu_limits: true,
            kills_one_process: true,
            allows_swap: true,
        };
        let features = CgroupFeatures { is_unified: true, limits_swap: true, swap_bytes: 4096, policy, ..V1.clone() };
        let given = |limit: &str, priority: i64| {
            let resources = json!({"requests": {"memory": "1Mi"}, "limits": {"cpu": "1", "memory": limit}});
            let pod = pod(json!({"priority": priority, "containers": [{"resources": resources}]}));
            (of_container(&pod, &pod.spec.containers[0], 4 << 20, &features), of_pod(&pod.spec, policy))
        };

        let (container, pod) = given("2Mi", 0);
        assert_eq!(container.unified, [(SWAP_MAX.into(), "1024".into())].into());
        assert_eq!((container.cpu_quota, pod.cpu_quota_us, pod.pids), (0, None, Some(99)));
        assert_eq!(given("1Mi", 0).0.unified[SWAP_MAX], "0");
        assert_eq!(given("2Mi", 2_000_000_000).0.unified[SWAP_MAX], "0");
    }

    fn pod(spec: serde_json::Value) -> NodePod {
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    fn both(amounts: serde_json::Value) -> serde_json::Value {
        json!({"resources": {"requests": amounts, "limits": amounts}})
    }

    #[test]
    fn a_pod_is_limited_only_where_all_its_containers_are() {
        let of = |containers: serde_json::Value| of_pod(&pod(json!({ "containers": containers })).spec, V1.policy);
        let (large, small) =
            (both(json!({"cpu": "500m", "memory": "64Mi"})), both(json!({"cpu": "250m", "memory": "64Mi"})));
        let limited = of(json!([large, small]));
        assert_eq!((limited.cpu_shares, limited.cpu_quota_us), (Some(768), Some(75_000)));
        assert_eq!(limited.memory_bytes, Some(128 << 20));
        let partly = of(json!([large, both(json!({"cpu": "250m"}))]));
        assert_eq!((partly.cpu_quota_us, partly.memory_bytes), (Some(75_000), None));
        assert_eq!(of(json!([{}])).cpu_shares, Some(2));
        assert_eq!(of(json!([both(json!({"hugepages-2Mi": "4Mi"}))])).huge_pages, Some([(2 << 20, 4 << 20)].into()));
    }

    #[test]
    fn smaller_requests_are_oom_killed_first() {
        let score = |container: serde_json::Value, more: serde_json::Value| {
            let mut spec = json!({"containers": [container]});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            let pod = pod(spec);
            let container = pod.spec.init_containers.first().unwrap_or(&pod.spec.containers[0]);
            of_container(&pod, container, 1 << 30, &V1).oom_score_adj
        };
        let memory = |amount: &str| json!({"resources": {"requests": {"memory": amount}}});
        assert_eq!(score(json!({}), json!({})), 1000);
        assert_eq!(score(json!({"resources": {"requests": {"cpu": "1"}}}), json!({})), 999);
        assert_eq!(score(memory("512Mi"), json!({})), 500);
        assert_eq!(score(memory("1Gi"), json!({})), 3);
        assert_eq!(score(memory("1Mi"), json!({"priorityClassName": "system-node-critical"})), -997);
        let sidecar = json!({"name": "s", "restartPolicy": "Always"});
        assert_eq!(score(memory("512Mi"), json!({"initContainers": [sidecar]})), 500, "as its main container");
        assert_eq!(score(memory("256Mi"), memory("768Mi")), 250, "the pod's rest is shared out");
    }

    #[test]
    fn a_container_without_limits_has_those_of_its_pod() {
        let own = json!({"limits": {"memory": "1Gi", "cpu": "2", "hugepages-2Mi": "4Mi"}});
        let pod = pod(json!({"containers": [{}, both(json!({"memory": "1Mi"}))], "resources": own}));
        let features = CgroupFeatures {
            is_unified: true,
            limits_swap: true,
            huge_page_sizes: vec![2 << 20, 1 << 30],
            ..V1.clone()
        };
        let of = |index: usize| of_container(&pod, &pod.spec.containers[index], 1 << 30, &features);
        assert_eq!((of(0).memory_limit_in_bytes, of(0).cpu_quota, of(0).cpu_shares), (1 << 30, 200_000, 2048));
        assert_eq!(of(1).memory_limit_in_bytes, 1 << 20);
        let huge: Vec<_> = of(0).hugepage_limits.into_iter().map(|one| (one.page_size, one.limit)).collect();
        assert_eq!(huge, [("2MB".to_owned(), 4 << 20), ("1GB".to_owned(), 0)]);
        assert_eq!((&*of(0).unified["memory.oom.group"], &*of(0).unified["memory.swap.max"]), ("1", "0"));
        assert!(of_container(&pod, &pod.spec.containers[0], 1 << 30, &V1).unified.is_empty());
    }

    #[test]
    fn a_sandbox_knows_its_containers_and_its_overhead() {
        let pod =
            pod(json!({"containers": [both(json!({"cpu": "1", "memory": "1Mi"}))], "overhead": {"memory": "2Mi"}}));
        let (containers, overhead) = of_sandbox(&pod.spec, &V1);
        assert_eq!((containers.memory_limit_in_bytes, overhead.memory_limit_in_bytes), (1 << 20, 2 << 20));
        assert_eq!((containers.cpu_quota, overhead.cpu_quota), (100_000, 0));
    }
}
