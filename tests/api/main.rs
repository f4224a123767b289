//! Integration tests with real files and processes. They need no privileges.

#![expect(clippy::disallowed_methods, reason = "a test fails if its tasks panic")]

mod api;
mod authorization;
mod backup;
mod bad_input;
mod command_line;
mod containment;
mod crash;
mod encryption;
mod etcd;
#[path = "../../src/control_plane/store/tests/etcd_server.rs"]
mod etcd_server;
mod extremes;
mod fields;
mod helm;
mod ingress;
mod joining;
mod kms;
mod kubectl;
mod leases;
mod manifests;
mod migrate;
mod node_identity;
mod objects;
mod restore;
mod scheduler;
mod servers;
mod status;
mod upgrade;
mod volume_backups;

use skiff_apiserver::loopback;
use skiff_harness::{server, watch, writer};
