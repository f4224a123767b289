//! A work queue like client-go's: each key is queued once, and processed by one worker at a time.
//!
//! A key that is added while it is being processed is queued again afterwards. The queue has no clock: callers pass the
//! time. Its size is bounded by the number of different keys.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::Hash;
use std::time::Duration;

/// A work queue. Times are from a monotonic clock.
#[derive(Debug)]
pub struct WorkQueue<K> {
    ready: VecDeque<K>,
    states: HashMap<K, State>,
    timers: BTreeSet<(Duration, K)>,
    deadlines: HashMap<K, Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// In the queue.
    Waiting,
    /// Being processed. `again`: queue it again afterwards.
    Running { again: bool },
}

impl<K> Default for WorkQueue<K> {
    fn default() -> Self {
        Self { ready: VecDeque::new(), states: HashMap::new(), timers: BTreeSet::new(), deadlines: HashMap::new() }
    }
}

impl<K: Clone + Ord + Hash> WorkQueue<K> {
    /// Queues `key`.
    pub fn add(&mut self, key: K) {
        match self.states.get_mut(&key) {
            Some(State::Waiting) => (),
            Some(State::Running { again }) => *again = true,
            None => {
                self.states.insert(key.clone(), State::Waiting);
                self.ready.push_back(key);
            }
        }
    }

    /// Queues `key` at `when`, unless it is already due earlier.
    pub fn add_at(&mut self, key: K, when: Duration) {
        match self.deadlines.get(&key) {
            Some(earlier) if *earlier <= when => return,
            Some(later) => drop(self.timers.remove(&(*later, key.clone()))),
            None => (),
        }
        self.deadlines.insert(key.clone(), when);
        self.timers.insert((when, key));
    }

    /// Takes back [`WorkQueue::add_at`].
    pub fn cancel_timer(&mut self, key: &K) {
        if let Some((key, when)) = self.deadlines.remove_entry(key) {
            self.timers.remove(&(when, key));
        }
    }

    /// Takes the next key to process. The caller must pass it to [`WorkQueue::done`] afterwards.
    pub fn pop(&mut self, now: Duration) -> Option<K> {
        while let Some((when, _)) = self.timers.first() {
            if *when > now {
                break;
            }
            let Some((_, key)) = self.timers.pop_first() else { break };
            self.deadlines.remove(&key);
            self.add(key);
        }
        let key = self.ready.pop_front()?;
        self.states.insert(key.clone(), State::Running { again: false });
        Some(key)
    }

    /// Marks a key as processed. It is queued again if it was added meanwhile.
    pub fn done(&mut self, key: &K) {
        if let Some(State::Running { again: true }) = self.states.remove(key) {
            self.add(key.clone());
        }
    }

    /// Time of the next delayed key.
    pub fn next_timer(&self) -> Option<Duration> {
        self.timers.first().map(|(when, _)| *when)
    }

    /// Number of queued keys, without delayed ones and those being processed.
    pub fn len(&self) -> usize {
        self.ready.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(10);

    #[test]
    fn a_cancelled_timer_leaves_nothing_behind() {
        let mut queue = WorkQueue::default();
        queue.add_at("a", NOW);
        queue.cancel_timer(&"a");
        assert_eq!(queue.next_timer(), None);
        queue.add_at("a", 2 * NOW);
        assert_eq!(queue.next_timer(), Some(2 * NOW));
    }

    #[test]
    fn keys_added_during_processing_are_queued_again() {
        let mut queue = WorkQueue::default();
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.pop(NOW), Some("a"));
        assert_eq!(queue.pop(NOW), None);
        queue.add("a");
        assert_eq!(queue.pop(NOW), None, "the key is being processed");
        queue.done(&"a");
        assert_eq!(queue.pop(NOW), Some("a"));
        queue.done(&"a");
        assert_eq!(queue.pop(NOW), None);
    }

    #[test]
    fn the_earliest_delay_of_a_key_applies() {
        let mut queue = WorkQueue::default();
        queue.add_at("a", NOW + Duration::from_secs(9));
        queue.add_at("a", NOW + Duration::from_secs(1));
        queue.add_at("a", NOW + Duration::from_secs(5));
        assert_eq!(queue.pop(NOW), None);
        assert_eq!(queue.next_timer(), Some(NOW + Duration::from_secs(1)));
        assert_eq!(queue.pop(NOW + Duration::from_secs(2)), Some("a"));
        assert_eq!(queue.next_timer(), None);
    }
}
