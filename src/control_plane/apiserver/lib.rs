//! The API server, for HTTP requests and in-process calls.
//!
//! [`pipeline::Api`] handles calls from both sources. [`router`] converts between HTTP and calls. [`server`] owns the
//! sockets.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

pub mod admission;
pub mod aggregate;
mod alloc;
pub mod answer;
mod api;
pub mod audit;
pub mod authn;
pub mod authz;
mod body;
mod coalescing_writer;
pub mod context;
mod costly;
pub mod crd;
pub mod departure;
mod dialer;
mod discovery;
mod discovery_cache;
mod encode;
mod endpoints;
pub mod expiry;
pub mod extension;
pub mod flow;
pub mod health;
pub mod hooks;
mod index;
mod layers;
pub mod leader_forwarder;
mod leader_link;
mod listing;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used)]
pub mod loopback;
mod media_type;
pub mod metrics;
pub mod negotiate;
mod node_sync;
mod openapi;
mod options;
pub mod outgoing;
pub mod pipeline;
pub mod post_start_hooks;
mod recent_events;
pub mod refusals;
pub mod request;
mod resources;
mod respond;
mod route;
mod router;
mod scrape_metrics;
pub mod server;
pub mod settings;
mod slis;
mod stale_series;
mod stream;
mod streams;
mod strict;
pub mod subresources;
mod uploads;
mod usage_source;
pub mod version;
mod watch_socket;

pub use pipeline::{Api, Setup};
pub use settings::Settings;

#[cfg(test)]
mod advisory_tests;
#[cfg(test)]
mod format_tests;
#[cfg(test)]
mod recorded_tests;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used)]
pub mod testing;
#[cfg(test)]
pub mod tests;
