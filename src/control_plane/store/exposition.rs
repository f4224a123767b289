//! The store's metrics in the Prometheus text format.

use std::path::Path;

use super::files::disk_usage;
use super::metrics::{ExponentialHistogram, Metrics};
use super::{Health, Members, Role};
use skiff_base::metrics::Samples;

type Get = fn(&Metrics) -> f64;

/// A metric's name, type, help text and source.
const ROWS: &[(&str, &str, &str, Get)] = &[
    ("proposals_total", "counter", "Commands written to the log.", |it| it.proposals.get() as f64),
    ("volatile_writes_total", "counter", "Lease renewals applied in memory only.", |it| it.volatile.get() as f64),
    ("log_writes_total", "counter", "Log writes, each with one fsync.", |it| it.log_writes.get() as f64),
    ("log_entry_bytes_total", "counter", "Size of the log entries written.", |it| it.log_bytes.get() as f64),
    ("slow_log_writes_total", "counter", "Log writes that took half a second or more.", |it| {
        it.slow_log_writes.get() as f64
    }),
    ("log_write_seconds_max", "gauge", "Duration of the longest log write.", |it| {
        seconds(it.log_write_nanos_max.get())
    }),
    ("last_index", "gauge", "Index of the last log entry.", |it| it.last_index.get() as f64),
    ("applied_index", "gauge", "Index of the last applied log entry.", |it| it.applied_index.get() as f64),
    ("apply_lag_entries", "gauge", "Log entries not applied yet.", |it| {
        it.last_index.get().saturating_sub(it.applied_index.get()) as f64
    }),
    ("revision", "gauge", "Current revision.", |it| it.revision.get() as f64),
    ("objects", "gauge", "Number of objects.", |it| it.objects.get() as f64),
    ("object_bytes", "gauge", "Total size of all objects.", |it| it.object_bytes.get() as f64),
    ("history_events", "gauge", "Events in the watch history.", |it| it.history_events.get() as f64),
    ("history_bytes", "gauge", "Memory used by the watch history.", |it| it.history_bytes.get() as f64),
    ("history_span_seconds", "gauge", "Time span of the watch history.", |it| it.history_millis.get() as f64 / 1e3),
    ("history_oldest_revision", "gauge", "Oldest revision from which a watch can start.", |it| {
        it.history_oldest.get() as f64
    }),
    ("snapshots_total", "counter", "Checkpoints, after which the log is truncated.", |it| it.checkpoints.get() as f64),
    ("snapshot_seconds_total", "counter", "Time spent writing checkpoints.", |it| seconds(it.checkpoint_nanos.get())),
    ("snapshot_failures_total", "counter", "Failed checkpoints.", |it| it.checkpoint_failures.get() as f64),
    ("leader_changes_total", "counter", "Leader changes seen by this server.", |it| it.leader_changes.get() as f64),
];

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

/// Store status that is exported in addition to the counters.
pub(super) struct Shown<'a> {
    pub metrics: &'a Metrics,
    pub dir: &'a Path,
    pub health: Health,
    pub role: Role,
    pub members: Members,
}

impl Shown<'_> {
    pub fn page(&self) -> String {
        let mut page = String::with_capacity(8 << 10);
        for (name, kind, help, get) in ROWS {
            add(&mut page, name, kind, help, get(self.metrics));
        }
        histogram(
            &mut page,
            "log_write_duration_seconds",
            "Duration of log writes, including fsync.",
            1e-3,
            &self.metrics.log_write_millis,
            // Most are shorter than the first bound.
            seconds(self.metrics.log_write_nanos.get()),
        );
        let batches = &self.metrics.batches;
        let commands = batches.sum.get() as f64;
        histogram(&mut page, "batch_commands", "Commands per log entry.", 1.0, batches, commands);
        self.disk(&mut page);
        self.state(&mut page);
        page
    }

    fn disk(&self, page: &mut String) {
        let parts = ["log", "snapshots", "checkpoint"];
        let sizes = parts.map(|part| (part, disk_usage(&self.dir.join(part)) as f64));
        add_by(page, "disk_bytes", "gauge", "Disk usage by part of the store.", "part", &sizes);
        let damages = [
            ("log", self.metrics.damaged_logs.get() as f64),
            ("checkpoint", self.metrics.damaged_checkpoints.get() as f64),
            ("snapshot", self.metrics.damaged_snapshots.get() as f64),
        ];
        add_by(page, "damages_total", "counter", "Corrupted files found, by part of the store.", "part", &damages);
    }

    fn state(&self, page: &mut String) {
        let leads = matches!(self.role, Role::Leader { .. });
        let has_leader = leads || matches!(self.role, Role::Follower { leader: Some(_), .. });
        let flag = |is: bool| if is { 1.0 } else { 0.0 };
        let rows = [
            ("term", "Current Raft term.", self.role.term() as f64),
            ("is_leader", "1 if this server is the leader.", flag(leads)),
            ("has_leader", "1 if this server knows a leader.", flag(has_leader)),
        ];
        for (name, help, value) in rows {
            add(page, name, "gauge", help, value);
        }
        let members = [("voter", self.members.voters.len() as f64), ("learner", self.members.learners.len() as f64)];
        add_by(page, "members", "gauge", "Members of the cluster by role.", "role", &members);
        let states = [
            ("good", flag(self.health == Health::Good)),
            ("disk-full", flag(self.health == Health::DiskFull)),
            ("disk-hung", flag(self.health == Health::DiskHung)),
            ("log-failed", flag(matches!(self.health, Health::LogFailed { .. }))),
            ("unreachable", flag(matches!(self.health, Health::Unreachable { .. }))),
        ];
        add_by(page, "health", "gauge", "1 for the state of the store, 0 for the others.", "state", &states);
    }
}

fn add(page: &mut String, name: &str, kind: &str, help: &str, value: f64) {
    Samples::new(page, &format!("skiff_store_{name}"), kind, help).add(&[], value);
}

/// Adds a sample for each value of one label.
fn add_by(page: &mut String, name: &str, kind: &str, help: &str, label: &str, values: &[(&str, f64)]) {
    let name = format!("skiff_store_{name}");
    let mut samples = Samples::new(page, &name, kind, help);
    values.iter().for_each(|(value, number)| samples.add(&[(label, value)], number));
}

fn histogram(page: &mut String, name: &str, help: &str, unit: f64, of: &ExponentialHistogram, sum: f64) {
    let name = format!("skiff_store_{name}");
    let (mut buckets, mut count) = (Vec::new(), 0);
    for (bound, seen) in of.cumulative() {
        buckets.extend(bound.map(|bound| (bound as f64 * unit, seen)));
        count = seen;
    }
    Samples::new(page, &name, "histogram", help).add_histogram("", buckets, count, sum);
}
