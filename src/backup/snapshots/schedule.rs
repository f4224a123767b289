//! Scheduled snapshots.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::journal::{Failure, Journal};
use super::timetable::History;
use super::{Backup, BackupError, SnapshotSchedule, free_bytes, volumes, warnings};
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_object::cron::Schedule;
use skiff_object::zone::Zone;

/// Changes of the clock are noticed after this time at the latest.
const SLEEP_MAX: Duration = Duration::from_secs(900);
/// While the server has no cluster, or the destination does not answer.
const START_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(3600));
const JOIN_POLL: Duration = Duration::from_secs(1);

static NEVER_DUE: Fault = Fault::warning(
    "SnapshotsNotScheduled",
    "`--snapshot-schedule-cron` never matches, so no snapshots are saved",
    "Correct the schedule with `skiff config set`.",
);

impl FromStr for SnapshotSchedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let schedule =
            Schedule::parse(text).map_err(|why| format!("{why}; expected a schedule such as \"0 */12 * * *\""))?;
        let zone = text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ="));
        let name = zone.and_then(|rest| rest.split_once(' ')).map_or("UTC", |(name, _)| name);
        let zone = Zone::named(name).ok_or_else(|| format!("unknown time zone {name:?}"))?;
        Ok(Self { cron: schedule, zone })
    }
}

impl Backup {
    /// Compares the destination with this server, and saves snapshots on schedule until the scope stops.
    pub fn start(self: &Arc<Self>, scope: &Scope) {
        scope.supervise_with("snapshots", self.clone(), |backup| {
            Box::pin(async {
                backup.free_space().await;
                if let Some(schedule) = &backup.config.schedule {
                    backup.run_schedule(schedule).await;
                }
            })
        });
        scope.supervise_with("destination of snapshots", self.clone(), |backup| Box::pin(backup.watch_destination()));
    }

    /// Adds a snapshot to the scheduled ones, without waiting for it. Does nothing if no schedule runs.
    pub fn take_soon(&self) {
        self.wanted.notify_one();
    }

    /// Looks until the destination has answered, and on while it has diverged, so that the report ends with its cause.
    async fn watch_destination(&self) {
        let mut failures = 0_u32;
        loop {
            let look = self.look(&mut *self.ledger().await).await;
            failures = if look.is_some_and(|look| look.is_level) { 0 } else { failures.saturating_add(1) };
            if failures > 0 {
                tokio::time::sleep(START_RETRY.delay(failures)).await;
                continue;
            }

            tokio::time::sleep(SLEEP_MAX).await;
            while self.diverged.lock().is_empty() {
                tokio::time::sleep(SLEEP_MAX).await;
            }
        }
    }

    async fn run_schedule(&self, schedule: &SnapshotSchedule) {
        // A server that joins or founds a cluster has no identity yet. Retention would never own such a snapshot.
        while self.store.is_outside() || self.lineage().is_none() {
            tokio::time::sleep(JOIN_POLL).await;
        }
        self.note(|journal| journal.since = journal.since.or(Some(self.now())));

        loop {
            let now = self.now();
            let Some(next) = next_time(&self.journal.lock(), schedule, now) else { break };
            let pause = next.since(now).min(SLEEP_MAX);
            if pause.is_zero() || tokio::time::timeout(pause, self.wanted.notified()).await.is_ok() {
                self.take_scheduled().await;
            }
        }
        tracing::warn!("--snapshot-schedule-cron never matches: no snapshots are scheduled");
        NEVER_DUE.raise("", "");
    }

