//! The connections of one class, by their source.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio_util::sync::CancellationToken;

use super::Source;

/// What the budget knows of a connection.
pub struct Slot {
    /// Older connections have lower numbers.
    id: u64,
    pub bytes: AtomicUsize,
    pub closed: CancellationToken,
}

#[derive(Default)]
pub struct Pool {
    /// No source is empty.
    sources: HashMap<Source, BTreeMap<u64, Arc<Slot>>>,
    len: usize,
}

impl Slot {
    pub fn new(id: u64) -> Self {
        Self { id, bytes: AtomicUsize::new(0), closed: CancellationToken::new() }
    }
}

impl Pool {
    pub fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn len_of(&self, source: &Source) -> usize {
        self.sources.get(source).map_or(0, BTreeMap::len)
    }

    pub fn bytes(&self) -> usize {
        self.sources.values().map(bytes_of).sum()
    }

    /// Of equal sources, the one with the oldest connection.
    pub(crate) fn having_most_connections(&self) -> Option<Source> {
        let most = self.sources.iter().max_by_key(|(_, slots)| (slots.len(), Reverse(slots.keys().next())));
        most.map(|(source, _)| source.clone())
    }

    pub(crate) fn holding_most_bytes(&self) -> Option<Source> {
        self.sources.iter().max_by_key(|(_, slots)| bytes_of(slots)).map(|(source, _)| source.clone())
    }

    pub fn insert(&mut self, source: &Source, slot: Arc<Slot>) {
        self.sources.entry(source.clone()).or_default().insert(slot.id, slot);
        self.len += 1;
    }

    /// Returns whether the slot was in the pool.
    pub fn remove(&mut self, source: &Source, slot: &Slot) -> bool {
        let Some(slots) = self.sources.get_mut(source) else { return false };
        let was_there = slots.remove(&slot.id).is_some();
        if slots.is_empty() {
            self.sources.remove(source);
        }
        self.len -= usize::from(was_there);
        was_there
    }

    pub(crate) fn close_oldest(&mut self, source: &Source) {
        if let Some(oldest) = self.sources.get(source).and_then(|slots| slots.values().next().cloned()) {
            self.close(source, &oldest);
        }
    }

    pub(crate) fn close_largest(&mut self, source: &Source, count: usize) {
        let mut slots: Vec<Arc<Slot>> =
            self.sources.get(source).into_iter().flat_map(BTreeMap::values).cloned().collect();
        // Cached, because the sizes change meanwhile.
        slots.sort_by_cached_key(|slot| Reverse(slot.bytes.load(Relaxed)));
        slots.iter().take(count).for_each(|slot| self.close(source, slot));
    }

    fn close(&mut self, source: &Source, slot: &Slot) {
        self.remove(source, slot);
        slot.closed.cancel();
    }
}

fn bytes_of(slots: &BTreeMap<u64, Arc<Slot>>) -> usize {
    slots.values().map(|slot| slot.bytes.load(Relaxed)).sum()
}
