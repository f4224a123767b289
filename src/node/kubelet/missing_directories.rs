//! The directories of local volumes that pods of this node wait for, because they are missing. The node publishes them.
//!
//! The state belongs to the process, because the kubelet's `Context` is released and takes no new field.

use std::path::PathBuf;
use std::sync::LazyLock;

use tokio::sync::watch;

/// A directory is listed once for each pod that waits.
static AWAITED: LazyLock<watch::Sender<Vec<PathBuf>>> = LazyLock::new(Default::default);

/// Lists a directory until it is dropped.
pub(crate) struct Awaited(PathBuf);

pub fn subscribe() -> watch::Receiver<Vec<PathBuf>> {
    AWAITED.subscribe()
}

impl Awaited {
    pub(crate) fn new(directory: PathBuf) -> Self {
        AWAITED.send_modify(|all| all.push(directory.clone()));
        Self(directory)
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        AWAITED.send_modify(|all| {
            if let Some(position) = all.iter().position(|directory| *directory == self.0) {
                all.swap_remove(position);
            }
        });
    }
}
