//! Spaces the attempts at something that stays due.

use std::time::Duration;

use super::Now;
use skiff_base::backoff::Backoff;

#[derive(Clone, Copy, Debug, Default)]
pub struct Retry {
    pub attempts: u32,
    last_at: Duration,
}

impl Retry {
    pub fn tried(&mut self, now: Now) {
        self.attempts = self.attempts.saturating_add(1);
        self.last_at = now.elapsed;
    }

    /// The time until the next attempt; zero before the first.
    pub fn remaining(&self, backoff: Backoff, now: Now) -> Duration {
        (self.last_at + backoff.delay(self.attempts)).saturating_sub(now.elapsed)
    }
}
