//! The configuration: flags, `SKIFF_*` variables and configuration files, merged and validated.
//!
//! Flags override variables, variables override files. An invalid value is rejected here, with an error that names the
//! flag, the value and what is expected.

mod acme;
pub mod addresses;
mod admission;
mod alerts;
pub mod alike;
mod audit;
mod authn;
mod authz;
pub mod certificate;
pub mod change;
pub mod check;
pub mod cluster;
pub mod commands;
pub mod components;
mod container_logs;
mod containment;
mod failures;
pub mod file;
pub mod flags;
mod given;
pub mod help;
pub mod host;
pub mod image_command;
pub mod images;
mod k3s;
mod kubelet;
mod load_balancer;
pub mod local;
pub mod merge;
pub mod migrate;
mod node_lifecycle;
pub mod node_name;
pub mod offline;
mod protections;
pub mod ranges;
pub mod remote;
mod resources;
pub mod restored;
mod scheduler;
pub mod secrets;
pub mod service;
pub mod shared;
pub mod site;
pub mod snapshots;
pub mod status;
mod user;
pub mod values;
pub mod volume;
mod volume_backups;

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::FromArgMatches;
use ipnet::IpNet;

use crate::components::Components;
pub use audit::{AuditConfig, WebhookConfig};
use authn::TokenConfig;
pub use authn::{AuthenticationConfig, AuthenticationReader};
pub use authz::{AuthorizationConfig, TokenWebhookConfig, check_file};
use commands::{Cli, Command};
use flags::{AgentFlags, CommonFlags, DatastoreFlags, ListenerFlags, NodeFlags, RequestFlags, ServerFlags};
use shared::memory::Memory;
use shared::{Fitness, Machine, Shared, SharedFlags, Values};
use skiff_apiserver::admission::node_restriction;
use skiff_apiserver::settings::Limits;
use skiff_base::telemetry::LogSettings;
use skiff_base::text;
pub use skiff_cluster::settings::{DatastoreConfig, EncryptionConfig};
pub use skiff_settings::NetworkConfig;
use skiff_settings::{Backend, nth_address};
use skiff_store::Endpoint;
use values::{NodeLabel, NodeTaint, SecretText, ServerUrl};

pub const DATA_DIR: &str = "/var/lib/skiff";
pub const CONFIG_FILE: &str = "/etc/skiff/config.yaml";
pub const KUBECONFIG_FILE: &str = "/etc/skiff/skiff.yaml";

/// Where the flags of a server or an agent have come from.
#[derive(Debug, Default)]
struct Sources {
    /// The settings that are not defaults, without secrets.
    given: Vec<String>,
    warnings: Vec<String>,
    origins: Vec<file::Origin>,
    /// The configuration files that have a secret.
    secret_files: Vec<PathBuf>,
    /// The settings of the cluster that this machine sets, as they are written.
    written: file::Settings,
    alike: alike::Alike,
}

