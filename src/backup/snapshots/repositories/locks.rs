//! The locks of restic for a destination that must not be written: they exist only in this process.
//!
//! They do not keep out the cluster that owns the destination. Its prune can fail a restore here, which is then repeated.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::rest::LOCKS;

/// Beyond this, the oldest lock is dropped. A running restic renews its lock every five minutes.
const LOCKS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct MemoryLocks(Mutex<VecDeque<(String, Bytes)>>);

impl MemoryLocks {
    /// Whether `path` is `volumes/CLUSTER/NAMESPACE/CLAIM/locks`, or below it.
    pub fn covers(path: &str) -> bool {
        path.split('/').nth(4) == Some(LOCKS)
    }

    pub fn get(&self, path: &str) -> Option<Bytes> {
        self.all().iter().find(|(known, _)| known == path).map(|(_, content)| content.clone())
    }

    pub fn put(&self, path: &str, content: Bytes) {
        let mut all = self.all();
        all.retain(|(known, _)| known != path);
        if all.len() == LOCKS_MAX {
            all.pop_front();
        }
        all.push_back((path.to_owned(), content));
    }

    pub fn delete(&self, path: &str) {
        self.all().retain(|(known, _)| known != path);
    }

    /// Names and sizes.
    pub fn list(&self, folder: &str) -> Vec<(String, u64)> {
        let all = self.all();
        let files = all.iter().filter_map(|(path, content)| {
            Some((path.strip_prefix(folder)?.strip_prefix('/')?.to_owned(), content.len() as u64))
        });
        files.collect()
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<(String, Bytes)>> {
        self.0.lock()
    }
}
