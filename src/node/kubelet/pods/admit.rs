//! Pod admission: checks pods that are bound to this node, with or without the scheduler. Pure.

use super::make::security::needs_apparmor;
use super::plan::Waiting;
use super::sysctls::{self, SysctlPattern};
use super::user_namespace::UserNamespaceError;
use crate::dra;
use crate::evict::rank::is_critical;
use crate::node::status::Pressure;
use skiff_object::sums::{Sum, add};
use skiff_object::view::{Taint, node_matches, untolerated};
use skiff_object::{StringMap, Tree};
use skiff_pod::qos::QosClass;
use skiff_pod::spec::{NodePod, PodSpec};
use skiff_pod::totals;

/// State of the node for pod admission.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    pub name: &'a str,
    pub labels: &'a StringMap,
    pub taints: &'a [Taint],
    pub allocatable: &'a StringMap,
    /// Pods of this node that are not terminated.
    pub others: &'a [&'a NodePod],
    pub pods_max: u32,
    pub unsafe_sysctls: &'a [SysctlPattern],
    pub pressure: Pressure,
    /// Whether the kernel enforces AppArmor profiles.
    pub has_apparmor: bool,
    /// Whether the runtime supports `supplementalGroupsPolicy: Strict`.
    pub has_strict_groups: bool,
    /// Whether any handler of the runtime supports them.
    pub has_user_namespaces: bool,
}

/// The reason for pods whose node selector or affinity does not match.
pub(crate) const AFFINITY: &str = "NodeAffinity";

/// Pods that are never admitted: predicate, reason and message.
type Foreign = (fn(&NodePod) -> bool, &'static str, &'static str);
const FOREIGN: &[Foreign] = &[
    (
        |pod| pod.metadata.labels.get("kubernetes.io/os").is_some_and(|os| os != "linux"),
        "PodOSSelectorNodeLabelDoesNotMatch",
        "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label",
    ),
    (
        |pod| pod.spec.os.get("name").and_then(Tree::as_str).is_some_and(|name| name != "linux"),
        "PodOSNotSupported",
        "Failed to admit pod as the OS field doesn't match node OS",
    ),
];

/// Checks in upstream's order. `Err` is the status of the rejected pod.
pub fn admit(pod: &NodePod, node: &Node) -> Result<(), Waiting> {
    if let Some(condition) = unbearable(pod, node.pressure) {
        return Err(Waiting::new("Evicted", format!("The node had condition: [{condition}]. ")));
    }
    if let Some((_, reason, message)) = FOREIGN.iter().find(|(is_it, ..)| is_it(pod)) {
        return Err(Waiting::new(*reason, *message));
    }
    // Without a user namespace, root in the pod would be root on the node.
    if !node.has_user_namespaces && pod.spec.host_users == Some(false) {
        return Err(Waiting::new("UserNamespacesNotSupported", UserNamespaceError::Unsupported.to_string()));
    }
    if !node.has_strict_groups && pod.spec.security_context.supplemental_groups_policy.as_deref() == Some("Strict") {
        let message = "SupplementalGroupsPolicy=Strict is not supported in this node";
        return Err(Waiting::new("SupplementalGroupsPolicyNotSupported", message));
    }
    if !node.has_apparmor && needs_apparmor(pod) {
        return Err(Waiting::new("AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host"));
    }
    if let Some(message) = sysctls::forbidden(&pod.spec, node.unsafe_sysctls) {
        return Err(Waiting::new("SysctlForbidden", message));
    }
    has_room(pod, node)?;
    let failed =
        |predicate: &str, why: &str| Err(Waiting::new(predicate, format!("Predicate {predicate} failed: {why}")));
    if !node_matches(&pod.spec.node_selector, pod.spec.affinity.as_ref(), node.labels, node.name) {
        return failed(AFFINITY, "node(s) didn't match Pod's node affinity/selector");
    }
    let mine: Vec<_> = host_ports(&pod.spec).collect();
    let taken = node.others.iter().flat_map(|other| host_ports(&other.spec));
    if taken.into_iter().any(|theirs| mine.iter().any(|mine| clash(mine, &theirs))) {
        return failed("NodePorts", "node(s) didn't have free ports for the requested pod ports");
    }
    if untolerated(node.taints, &pod.spec.tolerations, &["NoExecute"]).is_some() {
        return failed("TaintToleration", "node(s) had taints that the pod didn't tolerate");
    }
    Ok(())
}

