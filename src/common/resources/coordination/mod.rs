//! Resources of coordination.k8s.io.

pub mod lease;
pub(crate) mod lease_candidate;