/// Configuration of `skiff server`.
#[derive(Debug)]
pub struct ServerConfig {
    pub data_dir: PathBuf,
    pub log: LogSettings,
    /// The settings that are not defaults, without secrets.
    pub given: Vec<String>,
    /// The files that have its secret settings.
    pub secret_files: Vec<PathBuf>,
    pub bind_address: IpAddr,
    pub advertise_address: IpAddr,
    /// `--advertise-address` is set.
    pub has_fixed_address: bool,
    /// The settings of the cluster, as far as they are known before the store opens.
    pub shared: Arc<Shared>,
    /// Those of them that the flags, variables and files set.
    pub own_values: Values,
    pub memory: Option<Memory>,
    pub machine: Machine,
    pub alike: alike::Alike,
    pub failures: failures::FailureFlags,
    pub node_mask_sizes: skiff_controllers::node::ipam::MaskSizes,
    pub eviction_rates: skiff_controllers::node::zones::EvictionRates,
    pub terminated_pods_max: Option<std::num::NonZeroUsize>,
    pub port: u16,
    pub tls_sans: Vec<String>,
    /// Reset the cluster to this server alone, and exit.
    pub reset: Option<Reset>,
    /// Run as a Raft witness.
    pub witness: bool,
    pub election_timeout: std::time::Duration,
    pub encryption: EncryptionConfig,
    /// A server of the cluster to join.
    pub server: Option<ServerUrl>,
    pub token: Option<SecretText>,
    /// Token with which agents join, but not servers.
    pub agent_token: Option<SecretText>,
    /// Keep the state in etcd.
    pub datastore: Option<DatastoreConfig>,
    pub network: NetworkConfig,
    /// Backend of the pod network; `None` uses that of the cluster.
    pub backend: Option<Backend>,
    pub limits: Limits,
    pub kubeconfig: PathBuf,
    pub kubeconfig_mode: u32,
    pub kubeconfig_group: Option<u32>,
    pub components: Components,
    /// Where volumes of storage class `local-path` lie on nodes.
    pub local_storage_path: PathBuf,
    pub helm_job_image: String,
    /// Run only the store and the API. The next three are false then.
    pub is_safe_mode: bool,
    pub run_controllers: bool,
    pub run_scheduler: bool,
    pub scheduler: std::sync::Arc<skiff_scheduler::Config>,
    /// Run a node in this process.
    pub run_node: bool,
    pub node: NodeConfig,
    pub tokens: TokenConfig,
    /// Taken when the API starts.
    pub authentication: AuthenticationConfig,
    pub token_webhook: Option<TokenWebhookConfig>,
    /// Taken when the API starts.
    pub authorization: AuthorizationConfig,
    pub admission: skiff_apiserver::admission::Config,
    pub audit: Option<AuditConfig>,
}

/// What the reset cluster contains: a snapshot, or this server's state.
#[derive(Debug)]
pub struct Reset {
    pub from: Option<PathBuf>,
    pub other_cluster: bool,
}

/// Configuration of `skiff agent`.
#[derive(Debug)]
pub struct AgentConfig {
    pub data_dir: PathBuf,
    pub log: LogSettings,
    /// The settings that are not defaults, without secrets.
    pub given: Vec<String>,
    /// The files that have its secret settings.
    pub secret_files: Vec<PathBuf>,
    pub server: ServerUrl,
    pub token: Option<SecretText>,
    pub node: NodeConfig,
    pub offline: offline::Offline,
    /// The settings of the cluster, as far as they are known before a server answers.
    pub shared: Arc<Shared>,
    /// Those of them that the flags, variables and files set for this agent alone.
    pub own_values: Values,
    pub memory: Option<Memory>,
    pub machine: Machine,
}

/// Configuration of the node in this process.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub name: String,
    /// At least one; the first is the primary address.
    pub ips: Vec<IpAddr>,
    /// Set with `--node-ip`. Otherwise they follow the machine's addresses.
    pub has_fixed_ips: bool,
    /// Interface to the other nodes, if it is not the one with these addresses.
    pub iface: Option<String>,
    /// External addresses.
    pub external_ips: Vec<IpAddr>,
    pub node_port_addresses: Vec<skiff_network::proxy::model::NodePortAddress>,
    pub admitted_networks: Vec<IpNet>,
    pub cloud: skiff_kubelet::node::cloud::Cloud,
    pub labels: Vec<NodeLabel>,
    pub taints: Vec<NodeTaint>,
    pub resources: resources::ResourceConfig,
    pub kubelet: skiff_kubelet::settings::Settings,
    /// A server's `--bind-address`. `None` stands for all addresses.
    pub kubelet_address: Option<IpAddr>,
    pub kubelet_port: u16,
    pub kubelet_root_dir: Option<PathBuf>,
    pub pods_max: u32,
    /// `None` uses that of the machine.
    pub resolv_conf: Option<PathBuf>,
    /// Created when this process is ready, with its node if it has one.
    pub ready_file: Option<PathBuf>,
    pub upgrade_command: skiff_upgrade::UpgradeCommand,
    /// Socket of an existing container runtime; `None` starts a containerd.
    pub runtime_endpoint: Option<String>,
    /// `None` keeps the runtime that the data directory has used.
    pub runtime_source: Option<skiff_runtime::embedded::Source>,
    /// `None` is crun or runc.
    pub default_runtime: Option<&'static str>,
    pub pause_image: Option<String>,
    pub log_history: skiff_kubelet::logs::history::Limits,
    pub containment: containment::ContainmentFlags,
    pub failures: failures::NodeFailureFlags,
    address_hints: addresses::Hints,
}

