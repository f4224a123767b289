//! Utilities without Kubernetes types.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

pub mod address;
pub mod backoff;
pub mod beneath;
pub mod clock;
pub mod duration;
pub mod error;
pub mod escape;
pub mod expiring;
pub mod fs;
pub mod gate;
pub mod health;
pub mod hex;
pub mod home;
pub mod host_files;
pub mod locks;
pub mod memory;
pub mod metrics;
pub mod mounts;
pub mod names;
pub mod platform;
pub mod problems;
pub mod process_stat;
pub mod rand;
pub mod room;
pub mod seal;
pub mod service;
pub mod telemetry;
#[cfg(any(test, feature = "testing"))]
pub mod test_mounts;
#[cfg(any(test, feature = "testing"))]
pub mod test_port;
#[cfg(any(test, feature = "testing"))]
pub mod test_skip;
#[cfg(feature = "testing")]
pub mod test_upstream;
pub mod text;
pub mod turns;
pub mod version;
pub mod watch;
pub mod work_queue;
pub mod writers;
