//! Skiff: Kubernetes in one binary. This crate has the subcommands and wires the others together; see `ARCHITECTURE.md`.

// Here and not in Cargo.toml: the helper functions of integration tests may unwrap.
#![warn(clippy::unwrap_used)]

pub mod cmd;
mod released;

pub use released::*;
pub use skiff_base::version::VERSION;
