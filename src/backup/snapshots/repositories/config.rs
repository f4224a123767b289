//! The settings of volume backups.

use std::collections::HashSet;
use std::path::PathBuf;
use std::str::FromStr;

use crate::SnapshotSchedule;
use crate::s3::S3Config;
use skiff_object::Timestamp;
use skiff_volume_api::jobs::Limits;

const DAY_SECS: i64 = 86_400;

#[derive(Clone, Debug)]
pub struct VolumeBackupConfig {
    pub destination: Destination,
    /// For claims without a schedule of their own; `None` is never.
    pub schedule: Option<SnapshotSchedule>,
    pub retention: Retention,
    pub check_schedule: Option<SnapshotSchedule>,
    pub limits: Limits,
}

/// Where snapshots lie, and the repositories in its folder `volumes`.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "one value per process")]
pub enum Destination {
    S3(S3Config),
    Directory(PathBuf),
}

/// How many backups of a claim stay: the newest ones, and the newest of so many days, weeks and months.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub last: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a count above 0, or counts such as last=3,daily=7,weekly=4,monthly=6")]
pub struct InvalidRetention;

impl Retention {
    /// Returns the newest item of each day, week and month that stays. An item can appear once for each of these.
    pub fn newest_of_periods<'a, T>(&self, newest_first: &'a [T], time_of: impl Fn(&T) -> Timestamp) -> Vec<&'a T> {
        let mut kept = Vec::new();
        for (periods, period_of) in [(self.daily, day as fn(_) -> _), (self.weekly, week), (self.monthly, month)] {
            let mut seen = HashSet::new();
            let newest = newest_first.iter().filter(|item| seen.insert(period_of(time_of(item))));
            kept.extend(newest.take(periods.try_into().unwrap_or(usize::MAX)));
        }
        kept
    }
}

pub fn day(time: Timestamp) -> String {
    time.as_secs().div_euclid(DAY_SECS).to_string()
}

/// Weeks begin on Monday, and 1970 began on a Thursday.
fn week(time: Timestamp) -> String {
    (time.as_secs().div_euclid(DAY_SECS) + 3).div_euclid(7).to_string()
}

fn month(time: Timestamp) -> String {
    time.to_string().chars().take("YYYY-MM".len()).collect()
}

impl FromStr for Retention {
    type Err = InvalidRetention;

    fn from_str(text: &str) -> Result<Self, InvalidRetention> {
        let mut retention = Self::default();
        let mut seen = Vec::new();
        for part in text.split(',').map(str::trim) {
            let (name, count) = part.split_once('=').unwrap_or(("last", part));
            let field = match name {
                _ if seen.contains(&name) => return Err(InvalidRetention),
                "last" => &mut retention.last,
                "daily" => &mut retention.daily,
                "weekly" => &mut retention.weekly,
                "monthly" => &mut retention.monthly,
                _ => return Err(InvalidRetention),
            };
            *field = count.parse().map_err(|_| InvalidRetention)?;
            seen.push(name);
        }
        if retention == Self::default() { Err(InvalidRetention) } else { Ok(retention) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_keeps_something_and_says_each_count_once() {
        assert_eq!("7".parse(), Ok(Retention { last: 7, ..Retention::default() }));
        assert_eq!("daily=7, monthly=6".parse(), Ok(Retention { daily: 7, monthly: 6, ..Retention::default() }));
        for text in ["", "0", "daily=0", "-1", "hourly=3", "last=9,last=1", "3,"] {
            assert_eq!(text.parse::<Retention>(), Err(InvalidRetention), "{text}");
        }
    }
}
