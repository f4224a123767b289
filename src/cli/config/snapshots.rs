//! Flags for snapshots and S3, with k3s's names without the prefix `etcd-`.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::{ArgAction, Args};

use super::absolute;
use super::shared::{Content, Machine};
use super::values::{DnsName, SecretText};
use skiff_backup::s3::{Lookup, S3Config};
use skiff_backup::{Config, SnapshotSchedule};

#[derive(Debug, Args)]
#[command(next_help_heading = "Snapshots")]
pub struct BackupFlags {
    /// Disable scheduled snapshots
    #[arg(long, env = "SKIFF_DISABLE_SNAPSHOTS")]
    pub disable_snapshots: bool,
    /// Schedule of snapshots in cron format, in UTC or after `TZ=ZONE`
    #[arg(long, value_name = "CRON", env = "SKIFF_SNAPSHOT_SCHEDULE_CRON", default_value = "0 */12 * * *")]
    pub snapshot_schedule_cron: Cron,
    /// Prefix of the file names of scheduled snapshots
    #[arg(long, value_name = "NAME", env = "SKIFF_SNAPSHOT_NAME", default_value = "scheduled")]
    pub snapshot_name: DnsName,
    /// Number of scheduled snapshots to keep
    #[arg(long, value_name = "COUNT", env = "SKIFF_SNAPSHOT_RETENTION", default_value_t = 5,
          value_parser = clap::value_parser!(u32).range(1..))]
    pub snapshot_retention: u32,
    /// Maximum total size of scheduled snapshots on disk, in megabytes. The newest is always kept
    #[arg(long, value_name = "MEGABYTES", env = "SKIFF_SNAPSHOT_RETENTION_SIZE", default_value_t = 1024,
          value_parser = clap::value_parser!(u32).range(1..))]
    pub snapshot_retention_size: u32,
    /// Compress snapshots
    #[arg(long, value_name = "BOOL", env = "SKIFF_SNAPSHOT_COMPRESS", action = ArgAction::Set, default_value_t = true,
          num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub snapshot_compress: bool,
    #[command(flatten)]
    pub s3: S3Flags,
}

#[derive(Debug, Args)]
pub struct SnapshotDirFlag {
    /// Directory for snapshots [default: server/snapshots in --data-dir]
    #[arg(long, value_name = "DIR", env = "SKIFF_SNAPSHOT_DIR")]
    pub snapshot_dir: Option<PathBuf>,
}

impl SnapshotDirFlag {
    /// The directory of the snapshots.
    pub fn folder(&self, data_dir: &Path) -> Result<PathBuf> {
        let given = self.snapshot_dir.as_deref();
        given.map_or_else(|| Ok(data_dir.join("server/snapshots")), absolute)
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "S3")]
pub struct S3Flags {
    /// Store snapshots in an S3-compatible bucket too
    #[arg(long, env = "SKIFF_S3")]
    pub s3: bool,
    /// S3 endpoint
    #[arg(long, value_name = "HOST[:PORT]", env = "SKIFF_S3_ENDPOINT", default_value = "s3.amazonaws.com")]
    pub s3_endpoint: String,
    /// CA certificates to verify the S3 endpoint with [default: those of the system]
    #[arg(long, value_name = "FILE", env = "SKIFF_S3_ENDPOINT_CA")]
    pub s3_endpoint_ca: Option<Content>,
    /// Do not verify the certificate of the S3 endpoint
    #[arg(long, env = "SKIFF_S3_SKIP_SSL_VERIFY")]
    pub s3_skip_ssl_verify: bool,
    /// Connect to the S3 endpoint without TLS
    #[arg(long, env = "SKIFF_S3_INSECURE")]
    pub s3_insecure: bool,
    /// S3 bucket
    #[arg(long, value_name = "NAME", env = "SKIFF_S3_BUCKET")]
    pub s3_bucket: Option<String>,
    /// S3 bucket addressing: dns (BUCKET.HOST), path (HOST/BUCKET), or auto (by provider)
    #[arg(long, value_name = "TYPE", env = "SKIFF_S3_BUCKET_LOOKUP_TYPE", default_value = "auto",
          value_parser = ["auto", "dns", "path"])]
    pub s3_bucket_lookup_type: String,
    /// S3 region
    #[arg(long, value_name = "NAME", env = "SKIFF_S3_REGION", default_value = "us-east-1")]
    pub s3_region: String,
    /// Folder in the S3 bucket
    #[arg(long, value_name = "PATH", env = "SKIFF_S3_FOLDER", default_value = "")]
    pub s3_folder: String,
    /// S3 access key ID
    #[arg(long, value_name = "ID", env = "SKIFF_S3_ACCESS_KEY", default_value = "")]
    pub s3_access_key: String,
    /// S3 secret access key
    #[arg(long, value_name = "SECRET", env = "SKIFF_S3_SECRET_KEY", hide_env_values = true)]
    pub s3_secret_key: Option<SecretText>,
    /// File that contains the S3 secret access key
    #[arg(long, value_name = "FILE", env = "SKIFF_S3_SECRET_KEY_FILE", conflicts_with = "s3_secret_key")]
    pub s3_secret_key_file: Option<Content>,
    /// S3 session token of temporary credentials
    #[arg(long, value_name = "TOKEN", env = "SKIFF_S3_SESSION_TOKEN", hide_env_values = true)]
    pub s3_session_token: Option<SecretText>,
    /// Seconds without progress after which an upload or download fails
    #[arg(long, value_name = "SECONDS", env = "SKIFF_S3_TIMEOUT", default_value_t = 300,
          value_parser = clap::value_parser!(u64).range(1..=86400))]
    pub s3_timeout: u64,
}

