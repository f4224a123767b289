//! What is wrong with this machine, as the components of its node find it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;

const FILE: &str = "problems.json";

/// Messages with their remedy, by reason. Clones share them.
#[derive(Clone, Debug)]
pub struct Problems {
    current: watch::Sender<BTreeMap<&'static str, String>>,
    /// For commands that run without the API.
    file: Arc<PathBuf>,
}

impl Problems {
    /// Forgets those of the previous process.
    pub fn in_dir(run_dir: &Path) -> Self {
        let file = run_dir.join(FILE);
        let _ = std::fs::remove_file(&file);
        Self { current: Default::default(), file: file.into() }
    }

    /// The messages of the process that uses `run_dir`, by reason.
    pub fn read(run_dir: &Path) -> BTreeMap<String, String> {
        // Without a file, there is no problem or no node.
        let bytes = std::fs::read(run_dir.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Reports a problem, or with `None` its end. Logs each change.
    pub fn set(&self, reason: &'static str, message: Option<String>) {
        self.current.send_if_modified(|current| {
            if current.get(reason) == message.as_ref() {
                return false;
            }
            match message {
                Some(message) => {
                    tracing::warn!(reason, "{message}");
                    current.insert(reason, message);
                }
                None => {
                    tracing::info!(reason, "a problem of this machine has ended");
                    current.remove(reason);
                }
            }
            // The log and the node's condition have it too.
            let _ = crate::fs::write_atomic(&self.file, &serde_json::to_vec(current).unwrap_or_default(), 0o644);
            true
        });
    }

    pub fn all(&self) -> Vec<(&'static str, String)> {
        self.current.borrow().clone().into_iter().collect()
    }

    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<&'static str, String>> {
        self.current.subscribe()
    }
}