/// Parses the command line. `--help` and `--version` are returned as errors, which clap prints.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Command> {
    let args: Vec<OsString> = args.into_iter().collect();
    let mut cli = help::shorten(user::with_defaults(commands::all(), &args), &args);
    let merge::Merged { args, warnings, origins, secret_files, switched_off, .. } = merge::merge(&cli, args)?;
    let args = local::merge(&cli, args)?;
    let matches = cli.try_get_matches_from_mut(args).map_err(|error| file::locate(error.into(), &origins))?;
    let sources = || {
        let role = matches.subcommand().and_then(|(name, matches)| Some((cli.find_subcommand(name)?, matches)));
        let written = role.map(|(_, matches)| Values::written(matches, &switched_off)).unwrap_or_default();
        let alike = role.map(|(command, matches)| alike::Alike::of(command, matches)).unwrap_or_default();
        Sources { given: given::settings(&cli, &matches), warnings, origins, secret_files, written, alike }
    };

    let mut command = Cli::from_arg_matches(&matches)?.command;
    match &mut command {
        Command::Server(flags) => flags.sources = sources(),
        Command::Agent(flags) => flags.sources = sources(),
        Command::Restore(flags) => {
            let file = matches.subcommand().and_then(|(_, inner)| inner.get_one::<PathBuf>("config"));
            flags.config_file = absolute(file.map_or(Path::new(CONFIG_FILE), PathBuf::as_path))?;
        }
        Command::Token(flags) => flags.dir.data_dir = absolute(&flags.dir.data_dir)?,
        Command::Status(flags) => flags.data_dir = absolute(&flags.data_dir)?,
        Command::Ui(flags) => flags.kubeconfig = flags.kubeconfig.as_deref().map(absolute).transpose()?,
        Command::Wait(flags) => flags.kubeconfig = absolute(&flags.kubeconfig)?,
        _ => (),
    }
    Ok(command)
}

impl ServerFlags {
    /// Checks the flags against each other, and reads the files that they name.
    pub fn read(mut self) -> Result<ServerConfig> {
        let origins = std::mem::take(&mut self.sources.origins);
        let config = server(self);
        let config = config.and_then(|config| secrets::refuse_weak_tokens(&config).map(|()| config));
        config.map_err(|error| file::locate(error, &origins))
    }
}

impl AgentFlags {
    /// Checks the flags against each other, and reads the files that they name.
    pub fn read(mut self) -> Result<AgentConfig> {
        let origins = std::mem::take(&mut self.sources.origins);
        agent(self).map_err(|error| file::locate(error, &origins))
    }
}

