//! The defaults that follow the size of the machine: reserved memory, its eviction threshold and the number of pods.
//!
//! `memory.available` is the kernel's `MemAvailable`, which includes the cached code of running programs. The kernel drops
//! that code and reads it again for a long time before it kills anything, so the threshold has to cover it.

use std::path::Path;

use super::facts::meminfo;
use super::reserved::Reserved;
use crate::config::Config;
use crate::evict::signals::{MEMORY, ThresholdValue};
use skiff_runtime::defaults::Defaults;

/// Upstream's default.
pub const PODS_MAX: u32 = 110;
const PODS_MIN: u64 = 4;

/// Anonymous memory of skiff, its children and containerd.
const SERVER_MIB: u64 = 44;
const AGENT_MIB: u64 = 28;
/// The kernel without pods. It takes more on a larger machine.
const KERNEL_MIB: u64 = 16;
const KERNEL_MIB_MAX: u64 = 128;
/// systemd and the services that usually come with it.
const SERVICES_MIB: u64 = 24;
/// The code of skiff, containerd and the shim.
const CODE_MIB: u64 = 48;
const THRESHOLD_MIB_MIN: u64 = 24;
/// Upstream's default.
const THRESHOLD_MIB_MAX: u64 = 100;
/// A small pod with all that it costs.
const POD_KIB: u64 = 3_584;
/// The part of that outside of its cgroup: namespaces, mounts and skiff's shim.
const POD_OVERHEAD_KIB: u64 = 1_280;
/// A larger reservation would be taken from nodes that run a few large pods.
const RESERVED_PODS_MAX: u64 = 32;
/// Left to pods however small the machine is.
const ALLOCATABLE_MIB_MIN: u64 = 16;

/// Which settings the operator has given, where their value does not tell.
#[derive(Clone, Copy, Debug, Default)]
pub struct Given {
    pub eviction_hard: bool,
    pub pods_max: bool,
}

#[derive(Clone, Copy, Debug)]
struct Machine {
    memory_mib: u64,
    is_server: bool,
    has_systemd: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizing {
    kube_mib: u64,
    system_mib: u64,
    threshold_mib: u64,
    /// The part of the threshold that the pods' cgroup cannot take.
    code_mib: u64,
    pods_max: u32,
}

impl Sizing {
    /// `None` if the node has the same defaults on every machine.
    pub fn of_node(config: &Config) -> Option<Self> {
        let memory_kib = meminfo("MemTotal").filter(|_| config.defaults == Defaults::Light)?;
        let has_systemd = Path::new("/run/systemd/system").exists();
        Some(Self::of(Machine { memory_mib: memory_kib / 1024, is_server: config.control_plane, has_systemd }))
    }

    fn of(machine: Machine) -> Self {
        let total_mib = machine.memory_mib;
        let threshold_mib = (total_mib / 5).clamp(THRESHOLD_MIB_MIN, THRESHOLD_MIB_MAX);
        let own_mib = if machine.is_server { SERVER_MIB } else { AGENT_MIB };
        let services_mib = if machine.has_systemd { SERVICES_MIB } else { 0 };
        let system_mib = (KERNEL_MIB + total_mib / 128).min(KERNEL_MIB_MAX) + services_mib;

        let left_mib = total_mib.saturating_sub(own_mib + system_mib + threshold_mib);
        let pods = (left_mib * 1024 / POD_KIB).clamp(PODS_MIN, u64::from(PODS_MAX));
        let overhead_mib = pods.min(RESERVED_PODS_MAX) * POD_OVERHEAD_KIB / 1024;

        let reservable_mib = total_mib.saturating_sub(threshold_mib + ALLOCATABLE_MIB_MIN);
        let kube_mib = (own_mib + overhead_mib).min(reservable_mib);
        Self {
            kube_mib,
            system_mib: system_mib.min(reservable_mib - kube_mib),
            threshold_mib,
            code_mib: threshold_mib.min(CODE_MIB),
            pods_max: pods as u32,
        }
    }

    pub fn threshold_bytes(self) -> u64 {
        self.threshold_mib << 20
    }

    /// Whether the machine cannot afford upstream's threshold.
    pub fn is_small(self) -> bool {
        self.threshold_mib < THRESHOLD_MIB_MAX
    }

    /// Sets what the operator has not.
    pub fn apply(self, config: &mut Config) {
        self.reserve(&mut config.reserved, config.given);
        if !config.given.pods_max {
            config.pods_max = self.pods_max;
        }
    }

