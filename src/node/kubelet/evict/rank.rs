//! Ranks pods for eviction. Pure.
//!
//! By usage above requests, then priority, then the amount of usage above requests.

use std::cmp::Reverse;
use std::fmt::Write;

use super::limits::LocalUse;
use super::signals::{IMAGE_DISK, IMAGE_INODES, Shared, Signal, bytes};
use crate::usage::Used;
use crate::usage::group::GroupUse;
use skiff_pod::spec::CRITICAL_PRIORITY;
use skiff_pod::spec::{Container, NodePod};
use skiff_pod::totals;
use skiff_pod::totals::whole;

/// A pod that writes nothing but a short log stays below this.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;
const NEGLIGIBLE_INODES: u64 = 100;

/// A running pod and its usage.
pub struct Candidate<'a> {
    pub pod: &'a NodePod,
    pub used: Vec<&'a Used>,
    pub local: LocalUse,
    pub storage: Storage,
    /// Of the pod's cgroup; zero if unknown.
    pub group: GroupUse,
}

/// The part of a pod's files that is on the file system under pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    All,
    /// Logs and volumes.
    Node,
    /// Writable layers.
    Images,
}

impl Storage {
    pub fn of(signal: &Signal, has_image_disk: bool) -> Self {
        match has_image_disk {
            false => Self::All,
            true if *signal == IMAGE_DISK || *signal == IMAGE_INODES => Self::Images,
            true => Self::Node,
        }
    }

    fn part(self, all: u64, of_layers: u64) -> u64 {
        match self {
            Self::All => all,
            Self::Node => all.saturating_sub(of_layers),
            Self::Images => of_layers,
        }
    }
}

impl Candidate<'_> {
    fn uses(&self, shared: Shared) -> u64 {
        let sum = |of: fn(&Used) -> u64| self.used.iter().map(|one| of(one)).sum::<u64>();
        match shared {
            // The files in a tmpfs outlast the container that wrote them.
            Shared::Memory => sum(|one| one.memory_bytes).max(self.group.working_set_bytes),
            Shared::Disk => self.storage.part(self.local.on_disk_bytes(self.pod), sum(|one| one.disk_bytes)),
            Shared::Inodes => self.storage.part(self.local.inodes, sum(|one| one.disk_inodes)),
            Shared::Pids => self.group.processes,
        }
    }
}

pub(super) fn requested(pod: &NodePod, shared: Shared) -> u64 {
    let name = match shared {
        Shared::Memory => "memory",
        Shared::Disk => "ephemeral-storage",
        Shared::Inodes | Shared::Pids => return 0,
    };
    totals::amount(&totals::requests(&pod.spec), name).value().max(0) as u64
}

/// The pod with the least key goes first.
pub(super) fn key(uses: u64, requested: u64, priority: i64) -> impl Ord {
    (uses <= requested, priority, Reverse(i128::from(uses) - i128::from(requested)))
}

/// Candidates in eviction order, without critical pods.
pub fn order<'a, 'b>(candidates: &'b [Candidate<'a>], shared: Shared) -> Vec<&'b Candidate<'a>> {
    let mut ranked: Vec<&Candidate> = candidates.iter().filter(|one| !is_critical(one.pod)).collect();
    ranked.sort_by_cached_key(|one| key(one.uses(shared), requested(one.pod, shared), one.pod.priority()));
    ranked
}

/// Skips the pods whose files are too few to matter while `missing` is missing. Volumes and other programs fill disks too.
pub fn first_that_helps<'a, 'b>(
    ranked: &[&'b Candidate<'a>],
    shared: Shared,
    missing: u64,
) -> Option<&'b Candidate<'a>> {
    let negligible = match shared {
        Shared::Disk => NEGLIGIBLE_BYTES,
        Shared::Inodes => NEGLIGIBLE_INODES,
        Shared::Memory | Shared::Pids => return ranked.first().copied(),
    };
    let mut users = ranked.iter().copied().filter(|one| one.uses(shared) > negligible);
    let all_suffice = users.clone().map(|one| one.uses(shared)).sum::<u64>() >= missing;
    users.find(|one| all_suffice || one.uses(shared) >= missing / 10)
}

