//! Skiff: Kubernetes in one binary. This crate wires the others, and keeps released paths; see `ARCHITECTURE.md`.

// Here and not in Cargo.toml: the helper functions of integration tests may unwrap.
#![warn(clippy::unwrap_used)]

pub mod cmd;
mod released;

pub use released::addons::{backup, dashboard, ingress, metrics_api, upgrade};
pub use released::commands::{cli, migrate};
pub use released::common::{base, client, object, security, transport};
#[cfg(feature = "sim")]
pub use released::control_plane::sim;
pub use released::control_plane::{api, controllers, resources, scheduler, store};
pub use released::node::{kubelet, network, network::proxy, tunnel};
pub use skiff_base::version::VERSION;
