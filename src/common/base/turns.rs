//! A semaphore that is fair between parties, such as users or namespaces.
//!
//! Each party first waits among its own requests. So only a few of them are ever ahead of another party's.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub struct Turns {
    shared: Arc<Semaphore>,
    each_max: usize,
    /// Every request that waits or runs holds a reference to the semaphore of its party.
    parties: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// Ends when it is dropped.
pub struct Turn {
    _shared: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
}

impl Turns {
    /// `total_max` turns at a time, of which one party has at most `each_max`.
    pub fn new(total_max: usize, each_max: usize) -> Self {
        Self { shared: Arc::new(Semaphore::new(total_max)), each_max, parties: Mutex::default() }
    }

    /// Limits only each party.
    pub fn for_each(each_max: usize) -> Self {
        Self::new(Semaphore::MAX_PERMITS, each_max)
    }

    /// Cancel-safe.
    pub async fn take(&self, party: &str) -> Turn {
        let own = self.semaphore_of(party).acquire_owned().await.expect("it is never closed");
        let shared = self.shared.clone().acquire_owned().await.expect("it is never closed");
        Turn { _shared: shared, _own: own }
    }

    pub fn try_take(&self, party: &str) -> Option<Turn> {
        let own = self.semaphore_of(party).try_acquire_owned().ok()?;
        Some(Turn { _shared: self.shared.clone().try_acquire_owned().ok()?, _own: own })
    }

    /// The number of turns that `party` has or waits for.
    pub fn demand(&self, party: &str) -> usize {
        self.parties.lock().get(party).map_or(0, Weak::strong_count)
    }

    fn semaphore_of(&self, party: &str) -> Arc<Semaphore> {
        let mut parties = self.parties.lock();
        if let Some(known) = parties.get(party).and_then(Weak::upgrade) {
            return known;
        }

        // Only before the map would grow, so that the cost is constant on average.
        if parties.len() == parties.capacity() {
            parties.retain(|_, semaphore| semaphore.strong_count() > 0);
        }
        let semaphore = Arc::new(Semaphore::new(self.each_max));
        parties.insert(party.to_owned(), Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_party_with_a_long_queue_is_ahead_of_another_only_once() {
        let turns = Turns::new(1, 1);
        let running = turns.try_take("greedy").unwrap();
        let mut waiting: Vec<_> = ["greedy", "greedy", "other"].map(|party| turns.take(party).boxed()).into();
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));
        assert_eq!((turns.demand("greedy"), turns.demand("other")), (3, 1));

        drop(running);
        let started: Vec<_> = waiting.iter_mut().map(|turn| turn.now_or_never()).collect();
        assert_eq!(started.iter().map(Option::is_some).collect::<Vec<_>>(), [false, false, true]);
    }

    #[test]
    fn parties_that_have_left_are_forgotten() {
        let turns = Turns::new(1, 1);
        (0..10_000).for_each(|party| drop(turns.try_take(&party.to_string()).unwrap()));
        assert!(turns.parties.lock().len() < 10);
    }
}
