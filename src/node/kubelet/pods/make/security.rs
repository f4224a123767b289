//! Builds security contexts. Settings of the container override those of the pod.

use std::path::Path;
use std::sync::LazyLock;

use k8s_cri::v1::{
    Capability, Image, Int64Value, LinuxContainerSecurityContext, NamespaceMode, NamespaceOption, SeLinuxOption,
    SecurityProfile, SupplementalGroupsPolicy, security_profile::ProfileType,
};

use skiff_pod::spec::{Container, NodePod, Profile, SeLinuxOptions};

const MASKED_PATHS: &[&str] = &[
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";

const READONLY_PATHS: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// [`MASKED_PATHS`] and the thermal counters of CPUs, which are a side channel.
fn masked_paths() -> Vec<String> {
    static THERMAL: LazyLock<Vec<String>> = LazyLock::new(|| {
        let processors = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
        let paths = processors.map(|one| one.path().join("thermal_throttle")).filter(|path| path.exists());
        paths.map(|path| path.to_string_lossy().into_owned()).collect()
    });
    MASKED_PATHS.iter().map(|path| (*path).to_owned()).chain(THERMAL.iter().cloned()).collect()
}

/// The pod's namespaces. `target_id` is the container whose PID namespace an ephemeral container joins.
pub fn namespaces(pod: &NodePod, target_id: Option<&str>) -> NamespaceOption {
    let pod_or_node = |on_node: bool| if on_node { NamespaceMode::Node } else { NamespaceMode::Pod };
    let pid = match (target_id, pod.spec.host_pid, pod.spec.share_process_namespace) {
        (Some(_), ..) => NamespaceMode::Target,
        (_, true, _) => NamespaceMode::Node,
        (_, _, true) => NamespaceMode::Pod,
        _ => NamespaceMode::Container,
    };
    NamespaceOption {
        network: pod_or_node(pod.spec.host_network).into(),
        ipc: pod_or_node(pod.spec.host_ipc).into(),
        pid: pid.into(),
        target_id: target_id.unwrap_or_default().into(),
        userns_options: None,
    }
}

/// The container whose PID namespace an ephemeral container joins. Where all share one, its target need not run.
pub fn pid_target<'a>(pod: &NodePod, container: &'a Container) -> Option<&'a str> {
    let is_shared = pod.spec.host_pid || pod.spec.share_process_namespace;
    Some(container.target_container_name.as_str()).filter(|name| !name.is_empty() && !is_shared)
}

pub fn of_container(
    pod: &NodePod,
    container: &Container,
    image: &Image,
    seccomp_dir: &Path,
    target_id: Option<&str>,
) -> LinuxContainerSecurityContext {
    let own = &container.security_context;
    let of_pod = &pod.spec.security_context;
    let is_unmasked = own.proc_mount.as_deref() == Some("Unmasked");
    let paths = |list: Vec<String>| if is_unmasked || own.privileged { Vec::new() } else { list };
    let readonly_paths = READONLY_PATHS.iter().map(|path| (*path).to_owned()).collect();
    let user = own.run_as_user.or(of_pod.run_as_user);
    let mut context = LinuxContainerSecurityContext {
        capabilities: Some(Capability {
            add_capabilities: own.capabilities.add.clone(),
            drop_capabilities: own.capabilities.drop.clone(),
            add_ambient_capabilities: Vec::new(),
        }),
        privileged: own.privileged,
        namespace_options: Some(namespaces(pod, target_id)),
        run_as_user: user.or(image.uid.as_ref().map(|uid| uid.value)).map(|value| Int64Value { value }),
        run_as_group: own.run_as_group.or(of_pod.run_as_group).map(|value| Int64Value { value }),
        readonly_rootfs: own.read_only_root_filesystem,
        supplemental_groups: groups(pod),
        supplemental_groups_policy: groups_policy(pod).into(),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        masked_paths: paths(masked_paths()),
        readonly_paths: paths(readonly_paths),
        seccomp: Some(seccomp(pod, container, seccomp_dir)),
        apparmor: apparmor(pod, container),
        selinux_options: own.se_linux_options.as_ref().or(of_pod.se_linux_options.as_ref()).map(selinux),
        ..Default::default()
    };
    if user.is_none() && image.uid.is_none() {
        context.run_as_username = image.username.clone();
    }
    // The runtime requires a user with a group.
    if context.run_as_group.is_some() && context.run_as_user.is_none() && context.run_as_username.is_empty() {
        context.run_as_user = Some(Int64Value { value: 0 });
    }
    context
}

