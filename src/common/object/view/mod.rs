//! Views: one small struct for each resource that components read, with only the fields they use.
//!
//! A view is parsed once per revision and shared; see [`super::View`]. Add a field when a component needs it. Pod
//! templates and other passed-through values stay raw JSON.

/// Declares structs read from API JSON: camelCase names, every field optional and possibly null.
macro_rules! fields {
    ($($(#[$meta:meta])* $name:ident { $($(#[$attr:meta])* $field:ident: $ty:ty),* $(,)? })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub struct $name {
            $($(#[$attr])* #[serde(deserialize_with = "crate::view::null_is_default")] pub $field: $ty),*
        }
    )*};
}

/// Associates each view with its resource.
macro_rules! views {
    ($($view:ty = $resource:literal),* $(,)?) => {$(
        impl crate::View for $view {
            const RESOURCE: &'static str = $resource;

            #[inline(never)]
            fn parse(json: &[u8]) -> serde_json::Result<Self> {
                serde_json::from_slice(json)
            }
        }
    )*};
}

/// The API writes `null` for some lists that are empty.
fn null_is_default<'de, D: serde::Deserializer<'de>, T: serde::Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(<Option<T> as serde::Deserialize>::deserialize(deserializer)?.unwrap_or_default())
}

mod apps;
mod autoscaling;
mod batch;
mod cluster;
mod common;
mod config;
mod dra;
pub mod gateway;
pub mod ingress;
mod node;
mod placement;
mod pod;
mod policy;
mod reference;
mod selector;
mod service;
mod service_cidr;
pub mod servicelb;
mod storage;

pub use apps::*;
pub use autoscaling::*;
pub use batch::*;
pub use cluster::*;
pub use common::*;
pub use config::*;
pub use dra::*;
pub use node::*;
pub use placement::*;
pub use pod::*;
pub use policy::*;
pub use selector::*;
pub use service::*;
pub use service_cidr::*;
pub use storage::*;
