//! Decides when failed writes of the lease are a problem for a person, and when that problem has ended.

use std::time::Duration;

use skiff_failover::lease::ANNOTATION;
use skiff_object::{Reason, Status};

/// Each write follows a read that has succeeded, so a link that is down causes only one failure.
const FAILURES_TO_REPORT: u32 = 3;
/// A policy may remove the lease with each write. The leader then adds it again sooner than this.
const REMEMBERED_FOR: Duration = Duration::from_secs(15);

/// The writes that have failed since the last one that was stored.
#[derive(Default)]
pub struct Refusals {
    count: u32,
    /// The uptime at the last one.
    last_at: Option<Duration>,
    is_reported: bool,
}

impl Refusals {
    /// Returns a message at most once, because the text of a webhook's error may differ each time.
    pub fn add(&mut self, status: &Status, now: Duration) -> Option<String> {
        if status.is(Reason::Conflict) {
            return None;
        }
        self.count = self.count.saturating_add(1);
        self.last_at = Some(now);

        // A webhook that denies a write need not give a reason.
        let is_denied = matches!(status.code(), 400 | 403 | 422);
        if self.is_reported || !(is_denied || self.count >= FAILURES_TO_REPORT) {
            return None;
        }
        self.is_reported = true;
        Some(format!(
            "fail-over cannot write its lease and may kill pods in vain. \
             If a policy or a webhook is the cause, it must let nodes set the annotation {ANNOTATION}: {status}"
        ))
    }

    /// Whether a write may be the reason why the Node has no lease. Otherwise fail-over is off.
    pub fn is_recent(&self, now: Duration) -> bool {
        self.last_at.is_some_and(|at| now < at + REMEMBERED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(reasons: &[Reason]) -> Vec<bool> {
        let mut refusals = Refusals::default();
        reasons.iter().map(|reason| refusals.add(&Status::new(*reason, "no"), Duration::ZERO).is_some()).collect()
    }

    #[test]
    fn a_denial_is_reported_at_once_and_only_once() {
        assert_eq!(reports(&[Reason::Forbidden, Reason::Invalid]), [true, false]);
    }

    #[test]
    fn other_failures_are_reported_when_they_repeat() {
        let reasons = [Reason::Timeout, Reason::Conflict, Reason::InternalError, Reason::Timeout, Reason::Timeout];
        assert_eq!(reports(&reasons), [false, false, false, true, false]);
    }

    #[test]
    fn a_refusal_explains_a_missing_lease_only_for_a_while() {
        let mut refusals = Refusals::default();
        let at = Duration::from_secs(100);
        assert!(!refusals.is_recent(Duration::ZERO));

        refusals.add(&Status::new(Reason::Invalid, "no"), at);
        assert!(refusals.is_recent(at + REMEMBERED_FOR / 2));
        assert!(!refusals.is_recent(at + REMEMBERED_FOR));
    }
}