/// `supplementalGroups` and `fsGroup`.
pub fn groups(pod: &NodePod) -> Vec<i64> {
    let security = &pod.spec.security_context;
    security.supplemental_groups.iter().copied().chain(security.fs_group).collect()
}

/// `Merge` adds the groups that `/etc/group` in the image has for the user.
pub fn groups_policy(pod: &NodePod) -> SupplementalGroupsPolicy {
    match pod.spec.security_context.supplemental_groups_policy.as_deref() {
        Some("Strict") => SupplementalGroupsPolicy::Strict,
        _ => SupplementalGroupsPolicy::Merge,
    }
}

fn seccomp(pod: &NodePod, container: &Container, dir: &Path) -> SecurityProfile {
    let own = container.security_context.seccomp_profile.as_ref();
    let chosen = own.or(pod.spec.security_context.seccomp_profile.as_ref());
    match chosen {
        _ if container.security_context.privileged => unconfined(),
        Some(profile) => of_profile(profile, |name| dir.join(name).to_string_lossy().into_owned()),
        None => unconfined(),
    }
}

/// Whether the node's default decides.
pub fn has_no_seccomp_choice(pod: &NodePod, container: &Container) -> bool {
    let own = &container.security_context;
    !own.privileged && own.seccomp_profile.is_none() && pod.spec.security_context.seccomp_profile.is_none()
}

fn apparmor(pod: &NodePod, container: &Container) -> Option<SecurityProfile> {
    let own = container.security_context.app_armor_profile.clone().or_else(|| annotated(pod, &container.name));
    let chosen = own.or_else(|| pod.spec.security_context.app_armor_profile.clone())?;
    Some(of_profile(&chosen, str::to_owned))
}

