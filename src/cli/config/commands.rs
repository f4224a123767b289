//! The subcommands, and the flags of those that have only a few.

use std::path::PathBuf;

use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::flags::{
    AgentFlags, EncryptCommand, MemberCommand, ServerFlags, SnapshotCommand, TokensFlags, UiFlags, WaitFlags,
};
use crate::local;
use crate::values::{DnsName, DurationValue};
use crate::volume::YesFlag;

/// Kubernetes in one binary
#[derive(Debug, Parser)]
#[command(name = "skiff", version = skiff_base::version::VERSION, subcommand_required = true, arg_required_else_help = true)]
#[command(after_help = crate::help::OVERVIEW)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "one value per process")]
pub enum Command {
    /// Run a server: the control plane and a node
    #[command(after_help = crate::help::SERVER.examples)]
    Server(Box<ServerFlags>),
    /// Run an agent: a node that joins a cluster
    #[command(after_help = crate::help::AGENT.examples)]
    Agent(Box<AgentFlags>),
    /// Show the state of this machine and its cluster, and each problem with its remedy
    Status(crate::status::StatusFlags),
    /// Show and change the settings that all machines of the cluster share
    Config(crate::change::ConfigFlags),
    /// Print the token for joining servers and agents, and manage bootstrap tokens
    Token(TokensFlags),
    /// Open the dashboard in a browser
    Ui(UiFlags),
    /// Check the configuration and the machine before an installation or upgrade
    Check(crate::check::CheckFlags),
    /// Wait until a node is Ready
    Wait(WaitFlags),
    /// Manage encryption at rest
    #[command(subcommand)]
    SecretsEncrypt(EncryptCommand),
    /// List and rotate certificates and certificate authorities
    #[command(subcommand)]
    Certificate(crate::certificate::CertificateCommand),
    /// Import a k3s, kubeadm or k0s cluster into a new data directory
    Migrate(Box<crate::migrate::MigrateFlags>),
    /// Manage the servers of the cluster
    #[command(subcommand)]
    Member(MemberCommand),
    /// Manage snapshots of the cluster state
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// List, back up, restore and move local volumes
    #[command(subcommand)]
    Volume(crate::volume::VolumeCommand),
    /// Import, list and remove the images of the cluster
    #[command(subcommand)]
    Image(crate::image_command::ImageCommand),
    /// Bring a lost cluster back on this machine, with the data of its volumes
    Restore(Box<crate::site::SiteFlags>),
    #[command(flatten)]
    Host(crate::host::HostCommand),
    /// Print the completion script for a shell
    #[command(after_help = crate::help::COMPLETION)]
    Completion {
        /// Shell that reads the script
        shell: crate::help::Shell,
    },
    /// Print the version
    Version(crate::status::VersionFlags),
    /// Manage the machines of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Try the receivers of alerts
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Give a colleague or a CI job access to one namespace
    #[command(subcommand)]
    Access(AccessCommand),
    /// Print an administrator's kubeconfig for use on another computer
    Kubeconfig(crate::remote::KubeconfigFlags),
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
    local::with_config_flag(Cli::command())
}