fn server(mut flags: ServerFlags) -> Result<ServerConfig> {
    let Sources { given, mut warnings, mut secret_files, mut written, alike, .. } = flags.sources;
    let data_dir = data_dir(&flags.common)?;
    if !flags.components.disable_agent && !flags.cluster.witness && !user::is_privileged() {
        flags.components.disable_agent = true;
        warnings.push("serving only the control plane: pods need root, or an agent that joins this server".into());
    }
    let net = flags.networking;
    one_of_each_family("--cluster-cidr", &net.cluster_cidr)?;
    one_of_each_family("--service-cidr", &net.service_cidr)?;
    for service in &net.service_cidr {
        if service.max_prefix_len() - service.prefix_len() < 4 {
            bail!(
                "invalid value '{service}' for '--service-cidr': expected room for at least 16 addresses, such as 10.43.0.0/16"
            );
        }
        if let Some(pods) = net.cluster_cidr.iter().find(|pods| pods.contains(service) || service.contains(*pods)) {
            bail!("invalid value '{service}' for '--service-cidr': it overlaps --cluster-cidr {pods}");
        }
    }
    let mut node = node(flags.node, &data_dir.join("server"), flags.cluster.server.as_ref(), &given, &mut warnings)?;
    if !flags.components.disable_agent && !flags.components.safe_mode && !flags.cluster.witness {
        check_labels(&node, &[node_restriction::SERVER_LABEL])?;
    }
    node.ips = addresses::for_cluster(&node, &net.cluster_cidr);
    let audit = audit::read(flags.audit, &mut warnings)?;
    let authorization = authz::read(&flags.authorization, &mut warnings)?;
    let token_webhook = authz::token_webhook(&flags.authentication)?;
    let allows_all = authorization.config.authorizers.iter().any(|entry| entry.kind == "AlwaysAllow");
    let (tokens, authentication) = authn::read(flags.authentication, &net.cluster_domain.0, allows_all, &mut warnings)?;
    if allows_all && authentication.config.anonymous.allows("/api") {
        warnings.push(
            "with the authorizer AlwaysAllow, anonymous clients have full access: disable anonymous authentication"
                .into(),
        );
    }
    let has_node = !flags.components.disable_agent && !flags.cluster.witness;
    flags.failures.check(has_node.then_some(node.kubelet.heartbeat_interval), &given)?;
    let admission = flags.admission.read(&mut warnings)?.with_toleration_seconds(flags.failures.toleration_seconds());
    let dns = match net.cluster_dns.as_slice() {
        [] => net.service_cidr.iter().map(|cidr| nth_address(cidr, 10)).collect(),
        given => given.to_vec(),
    };
    let has_ipv6 = net.service_cidr.iter().any(|cidr| cidr.addr().is_ipv6());
    let everywhere = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let bind_address: IpAddr = flags.listener.bind_address.unwrap_or(everywhere);
    if bind_address.is_multicast() {
        bail!("invalid value '{bind_address}' for '--bind-address': expected an address of this machine");
    }
    check_advertised(&flags.listener, bind_address)?;
    let kubeconfig = match flags.kubeconfig.write_kubeconfig {
        Some(path) => absolute(&path)?,
        None => default_kubeconfig(&data_dir),
    };
    let limits = limits(&flags.requests)?;
    let is_safe_mode = flags.components.safe_mode;
    if is_safe_mode {
        warnings.push(
            "safe mode: this server runs no controllers, scheduler or node until it starts without --safe-mode".into(),
        );
    }
    let scheduler = scheduler::read(&flags.components, &mut warnings)?.into();
    let named = [&flags.cluster.token_file, &flags.cluster.agent_token_file].map(Option::as_deref);
    let secret_key_file = flags.shared.backup.s3.s3_secret_key_file.as_ref().and_then(shared::Content::path);
    secret_files.extend(named.into_iter().chain([secret_key_file]).flatten().map(Path::to_owned));

    let memory = Memory::read_or_warn(&data_dir.join("server"), &mut warnings);
    let before = memory.as_ref().and_then(|memory| memory.given.as_ref());
    flags.shared_by_nodes.images.find_file(node.runtime_endpoint.is_none(), before, &mut written, &mut warnings);
    let own_values = Values::capture(&written)?;
    let machine = machine(&node, &data_dir, flags.snapshots.folder(&data_dir)?, &own_values);
    let remembered = memory.as_ref().map(|memory| match flags.cluster.witness {
        true => memory.values.under(&own_values),
        false => memory.expected(&own_values),
    });
    let own = SharedFlags { server: flags.shared, node: flags.shared_by_nodes };
    let shared = Shared::at_start(own, &own_values, remembered, &machine, &mut warnings)?.into();

    check_fitness(ServerConfig {
        shared,
        own_values,
        memory,
        machine,
        alike: alike.with_components(&flags.components.enabled()),
        secret_files,
        limits,
        log: log(flags.common, warnings),
        given,
        bind_address,
        advertise_address: flags.listener.advertise_address.unwrap_or(node.ips[0]),
        has_fixed_address: flags.listener.advertise_address.is_some(),
        failures: flags.failures,
        node_mask_sizes: flags.mask_sizes.read(&net.cluster_cidr)?,
        eviction_rates: flags.eviction_rates.read(),
        terminated_pods_max: std::num::NonZeroUsize::new(flags.pod_gc.terminated_pod_gc_threshold),
        port: flags.listener.https_listen_port,
        tls_sans: flags.listener.tls_san.into_iter().map(|name| name.0).collect(),
        witness: flags.cluster.witness,
        election_timeout: flags.cluster.election_timeout.0,
        reset: flags
            .cluster
            .cluster_reset
            .then_some(Reset { from: flags.cluster.from, other_cluster: flags.cluster.other_cluster }),
        encryption: EncryptionConfig {
            secrets: flags.encryption.secrets_encryption,
            rules: flags.encryption.encryption_provider_config.as_deref().map(absolute).transpose()?,
            keys: flags.cluster.encryption_keys,
        },
        server: flags.cluster.server,
        token: token("--token-file", flags.cluster.token, flags.cluster.token_file.as_deref())?,
        agent_token: token("--agent-token-file", flags.cluster.agent_token, flags.cluster.agent_token_file.as_deref())?,
        datastore: datastore(flags.datastore),
        network: NetworkConfig {
            cluster_cidrs: net.cluster_cidr.iter().map(IpNet::trunc).collect(),
            service_cidrs: net.service_cidr.iter().map(IpNet::trunc).collect(),
            node_ports: net.service_node_port_range.0,
            cluster_dns: dns,
            cluster_domain: net.cluster_domain.0,
            backend: net.flannel_backend.unwrap_or_default(),
            needs_private_addresses: net.flannel_backend.is_none(),
            has_policies: !flags.components.disable_network_policy,
            masquerades_ipv6: net.flannel_ipv6_masq,
        },
        backend: net.flannel_backend,
        kubeconfig,
        kubeconfig_mode: flags.kubeconfig.write_kubeconfig_mode.0,
        kubeconfig_group: flags.kubeconfig.write_kubeconfig_group.map(|group| group.0),
        components: flags.components.enabled(),
        helm_job_image: flags.components.helm_job_image,
        local_storage_path: match flags.components.default_local_storage_path {
            Some(path) => absolute(&path)?,
            None => data_dir.join("storage"),
        },
        is_safe_mode,
        run_controllers: !is_safe_mode && !flags.components.disable_controller_manager,
        run_scheduler: !is_safe_mode && !flags.components.disable_scheduler,
        scheduler,
        run_node: !is_safe_mode && !flags.components.disable_agent,
        node: NodeConfig { kubelet_address: Some(bind_address).filter(|ip| !ip.is_unspecified()), ..node },
        tokens,
        authentication,
        token_webhook,
        authorization,
        admission,
        audit,
        data_dir,
    })
}