    fn reserve(self, reserved: &mut Reserved, given: Given) {
        let has_own_amounts = reserved.kube.contains_key("memory") || reserved.system.contains_key("memory");
        for (amounts, mib) in [(&mut reserved.kube, self.kube_mib), (&mut reserved.system, self.system_mib)] {
            if !amounts.contains_key("memory") {
                amounts.insert("memory", format!("{mib}Mi"));
            }
        }
        if given.eviction_hard {
            return;
        }

        for threshold in reserved.eviction_hard.iter_mut().filter(|threshold| *threshold.signal == MEMORY) {
            threshold.least = ThresholdValue::Amount(self.threshold_bytes());
        }
        // An operator who sets the amounts expects the limit that upstream derives from them.
        if !has_own_amounts {
            reserved.code_bytes = self.code_mib << 20;
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::super::facts::Facts;
    use super::*;
    use crate::evict::signals::Threshold;

    fn sizing(memory_mib: u64, kind: &str) -> Sizing {
        Sizing::of(Machine { memory_mib, is_server: kind.contains("server"), has_systemd: kind.contains("systemd") })
    }

    fn defaults() -> Reserved {
        Reserved { eviction_hard: Threshold::defaults(), ..Reserved::default() }
    }

    /// Allocatable and the limit of all pods, in MiB.
    fn left(sizing: Sizing, memory_mib: u64, mut reserved: Reserved, given: Given) -> [i64; 2] {
        sizing.reserve(&mut reserved, given);
        let memory_bytes = memory_mib << 20;
        let facts = Facts { cpus: 1, memory_bytes, disk_bytes: 0, pids: 0, pods_max: 1, huge_pages: Vec::new() };
        let allocatable = skiff_pod::totals::whole(&reserved.allocatable(&facts), "memory");
        [allocatable >> 20, reserved.limits(&facts).memory_bytes.unwrap() >> 20]
    }

    #[test]
    fn defaults_follow_the_size_and_role_of_the_machine() {
        let row = |(total, kind): (u64, &str)| {
            let sizing = sizing(total, kind);
            let Sizing { kube_mib, system_mib, threshold_mib, pods_max, .. } = sizing;
            let [allocatable, limit] = left(sizing, total, defaults(), Given::default());
            let reserved = format!("kube={kube_mib} system={system_mib} threshold={threshold_mib}");
            format!("{total} {kind}: {reserved} pods={pods_max} allocatable={allocatable} limit={limit}\n")
        };
        let machines = [
            (64, "server"),
            (100, "agent"),
            (205, "server"),
            (205, "server systemd"),
            (470, "server systemd"),
            (960, "server systemd"),
            (3_900, "server systemd"),
            (24_000, "server systemd"),
        ];
        expect![[r#"
            64 server: kube=24 system=0 threshold=24 pods=4 allocatable=16 limit=16
            100 agent: kube=39 system=16 threshold=24 pods=9 allocatable=21 limit=21
            205 server: kube=80 system=17 threshold=41 pods=29 allocatable=67 limit=67
            205 server systemd: kube=71 system=41 threshold=41 pods=22 allocatable=52 limit=52
            470 server systemd: kube=84 system=43 threshold=94 pods=82 allocatable=249 limit=295
            960 server systemd: kube=84 system=47 threshold=100 pods=110 allocatable=729 limit=781
            3900 server systemd: kube=84 system=70 threshold=100 pods=110 allocatable=3646 limit=3698
            24000 server systemd: kube=84 system=152 threshold=100 pods=110 allocatable=23664 limit=23716
        "#]]
        .assert_eq(&machines.map(row).concat());
    }

    #[test]
    fn each_setting_replaces_only_its_own_default() {
        let sizing = Sizing { kube_mib: 80, system_mib: 20, threshold_mib: 40, code_mib: 40, pods_max: 30 };
        let kube = |name: &str, amount: &str| Reserved { kube: [(name, amount)].into(), ..defaults() };
        assert_eq!(left(sizing, 300, kube("cpu", "100m"), Given::default()), [160, 160]);
        assert_eq!(left(sizing, 300, kube("memory", "0"), Given::default()), [240, 280]);
        assert_eq!(left(sizing, 300, defaults(), Given { eviction_hard: true, ..Given::default() }), [100, 200]);
    }
}
