//! Controllers: each reconciles one kind, as a pure function of a snapshot.

pub mod addons;
mod attributes;
pub mod autoscaler;
pub mod bootstrap;
pub mod certificates;
mod clusterrole;
mod cronjob;
mod daemonset;
mod deployment;
mod disruption;
mod endpoints;
mod ephemeral;
pub mod expired_access;
pub mod gc;
pub mod helm;
mod job;
mod legacy_tokens;
pub mod load_balancer;
pub mod local_path;
pub mod namespace;
pub mod node;
pub mod quota;
mod replicaset;
mod resource_claims;
mod rootca;
pub mod runtime;
mod service_cidr;
mod serviceaccount;
mod shared;
mod stale_disruption;
mod statefulset;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used)]
pub mod testing;
pub mod tokens;
mod ttl;
pub mod volumes;

use runtime::Controller;
use skiff_client::Indexer;

/// The indexes that the cache maintains for the controllers.
static INDEXERS: &[&Indexer] = &[
    &endpoints::topology::CAPACITY,
    &endpoints::topology::ENABLED,
    &load_balancer::RELEVANT,
    &node::ipam::RANGES,
    &node::terminated::COLLECTABLE,
    &node::zones::HEALTH,
];

/// Every controller, in the order in which they start.
pub static CONTROLLERS: &[&Controller] = &[
    &serviceaccount::CONTROLLER,
    &tokens::CONTROLLER,
    &rootca::CONTROLLER,
    &certificates::CONTROLLER,
    &certificates::approve::CONTROLLER,
    &certificates::clean::CONTROLLER,
    &bootstrap::CLEANER,
    &bootstrap::SIGNER,
    &legacy_tokens::CONTROLLER,
    &clusterrole::CONTROLLER,
    &namespace::CONTROLLER,
    &gc::CONTROLLER,
    &node::lifecycle::CONTROLLER,
    &node::ipam::CONTROLLER,
    &node::eviction::CONTROLLER,
    &node::failover::CONTROLLER,
    &node::spread::CONTROLLER,
    &node::podgc::CONTROLLER,
    &node::terminated::CONTROLLER,
    &load_balancer::CONTROLLER,
    &replicaset::REPLICA_SETS,
    &replicaset::REPLICATION_CONTROLLERS,
    &deployment::CONTROLLER,
    &daemonset::CONTROLLER,
    &statefulset::CONTROLLER,
    &job::CONTROLLER,
    &job::orphans::CONTROLLER,
    &cronjob::CONTROLLER,
    &ttl::CONTROLLER,
    &disruption::CONTROLLER,
    &stale_disruption::CONTROLLER,
    &expired_access::CONTROLLER,
    &quota::CONTROLLER,
    &ephemeral::CONTROLLER,
    &volumes::claims::CONTROLLER,
    &volumes::matcher::CONTROLLER,
    &volumes::reclaim::CONTROLLER,
    &volumes::protection::CLAIMS,
    &volumes::protection::VOLUMES,
    &volumes::attach::CONTROLLER,
    &volumes::expand::CONTROLLER,
    &resource_claims::generate::CONTROLLER,
    &resource_claims::release::CONTROLLER,
    &resource_claims::eviction::CONTROLLER,
    &attributes::CONTROLLER,
    &service_cidr::CONTROLLER,
    &endpoints::slices::CONTROLLER,
    &endpoints::legacy::CONTROLLER,
    &endpoints::mirror::CONTROLLER,
];
