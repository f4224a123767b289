//! Scheduled snapshots.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::{Backup, SnapshotSchedule};
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_object::cron::Schedule;
use skiff_object::zone::Zone;

/// Changes of the clock are noticed after this time at the latest.
const SLEEP_MAX: Duration = Duration::from_secs(900);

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
    /// Saves snapshots on schedule until the scope stops.
    pub fn start(self: &Arc<Self>, scope: &Scope) {
        scope.supervise_with("snapshots", self.clone(), |backup| {
            Box::pin(async {
                backup.free_space().await;
                if let Some(schedule) = &backup.config.schedule {
                    backup.run_schedule(schedule).await;
                }
            })
        });
    }

    /// Adds a snapshot to the scheduled ones, without waiting for it. Does nothing if no schedule runs.
    pub fn take_soon(&self) {
        self.wanted.notify_one();
    }

    async fn run_schedule(&self, schedule: &SnapshotSchedule) {
        let mut since = self.now();
        while let Some(due) = schedule.cron.next(since, &schedule.zone) {
            match due_state(since, due, self.now()) {
                DueState::Due => self.take_scheduled().await,
                DueState::Waiting(left) => {
                    if tokio::time::timeout(left.min(SLEEP_MAX), self.wanted.notified()).await.is_ok() {
                        self.take_scheduled().await;
                    }
                    continue;
                }
                DueState::ClockSetBack => tracing::info!("the clock was set back; rescheduling the next snapshot"),
            }
            since = self.now();
        }
        tracing::warn!("--snapshot-schedule-cron never matches: no snapshots are scheduled");
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }
}

/// What to do about a snapshot that was scheduled at an earlier time.
#[derive(Debug, PartialEq)]
enum DueState {
    Due,
    Waiting(Duration),
    /// The clock was set back, so the scheduled time may be years ahead.
    ClockSetBack,
}

fn due_state(since: Timestamp, due: Timestamp, now: Timestamp) -> DueState {
    match u64::try_from(due.as_secs() - now.as_secs()) {
        _ if now < since => DueState::ClockSetBack,
        Err(_) | Ok(0) => DueState::Due,
        Ok(left) => DueState::Waiting(Duration::from_secs(left)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schedule_follows_clock_changes() {
        let at = Timestamp::from_secs;
        assert_eq!(due_state(at(100), at(160), at(130)), DueState::Waiting(Duration::from_secs(30)));
        assert_eq!(due_state(at(100), at(160), at(160)), DueState::Due);
        assert_eq!(due_state(at(100), at(160), at(900_000_000)), DueState::Due);
        assert_eq!(due_state(at(900_000_000), at(900_000_060), at(130)), DueState::ClockSetBack);
    }
}
