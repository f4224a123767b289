//! The Node object for registration, and its status. Pure.

use crate::config::Config;
use skiff_base::platform::arch;
use skiff_client::ObjectEvent;
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{Timestamp, Tree, TreePath};

/// Maximum number of images in the status.
const IMAGES_MAX: usize = 50;

/// What Kubernetes' scheduler, admission and API server ask of a node before they rely on it. Sorted, as the API demands.
const DECLARED_FEATURES: [&str; 4] = [
    "ExtendWebSocketsToKubelet",
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// The Ready condition, or the reason why the node is not ready.
pub type Readiness = Result<(), String>;

/// Node pressure conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

/// Labels that are set at each start.
pub(crate) fn labels(config: &Config) -> Vec<(String, String)> {
    let mut labels: Vec<(String, String)> = [
        ("beta.kubernetes.io/arch", arch()),
        ("beta.kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", arch()),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/hostname", config.node_name.as_str()),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .into();
    if config.control_plane {
        labels.push(("node-role.kubernetes.io/control-plane".into(), "true".into()));
    }
    labels.extend(config.labels.iter().cloned());
    labels
}

/// The Node object to register.
pub(crate) fn new_node(config: &Config) -> Tree {
    let mut node = json!({ "metadata": { "name": config.node_name, "labels": {} }, "spec": {} });
    for (key, value) in labels(config) {
        node["metadata"]["labels"][key] = value.into();
    }
    node["metadata"]["annotations"] = json!({ "volumes.kubernetes.io/controller-managed-attach-detach": "true" });
    let taints: Vec<Tree> = config
        .taints
        .iter()
        .map(|taint| {
            let mut tree = json!({ "key": taint.key, "effect": taint.effect });
            if !taint.value.is_empty() {
                tree["value"] = taint.value.as_str().into();
            }
            tree
        })
        .collect();
    if !taints.is_empty() {
        node["spec"]["taints"] = taints.into();
    }
    config.cloud.register(&mut node);
    node
}

/// Inputs of the node status.
pub struct Parts<'a> {
    pub config: &'a Config,
    pub capacity: Tree,
    pub allocatable: Tree,
    pub info: Tree,
    pub images: &'a [k8s_cri::v1::Image],
    pub handlers: Tree,
    /// Whether the runtime supports `supplementalGroupsPolicy: Strict`.
    pub has_strict_groups: bool,
}

/// Updates the kubelet's fields in `old` and keeps all others.
pub fn status(old: &Tree, parts: Parts, readiness: &Readiness, pressure: Pressure, now: Timestamp) -> Tree {
    let mut status = if old.is_object() { old.clone() } else { json!({}) };
    let config = parts.config;
    let mut addresses: Vec<Tree> =
        config.node_ips().iter().map(|ip| json!({ "type": "InternalIP", "address": ip.to_string() })).collect();
    addresses.extend(config.external_ips.iter().map(|ip| json!({ "type": "ExternalIP", "address": ip })));
    addresses.push(json!({ "type": "Hostname", "address": config.node_name }));
    if !config.cloud.owns_addresses(old) {
        status["addresses"] = addresses.into();
    }
    let others = others_resources(status.get("capacity"));
    for (field, mut amounts) in [("capacity", parts.capacity), ("allocatable", parts.allocatable)] {
        for (name, amount) in &others {
            amounts[name] = amount.clone();
        }
        status[field] = amounts;
    }
    status["daemonEndpoints"] = json!({ "kubeletEndpoint": { "Port": config.listen.port() } });
    status["nodeInfo"] = parts.info;
    set_list(&mut status, "runtimeHandlers", parts.handlers);
    set_features(&mut status, parts.has_strict_groups);
    set_list(&mut status, "images", images(parts.images));
    let conditions = conditions(old.items("conditions"), readiness, pressure, now);
    status["conditions"] = conditions.into();
    status
}

fn set_features(status: &mut Tree, has_strict_groups: bool) {
    status["features"] = json!({ "supplementalGroupsPolicy": has_strict_groups });
    status["declaredFeatures"] = DECLARED_FEATURES.into_iter().map(Tree::from).collect::<Vec<Tree>>().into();
}

/// An entry of `runtimeHandlers`.
pub(crate) fn handler(handler: &k8s_cri::v1::RuntimeHandler) -> Tree {
    let features = handler.features.unwrap_or_default();
    let features = json!({ "recursiveReadOnlyMounts": features.recursive_read_only_mounts, "userNamespaces": features.user_namespaces });
    json!({ "name": handler.name, "features": features })
}

/// Removes empty lists, as the API server does. Otherwise each comparison would find a difference.
fn set_list(status: &mut Tree, field: &str, list: Tree) {
    match list.as_array() {
        Some(items) if items.is_empty() => _ = status.unset(field),
        _ => _ = status.set(field, list),
    }
}

/// Extended resources, which others add to the status.
fn others_resources(capacity: Option<&Tree>) -> Vec<(String, Tree)> {
    let all = capacity.and_then(Tree::as_object).into_iter().flatten();
    all.filter(|(name, _)| name.contains('/')).map(|(name, amount)| (name.to_string(), amount.clone())).collect()
}

fn images(images: &[k8s_cri::v1::Image]) -> Tree {
    let mut sorted: Vec<_> = images.iter().collect();
    sorted.sort_by_key(|image| std::cmp::Reverse(image.size));
    let named = |image: &&k8s_cri::v1::Image| {
        let names: Vec<&String> = image.repo_digests.iter().chain(&image.repo_tags).take(5).collect();
        json!({ "names": names, "sizeBytes": image.size })
    };
    sorted.iter().take(IMAGES_MAX).map(named).collect::<Vec<_>>().into()
}

fn conditions(old: &[Tree], readiness: &Readiness, pressure: Pressure, now: Timestamp) -> Vec<Tree> {
    let under = |kind, is_under: bool, yes: [&str; 2], no: [&str; 2]| {
        let [reason, message] = if is_under { yes } else { no };
        (kind, is_under, reason.to_owned(), message.to_owned())
    };
    let ready = match readiness {
        Ok(()) => ("Ready", true, "KubeletReady".to_owned(), "kubelet is posting ready status".to_owned()),
        Err(why) => ("Ready", false, "KubeletNotReady".to_owned(), why.clone()),
    };
    let ours = [
        under(
            "MemoryPressure",
            pressure.memory,
            ["KubeletHasInsufficientMemory", "kubelet has insufficient memory available"],
            ["KubeletHasSufficientMemory", "kubelet has sufficient memory available"],
        ),
        under(
            "DiskPressure",
            pressure.disk,
            ["KubeletHasDiskPressure", "kubelet has disk pressure"],
            ["KubeletHasNoDiskPressure", "kubelet has no disk pressure"],
        ),
        under(
            "PIDPressure",
            pressure.pids,
            ["KubeletHasInsufficientPID", "kubelet has insufficient PID available"],
            ["KubeletHasSufficientPID", "kubelet has sufficient PID available"],
        ),
        ready,
    ];
    let is_ours = |one: &&Tree| ours.iter().any(|(kind, ..)| one["type"] == *kind);
    let mut list: Vec<Tree> = old.iter().filter(|one| !is_ours(one)).cloned().collect();
    for (kind, holds, reason, message) in &ours {
        let status = if *holds { "True" } else { "False" };
        let before = old.iter().find(|one| one["type"] == *kind && one["status"] == status);
        let since = before.and_then(|one| one.get("lastTransitionTime")).filter(|time| time.is_string());
        list.push(json!({
            "type": kind,
            "status": status,
            "lastHeartbeatTime": now,
            "lastTransitionTime": since.cloned().unwrap_or_else(|| now.into()),
            "reason": reason,
            "message": message,
        }));
    }
    list
}

/// The Events for a change of the status, other than that of readiness. `node` is the Node that they are about.
pub(super) fn events(node: &Reference, old: &Tree, new: &Tree) -> Vec<ObjectEvent> {
    let mut events = Vec::new();
    let boot_id = new.text("nodeInfo.bootID");
    if !["", boot_id].contains(&old.text("nodeInfo.bootID")) {
        let message = format!("Node {} has been rebooted, boot id: {boot_id}", node.name);
        events.push(ObjectEvent::warning(node.clone(), "Rebooted", message));
    }

    for kind in ["MemoryPressure", "DiskPressure", "PIDPressure"] {
        let before = old.items("conditions").iter().find(|one| one.text("type") == kind);
        let Some(after) = new.items("conditions").iter().find(|one| one.text("type") == kind) else { continue };
        let was_under = before.is_some_and(|one| one.text("status") == "True");
        if was_under != (after.text("status") == "True") {
            let reason = after.text("reason").replace("Kubelet", "Node");
            let message = format!("Node {} status is now: {reason}", node.name);
            events.push(ObjectEvent::normal(node.clone(), &reason, message));
        }
    }
    events
}

/// The reason of the Event for a `node` that was cordoned or uncordoned since the last call.
pub(super) fn cordon_change(was_cordoned: &mut bool, node: &Tree) -> Option<&'static str> {
    let is_cordoned = node.flag("spec.unschedulable") == Some(true);
    let has_changed = std::mem::replace(was_cordoned, is_cordoned) != is_cordoned;
    has_changed.then_some(if is_cordoned { "NodeNotSchedulable" } else { "NodeSchedulable" })
}

