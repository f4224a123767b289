//! What makes machines a cluster: membership, joining, certificates and encryption at rest.

mod authority;
pub mod certificate;
pub mod certificate_manager;
pub mod cluster;
pub mod datastore;
pub mod dialer;
pub mod encryption;
pub mod founding;
pub mod identities;
pub mod join;
pub mod kubeconfig;
pub mod sealed_record;
pub mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod tunnel;
