//! Which pods may share a shim, and which group a new one joins. Pure.

use std::collections::BTreeMap;

use crate::cgroups::amounts::{millis, whole};
use crate::spec::{CRITICAL_PRIORITY, Container, Pod, Resources, Volume};
use crate::volumes::Mounted;

/// `runc init` runs within the container's limits. Below these, it is throttled or thrashes for seconds.
const CPU_MILLIS_MIN: i64 = 50;
const MEMORY_BYTES_MIN: i64 = 8 << 20;

/// Names come round again after so many groups: the shim of containerd 2 leaves a socket file for each name.
const NAMES_MAX: usize = 256;

/// What is known of a group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Occupancy {
    /// Ready sandboxes, and those that are about to be created.
    pub pods: usize,
    pub is_closed: bool,
}

/// Whether nothing in the pod is likely to hang while the shim creates a container, which blocks all its other calls.
pub(super) fn may_share(pod: &Pod, mounted: &Mounted) -> bool {
    let spec = &pod.spec;
    let is_local = |volume: &Volume| {
        let is_of_pod = volume.shows_api_data() || volume.empty_dir.is_some() || volume.image.is_some();
        is_of_pod || mounted.get(&volume.name).is_some_and(|volume| volume.is_local && !volume.is_device)
    };

    // A critical pod should not end with the shim of others. With the host's PIDs, a pod can stop its shim.
    pod.priority() < CRITICAL_PRIORITY
        && !spec.host_pid
        && spec.host_users != Some(false)
        && spec.resource_claims.is_empty()
        && spec.resources.as_ref().is_none_or(has_usual_limits)
        && spec.volumes.iter().all(is_local)
        && pod.all_containers().all(|(_, container)| is_ordinary(container))
}

fn is_ordinary(container: &Container) -> bool {
    // Terminals and the pipe of stdin are opened under the shim's lock.
    let is_interactive = container.tty || container.stdin;
    !is_interactive && !container.security_context.privileged && has_usual_limits(&container.resources)
}

fn has_usual_limits(resources: &Resources) -> bool {
    let limits = &resources.limits;
    // Devices bring hooks and drivers into the creation.
    let has_devices = limits.keys().any(|name| name.contains('/'));
    let is_throttled = (1..CPU_MILLIS_MIN).contains(&millis(limits, "cpu"));
    let is_cramped = (1..MEMORY_BYTES_MIN).contains(&whole(limits, "memory"));
    !(has_devices || is_throttled || is_cramped)
}

/// The fullest group of this runtime that has room, so that sparse groups run empty.
///
/// Waiting pods count. A burst thus spreads at once over the groups that it will fill, and these work in parallel.
pub(super) fn fullest(groups: &BTreeMap<String, Occupancy>, runtime: &str, pods_max: usize) -> Option<String> {
    let is_current = |name: &str| name.rsplit_once('/').is_some_and(|(of_group, _)| of_group == runtime);
    let has_room = |group: &Occupancy| !group.is_closed && (1..pods_max).contains(&group.pods);
    let open = groups.iter().filter(|(name, group)| is_current(name) && has_room(group));
    open.max_by_key(|(_, group)| group.pods).map(|(name, _)| name.clone())
}

/// A name that no sandbox has. It differs from the last ones, whose shims may be exiting or stuck.
pub(super) fn unused_name(groups: &BTreeMap<String, Occupancy>, runtime: &str, next: &mut usize) -> String {
    let mut number = *next % NAMES_MAX;
    while groups.contains_key(&format!("{runtime}/{number}")) {
        number += 1;
    }
    *next = number + 1;
    format!("{runtime}/{number}")
}
