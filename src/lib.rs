//! Skiff: Kubernetes in one binary. This crate wires the others; see `ARCHITECTURE.md`.

// Here and not in Cargo.toml: the helper functions of integration tests may unwrap.
#![warn(clippy::unwrap_used)]

pub mod cmd;