/// Schedule of the snapshots.
#[derive(Clone, Debug)]
pub struct Cron(pub(super) SnapshotSchedule);

impl FromStr for Cron {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(Self)
    }
}

/// The value of [`Config::ledger`].
pub fn ledger(data_dir: &Path) -> PathBuf {
    data_dir.join("server/snapshot-ledger")
}

pub(crate) fn backup(flags: BackupFlags, machine: &Machine) -> Result<Config> {
    Ok(Config {
        schedule: (!flags.disable_snapshots).then_some(flags.snapshot_schedule_cron.0),
        name: flags.snapshot_name.0,
        folder: machine.snapshot_folder.clone(),
        ledger: ledger(&machine.data_dir),
        keep: flags.snapshot_retention as usize,
        keep_bytes: u64::from(flags.snapshot_retention_size) << 20,
        compress: flags.snapshot_compress,
        s3: flags.s3.settings()?,
    })
}

impl S3Flags {
    /// `None` without `--s3`.
    pub fn settings(&self) -> Result<Option<S3Config>> {
        ensure!(!self.s3 || self.s3_bucket.is_some(), "--s3 requires --s3-bucket");
        if self.s3 { self.bucket() } else { Ok(None) }
    }

    /// `None` without `--s3-bucket`.
    pub fn bucket(&self) -> Result<Option<S3Config>> {
        let Some(bucket) = &self.s3_bucket else { return Ok(None) };
        let secret_key = match (&self.s3_secret_key, &self.s3_secret_key_file) {
            (Some(secret), _) => secret.0.clone(),
            (None, Some(file)) => file.read("--s3-secret-key-file")?.trim().to_owned(),
            (None, None) => String::new(),
        };
        if self.s3_access_key.is_empty() || secret_key.is_empty() {
            bail!("--s3 requires --s3-access-key, and --s3-secret-key or --s3-secret-key-file");
        }
        if self.s3_endpoint.contains("://") {
            bail!("invalid value '{}' for '--s3-endpoint': expected HOST or HOST:PORT", self.s3_endpoint);
        }
        Ok(Some(S3Config {
            endpoint: self.s3_endpoint.trim_end_matches('/').to_owned(),
            bucket: bucket.clone(),
            lookup: match self.s3_bucket_lookup_type.as_str() {
                "dns" => Lookup::Dns,
                "path" => Lookup::Path,
                _ => Lookup::Auto,
            },
            region: self.s3_region.clone(),
            folder: self.s3_folder.trim_matches('/').to_owned(),
            access_key: self.s3_access_key.clone(),
            secret_key,
            session_token: self.s3_session_token.as_ref().map(|token| token.0.clone()),
            ca_pem: self.s3_endpoint_ca.as_ref().map(|file| file.read("--s3-endpoint-ca")).transpose()?,
            skip_verify: self.s3_skip_ssl_verify,
            insecure: self.s3_insecure,
            timeout: Duration::from_secs(self.s3_timeout),
        }))
    }
}
