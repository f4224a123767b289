//! Dynamic resource allocation: chooses devices for a pod's ResourceClaims, and writes the choice into them.
//!
//! All but [`write`] is pure. `docs/development/design/devices.md` has the protocol with the controllers and the
//! kubelet.

pub mod allocation;
pub mod assumed;
mod capacity;
pub mod extended;
mod pools;
pub mod readiness;
pub mod requests;
pub mod search;
#[cfg(test)]
mod tests;
pub mod write;
