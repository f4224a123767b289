//! Tests of the node's parts on the real kernel. They need root and say so when they do not have it.

#![expect(clippy::disallowed_methods, reason = "a test fails if its tasks panic")]

#[path = "../../common/admin.rs"]
mod admin;
mod clock;
mod cni;
mod full_disk;
#[path = "../e2e/image.rs"]
mod image;
mod installer;
mod nodes;
mod releases;
mod services;
mod three;
mod tunnel;
#[path = "../../common/watch.rs"]
mod watch;
