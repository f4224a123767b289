//! Builds the CRI configuration of a container.

use std::collections::{BTreeMap, HashMap};

use k8s_cri::v1::{
    ContainerConfig, ContainerMetadata, Device, Image, ImageSpec, KeyValue, LinuxContainerConfig, Mount,
};

use super::resolv::append_new;
use super::{mounts, names, security};
use crate::cgroups::amounts::{self, CgroupFeatures};
use crate::pods::expand::{Budget, TooLarge};
use crate::pods::plan::spec_hash;
use skiff_cri::paths::FILE_NAME_BYTES_MAX;
use skiff_cri::paths::Paths;
use skiff_object::tree::to_tree;
use skiff_pod::spec::{Container, Lifecycle, NodePod};

/// Inputs of a container's configuration besides its specification.
pub struct Parts<'a> {
    pub attempt: u32,
    pub image: &'a Image,
    pub env: &'a BTreeMap<String, String>,
    pub mounts: Vec<Mount>,
    pub devices: Vec<Device>,
    /// Additional groups for access to volumes.
    pub volume_groups: Vec<i64>,
    /// ID of the target container of an ephemeral container.
    pub target_id: Option<&'a str>,
    pub memory_capacity: i64,
    pub features: &'a CgroupFeatures,
    pub paths: &'a Paths,
    pub has_default_seccomp: bool,
}

pub fn config(pod: &NodePod, container: &Container, parts: Parts) -> Result<ContainerConfig, TooLarge> {
    let variable = |name: &str| parts.env.get(name).map(String::as_str);
    let mut budget = Budget::for_command();
    let command = budget.expand_all(&container.command, variable)?;
    let args = budget.expand_all(&container.args, variable)?;

    let labels = [
        (names::POD_NAME, pod.name()),
        (names::POD_NAMESPACE, pod.namespace()),
        (names::POD_UID, pod.uid()),
        (names::CONTAINER_NAME, &container.name),
    ];
    let annotations = [
        (names::HASH, spec_hash(container)),
        (names::RESTART_COUNT, parts.attempt.to_string()),
        (names::MESSAGE_PATH, mounts::message_path(container)),
        (names::MESSAGE_POLICY, container.termination_message_policy.clone()),
        (names::GRACE_PERIOD, pod.grace_seconds().to_string()),
    ];
    let annotations = annotations.into_iter().chain(hook_annotations(container));
    let mut security_context =
        security::of_container(pod, container, parts.image, &parts.paths.seccomp, parts.target_id);
    if parts.has_default_seccomp && security::has_no_seccomp_choice(pod, container) {
        security_context.seccomp = Some(security::runtime_default());
    }
    append_new(&mut security_context.supplemental_groups, parts.volume_groups);
    Ok(ContainerConfig {
        metadata: Some(ContainerMetadata { name: container.name.clone(), attempt: parts.attempt }),
        image: Some(ImageSpec {
            image: parts.image.id.clone(),
            user_specified_image: container.image.clone(),
            ..Default::default()
        }),
        command,
        args,
        working_dir: container.working_dir.clone(),
        envs: parts.env.iter().map(|(key, value)| KeyValue { key: key.clone(), value: value.clone() }).collect(),
        mounts: parts.mounts,
        devices: parts.devices,
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        annotations: annotations.map(|(key, value)| (key.to_owned(), value)).collect(),
        log_path: log_path(&container.name, parts.attempt),
        stdin: container.stdin,
        stdin_once: container.stdin_once,
        tty: container.tty,
        linux: Some(LinuxContainerConfig {
            resources: Some(amounts::of_container(pod, container, parts.memory_capacity, parts.features)),
            security_context: Some(security_context),
        }),
        ..Default::default()
    })
}

/// The preStop hook, and the ports that it may name. A pod can be gone from the API when its containers are stopped.
fn hook_annotations(container: &Container) -> Vec<(&'static str, String)> {
    let Some(hook) = &container.lifecycle.pre_stop else { return Vec::new() };
    vec![(names::PRE_STOP, to_tree(hook).to_string()), (names::PORTS, to_tree(&container.ports).to_string())]
}

/// What the annotations of a container tell about stopping it. `None` if they have no readable preStop hook.
pub(crate) fn with_hook(name: &str, annotations: &HashMap<String, String>) -> Option<Container> {
    let hook = serde_json::from_str(annotations.get(names::PRE_STOP)?).ok()?;
    // Upstream's kubelet omits an empty list.
    let ports = annotations.get(names::PORTS).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let lifecycle = Lifecycle { post_start: None, pre_stop: Some(hook) };
    Some(Container { name: name.to_owned(), ports, lifecycle, ..Container::default() })
}

/// Path of a container log in the pod's log directory.
pub(crate) fn log_path(name: &str, attempt: u32) -> String {
    format!("{name}/{attempt}.log")
}

/// `<pod>_<namespace>_<container>-<id>.log`, the link by which log collectors find a log. Cut to fit into a file name.
pub(crate) fn log_link_name(pod: &NodePod, container: &str, id: &str) -> String {
    const SUFFIX: &str = ".log";
    let stem = format!("{}_{}_{container}-{id}", pod.name(), pod.namespace());
    stem.chars().take(FILE_NAME_BYTES_MAX - SUFFIX.len()).collect::<String>() + SUFFIX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_with_a_long_name_has_a_link_to_its_log() {
        let name = |pod_name: &str| {
            let pod = serde_json::json!({"metadata": {"name": pod_name, "namespace": "ns"}});
            log_link_name(&serde_json::from_value(pod).unwrap(), "c", &"f".repeat(64))
        };
        assert_eq!(name("p"), format!("p_ns_c-{}.log", "f".repeat(64)));
        assert_eq!(name(&"p".repeat(200)), format!("{}_ns_c-{}.log", "p".repeat(200), "f".repeat(45)));
    }

    #[test]
    fn a_container_carries_its_pre_stop_hook() {
        let recalled = |spec: serde_json::Value| {
            let annotations = hook_annotations(&serde_json::from_value(spec).unwrap());
            with_hook("c", &annotations.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
        };
        assert!(recalled(serde_json::json!({})).is_none());

        let container = recalled(serde_json::json!({
            "ports": [{"name": "web", "containerPort": 8080}],
            "lifecycle": {"preStop": {"httpGet": {"path": "/drain", "port": "web"}}},
        }))
        .unwrap();
        let get = container.lifecycle.pre_stop.unwrap().http_get.unwrap();
        assert_eq!(get.path, "/drain");
        assert_eq!(skiff_pod::spec::container::port_number(&get.port, &container.ports), Some(8080));
    }
}
