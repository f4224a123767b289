//! The flags of the subcommands: help, environment variable, default and syntax.
//!
//! Names and defaults are those of k3s or kube-apiserver where they have the flag. Configuration files use the same
//! names (see `file`). The flags for audit, authentication, authorization and snapshots are in the files that validate
//! them.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use ipnet::IpNet;

use super::EncryptionConfig;
use super::snapshots::{S3Flags, SnapshotDirFlag};
use super::values::{
    BootstrapGroup, BootstrapToken, DnsName, DurationValue, EtcdPrefix, EtcdUrl, FileMode, GroupId, NodeLabel,
    NodeTaint, PortRange, RuntimeHandler, RuntimeSource, SecretText, ServerUrl, Ttl, election_timeout,
};
use crate::components;
use skiff_base::telemetry::{LogFormat, LogLevel};
use skiff_network::proxy::model::NodePortAddress;
use skiff_settings::Backend;

#[derive(Debug, Args)]
pub struct ServerFlags {
    #[command(flatten)]
    pub common: CommonFlags,
    #[command(flatten)]
    pub listener: ListenerFlags,
    #[command(flatten)]
    pub requests: RequestFlags,
    #[command(flatten)]
    pub cluster: ClusterFlags,
    #[command(flatten)]
    pub datastore: DatastoreFlags,
    #[command(flatten)]
    pub networking: NetworkingFlags,
    #[command(flatten)]
    pub mask_sizes: super::node_lifecycle::MaskSizeFlags,
    #[command(flatten)]
    pub shared: super::shared::ServerSharedFlags,
    #[command(flatten, next_help_heading = "Snapshots")]
    pub snapshots: SnapshotDirFlag,
    #[command(flatten)]
    pub failures: super::failures::FailureFlags,
    #[command(flatten)]
    pub eviction_rates: super::node_lifecycle::EvictionRateFlags,
    #[command(flatten)]
    pub pod_gc: super::node_lifecycle::PodGcFlags,
    #[command(flatten)]
    pub kubeconfig: KubeconfigFlags,
    #[command(flatten)]
    pub components: ComponentFlags,
    #[command(flatten)]
    pub authentication: super::authn::AuthenticationFlags,
    #[command(flatten)]
    pub authorization: super::authz::AuthorizationFlags,
    #[command(flatten)]
    pub admission: super::admission::AdmissionFlags,
    #[command(flatten)]
    pub audit: super::audit::AuditFlags,
    #[command(flatten)]
    pub encryption: EncryptionFlags,
    #[command(flatten)]
    pub node: NodeFlags,
    #[command(flatten)]
    pub shared_by_nodes: super::shared::NodeSharedFlags,
    #[arg(skip)]
    pub(crate) sources: super::Sources,
}

#[derive(Debug, Args)]
pub struct AgentFlags {
    #[command(flatten)]
    pub common: CommonFlags,
    #[command(flatten)]
    pub join: JoinFlags,
    #[command(flatten)]
    pub node: NodeFlags,
    #[command(flatten)]
    pub shared_by_nodes: super::shared::NodeSharedFlags,
    #[command(flatten)]
    pub offline: super::offline::OfflineFlags,
    #[arg(skip)]
    pub(crate) sources: super::Sources,
}

