//! Integration tests with real files and processes. They need no privileges.

#![expect(clippy::disallowed_methods, reason = "a test fails if its tasks panic")]

#[path = "../common/admin.rs"]
mod admin;
mod api;
mod authorization;
mod backup;
mod bad_input;
mod command_line;
mod containment;
mod crash;
mod encryption;
mod etcd;
#[path = "../../src/store/tests/etcd_server.rs"]
mod etcd_server;
mod extremes;
mod fields;
mod helm;
mod ingress;
mod joining;
mod kms;
mod kubectl;
mod manifests;
mod migrate;
mod node_identity;
mod objects;
mod restore;
mod scheduler;
mod server;
mod servers;
mod status;
mod upgrade;
#[path = "../common/watch.rs"]
mod watch;
#[path = "../common/writer.rs"]
mod writer;

use skiff_apiserver::loopback;
