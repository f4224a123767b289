//! Flow control metrics with upstream's names, and the pages under `/debug/api_priority_and_fairness/`.

use std::fmt::Write as _;
use std::sync::Arc;

use super::counters::SchemaCounters;
use super::level::{Inner, Level};
use super::queues::Policy;
use super::{Class, Flow};
use skiff_base::metrics::{self, Samples};

const PREFIX: &str = "apiserver_flowcontrol_";

/// Name, help and value of a per-level gauge.
type LevelGauge = (&'static str, &'static str, fn(&Inner) -> f64);
/// Name, type, help and value of a metric per schema and level.
type SchemaMetric = (&'static str, &'static str, &'static str, fn(&SchemaCounters) -> f64);

const LEVEL_GAUGES: &[LevelGauge] = &[
    ("nominal_limit_seats", "Nominal number of seats of a priority level.", |level| f64::from(level.bounds.nominal)),
    ("lower_limit_seats", "Minimum number of seats of a priority level.", |level| f64::from(level.bounds.min)),
    ("upper_limit_seats", "Maximum number of seats of a priority level, including borrowed ones.", |level| {
        f64::from(level.bounds.max)
    }),
    ("current_limit_seats", "Current number of seats of a priority level.", |level| f64::from(level.queues.limit())),
    ("demand_seats_high_watermark", "Maximum seat demand in the last adjustment period.", |level| {
        f64::from(level.demand.high)
    }),
    ("demand_seats_average", "Average seat demand in the last adjustment period.", |level| level.demand.seen.average),
    ("demand_seats_stdev", "Standard deviation of seat demand in the last adjustment period.", |level| {
        level.demand.seen.deviation
    }),
    ("demand_seats_smoothed", "Smoothed seat demand.", |level| level.demand.smoothed),
    ("current_r", "Virtual time of the queues of a priority level, in seconds.", |level| level.queues.virtual_secs()),
];

const TALLIES: &[SchemaMetric] = &[
    ("dispatched_requests_total", "counter", "Number of dispatched requests.", |counters| counters.dispatched as f64),
    ("current_inqueue_requests", "gauge", "Number of queued requests.", |counters| counters.waiting as f64),
    ("current_inqueue_seats", "gauge", "Number of seats that queued requests need.", |counters| {
        counters.waiting_seats as f64
    }),
    ("current_executing_requests", "gauge", "Number of requests in progress.", |counters| counters.running as f64),
    ("current_executing_seats", "gauge", "Number of occupied seats.", |counters| counters.running_seats as f64),
];

impl Flow {
    /// Resets the request counters.
    pub fn reset(&self) {
        for level in &self.active.load().levels {
            level.look(|inner| inner.schema_counters.iter_mut().for_each(|(_, counters)| counters.reset()));
        }
    }

    /// Writes the metrics of priority and fairness.
    pub fn render(&self, page: &mut String) {
        let levels = self.active.load().levels.clone();
        let label = |level: &Level| metrics::encode(&[("priority_level", &level.name)]);
        for (name, help, number) in LEVEL_GAUGES {
            let name = format!("{PREFIX}{name}");
            let mut samples = Samples::new(page, &name, "gauge", help);
            for level in &levels {
                samples.add_encoded(&label(level), level.look(|inner| number(inner)));
            }
        }
        let fair = f64::from_bits(self.fair.load(std::sync::atomic::Ordering::Relaxed));
        let help = "Ratio of assigned to requested seats of all levels.";
        Samples::new(page, &format!("{PREFIX}seat_fair_frac"), "gauge", help).add(&[], fair);
        for (name, kind, help, number) in TALLIES {
            let name = format!("{PREFIX}{name}");
            let mut samples = Samples::new(page, &name, kind, help);
            each_schema(&levels, |labels, counters| samples.add_encoded(labels, number(counters)));
        }
        let name = format!("{PREFIX}rejected_requests_total");
        let mut samples = Samples::new(page, &name, "counter", "Number of rejected requests.");
        each_schema(&levels, |labels, counters| {
            let reasons = [
                ("queue-full", counters.queue_full),
                ("concurrency-limit", counters.no_seat),
                ("time-out", counters.timed_out),
            ];
            for (reason, count) in reasons.into_iter().filter(|(_, count)| *count > 0) {
                samples.add_encoded(&format!("{labels},reason=\"{reason}\""), count);
            }
        });
        let name = format!("{PREFIX}request_wait_duration_seconds");
        let mut samples = Samples::new(page, &name, "histogram", "Time that requests waited in a queue.");
        each_schema(&levels, |labels, counters| {
            for (execute, waits) in [("true", &counters.waits), ("false", &counters.waits_not_executed)] {
                waits.write(&format!("{labels},execute=\"{execute}\""), &mut samples);
            }
        });
        let name = format!("{PREFIX}request_execution_seconds");
        let mut samples = Samples::new(page, &name, "histogram", "Duration of request execution.");
        each_schema(&levels, |labels, counters| counters.takes.write(labels, &mut samples));
        let name = format!("{PREFIX}work_estimated_seats");
        let mut samples = Samples::new(page, &name, "histogram", "Number of estimated seats of requests.");
        each_schema(&levels, |labels, counters| counters.widths.write(labels, &mut samples));
        let name = format!("{PREFIX}request_dispatch_no_accommodation_total");
        let help = "Number of times that a queued request needed more seats than were free.";
        let mut samples = Samples::new(page, &name, "counter", help);
        for level in &levels {
            samples.add_encoded(&label(level), level.look(|inner| inner.queues.totals().too_wide));
        }
    }

    /// Renders a debug page. Returns `None` for an unknown name.
    pub(crate) fn dump(&self, name: &str) -> Option<String> {
        let active = self.active.load();
        let mut page = match name {
            "dump_priority_levels" => head(&[
                "PriorityLevelName",
                "ActiveQueues",
                "IsIdle",
                "IsQuiescing",
                "WaitingRequests",
                "ExecutingRequests",
                "DispatchedRequests",
                "RejectedRequests",
                "TimedoutRequests",
                "CancelledRequests",
            ]),
            "dump_queues" => head(&[
                "PriorityLevelName",
                "Index",
                "PendingRequests",
                "ExecutingRequests",
                "SeatsInUse",
                "NextDispatchR",
                "InitialSeatsSum",
                "MaxSeatsSum",
                "TotalWorkSum",
            ]),
            "dump_requests" => head(&[
                "PriorityLevelName",
                "FlowSchemaName",
                "QueueIndex",
                "RequestIndexInQueue",
                "FlowDistingsher",
                "WaitedFor",
                "InitialSeats",
                "FinalSeats",
                "AdditionalLatency",
            ]),
            _ => return None,
        };
        let now = self.clock.elapsed();
        for level in &active.levels {
            level.look(|inner| match name {
                "dump_priority_levels" => dump_level(&level.name, inner, &mut page),
                "dump_queues" => dump_queues(&level.name, inner, &mut page),
                _ => {
                    for (queue, place, width, waiter) in inner.queues.waiting() {
                        let waited = now.saturating_sub(waiter.since);
                        let (level, schema) = (&level.name, &inner.schema_counters[waiter.counters].0);
                        let _ = writeln!(
                            page,
                            "{level},\t{schema},\t{queue},\t{place},\t{},\t{waited:?},\t{},\t{},\t{:?}",
                            waiter.flow, width.initial, width.last, width.lasting
                        );
                    }
                }
            });
        }
        Some(page)
    }

    /// When lingering seats are next released for a queued request.
    pub(crate) fn next_tick(&self) -> Option<std::time::Duration> {
        self.active.load().levels.iter().filter_map(|level| level.next_tick()).min()
    }

    /// Advances all levels to the current time.
    pub(crate) fn tick(&self) {
        self.active.load().levels.iter().for_each(Level::tick);
        self.adjust_if_due(self.clock.elapsed());
    }

    /// The schema and level names of a class, for logs and tests.
    pub fn names(class: &Class) -> (&str, &str) {
        (&class.schema, &class.level.name)
    }
}

fn each_schema(levels: &[Arc<Level>], mut each: impl FnMut(&str, &SchemaCounters)) {
    for level in levels {
        let schema_counters = level.look(|inner| inner.schema_counters.clone());
        for (schema, counters) in schema_counters.iter().filter(|(name, _)| !name.is_empty()) {
            each(&format!("flow_schema=\"{schema}\",priority_level=\"{}\"", level.name), counters);
        }
    }
}

fn head(columns: &[&str]) -> String {
    columns.join(",\t") + "\n"
}

fn dump_level(name: &str, inner: &Inner, page: &mut String) {
    let totals = inner.queues.totals();
    let active = inner.queues.shown().filter(|queue| queue.waiting > 0).count();
    let idle = totals.waiting == 0 && totals.running == 0;
    let _ = writeln!(
        page,
        "{name},\t{active},\t{idle},\tfalse,\t{},\t{},\t{},\t{},\t{},\t{}",
        totals.waiting, totals.running, totals.dispatched, totals.refused, totals.timed_out, totals.cancelled
    );
}

fn dump_queues(name: &str, inner: &Inner, page: &mut String) {
    if !matches!(inner.queues.policy(), Policy::Queue { .. }) {
        return;
    }
    for (at, queue) in inner.queues.shown().enumerate() {
        let _ = writeln!(
            page,
            "{name},\t{at},\t{},\t{},\t{},\t{:.8}ss,\t{},\t{},\t{:.8}ss",
            queue.waiting,
            queue.running,
            queue.seats,
            queue.next_secs,
            queue.initial_sum,
            queue.seats_sum,
            queue.work_secs
        );
    }
}
