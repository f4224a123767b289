//! What all parts of volume backups, restores and moves agree on: their objects, the requests between the leader and
//! the kubelets, and the rules for which volumes are covered and which backup is the newest.

pub mod backups;
pub mod coverage;
pub mod handover;
pub mod jobs;
pub mod machine;
pub mod mirror;
pub mod newest;
pub mod relocation;
pub mod replicated;

/// The node's identity on a connection of its own, so that heartbeats do not queue behind uploads.
pub const BULK_LOGIN: &str = "volume-backups";
