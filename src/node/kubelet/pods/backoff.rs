//! Restart back-off of containers.
//!
//! The first restart is immediate, then the delay doubles from 10 s to 5 minutes, or less if that is configured. It is reset after a run of ten
//! minutes.

use std::collections::HashMap;
use std::time::Duration;

use skiff_object::Timestamp;

const FIRST: Duration = Duration::from_secs(10);
pub const LONGEST: Duration = Duration::from_secs(300);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

#[derive(Clone, Debug)]
pub struct BackOff {
    entries: HashMap<String, Entry>,
    longest: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    delay: Duration,
    updated_at: Timestamp,
}

/// A back-off in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    pub delay: Duration,
    pub until: Timestamp,
}

impl Default for BackOff {
    fn default() -> Self {
        Self::up_to(LONGEST)
    }
}

impl BackOff {
    pub(crate) fn up_to(longest: Duration) -> Self {
        Self { entries: HashMap::new(), longest }
    }

    /// The remaining back-off of `name`, which exited at `failed_at`.
    pub fn waiting(&self, name: &str, failed_at: Timestamp, now: Timestamp) -> Option<Waiting> {
        let entry = self.entries.get(name).filter(|entry| !entry.is_forgotten(failed_at))?;
        let until = failed_at + entry.delay;
        is_awaited(until, now).then_some(Waiting { delay: entry.delay, until })
    }

    /// Records a restart of `name`, which exited at `failed_at`.
    pub fn tried(&mut self, name: &str, failed_at: Timestamp, now: Timestamp) {
        let delay = match self.entries.get(name) {
            Some(entry) if !entry.is_forgotten(failed_at) => entry.delay * 2,
            _ => FIRST,
        };
        self.entries.insert(name.to_owned(), Entry { delay: delay.min(self.longest), updated_at: now });
    }

    pub fn clear(&mut self, name: &str) {
        self.entries.remove(name);
    }
}

/// Whether the end of a back-off is still to come. One that is further away than any is from before the clock was set back.
pub(super) fn is_awaited(until: Timestamp, now: Timestamp) -> bool {
    now < until && until <= now + 2 * LONGEST
}

impl Entry {
    fn is_forgotten(&self, failed_at: Timestamp) -> bool {
        failed_at.since(self.updated_at) > FORGOTTEN_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: i64) -> Timestamp {
        Timestamp::from_secs(secs)
    }

    #[test]
    fn waits_double_and_a_long_run_forgives() {
        let mut backoff = BackOff::default();
        assert_eq!(backoff.waiting("web", at(0), at(0)), None);
        backoff.tried("web", at(0), at(0));
        let waiting = backoff.waiting("web", at(1), at(5)).unwrap();
        assert_eq!((waiting.delay, waiting.until), (FIRST, at(11)));
        backoff.tried("web", at(1), at(11));
        assert_eq!(backoff.waiting("web", at(12), at(20)).unwrap().until, at(32));
        assert_eq!(backoff.waiting("web", at(700), at(700)), None);
        backoff.tried("web", at(700), at(700));
        assert_eq!(backoff.waiting("web", at(701), at(702)).unwrap().delay, FIRST);
    }

    #[test]
    fn a_configured_maximum_also_limits_the_first_wait() {
        let mut backoff = BackOff::up_to(Duration::from_secs(2));
        for now in [0, 3] {
            backoff.tried("web", at(now), at(now));
            assert_eq!(backoff.waiting("web", at(now), at(now)).unwrap().until, at(now + 2));
        }
    }

    #[test]
    fn durations_read_as_go_prints_them() {
        let shown = [10, 80, 300, 3661].map(|secs| skiff_base::duration::show_secs(Duration::from_secs(secs)));
        assert_eq!(shown, ["10s", "1m20s", "5m0s", "1h1m1s"]);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_prolong_a_back_off() {
        let failed_at = Timestamp::from_secs(100_000);
        let mut back_off = BackOff::default();
        back_off.tried("c", failed_at, failed_at);
        assert!(back_off.waiting("c", failed_at, failed_at).is_some());
        assert_eq!(back_off.waiting("c", failed_at, failed_at - Duration::from_secs(3600)), None);
    }
}
