//! The flags of `skiff volume`.

use std::fmt;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand, ValueEnum};

use super::flags::SnapshotSourceFlags;
use super::status::Output;
use super::values::DnsName;
use skiff_backup::repositories::Destination;

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List local and replicated volumes, and directories that belong to none
    List(ListFlags),
    /// List backups
    Backups(BackupsFlags),
    /// Back up volumes now
    Backup(BackupFlags),
    /// Replace the data of a volume with a backup
    Restore(RestoreFlags),
    /// Move volumes to another node, or to another disk of their node
    Move(MoveFlags),
    /// Turn local volumes into replicated ones, or back; their pods are restarted
    Convert(ConvertFlags),
    /// Show what is known of the copies of a replicated volume that waits, and go on with one of them
    Choose(ChooseFlags),
    /// Bring back a claim that was deleted during the last day, with its data
    Undelete(UndeleteFlags),
    /// Erase a backup
    Forget(ForgetFlags),
    /// Print the location and password of a repository for restic; needs no running server
    ResticEnv(Box<ResticEnvFlags>),
}

#[derive(Debug, Args)]
pub struct ApiFlags {
    /// Namespace [default: `default` for a name, otherwise all]
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<DnsName>,
    /// Kubeconfig; $KUBECONFIG replaces the default
    #[arg(long, value_name = "FILE", env = "SKIFF_WRITE_KUBECONFIG", default_value = super::KUBECONFIG_FILE)]
    pub kubeconfig: PathBuf,
}

#[derive(Debug, Args)]
pub struct WaitFlag {
    /// Start the operation, and do not wait for its end
    #[arg(long)]
    pub no_wait: bool,
}

