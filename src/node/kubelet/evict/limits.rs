//! Ephemeral storage limits of pods, containers and emptyDir volumes. Pure.

use std::collections::BTreeMap;

use super::rank::is_critical;
use skiff_pod::spec::{NodePod, Volume};
use skiff_pod::totals;
use skiff_pod::totals::whole;

const NAME: &str = "ephemeral-storage";

/// Local storage used by a pod, in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalUse {
    /// Writable layer and logs, by container.
    pub containers: BTreeMap<String, u64>,
    pub empty_dirs: BTreeMap<String, u64>,
    /// `/etc/hosts` and the termination messages, which containers can write to.
    pub files_bytes: u64,
    pub inodes: u64,
}

impl LocalUse {
    pub(crate) fn total_bytes(&self) -> u64 {
        self.containers.values().chain(self.empty_dirs.values()).sum::<u64>() + self.files_bytes
    }

    /// Without the emptyDir volumes that are in memory.
    pub(crate) fn on_disk_bytes(&self, pod: &NodePod) -> u64 {
        let is_in_memory = |volume: &&Volume| volume.empty_dir.as_ref().is_some_and(|dir| !dir.medium.is_empty());
        let in_memory = pod.spec.volumes.iter().filter(is_in_memory).filter_map(|one| self.empty_dirs.get(&one.name));
        self.total_bytes().saturating_sub(in_memory.sum())
    }
}

/// Whether the pod can be evicted for such limits, so that its usage must be measured.
pub(crate) fn has_any(pod: &NodePod) -> bool {
    let of_volumes = pod.spec.volumes.iter().any(|volume| size_limit(volume).is_some());
    (counts_layers(pod) || of_volumes) && !is_critical(pod)
}

/// Whether a limit of the pod includes writable layers. That of an emptyDir volume does not.
pub(super) fn counts_layers(pod: &NodePod) -> bool {
    pod.all_containers().any(|(_, container)| container.resources.limits.contains_key(NAME))
}

/// The first exceeded limit, as the label for metrics and the eviction message.
pub(crate) fn breach(pod: &NodePod, used: &LocalUse) -> Option<(&'static str, String)> {
    let volume = pod.spec.volumes.iter().find_map(|volume| {
        let (text, limit) = size_limit(volume)?;
        let is_over = used.empty_dirs.get(&volume.name).is_some_and(|bytes| *bytes > limit);
        is_over.then(|| format!("Usage of EmptyDir volume {:?} exceeds the limit {text:?}. ", volume.name))
    });
    let volume = volume.map(|message| ("emptydirfs.limit", message));
    let of_pod = || Some(("ephemeralpodfs.limit", of_pod(pod, used)?));
    let of_container = || Some(("ephemeralcontainerfs.limit", of_container(pod, used)?));
    volume.or_else(of_pod).or_else(of_container)
}

/// The sum limits the pod only if all containers that keep running have a limit.
fn of_pod(pod: &NodePod, used: &LocalUse) -> Option<String> {
    let sidecars = pod.spec.init_containers.iter().filter(|container| container.is_sidecar());
    if pod.spec.containers.iter().chain(sidecars).any(|container| whole(&container.resources.limits, NAME) <= 0) {
        return None;
    }

    let total = totals::amount(&totals::limits(&pod.spec).amounts, NAME).value().max(0) as u64;
    let text = super::signals::bytes(total);
    (used.on_disk_bytes(pod) > total)
        .then(|| format!("Pod ephemeral local storage usage exceeds the total limit of containers {text}. "))
}

fn of_container(pod: &NodePod, used: &LocalUse) -> Option<String> {
    pod.all_containers().find_map(|(_, container)| {
        let text = container.resources.limits.get(NAME)?;
        let limit = whole(&container.resources.limits, NAME).max(0) as u64;
        let is_over = limit > 0 && used.containers.get(&container.name).is_some_and(|bytes| *bytes > limit);
        is_over.then(|| format!("Container {} exceeded its local ephemeral storage limit {text:?}. ", container.name))
    })
}

fn size_limit(volume: &Volume) -> Option<(&str, u64)> {
    let text = volume.empty_dir.as_ref()?.size_limit.as_deref()?;
    let bytes = whole(&[("size".to_owned(), text.to_owned())].into(), "size");
    u64::try_from(bytes).ok().filter(|bytes| *bytes > 0).map(|bytes| (text, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_limit_that_is_exceeded_is_named() {
        let pod: NodePod = serde_json::from_value(json!({"spec": {
            "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}],
            "containers": [{"name": "a", "resources": {"limits": {"ephemeral-storage": "5Mi"}}}, {"name": "b"}],
        }}))
        .unwrap();
        let check = |a: u64, v: u64| {
            let used = LocalUse {
                containers: [("a".to_owned(), a << 20)].into(),
                empty_dirs: [("v".to_owned(), v << 20)].into(),
                ..LocalUse::default()
            };
            breach(&pod, &used).map(|(_, message)| message)
        };
        assert!(has_any(&pod) && !has_any(&NodePod::default()));
        assert_eq!(check(5, 1), None);
        assert_eq!(check(6, 1).unwrap(), "Container a exceeded its local ephemeral storage limit \"5Mi\". ");
        assert_eq!(check(6, 2).unwrap(), "Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ");
    }

    #[test]
    fn the_limit_of_a_volume_needs_no_writable_layers() {
        let spec = json!({"volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}], "containers": [{"name": "a"}]});
        let pod: NodePod = serde_json::from_value(json!({"spec": spec})).unwrap();
        assert!(has_any(&pod) && !counts_layers(&pod));
    }

    #[test]
    fn a_pod_has_the_limits_of_its_sidecars_too_and_only_for_what_is_on_disk() {
        let resources = json!({"limits": {"ephemeral-storage": "5Mi"}});
        let mut pod: NodePod = serde_json::from_value(json!({"spec": {
            "volumes": [{"name": "disk", "emptyDir": {}}, {"name": "ram", "emptyDir": {"medium": "Memory"}}],
            "initContainers": [{"name": "s", "restartPolicy": "Always", "resources": resources}],
            "containers": [{"name": "c", "resources": resources}],
        }}))
        .unwrap();
        let is_over = |volume: &str, mib: u64| {
            breach(&pod, &LocalUse { empty_dirs: [(volume.to_owned(), mib << 20)].into(), ..LocalUse::default() })
                .is_some()
        };
        assert_eq!([is_over("disk", 10), is_over("disk", 11), is_over("ram", 11)], [false, true, false]);

        pod.spec.priority = Some(skiff_pod::spec::CRITICAL_PRIORITY);
        assert!(!has_any(&pod));
    }
}
