//! The rules of fail-over, which nodes and the leader share. Pure.
//!
//! `docs/development/design/failover.md` has the invariants and the reasons.

pub mod crowding;
pub mod fence;
pub mod lease;
pub mod mobility;
#[cfg(test)]
mod simulation_tests;
pub mod suspicion;
