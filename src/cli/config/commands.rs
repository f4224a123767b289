//! The home of new subcommands. The enums `Command` and `Task` are released, and take no new variant.

use std::path::PathBuf;

use clap::{Args, CommandFactory, Subcommand};

use crate::flags::Cli;
use crate::local;
use crate::values::DnsName;
use crate::volume::YesFlag;

#[derive(Debug, Subcommand)]
pub enum FurtherCommand {
    /// Manage the machines of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Try the receivers of alerts
    #[command(subcommand)]
    Alert(AlertCommand),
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
