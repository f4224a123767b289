//! The scheduler: chooses a node for each pod.
//!
//! [`cluster`] is the incrementally updated cache. [`cycle`] is one pure scheduling cycle over the plugins in
//! [`framework`]. [`preempt`] finds victims when a cycle fails. [`queue`] orders pending pods. [`prebind`] holds those
//! that wait for volumes or [`devices`]. [`driver`] connects them to the API, and to the extenders
//! of the [`config`].

mod amounts;
mod api;
pub mod cluster;
#[cfg(test)]
mod cluster_tests;
pub mod config;
pub mod cycle;
pub mod devices;
mod driver;
mod extender;
mod framework;
pub mod info;
mod metrics;
mod plugins;
mod pod_index;
mod prebind;
pub mod preempt;
mod queue;
mod selector;
#[cfg(test)]
mod tests;
mod topology;
#[cfg(test)]
mod volume_tests;

pub use config::Config;
pub use driver::start;

/// The `spec.schedulerName` of the default profile.
pub const NAME: &str = "default-scheduler";