fn machine(node: &NodeConfig, data_dir: &Path, snapshot_folder: PathBuf, own: &Values) -> Machine {
    Machine {
        name: node.name.clone(),
        data_dir: data_dir.to_owned(),
        snapshot_folder,
        runs_containerd: node.runtime_endpoint.is_none(),
        own_tls_files: images::own_tls_files(own),
    }
}

/// Only a server's own values stop its start. It reports those of the cluster that do not fit it.
fn check_fitness(config: ServerConfig) -> Result<ServerConfig> {
    let own = Shared::read(config.own_values.clone(), &config.machine, &mut Vec::new());
    match own.iter().flat_map(|own| Fitness::of(&config).obstacles(own)).next() {
        Some(why) => bail!("{why}"),
        None => Ok(config),
    }
}

pub fn default_kubeconfig(data_dir: &Path) -> PathBuf {
    let usual = Path::new(KUBECONFIG_FILE);
    let is_usable = || usual.exists() || !skiff_cri::paths::is_read_only(usual);
    if data_dir == Path::new(DATA_DIR) && is_usable() { usual.into() } else { data_dir.join("skiff.yaml") }
}

/// Rejects addresses that other machines cannot reach, unless the server listens on loopback only.
fn check_advertised(flags: &ListenerFlags, bind_address: IpAddr) -> Result<()> {
    let Some(address) = flags.advertise_address else { return Ok(()) };
    let is_local = address.is_loopback() && !bind_address.is_loopback();
    if is_local || address.is_unspecified() || address.is_multicast() {
        bail!(
            "invalid value '{address}' for '--advertise-address': pods and other machines cannot reach it; expected an \
            address of this machine that they can reach (default: --node-ip). For a server without other machines, set \
            --bind-address 127.0.0.1 too"
        );
    }
    Ok(())
}

