//! When a claim is backed up and its repository checked, and what its annotations say. Pure.

use std::time::Duration;

use skiff_backup::SnapshotSchedule;
use skiff_backup::repositories::Retention;
use skiff_backup::timetable::is_future;
use skiff_object::{Meta, Timestamp};
use skiff_volume_api::backups::{FREEZE_TIMEOUT, FREEZE_TIMEOUT_MAX, RETENTION, SCHEDULE, freeze_timeout_seconds};

/// The data of a repository is read in this many parts.
pub const CHECK_PARTS: u32 = 10;
/// Lets the first pod of a new volume start and initialize it.
pub const FIRST_DELAY: Duration = Duration::from_secs(60);
const FREEZE_TIMEOUT_DEFAULT_SECONDS: u32 = 10;

/// The settings of one claim.
pub struct Policy {
    pub schedule: Option<SnapshotSchedule>,
    /// `None` if the annotation is invalid: the default could erase what it was meant to keep.
    pub retention: Option<Retention>,
    pub freeze_timeout_seconds: u32,
    /// A message for each invalid annotation.
    pub problems: Vec<String>,
}

impl Policy {
    pub fn of(claim: &Meta, schedule: Option<&SnapshotSchedule>, retention: &Retention) -> Self {
        let mut policy = Self {
            schedule: schedule.cloned(),
            retention: Some(*retention),
            freeze_timeout_seconds: FREEZE_TIMEOUT_DEFAULT_SECONDS,
            problems: Vec::new(),
        };

        match claim.annotation(SCHEDULE) {
            None => (),
            Some("never") => policy.schedule = None,
            Some(text) => match parse_cron(text) {
                Some(schedule) => policy.schedule = Some(schedule),
                None => policy.problems.push(format!(
                    "{SCHEDULE} is neither \"never\" nor a schedule such as \"0 */12 * * *\"; using the default"
                )),
            },
        }
        if let Some(text) = claim.annotation(RETENTION) {
            policy.retention = text.parse().ok();
            if policy.retention.is_none() {
                policy
                    .problems
                    .push(format!("{RETENTION} is not like \"7\" or \"last=3,daily=7\"; keeping all backups"));
            }
        }
        if let Some(text) = claim.annotation(FREEZE_TIMEOUT) {
            match freeze_timeout_seconds(text) {
                Some(seconds) => policy.freeze_timeout_seconds = seconds,
                None => policy.problems.push(format!(
                    "{FREEZE_TIMEOUT} is not a duration of at most {FREEZE_TIMEOUT_MAX:?}; using the default"
                )),
            }
        }
        policy
    }
}

/// When a repository is checked next. `last` is the time of its last check, or of its first backup.
pub fn next_check(schedule: &SnapshotSchedule, last: Timestamp, now: Timestamp) -> Option<Timestamp> {
    if is_future(last, now) { Some(now) } else { schedule.cron.next(last, &schedule.zone) }
}

/// The part of the data that a check reads, from 1. It follows from the time, so that it outlasts restarts.
pub fn check_part(schedule: &SnapshotSchedule, now: Timestamp) -> u32 {
    let number = || {
        let next = schedule.cron.next(now, &schedule.zone)?;
        let period = schedule.cron.next(next, &schedule.zone)?.secs_since(next);
        u32::try_from(next.as_secs().checked_div(period)?.rem_euclid(CHECK_PARTS.into())).ok()
    };
    number().unwrap_or(0) + 1
}

/// `CLAIM-YYYYMMDD-HHMMSS`, in UTC.
pub fn backup_name(claim: &str, now: Timestamp) -> String {
    let claim: String = claim.chars().take(200).collect();
    let time = now.to_string().replace(['-', ':', 'Z'], "").replace('T', "-");
    format!("{}-{time}", claim.trim_end_matches('.'))
}

fn parse_cron(text: &str) -> Option<SnapshotSchedule> {
    let SnapshotSchedule { cron, zone } = text.parse().ok()?;

    // Neither 31 February, nor a backup every second.
    let first = cron.next(Timestamp::UNIX_EPOCH, &zone)?;
    (cron.next(first, &zone)?.secs_since(first) >= 60).then_some(SnapshotSchedule { cron, zone })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::hour;
    use skiff_object::Tree;
    use skiff_object::tree::json;

    fn twice_a_day() -> SnapshotSchedule {
        parse_cron("0 */12 * * *").unwrap()
    }

    #[test]
    fn invalid_annotations_neither_end_backups_nor_erase_any() {
        let policy = |meta: Tree| {
            let meta: Meta = serde_json::from_str(&meta.to_string()).unwrap();
            Policy::of(&meta, Some(&twice_a_day()), &"7".parse().unwrap())
        };
        let invalid = json!({"annotations": {SCHEDULE: "0 0 31 2 *", RETENTION: "all", FREEZE_TIMEOUT: "5h"}});
        let never = json!({"annotations": {SCHEDULE: "never", FREEZE_TIMEOUT: "500ms"}});

        let invalid = policy(invalid);
        assert_eq!(invalid.problems.len(), 3);
        assert!(invalid.schedule.is_some() && invalid.retention.is_none());

        let never = policy(never);
        assert!(never.schedule.is_none() && never.problems.is_empty());
        assert_eq!(never.freeze_timeout_seconds, 1);
    }

    #[test]
    fn checks_read_all_parts_in_turn() {
        let mut parts: Vec<u32> = (0..10).map(|turn| check_part(&twice_a_day(), hour(12 * turn))).collect();
        parts.sort_unstable();
        assert_eq!(parts, (1..=CHECK_PARTS).collect::<Vec<_>>());
    }

    #[test]
    fn a_scheduled_backup_is_named_after_its_claim_and_time() {
        assert_eq!(backup_name("data", hour(25)), "data-19700102-010000");
    }
}
