//! Flags for reserved resources, eviction and the cgroup driver. They have the kubelet's names.

use std::str::FromStr;

use clap::Args;

use skiff_kubelet::evict::signals::{Threshold, ThresholdValue};
use skiff_kubelet::evict::thresholds::is_off;
use skiff_kubelet::node::reserved::Reserved;
use skiff_kubelet::node::sizing::Given;
use skiff_object::quantity::Quantity;
use skiff_runtime::cgroup_driver::CgroupDriver;

const RESERVABLE: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];

#[derive(Debug, Args)]
#[command(next_help_heading = "Node")]
pub struct ResourceFlags {
    /// Resources reserved for Kubernetes: cpu, memory, ephemeral-storage and pid, such as cpu=200m,memory=500Mi
    #[arg(long, value_name = "NAME=QUANTITY", env = "SKIFF_KUBE_RESERVED", value_delimiter = ',')]
    pub kube_reserved: Vec<Reservation>,
    /// Resources reserved for system services, as in --kube-reserved
    #[arg(long, value_name = "NAME=QUANTITY", env = "SKIFF_SYSTEM_RESERVED", value_delimiter = ',')]
    pub system_reserved: Vec<Reservation>,
    /// Hard eviction thresholds; they replace all defaults [default: memory.available<100Mi or less on a small machine,
    /// and 5% of nodefs.available, nodefs.inodesFree, imagefs.available and imagefs.inodesFree]
    #[arg(long, value_name = "SIGNAL<QUANTITY", env = "SKIFF_EVICTION_HARD", value_delimiter = ',')]
    pub eviction_hard: Vec<Threshold>,
    /// Cgroup driver: systemd or cgroupfs [default: the driver of the container runtime]
    #[arg(long, value_name = "DRIVER", env = "SKIFF_CGROUP_DRIVER", value_parser = cgroup_driver)]
    pub cgroup_driver: Option<CgroupDriver>,
}

#[derive(Clone, Debug)]
pub struct ResourceConfig {
    pub reserved: Reserved,
    pub given: Given,
    /// `None` uses the driver of the container runtime.
    pub cgroup_driver: Option<CgroupDriver>,
}

/// `NAME=QUANTITY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reservation {
    name: String,
    quantity: String,
}

impl FromStr for Reservation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected =
            || format!("expected NAME=QUANTITY, such as memory=500Mi, with NAME one of {}", RESERVABLE.join(", "));
        let (name, quantity) = text.split_once('=').ok_or_else(expected)?;
        let is_amount = Quantity::parse(quantity).is_ok_and(|quantity| !quantity.is_negative());
        if !RESERVABLE.contains(&name) || !is_amount {
            return Err(expected());
        }
        Ok(Self { name: name.into(), quantity: quantity.into() })
    }
}

fn cgroup_driver(text: &str) -> Result<CgroupDriver, String> {
    CgroupDriver::parse(text).ok_or_else(|| "expected systemd or cgroupfs".into())
}

/// Warnings about thresholds of zero, which upstream refuses.
pub fn never_met(flag: &str, thresholds: &[Threshold]) -> Vec<String> {
    let zero = thresholds.iter().filter(|threshold| threshold.least == ThresholdValue::Amount(0));
    zero.map(|threshold| format!("{flag}: {}<0 is never met; 0% turns it off", threshold.signal.name)).collect()
}

pub fn read(flags: &ResourceFlags, pods_max: Option<u32>, warnings: &mut Vec<String>) -> ResourceConfig {
    warnings.extend(never_met("--eviction-hard", &flags.eviction_hard));
    let list = |all: &[Reservation]| all.iter().map(|one| (one.name.as_str(), one.quantity.as_str())).collect();
    let reserved = Reserved {
        kube: list(&flags.kube_reserved),
        system: list(&flags.system_reserved),
        eviction_hard: match flags.eviction_hard.as_slice() {
            [] => Threshold::defaults(),
            // A threshold that is off must not count against Allocatable either.
            given => given.iter().copied().filter(|threshold| !is_off(threshold)).collect(),
        },
        code_bytes: 0,
    };
    let given = Given { eviction_hard: !flags.eviction_hard.is_empty(), pods_max: pods_max.is_some() };
    ResourceConfig { reserved, given, cgroup_driver: flags.cgroup_driver }
}

#[cfg(test)]
mod tests {
    use super::super::tests::server_of;

    #[test]
    fn a_setting_counts_as_given_even_if_it_has_the_usual_value() {
        let given = |args: &str| {
            let given = server_of(args).unwrap().node.resources.given;
            [given.pods_max, given.eviction_hard]
        };
        assert_eq!(given("--max-pods 110"), [true, false]);
        assert_eq!(given("--eviction-hard memory.available<100Mi"), [false, true]);
    }

    #[test]
    fn the_node_chooses_its_runtime_unless_one_is_given() {
        let configured = |args: &str| server_of(args).unwrap().node.default_runtime;
        assert_eq!(configured("--max-pods 7"), None);
        assert_eq!(configured("--default-runtime runc"), Some("runc"));
        assert_eq!(configured("--default-runtime crun"), Some("crun"));
    }

    #[test]
    fn reservations_are_parsed_as_by_the_kubelet() {
        let args = "--kube-reserved cpu=200m,memory=500Mi --system-reserved pid=1000 --eviction-hard memory.available<5% \
                    --cgroup-driver systemd";
        let resources = server_of(args).unwrap().node.resources;
        assert_eq!(resources.reserved.kube, [("cpu", "200m"), ("memory", "500Mi")].into());
        assert_eq!(&resources.reserved.system["pid"], "1000");
        assert_eq!(resources.reserved.eviction_hard.len(), 1);
        assert_eq!(resources.cgroup_driver.unwrap().as_str(), "systemd");
        for (args, right) in [
            ("--kube-reserved gpu=1", "ephemeral-storage"),
            ("--system-reserved cpu=-1", "NAME=QUANTITY"),
            ("--eviction-hard memory<1Gi", "memory.available"),
            ("--cgroup-driver runc", "systemd or cgroupfs"),
        ] {
            assert!(server_of(args).unwrap_err().to_string().contains(right), "{args}");
        }
    }
}
