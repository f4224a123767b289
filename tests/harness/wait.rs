//! Polling for a state, with a deadline.

use std::time::{Duration, Instant};

/// Allows for a debug build on a busy machine.
pub const DEFAULT: Wait = Wait::secs(120);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long and how often to look. Every method looks at least once, and panics at the deadline.
#[derive(Clone, Copy)]
pub struct Wait {
    timeout: Duration,
    interval: Duration,
}

impl Wait {
    pub const fn secs(timeout_secs: u64) -> Self {
        Self { timeout: Duration::from_secs(timeout_secs), interval: Duration::from_millis(50) }
    }

    pub const fn every_ms(self, interval_ms: u64) -> Self {
        Self { interval: Duration::from_millis(interval_ms), ..self }
    }

    pub async fn until(self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        self.until_ok(what, async || holds().await.then_some(()).ok_or_else(String::new)).await;
    }

    /// The first `Ok` of `look`. An `Err` describes what is there instead, for the report of a timeout.
    pub async fn until_ok<T>(self, what: &str, mut look: impl AsyncFnMut() -> Result<T, String>) -> T {
        let started = Instant::now();
        loop {
            match look().await {
                Ok(found) => return found,
                Err(seen) => self.check_deadline(started, what, &seen),
            }
            tokio::time::sleep(self.interval).await;
        }
    }

    /// As [`Wait::until`], without a runtime.
    #[track_caller]
    pub fn block_until(self, what: &str, mut holds: impl FnMut() -> bool) {
        self.block_until_ok(what, || holds().then_some(()).ok_or_else(String::new));
    }

    /// As [`Wait::until_ok`], without a runtime.
    #[track_caller]
    pub fn block_until_ok<T>(self, what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
        let started = Instant::now();
        loop {
            match look() {
                Ok(found) => return found,
                Err(seen) => self.check_deadline(started, what, &seen),
            }
            // Such a look usually starts kubectl, which takes the processor from what the test waits for.
            std::thread::sleep(self.interval.max((started.elapsed() / 4).min(BACKOFF_MAX)));
        }
    }

    #[track_caller]
    fn check_deadline(self, started: Instant, what: &str, seen: &str) {
        assert!(started.elapsed() < self.timeout, "timed out after {:?} waiting for: {what}\n{seen}", self.timeout);
    }
}

/// Waits with the [`DEFAULT`] deadline.
pub async fn until(what: &str, holds: impl AsyncFnMut() -> bool) {
    DEFAULT.until(what, holds).await;
}
