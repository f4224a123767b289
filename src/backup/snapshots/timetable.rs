//! When the next scheduled snapshot or backup of a volume starts. Pure.
//!
//! The time follows from stored results, not from a timer. So a restart loses neither a missed time nor a retry.

use std::time::Duration;

use crate::SnapshotSchedule;
use skiff_base::backoff::Backoff;
use skiff_object::Timestamp;
use skiff_volume_api::newest::CLOCK_SKEW_MAX;

const RETRY: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3600));
const OVERDUE_AFTER: Duration = Duration::from_secs(3600);

/// A schedule needs these facts about its earlier runs.
pub struct History {
    /// There has been something to save since this time.
    pub begin: Timestamp,
    /// The first run starts this long after the beginning, unless it is scheduled earlier.
    pub first_delay: Option<Duration>,
    /// Runs have succeeded at these times.
    pub successes: Vec<Timestamp>,
    /// The last scheduled run failed at this time, and so many runs have failed in a row.
    pub failure: Option<(Timestamp, u32)>,
}

impl History {
    /// Returns when the next run starts. However many times were missed, one run makes up for them.
    pub fn next_time(&self, schedule: &SnapshotSchedule, now: Timestamp) -> Option<Timestamp> {
        let due = self.due_time(schedule, now)?;
        Some(self.retry_time(now).map_or(due, |retry| retry.max(due)))
    }

    /// Returns when the pause after a failure ends.
    pub(crate) fn retry_time(&self, now: Timestamp) -> Option<Timestamp> {
        let (time, count) = self.failure.filter(|(time, _)| !is_future(*time, now))?;
        Some(time + RETRY.delay(count))
    }

    pub fn overdue_time(&self, schedule: &SnapshotSchedule, now: Timestamp) -> Option<Timestamp> {
        self.due_time(schedule, now).map(|due| due + OVERDUE_AFTER)
    }

    fn due_time(&self, schedule: &SnapshotSchedule, now: Timestamp) -> Option<Timestamp> {
        // Otherwise a clock that was ahead once would end all runs until that date.
        match self.successes.iter().copied().filter(|time| !is_future(*time, now)).max() {
            Some(last) => schedule.cron.next(last, &schedule.zone),
            None if is_future(self.begin, now) => Some(Timestamp::UNIX_EPOCH),
            None => {
                let soon = self.first_delay.map(|delay| self.begin + delay);
                schedule.cron.next(self.begin, &schedule.zone).into_iter().chain(soon).min()
            }
        }
    }
}

pub fn is_future(time: Timestamp, now: Timestamp) -> bool {
    time.since(now) > CLOCK_SKEW_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_DELAY: Duration = Duration::from_secs(60);

    fn hour(hours: i64) -> Timestamp {
        Timestamp::from_secs(hours * 3600)
    }

    fn next(successes: &[i64], failure: Option<(Timestamp, u32)>, now: i64) -> Timestamp {
        let successes = successes.iter().copied().map(hour).collect();
        let history = History { begin: hour(1), first_delay: Some(FIRST_DELAY), successes, failure };
        history.next_time(&"0 */12 * * *".parse().unwrap(), hour(now)).unwrap()
    }

    #[test]
    fn a_new_volume_is_backed_up_soon() {
        assert_eq!(next(&[], None, 1), hour(1) + FIRST_DELAY);
    }

    #[test]
    fn missed_runs_are_made_up_once() {
        assert_eq!(next(&[2], None, 100), hour(12));
        assert_eq!(next(&[2, 100], None, 100), hour(108));
    }

    #[test]
    fn times_of_a_clock_that_was_ahead_postpone_nothing() {
        assert_eq!(next(&[2, 9000], Some((hour(9001), 1)), 13), hour(12));
        assert!(next(&[], None, 0) <= hour(0));
    }

    #[test]
    fn failures_are_retried_with_a_limited_back_off() {
        assert!(next(&[2], Some((hour(13), 1)), 13) < next(&[2], Some((hour(13), 3)), 13));
        assert_eq!(next(&[2], Some((hour(13), 20)), 13), hour(14));
    }
}
