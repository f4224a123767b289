//! Cgroups, QoS classes and resource limits of pods.

pub mod amounts;
pub(crate) mod freezer;
pub mod guardian;
pub mod hierarchy;
pub(crate) mod systemd;
pub mod tree;

pub use skiff_pod::{huge_pages, qos, totals};
pub use skiff_runtime::cgroup_driver as driver;
