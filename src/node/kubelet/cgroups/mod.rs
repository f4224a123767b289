//! Cgroups, QoS classes and resource limits of pods.

pub mod amounts;
pub(crate) mod freezer;
pub mod guardian;
pub(crate) mod hierarchy;
pub(crate) mod systemd;
pub mod tree;