fn limits(flags: &RequestFlags) -> Result<Limits> {
    if flags.max_requests_inflight == 0 && flags.max_mutating_requests_inflight == 0 {
        bail!(
            "invalid value '0' for '--max-requests-inflight' and '--max-mutating-requests-inflight': at least one must be positive"
        );
    }
    for (name, span) in [("--request-timeout", flags.request_timeout), ("--event-ttl", flags.event_ttl)] {
        if span.0.is_zero() {
            bail!("invalid value '0s' for '{name}': expected a positive duration, such as 1m");
        }
    }
    Ok(Limits {
        reads_max: flags.max_requests_inflight,
        writes_max: flags.max_mutating_requests_inflight,
        request: flags.request_timeout.0,
        watch_min: Duration::from_secs(flags.min_request_timeout.max(1).into()),
        shutdown_delay: flags.shutdown_delay_duration.0,
        event_ttl: flags.event_ttl.0,
    })
}

fn datastore(flags: DatastoreFlags) -> Option<DatastoreConfig> {
    let endpoints: Vec<Endpoint> = flags.datastore_endpoint.into_iter().map(|url| url.0).collect();
    (!endpoints.is_empty()).then_some(DatastoreConfig {
        endpoints,
        authority: flags.datastore_cafile,
        certificate: flags.datastore_certfile,
        key: flags.datastore_keyfile,
        prefix: flags.datastore_prefix.0,
    })
}

fn agent(mut flags: AgentFlags) -> Result<AgentConfig> {
    let Sources { given, mut warnings, mut secret_files, mut written, .. } = flags.sources;
    secret_files.extend(flags.join.token_file.clone());
    let data_dir = data_dir(&flags.common)?;
    let node = node(flags.node, &data_dir.join("agent"), Some(&flags.join.server), &given, &mut warnings)?;
    check_labels(&node, &[])?;
    let token = match token("--token-file", flags.join.token, flags.join.token_file.as_deref()) {
        Err(error) if data_dir.join("agent/joined.json").exists() => {
            warnings.push(format!("{error:#}; this node has joined before, and uses its certificate"));
            None
        }
        token => token?,
    };

    flags.shared_by_nodes.images.find_file(node.runtime_endpoint.is_none(), None, &mut written, &mut warnings);
    let own_values = Values::capture(&written)?;
    let machine = machine(&node, &data_dir, PathBuf::new(), &own_values);
    let memory = Memory::read_or_warn(&data_dir.join("agent"), &mut warnings);
    let remembered = memory.as_ref().map(|memory| memory.values.under(&own_values));
    let own = SharedFlags::of_agent(flags.shared_by_nodes)?;
    let shared = Shared::at_start(own, &own_values, remembered, &machine, &mut warnings)?.into();

    Ok(AgentConfig {
        shared,
        own_values,
        memory,
        machine,
        secret_files,
        data_dir,
        log: log(flags.common, warnings),
        given,
        server: flags.join.server,
        token,
        node,
        offline: flags.offline.read()?,
    })
}

/// `own_dir` is the part of the data directory for this role.
fn node(
    flags: NodeFlags,
    own_dir: &Path,
    server: Option<&ServerUrl>,
    given: &[String],
    warnings: &mut Vec<String>,
) -> Result<NodeConfig> {
    let address_hints = addresses::Hints::new(own_dir, server);
    let mut resources = resources::read(&flags.resources, flags.max_pods, warnings);
    let mut kubelet =
        flags.kubelet.read(flags.container_runtime_endpoint.is_none(), &mut resources.reserved, warnings)?;
    kubelet.heartbeat_interval = flags.failures.heartbeat_interval(kubelet.heartbeat_interval, given)?;
    Ok(NodeConfig {
        name: node_name::usable(match flags.node_name {
            Some(name) => name.0,
            None => node_name::choose(own_dir, warnings)?,
        })?,
        cloud: flags.cloud.read(&flags.node_ip),
        has_fixed_ips: !flags.node_ip.is_empty(),
        ips: match flags.node_ip.is_empty() {
            true => node_ips(flags.flannel_iface.as_deref(), &address_hints, own_dir, warnings)?,
            false => flags.node_ip,
        },
        iface: flags.flannel_iface,
        external_ips: flags.node_external_ip,
        node_port_addresses: flags.nodeport_addresses,
        admitted_networks: flags.admitted_networks.iter().map(IpNet::trunc).collect(),
        labels: flags.node_label,
        taints: flags.node_taint,
        resources,
        kubelet,
        kubelet_address: None,
        kubelet_port: flags.kubelet_port,
        kubelet_root_dir: flags.kubelet_root_dir.as_deref().map(absolute).transpose()?,
        pods_max: flags.max_pods.unwrap_or(skiff_kubelet::node::sizing::PODS_MAX),
        resolv_conf: flags.resolv_conf.as_deref().map(absolute).transpose()?,
        ready_file: flags.ready_file,
        upgrade_command: skiff_upgrade::UpgradeCommand(flags.upgrade_command),
        log_history: flags.container_logs.read(),
        containment: flags.containment,
        failures: flags.failures,
        address_hints,
        runtime_endpoint: flags.container_runtime_endpoint,
        runtime_source: flags.runtime_source.map(|source| source.0),
        default_runtime: flags.default_runtime.map(|handler| handler.0),
        pause_image: flags.pause_image,
    })
}

