//! The settings and the shared state of the log history.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;

use super::files::LogFiles;
use super::forward::Destination;

#[derive(Clone, Debug)]
pub struct Config {
    pub limits: Limits,
    pub destination: tokio::sync::watch::Receiver<Option<Destination>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub age: Duration,
    /// `None` depends on the file system.
    pub bytes: Option<u64>,
}

pub struct History {
    pub files: LogFiles,
    /// Signals that files were retired.
    pub changed: watch::Sender<()>,
}

impl History {
    pub fn new(root: PathBuf) -> Self {
        Self { files: LogFiles(root), changed: watch::Sender::new(()) }
    }
}
