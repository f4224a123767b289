//! Flags of `skiff migrate`.

use std::path::PathBuf;

use clap::Args;

use super::flags::DataDirFlag;
use super::values::EtcdUrl;
use skiff_migrate::Distribution;

#[derive(Debug, Args)]
pub struct MigrateFlags {
    /// Distribution to migrate from [default: the one that is installed]
    #[arg(long, value_name = "NAME", ignore_case = true)]
    pub from: Option<Distribution>,
    /// Report what would and would not be migrated, and write nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub dir: DataDirFlag,
    /// File to write the server's settings to [default: /etc/skiff/config.yaml.d/00-migrated.yaml, or config.yaml in a
    /// --data-dir that is not the default]
    #[arg(long, value_name = "FILE")]
    pub write_config: Option<PathBuf>,
    /// Leave out objects that cannot be decrypted or decoded, and changes in a damaged SQLite log, instead of failing
    #[arg(long)]
    pub skip_unreadable: bool,
    /// Migrate even if workloads need something that skiff lacks; they will not run
    #[arg(long)]
    pub allow_unsupported: bool,
    /// Start all pods again in skiff's own containerd, even if the source's container runtime could be kept
    #[arg(long)]
    pub skip_containers: bool,
    /// Copy neither image archives nor the images in the source's containerd
    #[arg(long)]
    pub skip_images: bool,
    /// Copy only the images, as on an agent or a further server
    #[arg(long, conflicts_with = "skip_images")]
    pub only_images: bool,
    /// Setting of the report to leave out, such as one with which the server would not start
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub skip_setting: Vec<String>,
    /// Format of the report; json lists all affected objects
    #[arg(short, long, value_name = "FORMAT", default_value = "text", value_parser = ["text", "json"])]
    pub output: String,
    #[command(flatten)]
    pub source: SourceFlags,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Source")]
pub struct SourceFlags {
    /// Directory at which the source's root file system is mounted
    #[arg(long, value_name = "DIR", default_value = "/")]
    pub root: PathBuf,
    /// Directory of the source [default: /var/lib/rancher/k3s, /etc/kubernetes or /var/lib/k0s]
    #[arg(long, value_name = "DIR", requires = "from")]
    pub source_dir: Option<PathBuf>,
    /// config.yaml of k3s, kube-apiserver.yaml of kubeadm, or k0s.yaml [default: the usual location]
    #[arg(long, value_name = "FILE")]
    pub source_config: Option<PathBuf>,
    /// etcd snapshot or SQLite database [default: the database of the stopped source]
    #[arg(long, visible_alias = "snapshot", value_name = "FILE", conflicts_with = "datastore_endpoint")]
    pub datastore_file: Option<PathBuf>,
    /// Endpoints of a running etcd to read instead of a file
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub datastore_endpoint: Vec<EtcdUrl>,
    /// CA certificates to verify etcd with [default: those of the source]
    #[arg(long, value_name = "FILE", requires = "datastore_endpoint")]
    pub datastore_cafile: Option<PathBuf>,
    /// Client certificate for etcd [default: that of the source]
    #[arg(long, value_name = "FILE", requires = "datastore_keyfile")]
    pub datastore_certfile: Option<PathBuf>,
    /// Private key of the client certificate for etcd
    #[arg(long, value_name = "FILE", requires = "datastore_certfile")]
    pub datastore_keyfile: Option<PathBuf>,
    /// EncryptionConfiguration to decrypt objects with [default: that of the source]
    #[arg(long, value_name = "FILE")]
    pub encryption_provider_config: Option<PathBuf>,
}
