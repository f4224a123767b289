//! Resources of apiextensions.k8s.io.

mod costs;
pub(crate) mod custom_resource_definition;
mod defaults;
mod expressions;
mod field_path;
mod schema_checks;
mod spec_checks;
mod structural;

pub use custom_resource_definition::approval_condition;
