//! Sends a batch until the receiver has accepted or rejected each of its lines.
//!
//! Lines keep their order, and a part that was accepted is not sent again.

use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::reply::Reply;
use skiff_base::backoff::Backoff;
use skiff_base::metrics::metrics;
use skiff_base::problems::Problems;

/// The reason of the node's problem while the receiver takes no lines.
pub const NOT_FORWARDED: &str = "LogsNotForwarded";
/// A receiver may restart without an alarm.
const PROBLEM_DELAY: Duration = Duration::from_secs(30);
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
    /// The first failure or rejection since the receiver has last accepted a line.
    failing_since: Option<Instant>,
    problems: Problems,
}

impl Delivery {
    pub fn new(destination: String, problems: Problems) -> Self {
        Self { destination, next_warning: Instant::now(), rejected: 0, failing_since: None, problems }
    }

    /// Ends the problem of a destination that is no longer wanted.
    pub fn forget(problems: &Problems) {
        problems.set(NOT_FORWARDED, None);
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

    /// The receiver's message may quote lines, so only the log has it.
    fn report_failure(&mut self) {
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() >= PROBLEM_DELAY {
            let message = format!(
                "{} takes no log lines; the node's log has its answer. Check the receiver and --log-forward-url",
                self.destination
            );
            self.problems.set(NOT_FORWARDED, Some(message));
        }
    }

    async fn pause(&mut self, failures: u32, error: &str, retry_after: Duration) {
        let delay = RETRY.delay(failures).max(retry_after);
        if failures.is_power_of_two() {
            let destination = &self.destination;
            tracing::warn!(%destination, %error, ?delay, "cannot forward logs: check the receiver; retrying");
        }
        RETRIES.with(&[]).add(1);

        // The problem must not wait for the end of a long pause.
        let end = Instant::now() + delay;
        let due = *self.failing_since.get_or_insert_with(Instant::now) + PROBLEM_DELAY;
        sleep_until(due.min(end)).await;
        self.report_failure();
        sleep_until(end).await;
    }

    fn record(&mut self, accepted: usize, rejected: usize, reason: &str) {
        LINES.with(&["accepted"]).add(accepted as u64);
        LINES.with(&["rejected"]).add(rejected as u64);
        self.rejected += rejected;

        if accepted > 0 {
            self.failing_since = None;
            self.problems.set(NOT_FORWARDED, None);
        } else {
            self.report_failure();
        }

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
