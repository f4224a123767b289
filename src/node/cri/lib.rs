//! The container runtime as the kubelet and `skiff crictl` both use it: its client, its log files and its paths.
//! Plugins of the kubelet are called through the same kind of socket.

pub mod client;
pub mod logs;
mod metrics;
pub mod paths;
pub mod plugin;
pub mod usual_paths;

/// The containerd namespace of CRI.
pub const NAMESPACE: &str = "k8s.io";