pub fn is_critical(pod: &NodePod) -> bool {
    pod.priority() >= CRITICAL_PRIORITY
}

/// The part of the eviction message about the pod and the containers that exceed their requests.
pub fn blame(candidate: &Candidate, shared: Shared) -> String {
    let mut text = String::new();
    let resource = shared.resource();
    if let Some((uses, requested)) = excess_of_pod(candidate, shared) {
        let name = candidate.pod.name();
        let _ = write!(
            text,
            "Pod {name} was using {}, request is {}, has larger consumption of {resource}. ",
            bytes(uses),
            bytes(requested)
        );
    }

    for (name, uses, requested) in excess_of_containers(candidate, shared) {
        let _ = write!(
            text,
            "Container {name} was using {}, request is {}, has larger consumption of {resource}. ",
            bytes(uses),
            bytes(requested)
        );
    }
    text
}

/// The same for programs: the annotations of the Event `Evicted`.
pub(super) fn annotations(candidate: &Candidate, shared: Shared) -> Vec<(&'static str, String)> {
    let mut names = Vec::new();
    let mut usages = Vec::new();
    for (container, uses, _) in excess_of_containers(candidate, shared) {
        names.push(container);
        usages.push(bytes(uses));
    }

    let mut annotations = vec![
        ("starved_resource", shared.resource().to_owned()),
        ("offending_containers", names.join(",")),
        ("offending_containers_usage", usages.join(",")),
    ];
    if let Some((uses, _)) = excess_of_pod(candidate, shared) {
        annotations.extend([("offending_pod", candidate.pod.name().to_owned()), ("offending_pod_usage", bytes(uses))]);
    }
    annotations
}

/// Name, usage and request of the containers that exceed their requests.
fn excess_of_containers<'a>(candidate: &Candidate<'a>, shared: Shared) -> Vec<(&'a str, u64, u64)> {
    let pod: &'a NodePod = candidate.pod;
    let mut found = Vec::new();
    for container in pod.spec.containers.iter().chain(&pod.spec.init_containers) {
        let Some(uses) = uses_of(candidate, container, shared) else { continue };
        let requested = whole(&container.resources.requests, shared.resource()).max(0) as u64;
        if uses > requested {
            found.push((container.name.as_str(), uses, requested));
        }
    }
    found
}

/// Usage and request of a pod that exceeds its pod-level request of memory.
fn excess_of_pod(candidate: &Candidate, shared: Shared) -> Option<(u64, u64)> {
    let resources = candidate.pod.spec.resources.as_ref().filter(|_| shared == Shared::Memory)?;
    let requested = whole(&resources.requests, "memory").max(0) as u64;
    let uses = candidate.uses(shared);
    (requested > 0 && uses > requested).then_some((uses, requested))
}