/// Checks the pod's requests against Node Allocatable.
pub(crate) fn has_room(pod: &NodePod, node: &Node) -> Result<(), Waiting> {
    if node.others.len() as u32 >= node.pods_max {
        return Err(short_of("pods", 1, node.others.len() as i64, i64::from(node.pods_max)));
    }

    let (requests, used, allocatable) =
        (totals::requests(&pod.spec), requests_of(node.others), totals::parse(node.allocatable));
    let first = ["cpu", "memory", "ephemeral-storage"];
    let others = requests.keys().map(String::as_str).filter(|name| !first.contains(name));
    for name in first.into_iter().chain(others) {
        // Extended resources that the node does not have are ignored, as upstream does.
        if (is_extended(name) && !allocatable.contains_key(name)) || dra::usage::is_claimed(pod, name) {
            continue;
        }
        let [wanted, used, capacity] = [&requests, &used, &allocatable].map(|sum| count(sum, name));
        if wanted > 0 && wanted + used > capacity {
            return Err(short_of(name, wanted, used, capacity));
        }
    }
    Ok(())
}

/// The sum of the pods' requests.
pub fn requests_of(pods: &[&NodePod]) -> Sum {
    let mut sum = Sum::new();
    pods.iter().for_each(|pod| add(&mut sum, &totals::requests(&pod.spec)));
    sum
}

/// A quantity as in upstream's messages: CPU in millicores, others in whole units.
pub(crate) fn count(sum: &Sum, name: &str) -> i64 {
    let amount = totals::amount(sum, name);
    if name == "cpu" { amount.millis() } else { amount.value() }
}

/// The node's conditions, if they prevent admission. Critical pods are always admitted.
fn unbearable(pod: &NodePod, pressure: Pressure) -> Option<String> {
    let taint =
        Taint { key: "node.kubernetes.io/memory-pressure".into(), effect: "NoSchedule".into(), ..Taint::default() };
    let is_tolerant = pod.spec.tolerations.iter().any(|toleration| toleration.tolerates(&taint));
    let bears_memory = is_tolerant || QosClass::of_pod(pod) != QosClass::BestEffort;
    if is_critical(pod) || !(pressure.disk || pressure.pids || (pressure.memory && !bears_memory)) {
        return None;
    }

    let all = [(pressure.memory, "MemoryPressure"), (pressure.disk, "DiskPressure"), (pressure.pids, "PIDPressure")];
    let names: Vec<&str> = all.into_iter().filter_map(|(holds, name)| holds.then_some(name)).collect();
    Some(names.join(" "))
}

fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/")
}

pub(super) fn short_of(name: &str, wanted: i64, used: i64, capacity: i64) -> Waiting {
    let message =
        format!("Node didn't have enough resource: {name}, requested: {wanted}, used: {used}, capacity: {capacity}");
    Waiting::new(format!("OutOf{name}"), message)
}

/// Host IP, protocol and port of all host ports.
fn host_ports(spec: &PodSpec) -> impl Iterator<Item = (String, String, i32)> {
    let sidecars = spec.init_containers.iter().filter(|one| one.is_sidecar());
    let ports = spec.containers.iter().chain(sidecars).flat_map(|container| &container.ports);
    ports.filter(|port| port.host_port > 0).map(|port| (port.host_ip.clone(), port.protocol.clone(), port.host_port))
}

fn clash(a: &(String, String, i32), b: &(String, String, i32)) -> bool {
    let is_any = |ip: &str| matches!(ip, "" | "0.0.0.0" | "::");
    a.1 == b.1 && a.2 == b.2 && (a.0 == b.0 || is_any(&a.0) || is_any(&b.0))
}

