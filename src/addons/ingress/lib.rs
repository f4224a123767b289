//! Ingress, Gateway API and Traefik's resources: a reverse proxy on every node, and a controller on the leader.
//!
//! Both run the same pure function, `translate`, from API objects to a routing table, statuses and warnings. A [`node`]
//! learns from it which ports and objects the proxy needs, and passes them to the unprivileged [`process`] that serves
//! the table. The [`controller`] writes the rest, and lets nodes read the Secrets that the table needs.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

mod auth;
mod ciphers;
mod closed;
pub mod controller;
mod expression;
mod feed;
mod front_service;
mod htpasswd;
mod matching;
pub mod node;
mod owner;
mod path;
mod priority;
pub mod process;
mod reservation;
mod rule;
mod server;
mod settings;
mod snippet;
mod spelling;
mod status;
mod table;
mod template;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod traefik;
mod translate;
mod trust;
pub mod verdict;

pub use rule::Source;
pub use skiff_object::view::ingress::{CLASS, CONTROLLER};
pub use translate::host_claims::{HostClaim, SecretUse, host_claims, unanswered_requests};
pub use translate::route_kinds;

/// The ConfigMap with the pending HTTP-01 challenges, as `TOKEN: HOST KEY_AUTHORIZATION`. Every node answers them.
pub const ACME_CHALLENGES: &str = "skiff-acme-challenges";
pub const ACME_CHALLENGES_NAMESPACE: &str = "kube-system";
/// Source of events, and field manager.
pub const COMPONENT: &str = "skiff-ingress";
