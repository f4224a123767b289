//! Connections in and out. Every client opens its own with a [`Connector`].

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

mod connector;
pub mod http1;
pub mod listener;
mod locality;
mod proxy;
pub mod pulse;
pub mod relay;
pub mod resolver;
pub mod spdy;
pub mod websocket;

pub use connector::{Connection, Connector, Route, secure, tcp, tls_error};
pub use locality::{exempt_cluster, exempt_nodes};
pub use proxy::{Proxy, ProxyError, Scheme};