#[cfg(test)]
impl Node<'_> {
    /// Without resources, features or pods.
    pub fn empty() -> Self {
        static NONE: std::sync::LazyLock<StringMap> = std::sync::LazyLock::new(StringMap::new);
        Node {
            name: "n1",
            labels: &NONE,
            taints: &[],
            allocatable: &NONE,
            others: &[],
            pods_max: 110,
            unsafe_sysctls: &[],
            pressure: Pressure::default(),
            has_apparmor: false,
            has_strict_groups: false,
            has_user_namespaces: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use skiff_object::view::Toleration;

    fn pod(spec: serde_json::Value) -> NodePod {
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    fn reason(wanted: serde_json::Value, other: serde_json::Value) -> Result<(), String> {
        let others = [&pod(other)];
        let labels = StringMap::from([("disk", "ssd")]);
        let allocatable = StringMap::from([("cpu", "2"), ("memory", "1Gi"), ("hugepages-1Gi", "1Gi")]);
        let taints = [Taint { key: "gone".into(), effect: "NoExecute".into(), ..Taint::default() }];
        let node =
            Node { labels: &labels, taints: &taints, allocatable: &allocatable, others: &others, ..Node::empty() };
        let mut wanted = pod(wanted);
        if wanted.spec.tolerations.is_empty() {
            wanted.spec.tolerations.push(Toleration { operator: "Exists".into(), ..Toleration::default() });
        }
        admit(&wanted, &node).map_err(|why| why.reason)
    }

    #[test]
    fn a_pod_that_does_not_fit_is_told_why() {
        let cpu = |amount: &str| json!({"containers": [{"resources": {"requests": {"cpu": amount}}}]});
        assert_eq!(reason(cpu("1"), cpu("1")), Ok(()));
        assert_eq!(reason(cpu("1500m"), cpu("1")), Err("OutOfcpu".into()));
        let init = json!({"containers": [], "initContainers": [{"resources": {"requests": {"cpu": "1500m"}}}]});
        assert_eq!(reason(init, cpu("1")), Err("OutOfcpu".into()));
        assert_eq!(reason(json!({"nodeSelector": {"disk": "hdd"}}), json!({})), Err("NodeAffinity".into()));
        let affinity = |value: &str| {
            let terms = json!([{"matchExpressions": [{"key": "disk", "operator": "In", "values": [value]}]}]);
            let required = json!({"nodeSelectorTerms": terms});
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}})
        };
        assert_eq!(reason(affinity("ssd"), json!({})), Ok(()));
        assert_eq!(reason(affinity("hdd"), json!({})), Err("NodeAffinity".into()));
        let tolerations = json!({"tolerations": [{"key": "other", "operator": "Exists"}]});
        assert_eq!(reason(tolerations, json!({})), Err("TaintToleration".into()));
        let strict = json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}});
        assert_eq!(reason(strict, json!({})), Err("SupplementalGroupsPolicyNotSupported".into()));
        let port = json!({"containers": [{"ports": [{"hostPort": 80, "protocol": "TCP"}]}]});
        assert_eq!(reason(port.clone(), port), Err("NodePorts".into()));
        let sysctl = |name: &str| json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
        assert_eq!(reason(sysctl("kernel.shm_rmid_forced"), json!({})), Ok(()));
        assert_eq!(reason(sysctl("kernel/msgmax"), json!({})), Err("SysctlForbidden".into()));
        assert_eq!(reason(json!({"os": {"name": "windows"}}), json!({})), Err("PodOSNotSupported".into()));
        assert_eq!(reason(json!({"hostUsers": false}), json!({})), Err("UserNamespacesNotSupported".into()));
        assert_eq!(reason(json!({"hostUsers": true}), json!({})), Ok(()));
        let claims = json!({"resourceClaims": [{"name": "gpu"}]});
        assert_eq!(reason(claims, json!({})), Ok(()));
        let profile = json!({"securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}});
        assert_eq!(reason(profile, json!({})), Err("AppArmor".into()));
        let odd = |name: &str| json!({"containers": [{"resources": {"requests": {name: "1"}}}]});
        assert_eq!(reason(odd("hugepages-2Mi"), json!({})), Err("OutOfhugepages-2Mi".into()));
        assert_eq!(reason(odd("example.com/gpu"), json!({})), Ok(()));
        let huge = json!({"containers": [{"resources": {"requests": {"hugepages-1Gi": "1Gi"}}}]});
        assert_eq!(reason(huge.clone(), json!({})), Ok(()));
        assert_eq!(reason(huge.clone(), huge), Err("OutOfhugepages-1Gi".into()));
    }

    #[test]
    fn only_a_toleration_of_the_taint_admits_a_pod_without_requests_under_memory_pressure() {
        let memory = Pressure { memory: true, ..Pressure::default() };
        let tolerating = |effect: &str| pod(json!({"tolerations": [{"operator": "Exists", "effect": effect}]}));
        assert_eq!(unbearable(&tolerating(""), memory), None);
        assert_eq!(unbearable(&tolerating("NoExecute"), memory).unwrap(), "MemoryPressure");
        let exact = json!({"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"});
        assert_eq!(unbearable(&pod(json!({"tolerations": [exact]})), memory), None);
        assert_eq!(
            unbearable(&tolerating(""), Pressure { disk: true, ..memory }).unwrap(),
            "MemoryPressure DiskPressure"
        );
    }

    #[test]
    fn a_host_port_is_taken_only_for_its_protocol_and_address() {
        let with = |ip: &str, protocol: &str, port: u16| json!({"containers": [{"ports": [{"hostIP": ip, "protocol": protocol, "hostPort": port}]}]});
        for (wanted, other, is_taken) in [
            (with("10.0.0.1", "TCP", 80), with("10.0.0.1", "TCP", 80), true),
            (with("10.0.0.1", "TCP", 80), with("0.0.0.0", "TCP", 80), true),
            (with("::", "TCP", 80), with("10.0.0.1", "TCP", 80), true),
            (with("10.0.0.1", "TCP", 80), with("10.0.0.2", "TCP", 80), false),
            (with("", "UDP", 80), with("", "TCP", 80), false),
            (with("", "TCP", 81), with("", "TCP", 80), false),
            (with("", "TCP", 0), with("", "TCP", 0), false),
        ] {
            assert_eq!(reason(wanted.clone(), other.clone()).is_err(), is_taken, "{wanted} beside {other}");
        }
    }

    #[test]
    fn a_pod_for_another_system_is_refused() {
        let labelled = |os: &str| {
            let pod = serde_json::from_value(json!({"metadata": {"labels": {"kubernetes.io/os": os}}})).unwrap();
            admit(&pod, &Node::empty()).is_ok()
        };
        assert!(labelled("linux") && !labelled("windows"));
    }

    #[test]
    fn an_overcommitted_node_still_takes_a_pod_that_requests_nothing() {
        let greedy = json!({"containers": [{"resources": {"requests": {"cpu": "3"}}}]});
        assert_eq!(reason(json!({}), greedy), Ok(()));
    }

    #[test]
    fn a_refusal_for_lack_of_room_has_the_numbers() {
        let wanting =
            |name: &str, amount: &str| pod(json!({"containers": [{"resources": {"requests": {name: amount}}}]}));
        let others = [&wanting("cpu", "600m")];
        let allocatable = StringMap::from([("cpu", "1"), ("example.com/gpu", "1")]);
        let node = Node { allocatable: &allocatable, others: &others, ..Node::empty() };
        let refusal = |pod: &NodePod, node: &Node| {
            let message = has_room(pod, node).unwrap_err().message;
            message.strip_prefix("Node didn't have enough resource: ").unwrap().to_owned()
        };

        assert_eq!(refusal(&wanting("cpu", "401m"), &node), "cpu, requested: 401, used: 600, capacity: 1000");
        assert!(refusal(&wanting("example.com/gpu", "2"), &node).ends_with("gpu, requested: 2, used: 0, capacity: 1"));
        assert!(refusal(&wanting("kubernetes.io/unknown", "1"), &node).ends_with("capacity: 0"));
        assert_eq!(
            refusal(&NodePod::default(), &Node { pods_max: 1, ..node }),
            "pods, requested: 1, used: 1, capacity: 1"
        );
    }

    #[test]
    fn each_pressure_alone_keeps_out_all_but_critical_pods() {
        let none = Pressure::default();
        let critical = pod(json!({"priority": skiff_pod::spec::CRITICAL_PRIORITY}));
        for pressure in
            [Pressure { disk: true, ..none }, Pressure { pids: true, ..none }, Pressure { memory: true, ..none }]
        {
            assert!(unbearable(&NodePod::default(), pressure).is_some());
            assert_eq!(unbearable(&critical, pressure), None);
        }
    }
}
