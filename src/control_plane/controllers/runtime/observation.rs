//! Since when the controllers have run without a gap.
//!
//! The silence of a node proves nothing about a time in which this process was frozen or its machine slept, or
//! which its clock skipped.

use std::time::Duration;

use parking_lot::Mutex;

use skiff_object::Timestamp;

/// How often [`Observation::since`] has to be called.
pub(super) const TICK: Duration = Duration::from_secs(5);
const GAP_MIN: Duration = Duration::from_secs(15);

pub(super) struct Observation(Mutex<Span>);

struct Span {
    start: Timestamp,
    end: Timestamp,
}

impl Observation {
    pub fn new(now: Timestamp) -> Self {
        Self(Mutex::new(Span { start: now, end: now }))
    }

    /// Each caller looks for a gap itself: after one, all timers fire at once and in any order.
    pub fn since(&self, now: Timestamp) -> Timestamp {
        let mut span = self.0.lock();
        if now >= span.end + GAP_MIN || now + GAP_MIN <= span.end {
            span.start = now;
        }
        span.end = now;
        span.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_or_a_step_of_the_clock_starts_the_observation_again() {
        let observation = Observation::new(Timestamp::from_secs(100));
        let starts =
            [105, 115, 114, 160, 165, 20, 25].map(|now| observation.since(Timestamp::from_secs(now)).as_secs());
        assert_eq!(starts, [100, 100, 100, 160, 160, 20, 20]);
    }
}
