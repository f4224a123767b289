//! Decides when failed writes of the lease are a problem for a person, and when that problem has ended.

use std::time::Duration;

use skiff_failover::lease::ANNOTATION;
use skiff_object::{Reason, Status};

/// A webhook that restarts, or a change of the leader, fails writes for a shorter time.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// A policy may remove the lease with each write. The leader then adds it again sooner than this.
const REMEMBERED_FOR: Duration = Duration::from_secs(15);

/// The writes that have failed since the last one that was stored. The times are uptimes.
#[derive(Default)]
pub struct Refusals {
    failing_since: Duration,
    last_failed_at: Option<Duration>,
    reported: Option<Cause>,
}

/// A later variant tells a person more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Failure,
    Denial,
}

impl Refusals {
    /// Returns at most one message for each [`Cause`], because the text of a webhook's error may differ each time.
    pub fn add(&mut self, status: &Status, now: Duration) -> Option<String> {
        if status.is(Reason::Conflict) {
            return None;
        }
        // In a longer gap the reads have failed too, so the cause was an outage.
        if !self.is_recent(now) {
            self.failing_since = now;
        }
        self.last_failed_at = Some(now);

        let cause = match status.code() {
            // A webhook that denies a write need not give a reason.
            400 | 403 | 422 => Cause::Denial,
            _ if now >= self.failing_since + REPORT_AFTER => Cause::Failure,
            _ => return None,
        };
        if self.reported >= Some(cause) {
            return None;
        }

        self.reported = Some(cause);
        Some(format!(
            "fail-over cannot write its lease and may kill pods in vain. \
             If a policy or a webhook is the cause, it must let nodes set the annotation {ANNOTATION}: {status}"
        ))
    }

    /// Whether a write has failed lately. If none has and the Node has no lease, fail-over is off.
    pub fn is_recent(&self, now: Duration) -> bool {
        self.last_failed_at.is_some_and(|at| now < at + REMEMBERED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the second and the reason of each failure. Returns the seconds of those that are reported.
    fn reported(failures: impl IntoIterator<Item = (u64, Reason)>) -> Vec<u64> {
        let mut refusals = Refusals::default();
        let mut add = |(second, reason)| {
            refusals.add(&Status::new(reason, "no"), Duration::from_secs(second)).map(|_message| second)
        };
        failures.into_iter().filter_map(&mut add).collect()
    }

    #[test]
    fn a_denial_is_reported_at_once_and_only_once() {
        assert_eq!(reported([(0, Reason::Forbidden), (6, Reason::Invalid), (12, Reason::Timeout)]), [0]);
    }

    #[test]
    fn other_failures_are_reported_when_they_last_and_give_way_to_a_denial() {
        let failures = (100..120).map(|second| (second, Reason::InternalError));
        assert_eq!(reported(failures.chain([(120, Reason::Forbidden)])), [110, 120]);
    }

    #[test]
    fn conflicts_and_failures_around_an_outage_are_not_reported() {
        assert!(reported((0..20).map(|second| (second, Reason::Conflict))).is_empty());
        assert!(reported([(0, Reason::Timeout), (300, Reason::ServiceUnavailable)]).is_empty());
    }

    #[test]
    fn a_refusal_explains_a_missing_lease_only_for_a_while() {
        let mut refusals = Refusals::default();
        assert!(!refusals.is_recent(Duration::ZERO));

        refusals.add(&Status::new(Reason::Invalid, "no"), Duration::ZERO);
        assert!(refusals.is_recent(REMEMBERED_FOR / 2));
        assert!(!refusals.is_recent(REMEMBERED_FOR));
    }
}
