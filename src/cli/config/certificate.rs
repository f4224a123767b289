//! Flags of `skiff certificate`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::flags::{AdminFlags, DataDirFlag};

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// List the certificates of this server or agent, and their expiry
    #[command(visible_alias = "check")]
    List(ListFlags),
    /// Replace the certificates and private keys of a running server
    Rotate(RotateFlags),
    /// Replace the certificate authorities of all servers, from their next start on
    RotateCa(RotateCaFlags),
    /// Print the certificate of the local CA, which signs for --local-ca-domains
    LocalCa(LocalCaFlags),
}

#[derive(Debug, Args)]
pub struct ListFlags {
    #[command(flatten)]
    pub dir: DataDirFlag,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table", value_parser = ["table", "json"])]
    pub output: String,
}

#[derive(Debug, Args)]
pub struct RotateFlags {
    /// Certificates, as `skiff certificate list` names them [default: all]
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub admin: AdminFlags,
}

#[derive(Debug, Args)]
pub struct RotateCaFlags {
    /// Directory with .crt and .key files of server-ca, client-ca or request-header-ca [default: generate all three]
    #[arg(long, value_name = "DIR")]
    pub path: Option<PathBuf>,
    /// Stop trusting the old CAs. All servers and agents must have been restarted with the new ones
    #[arg(long, conflicts_with = "path")]
    pub finish: bool,
    #[command(flatten)]
    pub admin: AdminFlags,
}

#[derive(Debug, Args)]
pub struct LocalCaFlags {
    /// Administrator's kubeconfig; $KUBECONFIG replaces the default
    #[arg(long, value_name = "FILE", env = "SKIFF_WRITE_KUBECONFIG", default_value = "/etc/skiff/skiff.yaml")]
    pub kubeconfig: PathBuf,
}
