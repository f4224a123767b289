//! What CRI leaves open: runs and configures containerd, and gets images into it.

pub mod cgroup_driver;
pub mod containerd;
pub mod defaults;
pub mod embedded;
pub mod images;
pub mod registries;
pub mod startup_code;
