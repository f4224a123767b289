//! Named network namespaces. Whoever adds one removes it, and chooses a name that no other test has.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::command::run;

/// Runs `ip`, which must succeed.
#[track_caller]
pub fn ip(args: &[&str]) {
    run(Command::new("ip").args(args));
}

/// Adds a namespace in which no interface is up.
pub fn add_namespace(namespace: &str) {
    ip(&["netns", "add", namespace]);
}

/// Adds a namespace whose loopback interface is up.
pub fn add_host(namespace: &str) {
    add_namespace(namespace);
    ip(&["-n", namespace, "link", "set", "lo", "up"]);
}

/// Never panics, so that it can clean up after a failure.
pub fn remove_namespace(namespace: &str) {
    let _ = Command::new("ip").args(["netns", "del", namespace]).status();
}

/// Adds an address that can be used at once.
pub fn add_address(namespace: &str, address: &str, link: &str) {
    let flags: &[&str] = if address.contains(':') { &["nodad"] } else { &[] };
    ip(&[&["-n", namespace, "address", "add", address, "dev", link], flags].concat());
}

pub fn path(namespace: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace)
}

/// A command in a namespace. `ip netns exec` would copy all mounts of the machine, and keep those of other tests busy.
pub fn command(namespace: &str, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", path(namespace).display())).arg(program);
    command
}
