//! Pods: admission, workers and status.

pub mod admit;
pub mod allocate;
pub mod backoff;
mod crun;
pub mod env;
pub mod env_file;
pub mod expand;
pub(crate) mod hidden;
pub mod hooks;
pub mod kill;
pub mod make;
pub mod manager;
mod offline;
pub mod pace;
pub mod plan;
mod preempt;
mod relist;
pub mod report;
pub mod resize;
pub mod runtime;
pub mod seen;
pub mod start;
mod started;
pub mod status;
pub mod sysctls;
pub mod user_namespace;
pub mod worker;
