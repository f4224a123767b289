//! When a probe runs after the start of its container. Pure.
//!
//! Hardly any program answers in the instant of its start. A success may count then, but no failure that kills it.

use std::time::Duration;

use super::count::Purpose;
use skiff_pod::spec::Probe;

const READINESS_RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub struct Schedule {
    /// From the start of the container to the first attempt.
    pub delay: Duration,
    pub period: Duration,
    pub first_failure: FirstFailure,
}

/// What follows if the first attempt fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstFailure {
    Counts,
    Ignored,
    /// It counts, and the next attempt does not wait for the period.
    RetriedAfter(Duration),
}

impl Schedule {
    pub fn of(purpose: Purpose, probe: &Probe) -> Self {
        let delay = Duration::from_secs(probe.initial_delay_seconds);
        let period = Duration::from_secs(probe.period_seconds.unwrap_or(10).max(1));
        match purpose {
            Purpose::Liveness => Self { delay: delay.max(period), period, first_failure: FirstFailure::Counts },
            _ if delay >= period => Self { delay, period, first_failure: FirstFailure::Counts },
            Purpose::Startup => Self { delay, period, first_failure: FirstFailure::Ignored },
            Purpose::Readiness => Self { delay, period, first_failure: FirstFailure::RetriedAfter(READINESS_RETRY) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(purpose: Purpose, initial_delay_seconds: u64) -> (u64, FirstFailure) {
        let schedule = Schedule::of(purpose, &Probe { initial_delay_seconds, ..Probe::default() });
        (schedule.delay.as_secs(), schedule.first_failure)
    }

    #[test]
    fn no_failure_within_the_first_period_kills_a_container() {
        assert_eq!(first(Purpose::Liveness, 0), (10, FirstFailure::Counts));
        assert_eq!(first(Purpose::Liveness, 15), (15, FirstFailure::Counts));
        assert_eq!(first(Purpose::Startup, 0), (0, FirstFailure::Ignored));
        assert_eq!(first(Purpose::Startup, 10), (10, FirstFailure::Counts));
    }

    #[test]
    fn a_program_that_needs_a_moment_is_ready_soon() {
        assert_eq!(first(Purpose::Readiness, 0), (0, FirstFailure::RetriedAfter(READINESS_RETRY)));
    }
}
