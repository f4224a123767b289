//! The paths that releases have exported. The product imports each crate by its own name.
//!
//! The lists name every item. They have no glob and no module of another crate, so a new `pub` item gets no path in `skiff::`.
//! When an item moves, change its source here. `tests/library/check.sh` compares the lists with the releases.

// Adapters that keep released signatures.
mod draft;
mod gate;
mod ingress;
mod kubelet;
mod tunnel;

// The lists. rustfmt would give each of their small modules three lines.
#[rustfmt::skip]
pub mod addons;
#[rustfmt::skip]
pub mod commands;
#[rustfmt::skip]
pub mod common;
#[rustfmt::skip]
pub mod control_plane;
#[rustfmt::skip]
pub mod node;
