//! Images from registries, archives and other nodes. The kubelet decides which pod may use one, and when it is removed.

pub mod archive;
pub mod auth;
pub mod cluster;
pub mod compression;
pub mod context;
pub mod folder;
mod lists;
mod naming;
pub mod peers;
pub mod progress;
pub mod providers;
pub mod pull;
pub mod records;
pub mod reference;
mod unpacking;
