//! Metrics of a controller's work queue, with client-go's names.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use skiff_base::metrics::{Counter, Gauge, Histogram, metrics};

metrics! { ApiServer:
    ADDS: Counter = "workqueue_adds_total" ["name"] "Number of keys that were queued.";
    DEPTH: Gauge = "workqueue_depth" ["name"] "Number of queued keys.";
    WAITS: Histogram = "workqueue_queue_duration_seconds" ["name"] "Time that keys were queued, in seconds.";
    pub WORK: Histogram = "workqueue_work_duration_seconds" ["name"] "Duration of reconciles, in seconds.";
    pub RETRIES: Counter = "workqueue_retries_total" ["name"] "Number of failed reconciles.";
}

/// Follows a first-in, first-out queue by its length.
pub struct QueueMetrics {
    queued_at: VecDeque<Duration>,
    adds: Arc<Counter>,
    depth: Arc<Gauge>,
    waits: Arc<Histogram>,
}

impl QueueMetrics {
    pub fn new(name: &str) -> Self {
        let (adds, depth, waits) = (ADDS.with(&[name]), DEPTH.with(&[name]), WAITS.with(&[name]));
        Self { queued_at: VecDeque::new(), adds, depth, waits }
    }

    pub fn set_len(&mut self, len: usize, now: Duration) {
        self.adds.add(len.saturating_sub(self.queued_at.len()) as u64);
        self.queued_at.resize(len, now);
        self.depth.set(len as i64);
    }

    /// A key was taken, and `len` are left.
    pub fn popped(&mut self, len: usize, now: Duration) {
        self.set_len(len + 1, now);
        self.waits.observe(now.saturating_sub(self.queued_at.pop_front().unwrap_or(now)));
    }
}

impl Drop for QueueMetrics {
    /// A former leader has no queue.
    fn drop(&mut self) {
        self.depth.set(0);
    }
}
