//! How long the holder of the lease pauses after a failed round.

use std::time::Duration;

use skiff_base::backoff::Backoff;
use skiff_object::{Reason, Status};

pub const CALL_RETRY: Duration = Duration::from_millis(500);
const RETRY_WITHOUT_PODS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
/// A shutdown changes the Node a few times. The limit is for a Node that something changes without end.
const PROMPT_RETRIES_MAX: u32 = 5;

/// The rounds that have failed in a row.
#[derive(Default)]
pub struct Failures {
    count: u32,
    prompt_retries: u32,
}

impl Failures {
    pub fn pause_after(&mut self, status: &Status, may_guard_pods: bool) -> Duration {
        self.count = self.count.saturating_add(1);

        // At a shutdown, the write that gives the lease back conflicts with the node's own status, and the quorum is about to end.
        if status.is(Reason::Conflict) && self.prompt_retries < PROMPT_RETRIES_MAX {
            self.prompt_retries += 1;
            return Duration::ZERO;
        }
        if may_guard_pods { CALL_RETRY } else { RETRY_WITHOUT_PODS.delay(self.count) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_conflicts_are_retried_at_once() {
        let mut failures = Failures::default();
        let mut pause_after = |reason| failures.pause_after(&Status::new(reason, "no"), true);

        for _ in 0..PROMPT_RETRIES_MAX {
            assert_eq!(pause_after(Reason::ServiceUnavailable), CALL_RETRY);
            assert_eq!(pause_after(Reason::Conflict), Duration::ZERO);
        }
        assert_eq!(pause_after(Reason::Conflict), CALL_RETRY);
    }
}
