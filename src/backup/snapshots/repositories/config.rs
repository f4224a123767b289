//! The settings of volume backups.

use std::path::PathBuf;
use std::str::FromStr;

use crate::SnapshotSchedule;
use crate::s3::S3Config;
use skiff_volume_api::jobs::Limits;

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
