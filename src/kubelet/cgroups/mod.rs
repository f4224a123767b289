//! Cgroups, QoS classes and resource limits of pods.

pub mod amounts;
pub mod driver;
pub mod hierarchy;
pub mod huge_pages;
pub mod qos;
pub(crate) mod systemd;
pub mod totals;
pub mod tree;
