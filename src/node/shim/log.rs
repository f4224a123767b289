//! Warnings, which containerd copies from the FIFO `log` of a bundle into its own log.
//!
//! Logging never blocks and never fails: lines that do not fit into the FIFO are dropped.

use std::io::Write;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use crate::error::Result;

/// Points the standard error at the FIFO of `bundle`. containerd reads it only while that bundle's task exists.
pub fn write_to(bundle: &Path) {
    // Being a reader too, the shim can open and write while containerd is down.
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    if let Ok(fifo) = rustix::fs::open(bundle.join("log"), flags, Mode::empty()) {
        let _ = rustix::stdio::dup2_stderr(fifo);
    }
}

pub fn warn(id: &str, message: &str) {
    let line = format!("level=warning msg={message:?} id={id} runtime={}\n", crate::RUNTIME_TYPE);
    let _ = std::io::stderr().write(line.as_bytes());
}

/// For a step whose failure must not keep the next one from running.
pub fn warn_if_failed<T>(id: &str, result: Result<T>) {
    if let Err(error) = result {
        warn(id, &error.to_string());
    }
}