#[derive(Debug, Args)]
pub struct DataDirFlag {
    /// Data directory of the server
    #[arg(short, long, value_name = "DIR", env = "SKIFF_DATA_DIR", default_value = super::DATA_DIR)]
    pub data_dir: PathBuf,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TokensFlags {
    #[command(flatten)]
    pub dir: DataDirFlag,
    #[command(subcommand)]
    pub command: Option<TokenCommand>,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a bootstrap token, with which agents join until it expires, and print it
    Create(CreateTokenFlags),
    /// Print a random bootstrap token without creating it
    Generate,
    /// List the bootstrap tokens
    List(AdminFlags),
    /// Delete bootstrap tokens
    Delete(DeleteTokenFlags),
    /// Replace the server token on all servers
    Rotate(RotateTokenFlags),
}

#[derive(Debug, Args)]
pub struct CreateTokenFlags {
    /// Token to create, as ID.SECRET [default: a random one]
    pub token: Option<BootstrapToken>,
    /// What the token is for
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
    /// Groups that the token authenticates as; agents join with one that ends with `:default-node-token`
    #[arg(
        long,
        value_name = "GROUP",
        value_delimiter = ',',
        default_value = "system:bootstrappers:skiff:default-node-token"
    )]
    pub groups: Vec<BootstrapGroup>,
    /// Time until the token expires; 0 means never
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    pub ttl: Ttl,
    /// What the token may be used for
    #[arg(long, value_name = "USAGE", value_delimiter = ',', default_value = "signing,authentication",
          value_parser = ["signing", "authentication"])]
    pub usages: Vec<String>,
    /// Print the command that joins a machine instead of the token alone
    #[arg(long)]
    pub print_join_command: bool,
    #[command(flatten)]
    pub admin: AdminFlags,
}

#[derive(Debug, Args)]
pub struct DeleteTokenFlags {
    /// IDs of the tokens, or the tokens themselves
    #[arg(required = true, value_name = "TOKEN")]
    pub tokens: Vec<String>,
    #[command(flatten)]
    pub admin: AdminFlags,
}

#[derive(Debug, Args)]
pub struct RotateTokenFlags {
    /// New server token [default: a random one]
    #[arg(long, value_name = "TOKEN", env = "SKIFF_NEW_TOKEN", hide_env_values = true)]
    pub new_token: Option<SecretText>,
    #[command(flatten)]
    pub admin: AdminFlags,
}

#[derive(Debug, Args)]
pub struct UiFlags {
    /// Kubeconfig of the user to sign in [default: $KUBECONFIG, else ~/.kube/config, else /etc/skiff/skiff.yaml]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Print the URL, which signs in whoever opens it, instead of starting a browser
    #[arg(long)]
    pub print_url: bool,
}

#[derive(Debug, Args)]
pub struct WaitFlags {
    /// Administrator's kubeconfig; $KUBECONFIG replaces the default
    #[arg(long, value_name = "FILE", env = "SKIFF_WRITE_KUBECONFIG", default_value = "/etc/skiff/skiff.yaml")]
    pub kubeconfig: PathBuf,
    /// Timeout in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    pub timeout_secs: u64,
}

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List all servers
    List(AdminFlags),
    /// Show replication state and last contact of all servers
    Status(AdminFlags),
    /// Remove a server permanently; to join again, move the folder `server` out of its data directory
    Remove(MemberFlags),
    /// Make a learner a voting member before it has caught up
    Promote(MemberFlags),
}

#[derive(Debug, Subcommand)]
pub enum EncryptCommand {
    /// Show encrypted resources and keys of all servers
    Status(AdminFlags),
    /// Enable encryption of Secrets for new writes
    Enable(AdminFlags),
    /// Disable encryption for new writes
    Disable(AdminFlags),
    /// Create a new key and use it for new writes
    #[command(alias = "rotate-keys")]
    Rotate(AdminFlags),
    /// Rewrite all stored data with the current key
    Reencrypt(AdminFlags),
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a snapshot on the server, and to S3 if configured
    Save(SaveFlags),
    /// List the snapshots of this server, of the bucket if --s3 is set, or of the cluster of a kubeconfig
    List(crate::remote::SnapshotListFlags),
    /// Delete this server's old snapshots, in the bucket if --s3 is set
    Prune(PruneFlags),
    /// Verify the checksums of a snapshot
    Verify(SnapshotFile),
    /// List the objects in a snapshot
    Ls(SnapshotKeys),
    /// Print an object in a snapshot
    Get(SnapshotKey),
    /// Reset the stopped server to a new single-server cluster with the state of a snapshot
    Restore(RestoreFlags),
}

