//! Watches the file systems of the node: whether they work, and how full they are.
//!
//! A failure of one that every pod needs makes the node NotReady. That of a volume's disk is only reported.

pub(crate) mod failures;
mod probe;
pub(crate) mod space;

pub(crate) use probe::device_of;
