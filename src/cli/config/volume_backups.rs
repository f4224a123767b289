//! Flags for backups of local volumes.

use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Result, bail};
use clap::Args;

use super::snapshots::{BackupFlags, Cron};
use skiff_backup::SnapshotSchedule;
use skiff_backup::repositories::{Destination, Retention, VolumeBackupConfig};
use skiff_object::Quantity;
use skiff_volume_api::jobs::Limits;

#[derive(Debug, Args)]
#[command(next_help_heading = "Volume backups")]
pub struct VolumeBackupFlags {
    /// Back up local volumes to s3 (the bucket of snapshots, also without a value) or to a directory that all servers share
    #[arg(long, value_name = "DESTINATION", env = "SKIFF_VOLUME_BACKUPS", num_args = 0..=1, default_missing_value = "s3")]
    volume_backups: Option<Place>,
    /// Schedule of volume backups in cron format, or never [default: that of snapshots]
    #[arg(long, value_name = "CRON", env = "SKIFF_VOLUME_BACKUP_SCHEDULE_CRON")]
    volume_backup_schedule_cron: Option<CronOrNever>,
    /// Backups to keep of each claim: a number, or numbers by period
    #[arg(
        long,
        value_name = "COUNTS",
        env = "SKIFF_VOLUME_BACKUP_RETENTION",
        default_value = "last=3,daily=7,weekly=4,monthly=6"
    )]
    volume_backup_retention: Retention,
    /// Schedule of checks that read a part of the backups, in cron format, or never
    #[arg(long, value_name = "CRON", env = "SKIFF_VOLUME_BACKUP_CHECK_CRON", default_value = "0 3 * * 0")]
    volume_backup_check_cron: CronOrNever,
    /// Memory of one restic process, such as 256Mi [default: by the size of the machine]
    #[arg(long, value_name = "BYTES", env = "SKIFF_VOLUME_BACKUP_MEMORY_LIMIT", value_parser = memory)]
    volume_backup_memory_limit: Option<u64>,
    /// CPU of one restic process, such as 500m [default: no limit]
    #[arg(long, value_name = "CORES", env = "SKIFF_VOLUME_BACKUP_CPU_LIMIT", value_parser = cpu_millis)]
    volume_backup_cpu_limit: Option<u32>,
    /// Disk throughput of one restic process per second, such as 20Mi [default: no limit]
    #[arg(long, value_name = "BYTES", env = "SKIFF_VOLUME_BACKUP_IO_LIMIT", value_parser = rate)]
    volume_backup_io_limit: Option<u64>,
    /// Network throughput of one restic process per second, such as 2Mi [default: no limit]
    #[arg(long, value_name = "BYTES", env = "SKIFF_VOLUME_BACKUP_BANDWIDTH_LIMIT", value_parser = rate)]
    volume_backup_bandwidth_limit: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    Nowhere,
    S3,
    Directory(PathBuf),
}

#[derive(Clone, Debug)]
struct CronOrNever(Option<SnapshotSchedule>);

impl FromStr for Place {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            // Configuration files and variables write a switch in this way.
            "s3" | "true" => Ok(Self::S3),
            "" | "false" => Ok(Self::Nowhere),
            _ if text.starts_with('/') => Ok(Self::Directory(text.into())),
            _ => Err("expected s3, or the absolute path of a directory"),
        }
    }
}

impl FromStr for CronOrNever {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "never" { Ok(Self(None)) } else { Ok(Self(Some(text.parse::<Cron>()?.0))) }
    }
}

impl VolumeBackupFlags {
    /// `None` without `--volume-backups`.
    pub fn read(self, snapshots: &BackupFlags) -> Result<Option<VolumeBackupConfig>> {
        let destination = match self.volume_backups {
            None | Some(Place::Nowhere) => return Ok(None),
            Some(Place::Directory(path)) => Destination::Directory(path),
            // With the bucket alone, no snapshot would get there, and a site could not be restored from it.
            Some(Place::S3) => match snapshots.s3.settings()? {
                Some(bucket) => Destination::S3(bucket),
                None => bail!("--volume-backups=s3 requires --s3 and --s3-bucket; or name a directory instead of s3"),
            },
        };
        let schedule = match self.volume_backup_schedule_cron {
            Some(own) => own.0,
            None => Some(snapshots.snapshot_schedule_cron.0.clone()),
        };

        Ok(Some(VolumeBackupConfig {
            destination,
            schedule,
            retention: self.volume_backup_retention,
            check_schedule: self.volume_backup_check_cron.0,
            limits: Limits {
                memory_bytes: self.volume_backup_memory_limit,
                cpu_millis: self.volume_backup_cpu_limit,
                io_bytes_per_second: self.volume_backup_io_limit,
                network_bytes_per_second: self.volume_backup_bandwidth_limit,
            },
        }))
    }
}

/// The lower bounds here catch a forgotten unit.
fn memory(text: &str) -> Result<u64, &'static str> {
    bytes(text).filter(|bytes| *bytes >= 64 << 20).ok_or("expected at least 64Mi")
}

fn rate(text: &str) -> Result<u64, &'static str> {
    bytes(text).filter(|bytes| *bytes >= 32 << 10).ok_or("expected bytes per second, at least 32Ki")
}

fn cpu_millis(text: &str) -> Result<u32, &'static str> {
    let millis = Quantity::parse(text).ok().and_then(|cores| u32::try_from(cores.millis()).ok());
    millis.filter(|millis| *millis >= 10).ok_or("expected cores such as 2 or 500m, at least 10m")
}

fn bytes(text: &str) -> Option<u64> {
    u64::try_from(Quantity::parse(text).ok()?.value()).ok()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        snapshots: BackupFlags,
        #[command(flatten)]
        volumes: VolumeBackupFlags,
    }

    fn read(args: &str) -> Result<Option<VolumeBackupConfig>> {
        let flags = Flags::try_parse_from(["skiff"].into_iter().chain(args.split_whitespace()))?;
        flags.volumes.read(&flags.snapshots)
    }

    #[test]
    fn one_setting_turns_backups_on() {
        assert!(read("").unwrap().is_none());

        let config = read("--volume-backups --s3 --s3-bucket=b --s3-access-key=a --s3-secret-key=s").unwrap().unwrap();
        assert!(matches!(config.destination, Destination::S3(_)) && config.schedule.is_some());

        let args = "--volume-backups=/nas --volume-backup-schedule-cron=never --volume-backup-cpu-limit=0.5";
        let config = read(args).unwrap().unwrap();
        assert!(config.schedule.is_none());
        assert_eq!(config.limits.cpu_millis, Some(500));
    }

    #[test]
    fn backups_that_would_never_run_are_refused() {
        let error = crate::tests::server_of("--volume-backups=/nas --disable local-storage").unwrap_err();
        assert!(error.to_string().contains("local-storage"));
    }

    #[test]
    fn mistakes_are_refused_with_what_is_expected() {
        for (args, expected) in [
            ("--volume-backups=s3", "--s3-bucket"),
            ("--volume-backups=nas", "absolute path"),
            ("--volume-backup-memory-limit=256", "64Mi"),
            ("--volume-backup-retention=0", "above 0"),
        ] {
            assert!(read(args).unwrap_err().to_string().contains(expected), "{args}");
        }
    }
}