#[derive(Debug, Args)]
pub struct SaveFlags {
    /// Prefix of the file name
    #[arg(long, value_name = "NAME", default_value = "on-demand")]
    pub name: DnsName,
    #[command(flatten)]
    pub admin: AdminFlags,
}

#[derive(Debug, Args)]
pub struct PruneFlags {
    /// Number of snapshots to keep
    #[arg(long, visible_alias = "snapshot-retention", value_name = "COUNT", default_value_t = 5)]
    pub keep: usize,
    /// Prefix of the snapshots to delete [default: all]
    #[arg(long, value_name = "NAME")]
    pub name: Option<DnsName>,
    #[command(flatten)]
    pub from: SnapshotSourceFlags,
}

/// Location of the snapshots, and the keys to decrypt them.
#[derive(Debug, Args)]
pub struct SnapshotSourceFlags {
    #[command(flatten)]
    pub dir: DataDirFlag,
    #[command(flatten)]
    pub folder: SnapshotDirFlag,
    /// Server token at the time of the snapshot, which decrypts the keys in it [default: that of the data directory]
    #[arg(short, long, value_name = "TOKEN", env = "SKIFF_TOKEN", hide_env_values = true)]
    pub token: Option<SecretText>,
    /// File that contains the token
    #[arg(long, value_name = "FILE", env = "SKIFF_TOKEN_FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// Encryption keys (server/encryption-keys.json) for a snapshot that does not contain them
    #[arg(long, value_name = "FILE")]
    pub encryption_keys: Option<PathBuf>,
    /// EncryptionConfiguration that was in use when the snapshot was taken
    #[arg(long, value_name = "FILE", env = "SKIFF_ENCRYPTION_PROVIDER_CONFIG")]
    pub encryption_provider_config: Option<PathBuf>,
    #[command(flatten)]
    pub s3: S3Flags,
    /// Stands for `s3: true` in the configuration file
    #[arg(long, hide = true, requires = "s3_bucket")]
    pub s3_configured: bool,
}

impl SnapshotSourceFlags {
    pub fn encryption(&self) -> EncryptionConfig {
        let (rules, keys) = (self.encryption_provider_config.clone(), self.encryption_keys.clone());
        EncryptionConfig { secrets: false, rules, keys }
    }

    pub fn token(&self) -> anyhow::Result<Option<SecretText>> {
        super::token("--token-file", self.token.clone(), self.token_file.as_deref())
    }
}

#[derive(Debug, Args)]
pub struct SnapshotFile {
    /// Snapshot file, or its name in the bucket if --s3 is set
    pub file: PathBuf,
    #[command(flatten)]
    pub from: SnapshotSourceFlags,
}

#[derive(Debug, Args)]
pub struct SnapshotKeys {
    /// Snapshot file, or its name in the bucket if --s3 is set
    pub file: PathBuf,
    /// Prefix of the keys to list, such as `secrets/default/`
    #[arg(default_value = "")]
    pub prefix: String,
    #[command(flatten)]
    pub from: SnapshotSourceFlags,
}

#[derive(Debug, Args)]
pub struct SnapshotKey {
    /// Snapshot file, or its name in the bucket if --s3 is set
    pub file: PathBuf,
    /// Key of the object (RESOURCE/NAMESPACE/NAME), as `skiff snapshot ls` prints it
    pub key: String,
    #[command(flatten)]
    pub from: SnapshotSourceFlags,
}

#[derive(Debug, Args)]
pub struct RestoreFlags {
    /// Snapshot file, or its name in the bucket if --s3 is set
    pub file: PathBuf,
    /// Allow a snapshot of another cluster, and keep the CAs and tokens of the data directory
    #[arg(long)]
    pub other_cluster: bool,
    /// Restore a copy for a test beside the running cluster: it never writes to the bucket or directory of backups
    #[arg(long)]
    pub drill: bool,
    /// Encrypt the restored Secrets with generated keys
    #[arg(long, env = "SKIFF_SECRETS_ENCRYPTION")]
    pub secrets_encryption: bool,
    #[command(flatten)]
    pub from: SnapshotSourceFlags,
}

