//! Dynamic resource allocation: chooses devices for a pod's ResourceClaims, and writes the choice into them.
//!
//! All but [`write`] is pure. `docs/development/design/devices.md` has the protocol with the controllers and the
//! kubelet.

pub(crate) mod allocation;
pub(crate) mod assumed;
mod capacity;
pub(crate) mod extended;
mod pools;
pub(crate) mod readiness;
pub(crate) mod requests;
pub(crate) mod search;
#[cfg(test)]
mod tests;
pub mod write;
