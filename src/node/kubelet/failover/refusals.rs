//! Decides when failed writes of the lease are a problem for a person, and when that problem has ended.

use std::time::Duration;

use skiff_failover::lease::ANNOTATION;
use skiff_object::{Reason, Status};

/// This is longer than one call. Each write follows a read that has succeeded, so a link that is down fails only one.
const PATIENCE: Duration = Duration::from_secs(10);
/// This is shorter than the wait of a stopping skiff, so that its log has the cause.
const PATIENCE_AT_STOP: Duration = Duration::from_secs(5);
/// A policy may remove the lease with each write. The leader then adds it again sooner than this.
const REMEMBERED_FOR: Duration = Duration::from_secs(15);

/// A write that has not been stored. The times are uptimes.
pub struct Refusal<'a> {
    pub status: &'a Status,
    pub sent_at: Duration,
    pub failed_at: Duration,
    pub is_stopping: bool,
}

/// The writes that have failed since the last one that was stored.
#[derive(Default)]
pub struct Refusals {
    first_sent_at: Option<Duration>,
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
    pub fn add(&mut self, Refusal { status, sent_at, failed_at, is_stopping }: Refusal<'_>) -> Option<String> {
        if status.is(Reason::Conflict) {
            return None;
        }
        let first_sent_at = *self.first_sent_at.get_or_insert(sent_at);
        self.last_failed_at = Some(failed_at);

        let patience = if is_stopping { PATIENCE_AT_STOP } else { PATIENCE };
        let cause = match status.code() {
            // A webhook that denies a write need not give a reason.
            400 | 403 | 422 => Cause::Denial,
            _ if failed_at >= first_sent_at + patience => Cause::Failure,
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

    /// Whether a write may be the reason why the Node has no lease. Otherwise fail-over is off.
    pub fn is_recent(&self, now: Duration) -> bool {
        self.last_failed_at.is_some_and(|at| now < at + REMEMBERED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each write takes six seconds. Returns which of them are reported.
    fn fail(refusals: &mut Refusals, reasons: &[Reason], is_stopping: bool) -> Vec<bool> {
        let call = Duration::from_secs(6);
        let add = |(index, reason): (u32, &Reason)| {
            let status = &Status::new(*reason, "no");
            refusals.add(Refusal { status, sent_at: call * index, failed_at: call * (index + 1), is_stopping })
        };
        (0..).zip(reasons).map(add).map(|message| message.is_some()).collect()
    }

    #[test]
    fn a_denial_is_reported_at_once_and_only_once() {
        let reasons = [Reason::Forbidden, Reason::Invalid, Reason::Timeout];
        assert_eq!(fail(&mut Refusals::default(), &reasons, false), [true, false, false]);
    }

    #[test]
    fn other_failures_are_reported_when_they_last_and_give_way_to_a_denial() {
        let reasons = [Reason::Conflict, Reason::Timeout, Reason::InternalError, Reason::Timeout, Reason::Forbidden];
        assert_eq!(fail(&mut Refusals::default(), &reasons, false), [false, false, true, false, true]);
    }

    #[test]
    fn a_stopping_node_reports_its_first_timeout() {
        assert_eq!(fail(&mut Refusals::default(), &[Reason::Timeout], true), [true]);
    }

    #[test]
    fn a_refusal_explains_a_missing_lease_only_for_a_while() {
        let mut refusals = Refusals::default();
        assert!(!refusals.is_recent(Duration::ZERO));

        fail(&mut refusals, &[Reason::Invalid], false);
        assert!(refusals.is_recent(REMEMBERED_FOR));
        assert!(!refusals.is_recent(REMEMBERED_FOR * 2));
    }
}