#[derive(Debug, Args)]
pub struct AdminFlags {
    /// Administrator's kubeconfig; $KUBECONFIG replaces the default
    #[arg(long, value_name = "FILE", env = "SKIFF_WRITE_KUBECONFIG", default_value = "/etc/skiff/skiff.yaml")]
    pub kubeconfig: PathBuf,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table", value_parser = ["table", "json"])]
    pub output: String,
}

#[derive(Debug, Args)]
pub struct MemberFlags {
    /// Node name or member ID of the server
    pub member: String,
    #[command(flatten)]
    pub admin: AdminFlags,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "General")]
pub struct CommonFlags {
    /// Configuration file; files in FILE.d/*.yaml override it
    #[arg(short, long, value_name = "FILE", env = "SKIFF_CONFIG_FILE", default_value = super::CONFIG_FILE)]
    pub config: PathBuf,
    /// Directory for all state
    #[arg(short, long, value_name = "DIR", env = "SKIFF_DATA_DIR", default_value = super::DATA_DIR)]
    pub data_dir: PathBuf,
    /// Log level (error, warn, info, debug or trace), or a list of levels by module such as
    /// `info,skiff::store=debug`
    #[arg(long, value_name = "LEVEL", env = "SKIFF_LOG_LEVEL", default_value = "info")]
    pub log_level: LogLevel,
    /// Log format (text or json)
    #[arg(long, value_name = "FORMAT", env = "SKIFF_LOG_FORMAT", default_value = "text")]
    pub log_format: LogFormat,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Listener")]
pub struct ListenerFlags {
    /// Address on which the API and the kubelet listen [default: all]
    #[arg(long, value_name = "IP", env = "SKIFF_BIND_ADDRESS")]
    pub bind_address: Option<IpAddr>,
    /// Address at which other machines reach this server [default: the first --node-ip]
    #[arg(long, value_name = "IP", env = "SKIFF_ADVERTISE_ADDRESS")]
    pub advertise_address: Option<IpAddr>,
    /// Port of the Kubernetes API
    #[arg(long, value_name = "PORT", env = "SKIFF_HTTPS_LISTEN_PORT", default_value_t = 6443,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub https_listen_port: u16,
    /// Additional host names or addresses in the server certificate
    #[arg(long, value_name = "NAME", env = "SKIFF_TLS_SAN", value_delimiter = ',')]
    pub tls_san: Vec<DnsName>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Requests")]
pub struct RequestFlags {
    /// Maximum number of concurrent read requests. The sum with --max-mutating-requests-inflight is the total
    /// concurrency of API priority and fairness
    #[arg(long, value_name = "COUNT", env = "SKIFF_MAX_REQUESTS_INFLIGHT", default_value_t = 400)]
    pub max_requests_inflight: u32,
    /// Maximum number of concurrent write requests
    #[arg(long, value_name = "COUNT", env = "SKIFF_MAX_MUTATING_REQUESTS_INFLIGHT", default_value_t = 200)]
    pub max_mutating_requests_inflight: u32,
    /// Default timeout of requests. Does not apply to watches and other long-running requests
    #[arg(long, value_name = "DURATION", env = "SKIFF_REQUEST_TIMEOUT", default_value = "1m")]
    pub request_timeout: DurationValue,
    /// Minimum duration of watches without a timeout, in seconds
    #[arg(long, value_name = "SECONDS", env = "SKIFF_MIN_REQUEST_TIMEOUT", default_value_t = 1_800)]
    pub min_request_timeout: u32,
    /// Time to keep serving with a failing /readyz after SIGTERM, for load balancers to notice
    #[arg(long, value_name = "DURATION", env = "SKIFF_SHUTDOWN_DELAY_DURATION", default_value = "0s")]
    pub shutdown_delay_duration: DurationValue,
    /// Time to keep events
    #[arg(long, value_name = "DURATION", env = "SKIFF_EVENT_TTL", default_value = "1h")]
    pub event_ttl: DurationValue,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub struct ClusterFlags {
    /// Server of an existing cluster to join
    #[arg(short, long, value_name = "URL", env = "SKIFF_URL")]
    pub server: Option<ServerUrl>,
    /// Run as a Raft witness: vote and store the log, serve no API and run no node
    #[arg(long, env = "SKIFF_WITNESS", conflicts_with = "cluster_reset")]
    pub witness: bool,
    /// Time without an answer from the other servers before a new leader is elected, from 500ms to 5s. Raise it on all
    /// servers if they are slow or far apart
    #[arg(long, value_name = "DURATION", env = "SKIFF_ELECTION_TIMEOUT", default_value = "500ms", value_parser = election_timeout)]
    pub election_timeout: DurationValue,
    /// Make this server the only member of its cluster and exit. For clusters that have permanently lost the
    /// majority of their servers
    #[arg(long, env = "SKIFF_CLUSTER_RESET")]
    pub cluster_reset: bool,
    /// Snapshot to reset the cluster to: a file, or a name in the bucket [default: the state of this server]
    #[arg(long, value_name = "FILE", requires = "cluster_reset")]
    pub from: Option<PathBuf>,
    /// Allow a snapshot of another cluster, and keep the CAs and tokens of --data-dir
    #[arg(long, requires = "from")]
    pub other_cluster: bool,
    /// Encryption keys (server/encryption-keys.json) for a snapshot that does not contain them
    #[arg(long, value_name = "FILE", requires = "cluster_reset")]
    pub encryption_keys: Option<PathBuf>,
    /// Shared secret for joining servers and agents [default: generated at the first start]
    #[arg(short, long, value_name = "TOKEN", env = "SKIFF_TOKEN", hide_env_values = true)]
    pub token: Option<SecretText>,
    /// File that contains the token
    #[arg(long, value_name = "FILE", env = "SKIFF_TOKEN_FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// Shared secret with which agents join, but not servers [default: the server token]
    #[arg(long, value_name = "TOKEN", env = "SKIFF_AGENT_TOKEN", hide_env_values = true)]
    pub agent_token: Option<SecretText>,
    /// File that holds the agent token
    #[arg(long, value_name = "FILE", env = "SKIFF_AGENT_TOKEN_FILE", conflicts_with = "agent_token")]
    pub agent_token_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Datastore")]
pub struct DatastoreFlags {
    /// etcd endpoints. The cluster state is stored there instead of in the embedded datastore
    #[arg(
        long,
        value_name = "URL",
        env = "SKIFF_DATASTORE_ENDPOINT",
        value_delimiter = ',',
        conflicts_with_all = [
            "server",
            "cluster_reset",
            "witness",
            "secrets_encryption",
            "encryption_provider_config",
            "snapshot_schedule_cron",
            "s3",
        ]
    )]
    pub datastore_endpoint: Vec<EtcdUrl>,
    /// CA certificates to verify etcd with [default: those of the system]
    #[arg(long, value_name = "FILE", env = "SKIFF_DATASTORE_CAFILE", requires = "datastore_endpoint")]
    pub datastore_cafile: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", env = "SKIFF_DATASTORE_CERTFILE", requires = "datastore_keyfile")]
    pub datastore_certfile: Option<PathBuf>,
    /// Private key of the client certificate for etcd
    #[arg(long, value_name = "FILE", env = "SKIFF_DATASTORE_KEYFILE", requires = "datastore_certfile")]
    pub datastore_keyfile: Option<PathBuf>,
    /// Prefix of all keys in etcd; must be unique for each cluster
    #[arg(long, value_name = "PREFIX", env = "SKIFF_DATASTORE_PREFIX", default_value = "/skiff")]
    pub datastore_prefix: EtcdPrefix,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Networking")]
pub struct NetworkingFlags {
    /// CIDR range for pod IPs; one IPv4 and one IPv6 range at most
    #[arg(
        long,
        value_name = "CIDR",
        env = "SKIFF_CLUSTER_CIDR",
        value_delimiter = ',',
        value_parser = address_range,
        default_value = "10.42.0.0/16"
    )]
    pub cluster_cidr: Vec<IpNet>,
    /// CIDR range for service cluster IPs; one IPv4 and one IPv6 range at most
    #[arg(
        long,
        value_name = "CIDR",
        env = "SKIFF_SERVICE_CIDR",
        value_delimiter = ',',
        value_parser = address_range,
        default_value = "10.43.0.0/16"
    )]
    pub service_cidr: Vec<IpNet>,
    /// Port range for services of type NodePort
    #[arg(long, value_name = "FIRST-LAST", env = "SKIFF_SERVICE_NODE_PORT_RANGE", default_value = "30000-32767")]
    pub service_node_port_range: PortRange,
    /// Cluster IP of the DNS service [default: the tenth address of --service-cidr]
    #[arg(long, value_name = "IP", env = "SKIFF_CLUSTER_DNS", value_delimiter = ',')]
    pub cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster
    #[arg(long, value_name = "DOMAIN", env = "SKIFF_CLUSTER_DOMAIN", default_value = "cluster.local")]
    pub cluster_domain: DnsName,
    /// Backend of the pod network between nodes, the same on all servers: vxlan, wireguard-native,
    /// host-gw, or none to install another CNI plugin [default: vxlan, between private addresses only]
    #[arg(long, value_name = "BACKEND", env = "SKIFF_FLANNEL_BACKEND")]
    pub flannel_backend: Option<Backend>,
    /// Masquerade pods with global IPv6 addresses too, as those with unique local ones; the same on all servers
    #[arg(long, env = "SKIFF_FLANNEL_IPV6_MASQ")]
    pub flannel_ipv6_masq: bool,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Administrator's kubeconfig")]
