//! The directories of local volumes that pods of this node wait for, because they are missing. The node publishes them.

use std::path::PathBuf;

use tokio::sync::watch;

/// A directory is listed once for each pod that waits.
#[derive(Clone, Default)]
pub struct MissingDirectories(watch::Sender<Vec<PathBuf>>);

/// Lists a directory until it is dropped.
pub(crate) struct Awaited {
    list: MissingDirectories,
    directory: PathBuf,
}

impl MissingDirectories {
    pub fn subscribe(&self) -> watch::Receiver<Vec<PathBuf>> {
        self.0.subscribe()
    }

    pub(crate) fn add(&self, directory: PathBuf) -> Awaited {
        self.0.send_modify(|all| all.push(directory.clone()));
        Awaited { list: self.clone(), directory }
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        self.list.0.send_modify(|all| {
            if let Some(position) = all.iter().position(|directory| *directory == self.directory) {
                all.swap_remove(position);
            }
        });
    }
}
