//! Skiff: Kubernetes in one binary. `ARCHITECTURE.md` describes the modules.

// Here and not in Cargo.toml: the helper functions of integration tests may unwrap.
#![warn(clippy::unwrap_used)]

pub mod api;
pub mod backup;
pub mod base;
pub mod cli;
pub mod client;
pub mod cmd;
pub mod controllers;
pub mod dashboard;
pub mod ingress;
pub mod kubelet;
pub mod metrics_api;
pub mod migrate;
pub mod network;
pub mod object;
pub mod proxy;
pub mod resources;
pub mod scheduler;
pub mod security;
pub mod sim;
pub mod store;
pub mod tunnel;
pub mod upgrade;

/// The version that clients see: that of Kubernetes, then that of skiff.
pub const VERSION: &str = concat!("v", env!("SKIFF_KUBERNETES_VERSION"), "+skiff", env!("CARGO_PKG_VERSION"));