pub struct KubeconfigFlags {
    /// File to write the administrator's kubeconfig to [default: /etc/skiff/skiff.yaml, or skiff.yaml in a
    /// --data-dir that is not the default]
    #[arg(short = 'o', long, value_name = "FILE", env = "SKIFF_WRITE_KUBECONFIG")]
    pub write_kubeconfig: Option<PathBuf>,
    /// Permissions of the kubeconfig
    #[arg(long, value_name = "MODE", env = "SKIFF_WRITE_KUBECONFIG_MODE", default_value = "600")]
    pub write_kubeconfig_mode: FileMode,
    /// Group that owns the kubeconfig; it can read the file with --write-kubeconfig-mode 640
    #[arg(long, value_name = "GROUP", env = "SKIFF_WRITE_KUBECONFIG_GROUP")]
    pub write_kubeconfig_group: Option<GroupId>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Components")]
pub struct ComponentFlags {
    #[arg(long, value_name = "NAME", env = "SKIFF_DISABLE", value_delimiter = ',',
          help = format!("Packaged components to disable: {}", components::names()))]
    pub disable: Vec<String>,
    /// Directory on every node for volumes of storage class local-path [default: storage in --data-dir]
    #[arg(long, value_name = "DIR", env = "SKIFF_DEFAULT_LOCAL_STORAGE_PATH")]
    pub default_local_storage_path: Option<PathBuf>,
    /// Image of the Jobs that install HelmCharts
    #[arg(long, value_name = "IMAGE", env = "SKIFF_HELM_JOB_IMAGE", default_value = skiff_controllers::helm::DEFAULT_IMAGE)]
    pub helm_job_image: String,
    /// Same as --disable helm-controller
    #[arg(long, env = "SKIFF_DISABLE_HELM_CONTROLLER")]
    pub disable_helm_controller: bool,
    /// Same as --disable kube-proxy: leave Services to another proxy, such as Cilium's
    #[arg(long, env = "SKIFF_DISABLE_KUBE_PROXY")]
    pub disable_kube_proxy: bool,
    /// Run no node: the server then needs neither root nor containerd
    #[arg(long, env = "SKIFF_DISABLE_AGENT")]
    pub disable_agent: bool,
    /// Do not enforce NetworkPolicies
    #[arg(long, env = "SKIFF_DISABLE_NETWORK_POLICY")]
    pub disable_network_policy: bool,
    /// Disable the controllers
    #[arg(long, env = "SKIFF_DISABLE_CONTROLLER_MANAGER")]
    pub disable_controller_manager: bool,
    /// Disable the scheduler
    #[arg(long, env = "SKIFF_DISABLE_SCHEDULER")]
    pub disable_scheduler: bool,
    /// KubeSchedulerConfiguration (kubescheduler.config.k8s.io/v1) with profiles and extenders
    #[arg(long, value_name = "FILE", env = "SKIFF_SCHEDULER_CONFIG")]
    pub scheduler_config: Option<PathBuf>,
    /// Start only the store and the API, to repair or delete an object that crashes the rest. Containers keep running
    #[arg(long, env = "SKIFF_SAFE_MODE", conflicts_with = "witness")]
    pub safe_mode: bool,
}

