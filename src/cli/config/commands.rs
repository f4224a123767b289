//! The home of new subcommands. The enums `Command` and `Task` are released, and take no new variant.

use std::path::PathBuf;

use clap::{Args, CommandFactory, Subcommand};

use crate::flags::Cli;
use crate::local;
use crate::values::{DnsName, DurationValue};
use crate::volume::YesFlag;

#[derive(Debug, Subcommand)]
pub enum FurtherCommand {
    /// Manage the machines of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Try the receivers of alerts
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Give a colleague or a CI job access to one namespace
    #[command(subcommand)]
    Access(AccessCommand),
}

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Give up a machine that is gone for good: release its pods, restore its volumes elsewhere, and remove it
    Remove(RemoveNodeFlags),
}

#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Have a server send a test message and a sign of life
    Test(KubeconfigFlag),
}

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Print a kubeconfig with a role in one namespace, for a limited time
    Grant(GrantFlags),
    /// List who has been granted access
    List(KubeconfigFlag),
    /// End an access at once
    Revoke(AccessName),
}

#[derive(Debug, Args)]
pub struct GrantFlags {
    #[command(flatten)]
    pub access: AccessName,
    /// ClusterRole that applies in the namespace, such as view, edit or admin
    #[arg(long, value_name = "ROLE", default_value = "view")]
    pub role: String,
    /// How long the access lasts, at least 10m
    #[arg(long, value_name = "DURATION", default_value = "720h")]
    pub ttl: DurationValue,
    /// URL at which the holder reaches the API; by default a server's own address
    #[arg(long, value_name = "URL")]
    pub api_url: Option<String>,
}

#[derive(Debug, Args)]
pub struct AccessName {
    /// Name of the colleague or job, which becomes that of a service account
    #[arg(value_name = "NAME")]
    pub name: DnsName,
    /// Namespace of the access
    #[arg(long, short, value_name = "NAMESPACE")]
    pub namespace: DnsName,
    #[command(flatten)]
    pub api: KubeconfigFlag,
}

#[derive(Debug, Args)]
pub struct RemoveNodeFlags {
    /// Name of the node, server or witness
    #[arg(value_name = "NAME")]
    pub name: DnsName,
    /// Go on although something answers at the node's address, because another machine has got it
    #[arg(long)]
    pub address_reused: bool,
    #[command(flatten)]
    pub confirm: YesFlag,
    #[command(flatten)]
    pub api: KubeconfigFlag,
}

#[derive(Debug, Args)]
pub struct KubeconfigFlag {
    /// Administrator's kubeconfig; $KUBECONFIG replaces the default
    #[arg(long, value_name = "FILE", env = "SKIFF_WRITE_KUBECONFIG", default_value = crate::KUBECONFIG_FILE)]
    pub kubeconfig: PathBuf,
}

/// All subcommands with all their flags.
pub(crate) fn all() -> clap::Command {
    local::with_config_flag(FurtherCommand::augment_subcommands(Cli::command()))
}
