//! Flags of the commands that are made for a computer outside the cluster.

use std::path::PathBuf;

use clap::Args;

use super::commands::KubeconfigFlag;
use super::flags::SnapshotSourceFlags;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  (umask 077; ssh root@SERVER skiff kubeconfig --name shop >~/.kube/shop.yaml)")]
pub struct KubeconfigFlags {
    /// Name of the cluster, the user and the context [default: the name of the site, as in its alerts]
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// URL at which the other computer reaches the API [default: the first that answers of the virtual IP, --tls-san and
    /// the server's address]
    #[arg(long, value_name = "URL")]
    pub api_url: Option<String>,
    #[command(flatten)]
    pub api: KubeconfigFlag,
}

#[derive(Debug, Args)]
pub struct SnapshotListFlags {
    /// Administrator's kubeconfig of the cluster to ask [default: $KUBECONFIG or ~/.kube/config, unless this machine is
    /// a server of that cluster]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["s3", "snapshot_dir"])]
    pub kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    pub from: SnapshotSourceFlags,
}
