//! Connections in and out.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test fails if its tasks panic"))]

pub mod http1;
pub mod listener;
pub mod resolver;
pub mod spdy;
pub mod websocket;
