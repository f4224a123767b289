//! Flags of `skiff status` and `skiff version`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::values::DnsName;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    Text,
    Json,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 1 if there is an error, and with 0 if there are only warnings or problems of workloads.\n\
                  With KIND/NAME or --namespace, exits with 1 for any problem."
)]
pub struct StatusFlags {
    /// Object to explain, such as deployment/web
    #[arg(value_name = "KIND/NAME", conflicts_with = "bundle")]
    pub object: Option<String>,
    /// Namespace of the object; without an object, show only the problems of this namespace
    #[arg(short, long, value_name = "NAME", conflicts_with = "bundle")]
    pub namespace: Option<DnsName>,
    /// Data directory of the server or agent
    #[arg(short, long, value_name = "DIR", env = "SKIFF_DATA_DIR", default_value = super::DATA_DIR)]
    pub data_dir: PathBuf,
    /// Kubeconfig of the server to ask [default: $KUBECONFIG if it is for another cluster, else the credentials of this
    /// machine, else ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// `--data-dir` or `--config` is on the command line, so the user's own kubeconfigs do not apply.
    #[arg(long, hide = true)]
    pub names_machine: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
    /// Write an archive for a bug report, without secrets [default: skiff-status-TIME.tar.gz]
    #[arg(long, value_name = "FILE", conflicts_with = "output")]
    pub bundle: Option<Option<PathBuf>>,
}

#[derive(Debug, Args)]
pub struct VersionFlags {
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
}
