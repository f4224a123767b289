//! All current objects at one revision, in a persistent map that is cheap to clone.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::KeyRange;
use super::topic::node_of;
use skiff_object::{Key, ObjectRef, Revision};

/// A position in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

/// All objects at one revision. Clones share the map.
#[derive(Clone, Debug, Default)]
pub struct State {
    pub(super) objects: OrdMap<Key, ObjectRef>,
    /// The keys of bound pods by node. Derived from `objects`, and not stored.
    pub(super) pods_by_node: OrdMap<Arc<str>, OrdSet<Key>>,
    pub(super) revision: Revision,
    /// The last log entry that was applied.
    pub(super) position: Position,
    /// Clients may have seen revisions up to this one that are not in the log.
    pub(super) reserved: Revision,
    pub(super) object_bytes: u64,
}

impl State {
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn position(&self) -> Position {
        self.position
    }

    /// Clients may have seen revisions up to this one.
    pub(super) fn reserved(&self) -> Revision {
        self.reserved
    }

    pub fn get(&self, key: &Key) -> Option<&ObjectRef> {
        self.objects.get(key)
    }

    pub fn len(&self) -> usize {
        self.objects.len()
    }

    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// The total size of all objects.
    pub fn object_bytes(&self) -> u64 {
        self.object_bytes
    }

    /// The objects in `keys`, ordered by key.
    pub fn range<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = &'a ObjectRef> + 'a {
        self.from(keys, Bound::Included(keys.as_str()))
    }

    /// The objects in `keys` after the key `after`, which need not exist: the next page of a list.
    pub fn range_after<'a>(&'a self, keys: &'a KeyRange, after: &'a Key) -> impl Iterator<Item = &'a ObjectRef> + 'a {
        self.from(keys, Bound::Excluded(after.as_str().max(keys.as_str())))
    }

    /// The pods that are bound to `node`, ordered by key.
    pub fn pods_on<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a ObjectRef> + use<'a> {
        self.pods_by_node.get(node).into_iter().flatten().filter_map(|key| self.objects.get(key))
    }

    fn from<'a>(&'a self, keys: &'a KeyRange, start: Bound<&'a str>) -> impl Iterator<Item = &'a ObjectRef> + 'a {
        let range = self.objects.range::<(Bound<&str>, Bound<&str>), str>((start, Bound::Unbounded));
        range
            .take_while(|(key, _)| key.as_str().starts_with(keys.as_str()))
            .map(|(_, object)| object)
            .filter(|object| keys.contains(object.key()))
    }

    pub(super) fn put(&mut self, object: ObjectRef) -> Option<ObjectRef> {
        self.object_bytes += object.bytes_len() as u64;
        let previous = self.objects.insert(object.key().clone(), object.clone());
        self.move_pod(object.key(), previous.as_deref().and_then(node_of), node_of(&object));
        self.object_bytes -= previous.as_ref().map_or(0, |old| old.bytes_len() as u64);
        previous
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<ObjectRef> {
        let previous = self.objects.remove(key);
        self.move_pod(key, previous.as_deref().and_then(node_of), None);
        self.object_bytes -= previous.as_ref().map_or(0, |old| old.bytes_len() as u64);
        previous
    }

    fn move_pod(&mut self, key: &Key, from: Option<&str>, to: Option<&str>) {
        if from == to {
            return;
        }
        if let Some(node) = from
            && let Some(pods) = self.pods_by_node.get_mut(node)
        {
            pods.remove(key);
            if pods.is_empty() {
                self.pods_by_node.remove(node);
            }
        }
        if let Some(node) = to {
            self.pods_by_node.entry(node.into()).or_default().insert(key.clone());
        }
    }
}