/// Whether two statuses differ, apart from heartbeat times.
pub(crate) fn says_more(old: &Tree, new: &Tree) -> bool {
    let still = |status: &Tree| {
        let mut status = status.clone();
        for condition in status.at_mut("conditions").and_then(Tree::as_array_mut).into_iter().flatten() {
            condition.unset("lastHeartbeatTime");
        }
        status
    };
    still(old) != still(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_equals_an_omitted_one() {
        let kept = json!({ "images": [1] });
        let mut status = kept.clone();
        set_list(&mut status, "runtimeHandlers", json!([]));
        assert!(!says_more(&kept, &status));
        set_list(&mut status, "images", json!([]));
        assert_eq!(status, json!({}));
    }

    #[test]
    fn a_heartbeat_alone_is_not_a_change() {
        let at = Timestamp::from_secs;
        let list = |readiness: &Readiness, old: &[Tree], now| conditions(old, readiness, Pressure::default(), at(now));
        let first = list(&Ok(()), &[], 1);
        let second = list(&Ok(()), &first, 60);
        assert_eq!(second[3]["lastTransitionTime"], first[3]["lastTransitionTime"]);
        let status = |conditions: Vec<Tree>| json!({ "conditions": conditions });
        assert!(!says_more(&status(first.clone()), &status(second)));
        let down = list(&Err("container runtime is down".into()), &first, 90);
        assert!(says_more(&status(first), &status(down.clone())));
        assert_eq!((down[3]["reason"].as_str(), down[3]["status"].as_str()), (Some("KubeletNotReady"), Some("False")));
    }

    #[test]
    fn reboots_and_changes_of_pressure_have_events() {
        let status = |boot_id: &str, disk: bool| {
            let conditions =
                conditions(&[], &Ok(()), Pressure { disk, ..Pressure::default() }, Timestamp::from_secs(1));
            json!({ "nodeInfo": { "bootID": boot_id }, "conditions": conditions })
        };
        let reasons = |old: Tree, new: Tree| -> Vec<String> {
            events(&Reference::default(), &old, &new).into_iter().map(|event| event.reason.to_string()).collect()
        };

        assert!(reasons(json!({}), status("a", false)).is_empty());
        assert!(reasons(status("a", true), status("a", true)).is_empty());
        assert_eq!(reasons(status("a", false), status("a", true)), ["NodeHasDiskPressure"]);
        assert_eq!(reasons(status("a", true), status("b", false)), ["Rebooted", "NodeHasNoDiskPressure"]);
    }

    #[test]
    fn each_cordon_has_one_event() {
        let mut was_cordoned = false;
        let reasons = [false, true, true, false]
            .map(|is_cordoned| cordon_change(&mut was_cordoned, &json!({ "spec": { "unschedulable": is_cordoned } })));
        assert_eq!(reasons, [None, Some("NodeNotSchedulable"), None, Some("NodeSchedulable")]);
    }

    #[test]
    fn features_are_declared_in_the_order_that_the_api_accepts() {
        let mut status = json!({});
        set_features(&mut status, true);
        let names: Vec<&str> = status.items("declaredFeatures").iter().filter_map(|name| name.as_str()).collect();
        assert!(names.contains(&"RestartAllContainersOnContainerExits") && names.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn a_runtime_handler_shows_only_the_features_that_it_reports() {
        let shown = |features| handler(&k8s_cri::v1::RuntimeHandler { name: "crun".into(), features });
        let entry = |has_user_namespaces: bool| json!({"name": "crun", "features": {"recursiveReadOnlyMounts": false, "userNamespaces": has_user_namespaces}});
        let features = k8s_cri::v1::RuntimeHandlerFeatures { user_namespaces: true, recursive_read_only_mounts: false };
        assert_eq!(shown(Some(features)), entry(true));
        assert_eq!(shown(None), entry(false));
    }
}
