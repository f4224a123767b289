//! Notices a runtime that reports its status but cannot list containers. No pod starts or stops with it. Pure.

use std::time::Duration;

const CHECK_PERIOD: Duration = Duration::from_secs(60);
/// As upstream's check of its PLEG. A runtime that is merely busy must not cost the node its pods.
const FAILING_MAX: Duration = Duration::from_secs(180);

#[derive(Default)]
pub(super) struct ListingHealth {
    succeeded_at: Option<Duration>,
    failing_since: Option<Duration>,
}

impl ListingHealth {
    pub fn is_check_due(&self, now: Duration) -> bool {
        self.succeeded_at.is_none_or(|at| now.saturating_sub(at) >= CHECK_PERIOD)
    }

    pub fn record(&mut self, has_succeeded: bool, now: Duration) {
        if has_succeeded {
            *self = Self { succeeded_at: Some(now), failing_since: None };
        } else {
            self.failing_since = self.failing_since.or(Some(now));
        }
    }

    pub fn is_stuck(&self, now: Duration) -> bool {
        self.failing_since.is_some_and(|since| now.saturating_sub(since) >= FAILING_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_is_stuck_after_three_minutes_of_failures_until_one_success() {
        let secs = Duration::from_secs;
        let mut health = ListingHealth::default();
        health.record(true, secs(0));
        assert!(!health.is_check_due(secs(59)) && !health.is_stuck(secs(1_000)));

        health.record(false, secs(60));
        health.record(false, secs(230));
        assert!(health.is_check_due(secs(231)) && !health.is_stuck(secs(239)) && health.is_stuck(secs(240)));

        health.record(true, secs(250));
        assert!(!health.is_stuck(secs(250)));
    }
}
