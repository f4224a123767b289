//! Dynamic resource allocation on the node: drivers prepare the devices of a pod's claims before its sandbox is made.
//!
//! A pod is not reported as ended until they have unprepared them, since its devices then go to other pods.

pub mod claims;
pub mod drivers;
pub mod proto;
pub mod records;
pub mod slices;
pub mod usage;