/// The API server would refuse the whole Node for such a label.
fn check_labels(node: &NodeConfig, also_allowed: &[&str]) -> Result<()> {
    for NodeLabel { key, value } in &node.labels {
        if !node_restriction::may_set(key) && !also_allowed.contains(&key.as_str()) {
            bail!(
                "invalid value '{key}={value}' for '--node-label': a node may not set this label on itself; remove it, \
                 and run `kubectl label node {} {key}={value}` once the node has joined",
                node.name
            );
        }
    }
    Ok(())
}

fn log(flags: CommonFlags, warnings: Vec<String>) -> LogSettings {
    LogSettings { level: flags.log_level, format: flags.log_format, warnings }
}

/// Refuses the directory of k3s, which has files of the same names.
fn data_dir(flags: &CommonFlags) -> Result<PathBuf> {
    if host::belongs_to_k3s(&flags.data_dir) {
        bail!("invalid value '{}' for '--data-dir': it belongs to k3s; choose another", flags.data_dir.display());
    }
    absolute(&flags.data_dir)
}

pub(crate) fn token(flag: &str, given: Option<SecretText>, file: Option<&Path>) -> Result<Option<SecretText>> {
    let Some(file) = file else { return Ok(given) };
    let text = text::read(file).with_context(|| format!("cannot read {flag} {}", file.display()))?;
    let token = text.parse::<SecretText>().map_err(|why| anyhow::anyhow!("{flag} {}: {why}", file.display()))?;
    Ok(Some(token))
}

fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).with_context(|| format!("cannot resolve the path {}", path.display()))
}

fn one_of_each_family(flag: &str, networks: &[IpNet]) -> Result<()> {
    let ok = match networks {
        [_] => true,
        [one, two] => one.addr().is_ipv4() != two.addr().is_ipv4(),
        _ => false,
    };
    if !ok {
        let shown: Vec<String> = networks.iter().map(IpNet::to_string).collect();
        bail!(
            "invalid value '{}' for '{flag}': expected one network, or one IPv4 and one IPv6 network",
            shown.join(",")
        );
    }
    Ok(())
}

fn node_ips(
    iface: Option<&str>,
    hints: &addresses::Hints,
    own_dir: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<IpAddr>> {
    const DOWN: &str = "this machine has no such interface, or it has no address; `ip address` lists them";

    if let Some(ips) = hints.detect(iface) {
        return Ok(ips);
    }
    let Some(iface) = iface else { return Ok(addresses::fallback()) };

    // A VPN may come up later. Only on a new machine is a typing error more likely. An agent needs no address to start,
    // but a server would advertise a wrong one.
    let of_agent = || own_dir.join("joined.json").exists().then(addresses::fallback);
    let Some(ips) = addresses::remembered(own_dir).or_else(of_agent) else {
        bail!("invalid value '{iface}' for '--flannel-iface': {DOWN}");
    };
    warnings.push(format!("--flannel-iface {iface}: {DOWN}. Until it is up, the node has the addresses {ips:?}"));
    Ok(ips)
}

#[cfg(test)]
mod tests;
