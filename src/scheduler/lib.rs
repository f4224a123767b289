//! The scheduler: chooses a node for each pod.
//!
//! [`cluster`] is the incrementally updated cache. [`cycle`] is one pure scheduling cycle over the plugins in
//! [`framework`]. [`preempt`] finds victims when a cycle fails. [`queue`] orders pending pods. [`prebind`] holds those
//! that wait for volumes or [`devices`]. [`driver`] connects them to the API.

mod amounts;
pub mod cluster;
pub mod cycle;
pub mod devices;
mod driver;
pub mod framework;
pub mod info;
mod metrics;
mod plugins;
mod pod_label_index;
pub mod prebind;
pub mod preempt;
mod queue;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod volume_tests;

pub use driver::start;

/// This scheduler's `spec.schedulerName`.
pub const NAME: &str = "default-scheduler";
