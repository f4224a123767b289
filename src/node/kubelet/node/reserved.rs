//! Reserved resources and Node Allocatable. Pure.
//!
//! All pods together are limited to the capacity without `kubeReserved` and `systemReserved`. Allocatable is less, by
//! the hard eviction thresholds.

use std::collections::BTreeMap;

use super::facts::Facts;
use crate::cgroups::amounts::{ResourceConfig, cpu_shares};
use crate::evict::signals::{MEMORY, NODE_DISK, Signal, Threshold};
use crate::evict::thresholds::is_off;
use skiff_object::StringMap;
use skiff_object::quantity::Quantity;
use skiff_pod::huge_pages::HugePages;
use skiff_pod::totals::{millis, whole};

/// `kubeReserved`, `systemReserved` and `evictionHard`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// Quantities of `cpu`, `memory`, `ephemeral-storage` and `pid`.
    pub kube: StringMap,
    pub system: StringMap,
    pub eviction_hard: Vec<Threshold>,
    /// The part of the memory threshold that is also kept out of the limit of all pods, for the code of the node's programs.
    /// A pod can take all memory between two checks of the threshold.
    pub code_bytes: u64,
}

impl Reserved {
    fn amount(&self, name: &str, read: fn(&StringMap, &str) -> i64) -> u64 {
        (read(&self.kube, name) + read(&self.system, name)).max(0) as u64
    }

    /// The hard eviction threshold of a signal, or 0 if it is off.
    pub(crate) fn out_of_reach(&self, signal: &Signal, capacity: u64) -> u64 {
        let threshold = self.eviction_hard.iter().find(|threshold| threshold.signal == signal && !is_off(threshold));
        threshold.map_or(0, |threshold| threshold.least.of(capacity))
    }

    /// Node Allocatable.
    pub(crate) fn allocatable(&self, facts: &Facts) -> StringMap {
        let Facts { cpus, memory_bytes, disk_bytes, .. } = *facts;
        let cpu_millis = (cpus * 1000).saturating_sub(self.amount("cpu", millis));
        // Preallocated huge pages cannot be used as other memory.
        let huge_pages = facts.huge_pages.iter().map(HugePages::bytes).sum::<u64>();
        let memory = self.amount("memory", whole) + self.out_of_reach(&MEMORY, memory_bytes) + huge_pages;
        let disk = self.amount("ephemeral-storage", whole) + self.out_of_reach(&NODE_DISK, disk_bytes);
        let mut amounts = facts.capacity();
        amounts.insert("cpu", Quantity::from_millis(cpu_millis as i64).to_string());
        amounts.insert("memory", format!("{}Ki", memory_bytes.saturating_sub(memory) / 1024));
        amounts.insert("ephemeral-storage", disk_bytes.saturating_sub(disk).to_string());
        amounts
    }

    /// Limits of all pods together.
    pub fn limits(&self, facts: &Facts) -> ResourceConfig {
        let left = |capacity: u64, name: &str, read: fn(&StringMap, &str) -> i64| {
            capacity.saturating_sub(self.amount(name, read)) as i64
        };
        let huge_pages: BTreeMap<u64, u64> = facts.huge_pages.iter().map(|one| (one.page_bytes, one.bytes())).collect();
        let memory_bytes = facts.memory_bytes.saturating_sub(self.code_bytes);
        ResourceConfig {
            cpu_shares: Some(cpu_shares(left(facts.cpus * 1000, "cpu", millis))),
            cpu_quota_us: None,
            memory_bytes: Some(left(memory_bytes, "memory", whole)).filter(|bytes| *bytes > 0),
            pids: Some(left(facts.pids, "pid", whole)).filter(|pids| *pids > 0),
            huge_pages: Some(huge_pages),
        }
    }

    /// Resources that are completely reserved.
    pub(crate) fn exhausted(&self, facts: &Facts) -> Vec<String> {
        let (capacity, left) = (facts.capacity(), self.allocatable(facts));
        let is_exhausted = |name: &&str| millis(&capacity, name) > 0 && millis(&left, name) == 0;
        ["cpu", "memory", "ephemeral-storage"]
            .iter()
            .filter(|name| is_exhausted(name))
            .map(|name| (*name).to_owned())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts() -> Facts {
        let huge_pages = vec![HugePages { page_bytes: 2 << 20, count: 4 }];
        let (memory_bytes, disk_bytes) = (1 << 30, 1000 << 20);
        Facts { cpus: 4, memory_bytes, disk_bytes, pids: 4096, pods_max: 110, huge_pages }
    }

    #[test]
    fn allocatable_excludes_reservations_and_eviction_thresholds() {
        let defaults = Reserved { eviction_hard: Threshold::defaults(), ..Reserved::default() };
        let left = defaults.allocatable(&facts());
        assert_eq!((&left["cpu"], &left["memory"]), ("4", "937984Ki"));
        assert_eq!((&left["hugepages-2Mi"], &left["pods"]), ("8Mi", "110"));
        assert_eq!(&left["ephemeral-storage"], (950u64 << 20).to_string());
        let reserved = Reserved {
            kube: [("cpu", "200m"), ("memory", "100Mi")].into(),
            system: [("cpu", "1"), ("pid", "96")].into(),
            ..defaults.clone()
        };
        let left = reserved.allocatable(&facts());
        assert_eq!((&left["cpu"], &left["memory"]), ("2800m", "835584Ki"));

        let limits = reserved.limits(&facts());
        assert_eq!((limits.memory_bytes, limits.pids), (Some(924 << 20), Some(4000)), "without eviction thresholds");
        assert_eq!((limits.cpu_shares, limits.cpu_quota_us), (Some(2867), None));
        assert_eq!(limits.huge_pages, Some([(2 << 20, 8 << 20)].into()));
        assert!(reserved.exhausted(&facts()).is_empty());
    }

    #[test]
    fn reserving_more_than_the_capacity_leaves_nothing() {
        let reserved = Reserved { system: [("memory", "2Gi")].into(), ..Reserved::default() };
        assert_eq!(&reserved.allocatable(&facts())["memory"], "0Ki");
        assert_eq!(reserved.limits(&facts()).memory_bytes, None);
        assert_eq!(reserved.exhausted(&facts()), ["memory"]);
    }
}
