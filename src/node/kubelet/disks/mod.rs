//! Watches the file systems of the node: whether they work, and how full they are.
//!
//! The node becomes NotReady if a disk fails that every pod needs. A failed disk of volumes is only reported.

pub(crate) mod failures;
mod probe;
pub(crate) mod space;

pub(crate) use probe::device_of;