/// The AppArmor profile from the annotation that was used before Kubernetes 1.30.
fn annotated(pod: &NodePod, container: &str) -> Option<Profile> {
    let profile = |kind: &str, name: &str| Profile { r#type: kind.into(), localhost_profile: name.into() };
    match pod.metadata.annotations.get(&format!("{APP_ARMOR}{container}"))? {
        "runtime/default" => Some(profile("RuntimeDefault", "")),
        "unconfined" => Some(profile("Unconfined", "")),
        value => value.strip_prefix("localhost/").map(|name| profile("Localhost", name)),
    }
}

/// Whether the pod requires AppArmor.
pub fn needs_apparmor(pod: &NodePod) -> bool {
    let is_enforced = |profile: &Profile| profile.r#type != "Unconfined";
    let of_pod = pod.spec.security_context.app_armor_profile.as_ref().is_some_and(is_enforced);
    let of_container = |container: &Container| {
        let own = container.security_context.app_armor_profile.clone();
        own.or_else(|| annotated(pod, &container.name)).as_ref().is_some_and(is_enforced)
    };
    of_pod || pod.all_containers().any(|(_, container)| of_container(container))
}

pub fn selinux(options: &SeLinuxOptions) -> SeLinuxOption {
    let SeLinuxOptions { user, role, r#type, level } = options.clone();
    SeLinuxOption { user, role, r#type, level }
}

fn unconfined() -> SecurityProfile {
    SecurityProfile { profile_type: ProfileType::Unconfined.into(), localhost_ref: String::new() }
}

pub fn runtime_default() -> SecurityProfile {
    SecurityProfile { profile_type: ProfileType::RuntimeDefault.into(), localhost_ref: String::new() }
}

fn of_profile(profile: &Profile, locate: impl Fn(&str) -> String) -> SecurityProfile {
    match profile.r#type.as_str() {
        "RuntimeDefault" => runtime_default(),
        "Localhost" => SecurityProfile {
            profile_type: ProfileType::Localhost.into(),
            localhost_ref: locate(&profile.localhost_profile),
        },
        _ => unconfined(),
    }
}

/// The error for containers with `runAsNonRoot` that would run as root.
pub fn non_root_violation(pod: &NodePod, container: &Container, image: &Image) -> Option<String> {
    let own = &container.security_context;
    let of_pod = &pod.spec.security_context;
    if own.run_as_non_root.or(of_pod.run_as_non_root) != Some(true) {
        return None;
    }
    let place = format!("(pod: {:?}, container: {})", pod.display(), container.name);
    match (own.run_as_user.or(of_pod.run_as_user), &image.uid, image.username.as_str()) {
        (Some(0), ..) => Some(format!("container's runAsUser breaks non-root policy {place}")),
        (Some(_), ..) => None,
        (None, Some(Int64Value { value: 0 }), _) | (None, None, "") => {
            Some(format!("container has runAsNonRoot and image will run as root {place}"))
        }
        // The kernel keeps 32 bits of an ID, which may all be zero.
        (None, Some(Int64Value { value }), _) if !(1..=i64::from(i32::MAX)).contains(value) => {
            Some(format!("container has runAsNonRoot and image has an invalid user id ({value}) {place}"))
        }
        (None, Some(_), _) => None,
        (None, None, name) => Some(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root {place}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn error_message(security: serde_json::Value, image: Image) -> Option<String> {
        let pod: NodePod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "u"},
            "spec": {"containers": [{"name": "c", "securityContext": security}]}
        }))
        .unwrap();
        non_root_violation(&pod, &pod.spec.containers[0], &image)
    }

    fn context_of(security: serde_json::Value, image: &Image) -> LinuxContainerSecurityContext {
        let pod: NodePod =
            serde_json::from_value(json!({"spec": {"containers": [{"securityContext": security}]}})).unwrap();
        of_container(&pod, &pod.spec.containers[0], image, Path::new("/profiles"), None)
    }

    #[test]
    fn a_container_without_a_user_runs_as_that_of_its_image() {
        let numbered = Image { uid: Some(Int64Value { value: 7 }), ..Default::default() };
        assert_eq!(context_of(json!({}), &numbered).run_as_user, numbered.uid);

        let named = context_of(json!({"runAsGroup": 1}), &Image { username: "app".into(), ..Default::default() });
        assert_eq!((named.run_as_user, named.run_as_username.as_str()), (None, "app"));
    }

    #[test]
    fn an_image_user_that_wraps_around_to_root_is_refused() {
        let image = Image { uid: Some(Int64Value { value: 1 << 32 }), ..Default::default() };
        assert!(error_message(json!({"runAsNonRoot": true}), image).unwrap().contains("invalid user id"));
    }

    /// The runtime fails to read a directory as a profile.
    #[test]
    fn a_local_seccomp_profile_without_a_name_is_not_unconfined() {
        let security = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": ""}});
        let profile = context_of(security, &Image::default()).seccomp.unwrap();
        assert_eq!((profile.profile_type(), profile.localhost_ref.as_str()), (ProfileType::Localhost, "/profiles/"));
    }

    #[test]
    fn labels_and_profiles_of_a_container_come_before_those_of_its_pod() {
        let pod: NodePod = serde_json::from_value(json!({
            "metadata": {"annotations": {format!("{APP_ARMOR}old"): "localhost/mine"}},
            "spec": {
                "securityContext": {"seLinuxOptions": {"level": "s0:c1"}, "appArmorProfile": {"type": "Unconfined"}},
                "containers": [{"name": "old"}, {"name": "own", "securityContext": {"seLinuxOptions": {"level": "s0:c2"}}}],
            },
        }))
        .unwrap();
        let made =
            |index: usize| of_container(&pod, &pod.spec.containers[index], &Image::default(), Path::new("/"), None);
        let level = |index| made(index).selinux_options.unwrap().level;
        assert_eq!((level(0), level(1)), ("s0:c1".into(), "s0:c2".into()));
        assert_eq!(made(0).apparmor.unwrap().localhost_ref, "mine");
        assert_eq!(made(1).apparmor.unwrap().profile_type, i32::from(ProfileType::Unconfined));
        assert_eq!(made(0).supplemental_groups_policy, i32::from(SupplementalGroupsPolicy::Merge));
        assert!(needs_apparmor(&pod) && !needs_apparmor(&NodePod::default()));
    }

    #[test]
    fn root_is_refused_where_it_was_ruled_out() {
        let root = || Image { uid: Some(Int64Value { value: 0 }), ..Default::default() };
        assert_eq!(error_message(json!({}), root()), None);
        assert_eq!(error_message(json!({"runAsNonRoot": true, "runAsUser": 7}), root()), None);
        assert_eq!(
            error_message(json!({"runAsNonRoot": true}), root()).unwrap(),
            "container has runAsNonRoot and image will run as root (pod: \"p_ns(u)\", container: c)"
        );
        let named = Image { username: "app".into(), ..Default::default() };
        assert!(error_message(json!({"runAsNonRoot": true}), named).unwrap().contains("non-numeric user (app)"));
    }

    #[test]
    fn a_debugger_needs_no_target_in_a_shared_pid_namespace() {
        let debugger = Container { target_container_name: "app".into(), ..Container::default() };
        let target =
            |field: &str| pid_target(&serde_json::from_value(json!({"spec": {field: true}})).unwrap(), &debugger);
        assert_eq!([target("hostIPC"), target("hostPID"), target("shareProcessNamespace")], [Some("app"), None, None]);
    }
}
