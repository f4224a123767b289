//! Clusters that run containers. They need root, containerd and kubectl.

pub mod node;
pub mod site;
