//! Request counters per schema and level. The level's lock protects them, so they are not atomic.

use std::time::Duration;

use skiff_base::metrics::Samples;

const SECONDS: &[f64] = &[0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];
const SEATS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 100.0];

/// A histogram.
#[derive(Clone, Debug)]
pub struct Distribution {
    bounds: &'static [f64],
    below: Vec<u64>,
    count: u64,
    sum: f64,
}

impl Distribution {
    fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, below: vec![0; bounds.len()], count: 0, sum: 0.0 }
    }

    pub fn observe(&mut self, value: f64) {
        if let Some(at) = self.bounds.iter().position(|bound| value <= *bound) {
            self.below[at] += 1;
        }
        self.count += 1;
        self.sum += value;
    }

    /// Adds a series, unless nothing was observed.
    pub fn write(&self, labels: &str, samples: &mut Samples<'_>) {
        if self.count == 0 {
            return;
        }
        let buckets = self.bounds.iter().zip(&self.below).scan(0, |sum, (bound, count)| {
            *sum += count;
            Some((*bound, *sum))
        });
        samples.add_histogram(labels, buckets, self.count, self.sum);
    }
}

#[derive(Clone, Debug)]
pub struct SchemaCounters {
    pub dispatched: u64,
    /// Rejections, by reason.
    pub queue_full: u64,
    pub no_seat: u64,
    pub timed_out: u64,
    pub waiting: i64,
    pub waiting_seats: i64,
    pub running: i64,
    pub running_seats: i64,
    pub waits: Distribution,
    pub waits_not_executed: Distribution,
    pub takes: Distribution,
    pub widths: Distribution,
}

impl Default for SchemaCounters {
    fn default() -> Self {
        let seconds = Distribution::new(SECONDS);
        Self {
            dispatched: 0,
            queue_full: 0,
            no_seat: 0,
            timed_out: 0,
            waiting: 0,
            waiting_seats: 0,
            running: 0,
            running_seats: 0,
            waits: seconds.clone(),
            waits_not_executed: seconds.clone(),
            takes: seconds,
            widths: Distribution::new(SEATS),
        }
    }
}

impl SchemaCounters {
    /// Resets the counters, except those of waiting and executing requests.
    pub fn reset(&mut self) {
        let Self { waiting, waiting_seats, running, running_seats, .. } = *self;
        *self = Self { waiting, waiting_seats, running, running_seats, ..Self::default() };
    }

    pub fn begin(&mut self, seats: u32, waited: Duration) {
        self.dispatched += 1;
        self.running += 1;
        self.running_seats += i64::from(seats);
        self.waits.observe(waited.as_secs_f64());
    }

    pub fn end(&mut self, seats: u32, took: Duration) {
        self.running -= 1;
        self.running_seats -= i64::from(seats);
        self.takes.observe(took.as_secs_f64());
    }
}