impl ComponentFlags {
    pub fn enabled(&self) -> components::Components {
        let helm = self.disable_helm_controller.then_some(components::HELM_CONTROLLER.name);
        let proxy = self.disable_kube_proxy.then_some(components::KUBE_PROXY.name);
        components::Components::without(self.disable.iter().map(String::as_str).chain(helm).chain(proxy))
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Encryption at rest")]
pub struct EncryptionFlags {
    /// Encrypt Secrets on disk. Only `skiff secrets-encrypt disable` disables it again
    #[arg(long, env = "SKIFF_SECRETS_ENCRYPTION")]
    pub secrets_encryption: bool,
    /// EncryptionConfiguration (apiserver.config.k8s.io/v1) with the resources to encrypt; reloaded when it changes
    #[arg(long, value_name = "FILE", env = "SKIFF_ENCRYPTION_PROVIDER_CONFIG", conflicts_with = "secrets_encryption")]
    pub encryption_provider_config: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Node")]
pub struct NodeFlags {
    /// Node name [default: the host name]
    #[arg(long, value_name = "NAME", env = "SKIFF_NODE_NAME")]
    pub node_name: Option<DnsName>,
    /// IP addresses of the node [default: address of the interface with the default route]
    #[arg(short = 'i', long, value_name = "IP", env = "SKIFF_NODE_IP", value_delimiter = ',')]
    pub node_ip: Vec<IpAddr>,
    /// External IP addresses of the node, which wireguard-native uses between nodes
    #[arg(long, value_name = "IP", env = "SKIFF_NODE_EXTERNAL_IP", value_delimiter = ',')]
    pub node_external_ip: Vec<IpAddr>,
    /// Interface to the other nodes [default: the one with --node-ip]
    #[arg(long, value_name = "NAME", env = "SKIFF_FLANNEL_IFACE")]
    pub flannel_iface: Option<String>,
    /// CIDR ranges of the node's addresses on which node ports are open, or `primary` [default: all addresses]
    #[arg(long, value_name = "CIDR", env = "SKIFF_NODEPORT_ADDRESSES", value_delimiter = ',')]
    pub nodeport_addresses: Vec<NodePortAddress>,
    /// CIDR ranges outside of the cluster that may reach pods and cluster IPs through this node, and be routed by it
    #[arg(long, value_name = "CIDR", env = "SKIFF_ADMITTED_NETWORKS", value_delimiter = ',')]
    pub admitted_networks: Vec<IpNet>,
    /// Labels to register the node with, as KEY=VALUE
    #[arg(long, value_name = "KEY=VALUE", env = "SKIFF_NODE_LABEL", value_delimiter = ',')]
    pub node_label: Vec<NodeLabel>,
    /// Taints to register the node with, as KEY=VALUE:EFFECT
    #[arg(long, value_name = "KEY=VALUE:EFFECT", env = "SKIFF_NODE_TAINT", value_delimiter = ',')]
    pub node_taint: Vec<NodeTaint>,
    /// Port of the kubelet
    #[arg(long, value_name = "PORT", env = "SKIFF_KUBELET_PORT", default_value_t = 10250,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub kubelet_port: u16,
    /// Maximum number of pods on the node [default: 110, or fewer on a small machine]
    #[arg(long, value_name = "COUNT", env = "SKIFF_MAX_PODS", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_pods: Option<u32>,
    /// Resolver configuration that pods inherit [default: that of the machine]
    #[arg(long, value_name = "FILE", env = "SKIFF_RESOLV_CONF")]
    pub resolv_conf: Option<PathBuf>,
    /// File to create once this process has reported its node as Ready, or has started without a node
    #[arg(long, value_name = "FILE", env = "SKIFF_READY_FILE")]
    pub ready_file: Option<PathBuf>,
    /// Program that downloads and installs releases for Plan objects; install.sh sets it
    #[arg(long, value_name = "FILE", env = "SKIFF_UPGRADE_COMMAND")]
    pub upgrade_command: Option<PathBuf>,
    /// CRI socket of an existing container runtime [default: skiff runs containerd]
    #[arg(long, value_name = "SOCKET", env = "SKIFF_CONTAINER_RUNTIME_ENDPOINT")]
    pub container_runtime_endpoint: Option<String>,
    /// Where containerd and runc come from: embedded or host [default: as before; embedded on a new node]
    #[arg(long, value_name = "SOURCE", env = "SKIFF_RUNTIME_SOURCE")]
    pub runtime_source: Option<RuntimeSource>,
    /// Runtime of pods without a RuntimeClass, such as runc or nvidia. Ignored with --container-runtime-endpoint
    /// [default: crun on a new node where it works, else runc]
    #[arg(long, value_name = "HANDLER", env = "SKIFF_DEFAULT_RUNTIME")]
    pub default_runtime: Option<RuntimeHandler>,
    /// Directory for the volumes of pods. That of a previous kubelet keeps them for its containers
    /// [default: agent/kubelet in the data directory]
    #[arg(long, value_name = "DIR", env = "SKIFF_KUBELET_ROOT_DIR")]
    pub kubelet_root_dir: Option<PathBuf>,
    /// Image of the pause container [default: built in]
    #[arg(long, value_name = "IMAGE", env = "SKIFF_PAUSE_IMAGE")]
    pub pause_image: Option<String>,
    #[command(flatten)]
    pub cloud: super::node_lifecycle::CloudFlags,
    #[command(flatten)]
    pub resources: super::resources::ResourceFlags,
    #[command(flatten)]
    pub kubelet: super::kubelet::KubeletFlags,
    #[command(flatten)]
    pub container_logs: super::container_logs::ContainerLogFlags,
    #[command(flatten)]
    pub containment: super::containment::ContainmentFlags,
    #[command(flatten)]
    pub failures: super::failures::NodeFailureFlags,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub struct JoinFlags {
    /// Server to join
    #[arg(short, long, value_name = "URL", env = "SKIFF_URL")]
    pub server: ServerUrl,
    /// Token for the first join: `skiff token create` prints one on a server
    #[arg(short, long, value_name = "TOKEN", env = "SKIFF_TOKEN", hide_env_values = true)]
    pub token: Option<SecretText>,
    /// File that contains the token
    #[arg(long, value_name = "FILE", env = "SKIFF_TOKEN_FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
}

/// Parses a CIDR range.
fn address_range(text: &str) -> Result<IpNet, String> {
    text.parse().map_err(|_| "expected a CIDR range such as 10.42.0.0/16 or fd00:42::/56".to_owned())
}
