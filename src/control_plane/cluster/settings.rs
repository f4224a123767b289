//! What this crate needs to know of a machine's configuration.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use skiff_settings::{Backend, NetworkConfig, SecretText, ServerUrl};
use skiff_store::Endpoint;

/// Fails if this machine cannot run a node in a cluster with these networks.
pub type NetworkCheck = fn(&NetworkConfig) -> Result<()>;

/// The settings of a server or a witness.
pub struct MemberSettings {
    pub data_dir: PathBuf,
    pub name: String,
    /// The addresses and names of its certificate, besides `name` and those that every server has.
    pub own_sans: Vec<String>,
    /// The virtual IPs of the API, which its certificate has too.
    pub virtual_ips: Vec<IpAddr>,
    /// A server of the cluster to join.
    pub server: Option<ServerUrl>,
    pub token: Option<SecretText>,
    /// An existing cluster's networks replace these.
    pub network: NetworkConfig,
    /// Backend of the pod network; `None` uses that of the cluster.
    pub backend: Option<Backend>,
    pub has_state_in_etcd: bool,
    pub runs_node: bool,
    pub check_network: NetworkCheck,
}

pub struct AgentSettings {
    pub data_dir: PathBuf,
    pub name: String,
    pub ips: Vec<IpAddr>,
    pub server: ServerUrl,
    pub token: Option<SecretText>,
    pub heartbeat_interval: Duration,
    pub check_network: NetworkCheck,
    /// Gets the agent's directory and the name that the cluster has granted, before anything else is saved.
    pub remember_name: fn(&Path, &str),
}

/// Encryption at rest.
#[derive(Clone, Debug, Default)]
pub struct EncryptionConfig {
    /// Encrypt Secrets with generated keys.
    pub secrets: bool,
    /// An `EncryptionConfiguration`.
    pub rules: Option<PathBuf>,
    /// File with additional keys.
    pub keys: Option<PathBuf>,
}

/// Connection to an etcd that holds the state.
#[derive(Clone, Debug)]
pub struct DatastoreConfig {
    /// At least one.
    pub endpoints: Vec<Endpoint>,
    pub authority: Option<PathBuf>,
    /// Client certificate; set if `key` is.
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub prefix: String,
}
