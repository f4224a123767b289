//! Pods: admission, workers and status.

pub mod admit;
pub mod allocate;
pub mod backoff;
mod crun;
pub mod env;
pub(crate) mod env_file;
pub(crate) mod expand;
pub(crate) mod hidden;
pub mod hooks;
pub mod kill;
pub mod make;
pub(crate) mod manager;
mod offline;
pub(crate) mod pace;
pub mod plan;
mod preempt;
mod relist;
pub mod report;
pub(crate) mod resize;
pub mod runtime;
pub mod seen;
pub mod start;
mod started;
pub mod status;
pub mod sysctls;
pub(crate) mod user_namespace;
pub(crate) mod worker;