    /// Saves a scheduled snapshot. Errors are logged.
    pub(crate) async fn take_scheduled(&self) {
        self.free_space().await;
        let mut ledger = self.ledger().await;

        // It counts as failed until it has succeeded, so that a snapshot that ends the process is not repeated at once.
        let mut attempt = next_attempt(self.journal.lock().failure.as_ref(), self.config.schedule.as_ref(), self.now());
        self.note(|journal| journal.failure = Some(attempt.clone()));
        let taken = self.take_into(&mut ledger, &self.config.name).await;

        let saved = match &taken {
            Ok(taken) => Some(&taken.path),
            Err(BackupError::Upload { path, .. } | BackupError::Copy { path, .. }) => Some(path),
            Err(_) => None,
        };
        if let Some(path) = saved {
            // Otherwise the retries of one outage would push out all older snapshots.
            attempt.file.iter().for_each(|replaced| self.delete(replaced));
            attempt.file = path.file_name().map(|file| file.to_string_lossy().into_owned());
        }

        match &taken {
            Ok(taken) => {
                self.note(|journal| journal.since = Some(self.now()));
                self.prune(&mut ledger, self.scheduled_rule()).await;
                // The next change of a volume may never come to repeat a prune that has failed.
                if ledger.series(volumes::RULE.prefix).next().is_some() {
                    self.prune(&mut ledger, volumes::RULE).await;
                }
                self.prune_orphans(&ledger).await;
                if let Some(server_dir) = self.config.ledger.parent() {
                    let journal = self.journal.lock().clone();
                    crate::replaced::prune(server_dir, &journal);
                }
                for warning in warnings(taken.bytes, self.config.keep_bytes, free_bytes(&self.config.folder)) {
                    tracing::warn!(folder = %self.config.folder.display(), "{warning}");
                }
            }
            Err(error) => {
                tracing::error!(error = %ErrorChain(error), "scheduled snapshot failed");
                attempt.message = Some(ErrorChain(error).to_string());
                self.set_failure(attempt.message.clone());
                self.note(|journal| journal.failure = Some(attempt));
                // An unreachable bucket must not fill the disk.
                if saved.is_some() {
                    self.prune_folder(&ledger, self.scheduled_rule());
                }
            }
        }
    }
}

fn next_time(journal: &Journal, schedule: &SnapshotSchedule, now: Timestamp) -> Option<Timestamp> {
    let failure = journal.failure.as_ref().map(|failure| (failure.time, failure.count));
    let history = History { begin: journal.since.unwrap_or(now), first_delay: None, successes: Vec::new(), failure };

    // A snapshot that was wanted ahead of its time is retried too.
    if failure.is_some() { history.retry_time(now).or(Some(now)) } else { history.next_time(schedule, now) }
}

fn next_attempt(last: Option<&Failure>, schedule: Option<&SnapshotSchedule>, now: Timestamp) -> Failure {
    let Some(last) = last else { return Failure { time: now, count: 1, message: None, file: None } };
    let next_scheduled = schedule.and_then(|schedule| schedule.cron.next(last.time, &schedule.zone));
    Failure {
        time: now,
        count: last.count.saturating_add(1),
        message: Some(last.message.clone().unwrap_or_else(|| "the server stopped during the snapshot".to_owned())),
        file: last.file.clone().filter(|_| next_scheduled.is_some_and(|next| now < next)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(hours: i64) -> Timestamp {
        Timestamp::from_secs(hours * 3600)
    }

    fn next(since: i64, failed: Option<i64>, now: i64) -> Timestamp {
        let failure = failed.map(|time| Failure { time: hour(time), count: 20, message: None, file: None });
        let journal = Journal { since: Some(hour(since)), failure, ..Journal::default() };
        next_time(&journal, &"0 */12 * * *".parse().unwrap(), hour(now)).unwrap()
    }

    #[test]
    fn a_missed_snapshot_stays_due() {
        assert_eq!(next(1, None, 2), hour(12));
        assert_eq!(next(1, None, 100), hour(12));
    }

    #[test]
    fn a_failure_is_retried_whether_or_not_a_snapshot_is_due() {
        assert_eq!(next(1, Some(12), 12), hour(13));
        assert_eq!(next(1, Some(2), 2), hour(3));
    }

    #[test]
    fn a_clock_that_was_ahead_postpones_nothing() {
        assert!(next(9000, None, 2) <= hour(2));
        assert!(next(1, Some(9000), 2) <= hour(2));
    }
}