fn uses_of(candidate: &Candidate, container: &Container, shared: Shared) -> Option<u64> {
    match shared {
        Shared::Memory => candidate.used.iter().find(|one| one.container == container.name).map(|one| one.memory_bytes),
        Shared::Disk => candidate.local.containers.get(&container.name).copied(),
        Shared::Inodes | Shared::Pids => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn candidate<'a>(pod: &'a NodePod, used: &'a Used) -> Candidate<'a> {
        Candidate {
            pod,
            used: vec![used],
            local: LocalUse::default(),
            storage: Storage::All,
            group: GroupUse::default(),
        }
    }

    #[test]
    fn exceeding_requests_ranks_before_low_priority() {
        let pod = |name: &str, request: &str, priority: i64| -> NodePod {
            serde_json::from_value(json!({"metadata": {"name": name}, "spec": {"priority": priority, "containers": [
                {"name": "c", "resources": {"requests": {"memory": request}}}]}}))
            .unwrap()
        };
        let used = |mib: u64| Used { container: "c".into(), memory_bytes: mib << 20, ..Used::default() };
        let cases = [
            (pod("modest", "100Mi", 0), used(50)),
            (pod("greedy", "10Mi", 5), used(20)),
            (pod("greediest", "10Mi", 5), used(90)),
            (pod("vital", "10Mi", CRITICAL_PRIORITY), used(900)),
        ];
        let candidates: Vec<Candidate> = cases.iter().map(|(pod, used)| candidate(pod, used)).collect();
        let ranked = order(&candidates, Shared::Memory);
        let names: Vec<&str> = ranked.iter().map(|one| one.pod.name()).collect();
        assert_eq!(names, ["greediest", "greedy", "modest"]);
        let values: Vec<String> = annotations(ranked[0], Shared::Memory).into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, ["memory", "c", "90Mi"]);
        assert_eq!(
            blame(ranked[0], Shared::Memory),
            "Container c was using 90Mi, request is 10Mi, has larger consumption of memory. "
        );
    }

    #[test]
    fn only_what_is_on_the_short_disk_counts() {
        let pod = NodePod::default();
        let used = Used { disk_bytes: 70, ..Used::default() };
        let local = LocalUse { containers: [("c".to_owned(), 100)].into(), ..LocalUse::default() };
        let uses = |signal: &Signal, has_image_disk: bool| {
            let storage = Storage::of(signal, has_image_disk);
            Candidate { local: local.clone(), storage, ..candidate(&pod, &used) }.uses(Shared::Disk)
        };
        assert_eq!(
            [uses(&IMAGE_DISK, false), uses(&IMAGE_DISK, true), uses(&crate::evict::signals::NODE_DISK, true)],
            [100, 70, 30]
        );
    }

    #[test]
    fn the_requests_and_the_memory_of_the_whole_pod_count() {
        let pod = |name: &str, request: &str| -> NodePod {
            let spec = json!({"resources": {"requests": {"memory": request}}, "containers": [{"name": "c"}]});
            serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
        };
        let pods = [pod("roomy", "1Gi"), pod("tight", "60Mi"), pod("hoarding", "100Mi")];
        let used = Used { memory_bytes: 50 << 20, ..Used::default() };
        let mut candidates = pods.each_ref().map(|pod| candidate(pod, &used));
        candidates[2].group.working_set_bytes = 200 << 20;

        let names: Vec<&str> = order(&candidates, Shared::Memory).iter().map(|one| one.pod.name()).collect();
        assert_eq!(names, ["hoarding", "tight", "roomy"]);
        assert_eq!(
            blame(&candidates[2], Shared::Memory),
            "Pod hoarding was using 200Mi, request is 100Mi, has larger consumption of memory. "
        );
        assert_eq!(blame(&candidates[0], Shared::Memory), "");
    }

    fn pod_with(spec: serde_json::Value) -> NodePod {
        serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_pod_at_its_request_goes_after_one_above_it_of_any_priority() {
        assert!(key(11, 10, 9) < key(10, 10, 0));
        assert!(key(30, 10, 0) < key(100, 90, 0));
    }

    #[test]
    fn inodes_are_counted_on_the_disk_that_lacks_them() {
        let pod = NodePod::default();
        let used = Used { disk_inodes: 7, ..Used::default() };
        let local = LocalUse { inodes: 10, ..LocalUse::default() };
        let on_images = Candidate { local, storage: Storage::of(&IMAGE_INODES, true), ..candidate(&pod, &used) };
        assert_eq!(on_images.uses(Shared::Inodes), 7);
    }

    #[test]
    fn only_what_exceeds_a_request_of_the_short_resource_is_blamed() {
        let used = Used { container: "c".into(), memory_bytes: 10 << 20, ..Used::default() };
        let local = LocalUse { containers: [("c".to_owned(), 2 << 20)].into(), ..LocalUse::default() };
        let blamed = |of_pod: serde_json::Value, shared: Shared| {
            let requests = json!({"memory": "10Mi", "ephemeral-storage": "1Mi"});
            let containers = json!([{"name": "c", "resources": {"requests": requests}}]);
            let pod = pod_with(json!({"resources": {"requests": of_pod}, "containers": containers}));
            blame(&Candidate { local: local.clone(), ..candidate(&pod, &used) }, shared)
        };

        assert_eq!(blamed(json!({"memory": "10Mi"}), Shared::Memory), "");
        assert_eq!(blamed(json!({"cpu": "1"}), Shared::Memory), "");
        assert_eq!(
            blamed(json!({"memory": "1Mi"}), Shared::Disk),
            "Container c was using 2Mi, request is 1Mi, has larger consumption of ephemeral-storage. "
        );
    }
}
