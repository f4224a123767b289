//! Resources of the core group.

pub mod binding;
pub(crate) mod component_status;
pub mod config_map;
mod container_status;
pub mod endpoints;
pub mod event;
pub(crate) mod event_checks;
pub(crate) mod event_columns;
pub(crate) mod limit_range;
pub mod namespace;
pub mod node;
pub(crate) mod node_columns;
pub(crate) mod persistent_volume;
mod persistent_volume_checks;
pub(crate) mod persistent_volume_claim;
pub mod pod;
pub(crate) mod pod_columns;
mod pod_status;
pub(crate) mod pod_template;
pub(crate) mod replication_controller;
pub(crate) mod resource_quota;
pub mod secret;
mod secret_tls;
pub mod service;
pub mod service_account;
pub mod service_checks;
pub(crate) mod service_columns;

pub(crate) use service_checks::check_host_name;
