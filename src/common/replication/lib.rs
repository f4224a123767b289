//! The protocol of replicated volumes, which decides who may write to DRBD. Pure.
//!
//! `docs/development/design/replication.md` has the invariants, and the rules that the comments here name by number.

pub mod local;
pub mod record;
pub mod status;
pub mod step;