#[derive(Debug, Args)]
pub struct YesFlag {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct ListFlags {
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct BackupsFlags {
    /// NAME or NAMESPACE/NAME of a claim
    pub claim: Option<String>,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct BackupFlags {
    /// NAME or NAMESPACE/NAME of each claim
    #[arg(value_name = "CLAIM", required_unless_present = "all")]
    pub claims: Vec<String>,
    /// All local volumes, except those whose schedule is never
    #[arg(long, conflicts_with = "claims")]
    pub all: bool,
    #[command(flatten)]
    pub wait: WaitFlag,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct RestoreFlags {
    /// NAME or NAMESPACE/NAME of a claim
    #[arg(required_unless_present = "missing")]
    pub claim: Option<String>,
    /// Backup to take the data from [default: the newest]
    #[arg(long, value_name = "NAME")]
    pub backup: Option<DnsName>,
    /// Keep the replaced directory on its node
    #[arg(long)]
    pub keep_old_data: bool,
    /// All volumes whose directory is missing on their node
    #[arg(long, conflicts_with_all = ["claim", "backup", "keep_old_data"])]
    pub missing: bool,
    #[command(flatten)]
    pub confirm: YesFlag,
    #[command(flatten)]
    pub wait: WaitFlag,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct MoveFlags {
    /// NAME or NAMESPACE/NAME of each claim
    #[arg(value_name = "CLAIM", required_unless_present = "all_from", requires = "to")]
    pub claims: Vec<String>,
    /// Target node [default: with --all-from, one that fits]
    #[arg(long, value_name = "NODE")]
    pub to: Option<DnsName>,
    /// One of the target node's directories for volumes [default: one that the storage class allows]
    #[arg(long, value_name = "DIR", requires = "to")]
    pub path: Option<String>,
    /// All local volumes of this node, and its copies of replicated ones
    #[arg(long, value_name = "NODE", conflicts_with = "claims")]
    pub all_from: Option<DnsName>,
    /// Take the data from backups, because the node is deleted or out of service
    #[arg(long)]
    pub from_backup: bool,
    /// Backup to take the data from [default: the newest]
    #[arg(long, value_name = "NAME", requires = "from_backup", conflicts_with = "all_from")]
    pub backup: Option<DnsName>,
    #[command(flatten)]
    pub confirm: YesFlag,
    #[command(flatten)]
    pub wait: WaitFlag,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct ConvertFlags {
    /// NAME or NAMESPACE/NAME of each claim
    #[arg(value_name = "CLAIM", required = true)]
    pub claims: Vec<String>,
    /// What the volumes become
    #[arg(long, value_name = "KIND")]
    pub to: VolumeKind,
    #[command(flatten)]
    pub wait: WaitFlag,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum VolumeKind {
    Replicated,
    Local,
}

#[derive(Debug, Args)]
pub struct ChooseFlags {
    /// NAME or NAMESPACE/NAME of the claim
    pub claim: String,
    /// Node of the copy [default: the only running node with a whole copy]
    #[arg(long, value_name = "NODE")]
    pub node: Option<DnsName>,
    #[command(flatten)]
    pub confirm: YesFlag,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct ForgetFlags {
    /// NAME or NAMESPACE/NAME of a backup
    pub backup: String,
    #[command(flatten)]
    pub confirm: YesFlag,
    #[command(flatten)]
    pub wait: WaitFlag,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct UndeleteFlags {
    /// NAME or NAMESPACE/NAME of the claim
    pub claim: String,
    /// Name of the volume, if the claim was deleted more than once
    #[arg(long, value_name = "NAME")]
    pub volume: Option<DnsName>,
    #[command(flatten)]
    pub api: ApiFlags,
}

#[derive(Debug, Args)]
pub struct ResticEnvFlags {
    /// NAME or NAMESPACE/NAME of a claim, or a repository; without one, the repositories are listed
    pub claim: Option<String>,
    /// Namespace of the claim
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<DnsName>,
    #[command(flatten)]
    pub site: DestinationFlags,
}

/// Where a site's backups are, and what decrypts them.
#[derive(Debug, Args)]
pub struct DestinationFlags {
    /// Where the backups are: s3, or a directory [default: s3]
    #[arg(long, value_name = "DESTINATION", env = "SKIFF_VOLUME_BACKUPS", num_args = 0..=1, default_missing_value = "s3")]
    pub volume_backups: Option<String>,
    #[command(flatten)]
    pub from: SnapshotSourceFlags,
}

/// A claim or a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Named {
    pub namespace: String,
    pub name: String,
}

impl Named {
    /// `text` is `NAME` or `NAMESPACE/NAME`. `flag` is `--namespace`.
    pub fn parse(text: &str, flag: Option<&DnsName>) -> Result<Self> {
        let flag = flag.map(|name| name.0.as_str());
        let (namespace, name) = text.split_once('/').unwrap_or((flag.unwrap_or("default"), text));
        if [namespace, name].iter().any(|part| part.parse::<DnsName>().is_err()) {
            bail!("invalid name {text:?}: expected NAME or NAMESPACE/NAME");
        }
        if flag.is_some_and(|flag| flag != namespace) {
            bail!("{text} is not in the namespace of --namespace");
        }
        Ok(Self { namespace: namespace.into(), name: name.into() })
    }
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl ApiFlags {
    pub fn named(&self, text: &str) -> Result<Named> {
        Named::parse(text, self.namespace.as_ref())
    }

    /// The namespace to list; empty for all.
    pub fn scope(&self) -> &str {
        self.namespace.as_ref().map_or("", |name| name.0.as_str())
    }
}

impl DestinationFlags {
    pub fn destination(&self) -> Result<Destination> {
        match self.volume_backups.as_deref() {
            Some(path) if path.starts_with('/') => Ok(Destination::Directory(path.into())),
            None | Some("s3" | "true") => {
                let missing =
                    "name the backups' place with --s3-bucket and its flags, or with --volume-backups=DIRECTORY";
                Ok(Destination::S3(self.from.s3.bucket()?.context(missing)?))
            }
            Some(other) => bail!("invalid value '{other}' for '--volume-backups': expected s3, or an absolute path"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_in_one_namespace() {
        let shop = DnsName("shop".into());
        let parse = |text, flag| Named::parse(text, flag).map(|named| named.to_string()).ok();

        assert_eq!(parse("data", None).as_deref(), Some("default/data"));
        assert_eq!(parse("data", Some(&shop)).as_deref(), Some("shop/data"));
        assert_eq!(parse("shop/data", Some(&shop)).as_deref(), Some("shop/data"));
        for text in ["other/data", "shop/", "/data", "shop/a/b", "shop/a?b"] {
            assert_eq!(parse(text, Some(&shop)), None, "{text}");
        }
    }

    #[test]
    fn no_command_guesses_its_volumes() {
        let parses = |line: &str| {
            let line = format!("skiff volume {line} --kubeconfig /k");
            crate::parse(line.split(' ').map(Into::into)).is_ok()
        };
        for line in ["list -o json", "backup a b", "restore --missing", "move a --to n", "move --all-from n"] {
            assert!(parses(line), "{line}");
        }
        for line in ["backup", "backup a --all", "restore", "restore a --missing", "move a", "move --to n"] {
            assert!(!parses(line), "{line}");
        }
    }
}
