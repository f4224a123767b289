//! What a reconciler has tried recently, for back-offs that no API object records.
//!
//! The driver keeps one value for each key, and passes it from each plan to the next. It is in memory only, so a new
//! leader starts without back-offs.

use std::collections::BTreeMap;
use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_object::{Revision, Timestamp};

/// An action that was not repeated for this long starts again without a delay.
pub const MEMORY: Duration = Duration::from_secs(600);

/// The attempts at each action, by a name that the reconciler chooses.
#[derive(Default)]
pub struct Attempts(BTreeMap<String, Attempt>);

struct Attempt {
    count: u32,
    at: Timestamp,
    cause: Revision,
}

impl Attempts {
    /// The time until the action may be repeated; zero if it may be now.
    pub fn wait(&self, action: &str, backoff: Backoff, now: Timestamp) -> Duration {
        self.0.get(action).map_or(Duration::ZERO, |last| backoff.delay(last.count).saturating_sub(now.since(last.at)))
    }

    /// The revision of the newest object that the last attempt has dealt with.
    pub fn cause(&self, action: &str) -> Revision {
        self.0.get(action).map_or(Revision::ZERO, |last| last.cause)
    }

    /// The time since the last attempt, if there was one.
    pub fn age(&self, action: &str, now: Timestamp) -> Option<Duration> {
        self.0.get(action).map(|last| now.since(last.at))
    }

    pub fn forget(&mut self, action: &str) {
        self.0.remove(action);
    }

    pub fn record(&mut self, action: &str, cause: Revision, now: Timestamp) {
        let count = self.0.get(action).map_or(1, |last| last.count.saturating_add(1));
        self.0.insert(action.to_owned(), Attempt { count, at: now, cause });
    }

    /// Forgets old attempts, and those in the future of a clock that was set back.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, last| last.at <= now && now.since(last.at) < MEMORY);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
