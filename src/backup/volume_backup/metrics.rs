//! The metrics of backups, by claim.

use crate::record::Record;
use skiff_base::metrics::{Labels, metrics};
use skiff_object::Key;

metrics! { ApiServer:
    LAST_SUCCESS: Gauge = "skiff_volume_backup_last_success_timestamp_seconds" ["namespace", "persistentvolumeclaim"]
        "Start of the newest completed backup; 0 without one.";
    DURATION: Gauge = "skiff_volume_backup_duration_seconds" ["namespace", "persistentvolumeclaim"]
        "Duration of the newest completed backup.";
    SIZE: Gauge = "skiff_volume_backup_size_bytes" ["namespace", "persistentvolumeclaim"]
        "Size of the files in the newest completed backup.";
    ADDED: Gauge = "skiff_volume_backup_added_bytes" ["namespace", "persistentvolumeclaim"]
        "What the newest completed backup has added to its repository.";
    pub FAILURES: Counter = "skiff_volume_backup_failures_total" ["operation"]
        "Number of failed backups, checks and rounds of maintenance.";
}

/// Removes the series of claims when this server stops leading.
pub struct Published;

impl Drop for Published {
    fn drop(&mut self) {
        retain(&|_| false);
    }
}

pub fn publish(claim: &Key, newest: Option<&Record>) {
    let labels = [claim.namespace(), claim.name()];
    let start = newest.and_then(|record| record.status.start_time);
    LAST_SUCCESS.with(&labels).set(start.map_or(0, |start| start.as_secs()));

    if let Some((record, start)) = newest.zip(start) {
        DURATION.with(&labels).set(record.end_time().secs_since(start).max(0));
        SIZE.with(&labels).set(record.status.bytes.try_into().unwrap_or(i64::MAX));
        ADDED.with(&labels).set(record.status.added_bytes.try_into().unwrap_or(i64::MAX));
    }
}

pub fn withdraw(claim: &Key) {
    retain(&|labels| {
        labels.get("namespace") != claim.namespace() || labels.get("persistentvolumeclaim") != claim.name()
    });
}

fn retain(keep: &dyn Fn(Labels<'_>) -> bool) {
    for metric in [&LAST_SUCCESS, &DURATION, &SIZE, &ADDED] {
        metric.retain(keep);
    }
}
