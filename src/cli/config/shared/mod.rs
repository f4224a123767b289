//! The settings of the cluster, which all its machines share. See `docs/development/design/settings.md`.
//!
//! A flag is such a setting if [`ServerSharedFlags`] or [`NodeSharedFlags`] has it. Its stored form, its row in
//! `skiff config` and the machines that get it follow from that.

mod content;
mod fitness;
pub mod memory;
pub mod record;
mod values;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use clap::{Args, FromArgMatches};

use crate::acme::AcmeFlags;
use crate::alerts::AlertFlags;
use crate::container_logs::LogForwardFlags;
use crate::failures::FailoverFlag;
use crate::images::ImageFlags;
use crate::load_balancer::LoadBalancerFlags;
use crate::snapshots::{self, BackupFlags};
use crate::volume_backups::VolumeBackupFlags;
use skiff_backup::repositories::VolumeBackupConfig;
use skiff_backup::s3::S3;
use skiff_base::clock::SystemClock;
use skiff_kubelet::logs::forward::Destination;
use skiff_runtime::images::context::ImageSettings;

pub use content::Content;
pub use fitness::Fitness;
pub use values::{Area, Definition, Values, definitions, fingerprint, is_of_logs};

/// The settings with which servers do their duties.
#[derive(Debug, Args)]
pub struct ServerSharedFlags {
    #[command(flatten)]
    pub load_balancer: LoadBalancerFlags,
    #[command(flatten)]
    pub alerts: AlertFlags,
    #[command(flatten)]
    pub failover: FailoverFlag,
    #[command(flatten)]
    pub backup: BackupFlags,
    #[command(flatten)]
    pub volume_backups: VolumeBackupFlags,
    #[command(flatten)]
    pub acme: AcmeFlags,
}

/// The settings that every node gets, secret ones included.
#[derive(Debug, Args)]
pub struct NodeSharedFlags {
    #[command(flatten)]
    pub images: ImageFlags,
    #[command(flatten)]
    pub log_forward: LogForwardFlags,
}

#[derive(Debug, Args)]
pub(crate) struct SharedFlags {
    #[command(flatten)]
    pub server: ServerSharedFlags,
    #[command(flatten)]
    pub node: NodeSharedFlags,
}

/// What a machine adds to the settings when it reads them.
#[derive(Clone, Debug)]
pub struct Machine {
    pub name: String,
    pub data_dir: PathBuf,
    pub snapshot_folder: PathBuf,
    /// `registries.yaml` applies only to a containerd that skiff starts.
    pub runs_containerd: bool,
    /// Its own `registries.yaml` names these files. Another program may renew them, so they outrank the cluster's copies.
    pub own_tls_files: Vec<String>,
}

/// The settings of the cluster, as one machine uses them.
pub struct Shared {
    /// The other fields follow from these.
    pub values: Values,
    pub load_balancer: LoadBalancerFlags,
    pub alerts: skiff_alerts::Settings,
    pub failover: bool,
    pub backup: skiff_backup::Config,
    /// `None` without `--volume-backups`.
    pub volume_backups: Option<VolumeBackupConfig>,
    /// `None` without `--acme-email` and `--local-ca-domains`.
    pub certificates: Option<Arc<skiff_acme::Settings>>,
    pub images: ImageSettings,
    pub log_destination: Option<Destination>,
}

impl SharedFlags {
    /// An agent has no flags for the settings of servers, so those have their defaults.
    pub fn of_agent(node: NodeSharedFlags) -> Result<Self> {
        let defaults = values::command().try_get_matches_from(Values::default().arguments())?;
        Ok(Self { server: ServerSharedFlags::from_arg_matches(&defaults)?, node })
    }
}

impl Shared {
    /// Checks the values against each other. It reads no file, because the values have the content of their files.
    pub fn read(values: Values, machine: &Machine, warnings: &mut Vec<String>) -> Result<Self> {
        let matches = values::command().try_get_matches_from(values.arguments()).map_err(|error| {
            let text = error.to_string();
            anyhow!("{}", text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default())
        })?;
        Self::of_flags(SharedFlags::from_arg_matches(&matches)?, values, machine, warnings)
    }

    /// Returns the settings of a machine that starts with the flags `own`, until it hears from its cluster.
    ///
    /// Its flags have to be valid, either alone or together with the settings that it remembers.
    pub(crate) fn at_start(
        own: SharedFlags,
        given: &Values,
        remembered: Option<Values>,
        machine: &Machine,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let alone = Self::of_flags(own, given.clone(), machine, warnings).and_then(Self::checked);
        let together = remembered.filter(|values| values != given).map(|it| Self::read(it, machine, &mut Vec::new()));
        match together {
            Some(Ok(together)) => Ok(together),
            Some(Err(_)) | None => alone,
        }
    }

    /// Fails if no client can be built for the bucket. That loads certificates, so only new values are checked.
    pub fn checked(self) -> Result<Self> {
        self.backup.s3.clone().map(|bucket| S3::new(bucket, SystemClock::shared())).transpose()?;
        Ok(self)
    }

    fn of_flags(flags: SharedFlags, values: Values, machine: &Machine, warnings: &mut Vec<String>) -> Result<Self> {
        let SharedFlags { server, node } = flags;
        Ok(Self {
            values,
            load_balancer: server.load_balancer,
            alerts: server.alerts.read(&machine.name)?,
            failover: server.failover.failover,
            volume_backups: server.volume_backups.read(&server.backup)?,
            backup: snapshots::backup(server.backup, machine)?,
            certificates: server.acme.read()?.map(Arc::new),
            images: node.images.read(machine, warnings)?,
            log_destination: node.log_forward.read()?,
        })
    }
}

/// Omits the values, some of which are secret.
impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Shared").field(&self.values).finish()
    }
}
