//! What makes machines a cluster: membership, joining, certificates, encryption at rest and snapshots.

pub mod admin;
mod authority;
pub mod certificate;
pub mod certificate_manager;
pub mod cluster;
pub mod dashboard;
pub mod datastore;
pub mod dialer;
pub mod encryption;
pub mod founding;
pub mod identities;
pub mod join;
pub mod kubeconfig;
pub mod member;
pub mod repositories;
pub mod snapshot;
mod table;
#[cfg(test)]
mod testing;
pub mod token;
pub mod tunnel;
