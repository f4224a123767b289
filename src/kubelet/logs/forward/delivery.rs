//! Sends a batch until the receiver has accepted or rejected each of its lines.
//!
//! Lines keep their order, and a part that was accepted is not sent again.

use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::reply::Reply;
use skiff_base::backoff::Backoff;
use skiff_base::metrics::metrics;

const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// A receiver that objects to one batch usually objects to the next, a second later.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

metrics! { Kubelet:
    LINES: Counter = "skiff_log_forward_lines_total" ["result"] "Number of log lines that were accepted or rejected.";
    RETRIES: Counter = "skiff_log_forward_retries_total" [] "Number of failed attempts to forward log lines.";
}

pub struct Delivery {
    destination: String,
    next_warning: Instant,
    /// Lines rejected since the start.
    rejected: usize,
}

impl Delivery {
    pub fn new(destination: String) -> Self {
        Self { destination, next_warning: Instant::now(), rejected: 0 }
    }

    /// `send` makes one attempt with some of the `count` lines.
    pub async fn deliver<F: Future<Output = Reply>>(&mut self, count: usize, mut send: impl FnMut(Range<usize>) -> F) {
        // The next part is last.
        let mut parts = Vec::from_iter((count > 0).then_some(0..count));
        let mut failures = 0_u32;

        while let Some(part) = parts.pop() {
            match send(part.clone()).await {
                Reply::Failed { message, retry_after } => {
                    failures = failures.saturating_add(1);
                    self.pause(failures, &message, retry_after).await;
                    parts.push(part);
                    continue;
                }
                Reply::TooLarge { .. } if part.len() > 1 => {
                    let middle = part.start + part.len() / 2;
                    parts.extend([middle..part.end, part.start..middle]);
                }
                Reply::TooLarge { message } | Reply::Rejected { message } => self.record(0, part.len(), &message),
                Reply::Accepted { rejected, message } => {
                    let rejected = rejected.min(part.len());
                    self.record(part.len() - rejected, rejected, &message);
                }
            }
            if std::mem::take(&mut failures) > 0 {
                tracing::info!(destination = %self.destination, "log forwarding has resumed");
            }
        }
    }

    #[cfg(test)]
    pub fn rejected(&self) -> usize {
        self.rejected
    }

    async fn pause(&self, failures: u32, error: &str, retry_after: Duration) {
        let delay = RETRY.delay(failures).max(retry_after);
        if failures.is_power_of_two() {
            let destination = &self.destination;
            tracing::warn!(%destination, %error, ?delay, "cannot forward logs: check the receiver; retrying");
        }
        RETRIES.with(&[]).add(1);
        sleep(delay).await;
    }

    fn record(&mut self, accepted: usize, rejected: usize, reason: &str) {
        LINES.with(&["accepted"]).add(accepted as u64);
        LINES.with(&["rejected"]).add(rejected as u64);
        self.rejected += rejected;

        let has_objection = rejected > 0 || !reason.is_empty();
        if !has_objection || Instant::now() < self.next_warning {
            return;
        }
        let destination = &self.destination;
        if rejected == 0 {
            tracing::warn!(%destination, reason, "the receiver accepted log lines with a warning");
        } else {
            let total = self.rejected;
            tracing::warn!(%destination, lines = rejected, total, reason, "the receiver rejected log lines; skipping them");
        }
        self.next_warning = Instant::now() + WARNING_PAUSE;
    }
}
