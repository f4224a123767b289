//! Dynamic resource allocation on the node: drivers prepare the devices of a pod's claims before its sandbox is made.
//!
//! A pod is not reported as ended until they have unprepared them, since its devices then go to other pods.

pub mod claims;
pub(crate) mod drivers;
pub mod proto;
pub(crate) mod records;
pub(crate) mod slices;
pub(crate) mod usage;
