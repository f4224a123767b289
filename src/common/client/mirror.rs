//! Objects on their way to a child process, which has no client: entries in the parent, a snapshot in the child.

use std::sync::Arc;

use super::snapshot::{Snapshot, State};
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree};
use skiff_sandbox::{Entry, Update};

/// The objects that a child has received.
#[derive(Default)]
pub struct Mirror(State);

pub fn entry(object: &ObjectRef) -> Entry {
    Entry { revision: object.revision().0, bytes: object.bytes() }
}

/// Only the fields that the child needs. Without a revision, changes of the others are not sent.
pub fn reduced_entry(fields: &Tree) -> Entry {
    Entry { revision: 0, bytes: fields.to_string().into() }
}

impl Mirror {
    /// Ignores entries whose key is not that of an object.
    pub fn apply(&mut self, update: &Update) {
        if update.is_complete {
            self.0 = State::default();
        }
        for (key, entry) in &update.changes {
            let Some(key) = Key::parse(key) else { continue };
            // First, because `put` refuses a revision that is not higher.
            self.0.remove(&key);
            if let Some(Entry { revision, bytes }) = entry {
                let _ = self.0.put(Object::new(key, Revision(*revision), bytes.clone()), Timestamp::UNIX_EPOCH);
            }
        }
    }

    /// Without a time: nothing that a child does with objects depends on it.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(Arc::new(self.0.clone()), Timestamp::UNIX_EPOCH)
    }
}
