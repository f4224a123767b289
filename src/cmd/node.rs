//! The node of this process: kubelet, pod network and service proxy.
//!
//! The kubelet registers the node first. The pod network is set up when the cluster has assigned a pod CIDR; until then
//! the node is not ready, with the reason in its condition. It is set up again when the Node has other pod CIDRs, as after
//! a restore or a new registration.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::sync::watch;

use skiff_base::backoff::Backoff;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_base::telemetry::LogSettings;
use skiff_client::{Backend, Cache, Client, EventRecorder};
use skiff_config::components::{COREDNS, Components, KUBE_PROXY, LOGGING, TRAEFIK, UPGRADE_CONTROLLER};
use skiff_config::shared::{Area, Shared, is_of_logs};
use skiff_config::{self as config, NetworkConfig, NodeConfig};
use skiff_cri::paths::Paths;
use skiff_kubelet::config::{Config, ServingTls, Taint};
use skiff_kubelet::missing_directories::MissingDirectories;
use skiff_kubelet::shutdown::Shutdown;
use skiff_network::dns::{self, zone::Zone};
use skiff_network::host::{self, ClusterDns};
use skiff_network::nft;
use skiff_network::proxy;
use skiff_network::replication::Links;
use skiff_network::{KernelNames, PodNetwork, boundary, cleanup, firewall, overlay, policy};
use skiff_object::User;
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_runtime::defaults::Defaults;
use skiff_runtime::images::context::ImageSources;
use skiff_sandbox::Children;
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_site_settings::{Current, restarting};

const NETWORK_RETRY: Duration = Duration::from_secs(2);
/// Time without a pod CIDR after which the node reports a problem.
const POD_CIDR_PATIENCE: Duration = Duration::from_secs(10);
/// Pauses between searches for sandboxes of a former pod CIDR. Some may still be starting when it changes.
const STRAY_SWEEP: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(120));

static LOGGING_DISABLED: Fault = Fault::warning(
    "LoggingDisabled",
    "no logs are forwarded, because the servers have `--disable logging`",
    "Remove that setting and restart skiff, or remove `log-forward-url`.",
);

/// Dependencies and configuration of a node.
pub struct Setup {
    pub process: skiff_status::Process,
    pub data_dir: PathBuf,
    pub node: NodeConfig,
    pub shared: Current,
    pub network: NetworkConfig,
    pub components: Components,
    pub control_plane: bool,
    /// Whether it is a candidate for the addresses of load balancers. In a restore drill, they belong to the original.
    pub holds_addresses: bool,
    /// A server that was removed from its cluster gives those addresses up.
    pub is_removed: watch::Receiver<bool>,
    /// Serving certificate of the kubelet, and the CA of its clients.
    pub serving: Arc<DynamicCertificate>,
    /// Client certificate of the kubelet; `None` if the API server runs in this process.
    pub shown: Option<Arc<DynamicCertificate>>,
    pub client_ca: String,
    /// For connections to the kubelets of other nodes.
    pub to_kubelets: rustls::ClientConfig,
    pub backend: Arc<dyn Backend>,
    pub cache: Arc<Cache>,
    /// Sources of network policies and of the pods of other nodes.
    pub policies: policy::Sources,
    /// Knows the ConfigMap of the DNS server.
    pub config_maps: Arc<Cache>,
    pub clock: ClockRef,
    /// Current IP addresses of the node.
    pub ips: watch::Receiver<Vec<IpAddr>>,
    pub children: Arc<Children>,
    pub api_relay: proxy::ApiRelay,
    /// The way to the repositories of volume backups.
    pub backup_gateway: Arc<dyn skiff_restic::Gateway>,
}

/// Takes over the ingress and the DNS server of the previous process, which keep serving until the node starts.
pub fn adopt_children(data_dir: &Path, node: &NodeConfig, log: &LogSettings) -> Arc<Children> {
    Children::adopt(skiff_sandbox::Options {
        dir: Paths::of(data_dir).run.join("children"),
        log_level: log.level.to_string(),
        log_format: log.format.to_string(),
        memory_bytes: node.containment.child_memory_bytes(),
    })
}

/// For a process without a node.
pub fn end_children(children: &Children) {
    children.end(&skiff_ingress::process::KIND);
    children.end(&dns::server::KIND);
}

impl Setup {
    /// Starts the node in `scope` and returns at once.
    pub fn start(self, scope: &Scope) -> Arc<Shutdown> {
        let problems = Problems::in_dir(&Paths::of(&self.data_dir).run);
        let plan = NetworkPlan::of(&self, problems.clone(), nft::monitor::start(scope));
        let user = User::named(
            &skiff_security::pki::node_client(&self.node.name).common_name,
            &["system:nodes", "system:authenticated"],
        );
        let client = Client::new(self.backend.clone(), user, "kubelet");
        let recorder = EventRecorder::start(scope, client.clone(), self.clock.clone(), "skiff", &self.node.name);
        let (served_ports, ingress_ports) = watch::channel(None);
        let failed_ports = if self.components.has(&TRAEFIK) {
            let ingress = self.ingress(client.clone(), recorder.clone());
            Some(ingress.start(scope, &self.children, problems.clone(), served_ports))
        } else {
            self.children.end(&skiff_ingress::process::KIND);
            None
        };
        if !self.components.has(&COREDNS) {
            self.children.end(&dns::server::KIND);
        }
        if self.components.has(&UPGRADE_CONTROLLER) {
            self.upgrader(client.clone()).start(scope);
        }
        let gate = self.failover(client.clone(), problems.clone()).start(scope);
        let missing_directories = MissingDirectories::default();
        self.health(client.clone(), problems.clone(), missing_directories.clone(), failed_ports).start(scope);
        let proxy_events = recorder.reporting_as("kube-proxy");
        let api = overlay::Api { cache: self.cache.clone(), client: client.clone(), recorder };
        let (failure, network_failure) = watch::channel(None);
        let shared = skiff_kubelet::Shared {
            client,
            cache: self.cache.clone(),
            clock: self.clock.clone(),
            network: network_failure,
            gateway: self.backup_gateway.clone(),
            gate,
            missing_directories,
            links: Links::new(self.node.name.clone(), plan.names.clone(), self.network.backend, &plan.paths.run)
                .start(scope, plan.nftables.clone()),
        };
        let shutdown = skiff_kubelet::start(scope, self.kubelet(scope, problems), shared);
        let proxies = plan.proxies(&self.ips.borrow());
        proxy::start(
            scope,
            self.cache.clone(),
            proxies,
            plan.nftables.clone(),
            self.api_relay.clone(),
            proxy_events,
            plan.problems.clone(),
        );
        if self.holds_addresses {
            let name = self.node.name.clone();
            skiff_network::lb::services::start(scope, self.cache.clone(), name, self.is_removed.clone());
        }
        if let Some(socket) = plan.policy_socket() {
            let ingress = self.components.has(&TRAEFIK).then(|| policy::ingress::Ingress {
                user_id: skiff_ingress::process::KIND.id,
                cluster_cidrs: self.network.cluster_cidrs.clone(),
                backend: self.network.backend,
            });
            let config = policy::Config {
                node: self.node.name.clone(),
                table: plan.names.policy_table.clone(),
                socket,
                state_dir: plan.state_dir.clone(),
                ingress,
                problems: plan.problems.clone(),
            };
            let services = policy::NodeServices {
                bridge: Some(plan.names.bridge.clone()),
                dns: policy::services::Dns {
                    ips: plan.own_dns_ips(),
                    cluster_cidrs: self.network.cluster_cidrs.clone(),
                },
                ingress_ports,
                ingress_proxy_name: skiff_ingress::node::PROXY_NAME,
                api_relay: self.api_relay,
            };
            policy::start(scope, self.policies, config, plan.nftables.clone(), services);
        } else {
            policy::withdraw(scope, plan.names.policy_table.clone());
        }
        scope.supervise_with("pod network", (plan, scope.clone(), api, self.ips, failure, shutdown.clone()), |state| {
            let (plan, scope, api, ips, failure, kubelet) = state;
            Box::pin(plan.set_up(scope, api.clone(), ips.clone(), failure, kubelet))
        });
        shutdown
    }

    fn ingress(&self, client: Client, recorder: EventRecorder) -> skiff_ingress::node::Setup {
        let (node, cache, clock) = (self.node.name.clone(), self.cache.clone(), self.clock.clone());
        let cluster_domain = self.network.cluster_domain.clone();
        skiff_ingress::node::Setup {
            node,
            cluster_domain,
            cache,
            has_full_cache: self.control_plane,
            policies: self.policies.cluster.clone(),
            pod_networks: self.network.cluster_cidrs.clone(),
            client,
            recorder,
            clock,
        }
    }

    fn failover(&self, client: Client, problems: Problems) -> skiff_kubelet::failover::Setup {
        skiff_kubelet::failover::Setup {
            node: self.node.name.clone(),
            data_dir: self.data_dir.clone(),
            kubelet_dir: self.node.kubelet_root_dir.clone(),
            device: self.node.failures.watchdog_device.clone(),
            cache: self.cache.clone(),
            client,
            problems,
        }
    }

    fn health(
        &self,
        client: Client,
        problems: Problems,
        missing_directories: MissingDirectories,
        failed_ports: Option<watch::Receiver<skiff_ingress::node::FailedPorts>>,
    ) -> skiff_status::NodeHealth {
        skiff_status::NodeHealth {
            process: self.process.clone(),
            cache: self.cache.clone(),
            client,
            problems,
            missing_directories,
            failed_ports,
        }
    }

    fn upgrader(&self, client: Client) -> skiff_upgrade::NodeUpgrader {
        let (node, command) = (self.node.name.clone(), self.node.upgrade_command.clone());
        skiff_upgrade::NodeUpgrader {
            node,
            command,
            dir: self.data_dir.join("agent/upgrade"),
            cache: self.cache.clone(),
            client,
        }
    }

    fn logging(&self, scope: &Scope) -> Option<skiff_kubelet::logs::history::Config> {
        let is_enabled = self.components.has(&LOGGING);
        let of_logs = |shared: &Shared| shared.values.filtered(is_of_logs);
        let destination = restarting(scope, "log destination", self.shared.clone(), of_logs, move |_, shared| {
            let is_in_vain = !is_enabled && shared.log_destination.is_some();
            if is_in_vain {
                tracing::warn!("--log-forward-url has no effect: the servers have --disable logging");
            }
            LOGGING_DISABLED.set("", is_in_vain.then_some(""));
            shared.log_destination.clone()
        });
        is_enabled.then(|| skiff_kubelet::logs::history::Config { limits: self.node.log_history, destination })
    }

    fn images(&self, scope: &Scope) -> ImageSources {
        let of_images = |shared: &Shared| shared.values.only(&[Area::Node]).filtered(|name| !is_of_logs(name));
        ImageSources(restarting(scope, "registries", self.shared.clone(), of_images, |_, it| {
            Arc::new(it.images.clone())
        }))
    }

    fn kubelet(&self, scope: &Scope, problems: Problems) -> Config {
        let images = self.images(scope);
        let node = &self.node;
        let address = node.kubelet_address.unwrap_or_else(|| everywhere(&self.ips.borrow()));
        Config {
            node_name: node.name.clone(),
            node_ips: self.ips.clone(),
            external_ips: node.external_ips.clone(),
            cloud: node.cloud.clone(),
            labels: node.labels.iter().map(|label| (label.key.clone(), label.value.clone())).collect(),
            taints: node.taints.iter().map(taint).collect(),
            control_plane: self.control_plane,
            data_dir: self.data_dir.clone(),
            defaults: Defaults::of(&self.data_dir),
            root_dir: node.kubelet_root_dir.clone(),
            cluster_dns: self.network.cluster_dns.clone(),
            cluster_domain: self.network.cluster_domain.clone(),
            runtime_endpoint: node.runtime_endpoint.as_deref().map(socket_path),
            default_runtime: node.default_runtime,
            pause_image: node.pause_image.clone().map(|image| config::images::in_registry(&images.now(), image)),
            images,
            logging: self.logging(scope),
            listen: SocketAddr::new(address, node.kubelet_port),
            connection_limits: node.containment.connection_limits(),
            tls: ServingTls {
                serving: self.serving.clone(),
                client: self.shown.clone(),
                client_ca_pem: self.client_ca.clone(),
                to_kubelets: Arc::new(self.to_kubelets.clone()),
            },
            pods_max: node.pods_max,
            settings: node.kubelet.clone(),
            ready_file: node.ready_file.clone(),
            reserved: node.resources.reserved.clone(),
            given: node.resources.given,
            cgroup_driver: node.resources.cgroup_driver,
            version: skiff_base::version::VERSION.into(),
            host_resolv_conf: node.resolv_conf.clone().unwrap_or_else(resolv_conf),
            children: self.children.clone(),
            has_external_cni: self.network.backend == skiff_settings::Backend::None,
            problems,
        }
    }
}

/// Addresses of the node's network, and names of its kernel objects.
struct NetworkPlan {
    network: NetworkConfig,
    dns: ClusterDns,
    dns_config: Arc<Cache>,
    namespaces: Arc<Cache>,
    children: Arc<Children>,
    names: KernelNames,
    admitted: Vec<IpNet>,
    proxies_services: bool,
    node_port_addresses: Vec<proxy::model::NodePortAddress>,
    paths: Paths,
    state_dir: PathBuf,
    overlay: overlay::Config,
    problems: Problems,
    nftables: nft::monitor::Changes,
}

impl NetworkPlan {
    fn of(setup: &Setup, problems: Problems, nftables: nft::monitor::Changes) -> Self {
        let instance = skiff_cri::paths::instance_id(&setup.data_dir);
        let paths = Paths::of(&setup.data_dir);
        Self {
            network: setup.network.clone(),
            dns: ClusterDns { ips: setup.network.cluster_dns.clone(), is_own: setup.components.has(&COREDNS) },
            dns_config: setup.config_maps.clone(),
            namespaces: setup.policies.cluster.clone(),
            children: setup.children.clone(),
            names: KernelNames::of(instance.as_deref()),
            admitted: setup.node.admitted_networks.clone(),
            proxies_services: setup.components.has(&KUBE_PROXY),
            node_port_addresses: setup.node.node_port_addresses.clone(),
            state_dir: setup.data_dir.join("agent/network"),
            overlay: overlay::Config {
                node: setup.node.name.clone(),
                backend: setup.network.backend,
                needs_private_addresses: setup.network.needs_private_addresses,
                iface: setup.node.iface.clone(),
                external_ips: setup.node.external_ips.clone(),
                cluster_cidrs: setup.network.cluster_cidrs.clone(),
                suffix: instance.unwrap_or_default(),
            },
            paths,
            problems,
            nftables,
        }
    }

    /// Configuration of the service proxy for each address family of Services.
    fn proxies(&self, ips: &[IpAddr]) -> Vec<proxy::model::Node> {
        let (network, dns) = (&self.network, &self.dns);
        let node = |services: &IpNet| {
            let is_alike = |ip: IpAddr| ip.is_ipv4() == services.addr().is_ipv4();
            let unspecified = everywhere(&[services.addr()]);
            let cluster_cidr = network.cluster_cidrs.iter().copied().find(|cidr| is_alike(cidr.addr()))?;
            Some(proxy::model::Node {
                name: self.overlay.node.clone(),
                ip: ips.iter().copied().find(|ip| is_alike(*ip)).unwrap_or(unspecified),
                table: self.names.table.clone(),
                bridge: (!self.has_external_cni()).then(|| self.names.bridge.clone()),
                cluster_cidr,
                service_cidr: *services,
                cluster_dns: dns.ips.iter().copied().find(|ip| dns.is_own && is_alike(*ip)),
                masquerades_pods: network.masquerades_ipv6 || overlay::is_private(&cluster_cidr),
                proxies_services: self.proxies_services,
                node_port_addresses: self.node_port_addresses.clone(),
            })
        };
        network.service_cidrs.iter().filter_map(node).collect()
    }

    /// Socket at which the CNI plugin waits for the policies of a new pod; `None` if policies are not enforced.
    fn policy_socket(&self) -> Option<PathBuf> {
        let is_enforced = self.network.has_policies && !self.has_external_cni();
        is_enforced.then(|| self.paths.run.join("network-policy.sock"))
    }

    /// The addresses at which this node answers DNS queries itself.
    fn own_dns_ips(&self) -> Vec<IpAddr> {
        if self.dns.is_own { self.dns.ips.clone() } else { Vec::new() }
    }

    fn has_external_cni(&self) -> bool {
        self.overlay.backend == skiff_settings::Backend::None
    }

    /// Sets up the network, with retries. `failure` is the last error, for the node's Ready condition.
    async fn set_up(
        &self,
        scope: &Scope,
        api: overlay::Api,
        ips: watch::Receiver<Vec<IpAddr>>,
        failure: &watch::Sender<Option<String>>,
        kubelet: &Shutdown,
    ) {
        let has_ipv6 = self.network.cluster_cidrs.iter().any(|cidr| cidr.addr().is_ipv6());
        let on_loopback = if self.has_external_cni() { self.own_dns_ips() } else { Vec::new() };
        // Pods do not need this, and a full /run must not keep them from starting.
        if let Err(error) = cleanup::claim_loopback_addresses(&self.paths.run, &on_loopback).await {
            tracing::warn!(error = %ErrorChain(&error), "a former DNS address may stay on `lo` until the next boot");
        }

        if self.has_external_cni() {
            until_done(failure, || host::set_up_without_bridge(&self.dns, has_ipv6)).await;
            host::keep_forwarding(scope, has_ipv6, self.problems.clone());
            overlay::withdraw(&api, &self.overlay).await;
            boundary::withdraw(&self.names.boundary_table).await;
            self.start_dns(scope, api.cache);
            return cleanup::retire_bridge(&self.names.bridge).await;
        }

        // A machine may have moved to another network since it has joined.
        self.problems.set("NetworkInClusterRange", skiff_config::ranges::conflict(&self.network));

        let scope = scope.owned_child("pod network");
        self.close_boundary(&scope, api.cache.clone()).await;
        let mut pods = self.set_up_bridge(&api.cache, &ips, failure).await;
        host::keep_forwarding(&scope, has_ipv6, self.problems.clone());
        self.start_dns(&scope, api.cache.clone());
        loop {
            let of_cidrs = scope.owned_child("pod CIDRs");
            let firewall = firewall::Setup {
                network: pods.cni(pods.mtu()),
                pod_networks: self.network.cluster_cidrs.clone(),
                dns: self.dns.ips.first().copied().filter(|_| self.dns.is_own),
                problems: self.problems.clone(),
            };
            firewall.start(&of_cidrs, self.nftables.clone());
            let problems = self.problems.clone();
            overlay::start(&of_cidrs, api.clone(), self.overlay.clone(), pods.clone(), ips.clone(), problems);
            tokio::select! {
                () = self.until_lost(&api.cache, pods.cidrs()) => (),
                () = Self::sweep_strays(&pods, kubelet) => (),
            }

            tracing::warn!(former = ?pods.cidrs(), "the node has lost its pod CIDRs; its pods will get new addresses");
            failure.send_replace(Some("the node has lost its pod CIDRs".into()));
            of_cidrs.stop(NETWORK_RETRY).await;
            pods = self.set_up_bridge(&api.cache, &ips, failure).await;
        }
    }

    /// Returns when the node may forward packets.
    async fn close_boundary(&self, scope: &Scope, cache: Arc<Cache>) {
        let config = boundary::Config {
            names: self.names.clone(),
            backend: self.network.backend,
            needs_private_addresses: self.network.needs_private_addresses,
            cluster_cidrs: self.network.cluster_cidrs.clone(),
            service_cidrs: self.network.service_cidrs.clone(),
            dns_ips: self.own_dns_ips(),
            admitted: self.admitted.clone(),
        };
        let mut may_forward = boundary::start(scope, cache, config, self.nftables.clone(), self.problems.clone());
        // It fails only when the scope stops.
        let _ = may_forward.wait_for(|may| *may).await;
    }

    async fn set_up_bridge(
        &self,
        cache: &Cache,
        ips: &watch::Receiver<Vec<IpAddr>>,
        failure: &watch::Sender<Option<String>>,
    ) -> PodNetwork {
        let pod_cidrs = &self.pod_cidrs(cache, failure).await;
        let set_up = || async move {
            let ips = ips.borrow().clone();
            let previous = skiff_network::cni::install::installed_mtu(&self.paths.cni_conf);
            PodNetwork::set_up(self.config(pod_cidrs), overlay::pod_mtu_after(&self.overlay, &ips, previous).await)
                .await
        };
        let pods = until_done(failure, set_up).await;
        tracing::info!(?pod_cidrs, bridge = self.names.bridge, mtu = pods.mtu(), "pod network is up");
        pods
    }

    /// Waits until the Node has other pod CIDRs, or none. Without a Node, pods keep their addresses.
    async fn until_lost(&self, cache: &Cache, cidrs: &[IpNet]) {
        let mut nodes = cache.subscribe(&[&NODE]);
        while cache.snapshot().find::<Node>("", &self.overlay.node).is_none_or(|it| overlay::pod_cidrs(&it) == cidrs) {
            nodes.next().await;
        }
    }

    /// Never returns.
    async fn sweep_strays(pods: &PodNetwork, kubelet: &Shutdown) {
        for round in 1..u32::MAX {
            tokio::time::sleep(STRAY_SWEEP.delay(round)).await;
            if let Err(error) = Self::stop_strays(pods, kubelet).await {
                tracing::warn!("cannot restart the pods of a former pod CIDR; retrying: {error:#}");
            }
        }
    }

    async fn stop_strays(pods: &PodNetwork, kubelet: &Shutdown) -> anyhow::Result<()> {
        let strays = pods.stray_sandboxes()?;
        if !strays.is_empty() {
            pods.restore_bridge().await?;
            kubelet.replace_sandboxes(&strays).await;
        }
        Ok(())
    }

    /// Waits until the cluster has assigned pod CIDRs to the node.
    async fn pod_cidrs(&self, cache: &Cache, failure: &watch::Sender<Option<String>>) -> Vec<IpNet> {
        // Registration can take long on a slow machine, and says nothing about free CIDRs.
        cache.until(|snap| snap.find::<Node>("", &self.overlay.node).map(drop)).await;
        let given = cache.until(|snap| {
            let node = snap.find::<Node>("", &self.overlay.node)?;
            let cidrs = overlay::pod_cidrs(&node);
            (!cidrs.is_empty()).then_some(cidrs)
        });
        tokio::pin!(given);
        if let Ok(pod_cidrs) = tokio::time::timeout(POD_CIDR_PATIENCE, &mut given).await {
            return pod_cidrs;
        }
        let cluster: Vec<String> = self.network.cluster_cidrs.iter().map(ToString::to_string).collect();
        let why = format!(
            "no pod CIDR is assigned to this node: {} may be exhausted; delete unused Node objects, or give new nodes \
             smaller ranges with --node-cidr-mask-size on the servers",
            cluster.join(",")
        );
        tracing::warn!("{why}");
        failure.send_replace(Some(why));
        given.await
    }

    fn start_dns(&self, scope: &Scope, cache: Arc<Cache>) {
        if !self.dns.is_own {
            return;
        }
        let network = &self.network;
        let own_addresses = [network.cluster_cidrs.as_slice(), &network.service_cidrs].concat();
        let setup = dns::feed::Setup {
            zone: Zone { domain: network.cluster_domain.to_lowercase(), own_addresses, servers: self.dns.ips.clone() },
            addresses: self.dns.ips.clone(),
            // Other CNI plugins may deliver packets without passing the rule that redirects them.
            port: if self.has_external_cni() { dns::PORT } else { dns::LISTEN_PORT },
            problems: self.problems.clone(),
            cache,
            namespaces: self.namespaces.clone(),
            config_maps: self.dns_config.clone(),
        };
        setup.start(scope, &self.children);
    }

    fn config(&self, pod_cidrs: &[IpNet]) -> skiff_network::Config {
        skiff_network::Config {
            pod_cidrs: pod_cidrs.to_vec(),
            service_cidrs: self.network.service_cidrs.clone(),
            cluster_dns: self.dns.clone(),
            bridge: self.names.bridge.clone(),
            policy_socket: self.policy_socket(),
            state_dir: self.state_dir.clone(),
            cni_conf_dir: self.paths.cni_conf.clone(),
            cni_bin_dir: self.paths.cni_bin.clone(),
            binary: std::env::current_exe().unwrap_or_else(|_| "/usr/local/bin/skiff".into()),
        }
    }
}

/// Retries `work` until it succeeds.
async fn until_done<T, E: std::error::Error + 'static, F: Future<Output = Result<T, E>>>(
    failure: &watch::Sender<Option<String>>,
    work: impl Fn() -> F,
) -> T {
    loop {
        match work().await {
            Ok(done) => {
                failure.send_replace(None);
                return done;
            }
            Err(error) => {
                let error = ErrorChain(&error).to_string();
                tracing::error!(error, "cannot set up the pod network; retrying");
                failure.send_replace(Some(error));
            }
        }
        tokio::time::sleep(NETWORK_RETRY).await;
    }
}

fn taint(taint: &config::values::NodeTaint) -> Taint {
    Taint { key: taint.key.clone(), value: taint.value.clone(), effect: taint.effect.clone() }
}

pub(super) fn socket_path(endpoint: &str) -> PathBuf {
    endpoint.strip_prefix("unix://").unwrap_or(endpoint).into()
}

/// The unspecified address that includes all of these families.
fn everywhere(ips: &[IpAddr]) -> IpAddr {
    if ips.iter().all(IpAddr::is_ipv4) { Ipv4Addr::UNSPECIFIED.into() } else { std::net::Ipv6Addr::UNSPECIFIED.into() }
}

/// A resolv.conf that pods can use. They cannot reach a resolver on the host's loopback address.
fn resolv_conf() -> PathBuf {
    const USUAL: &str = "/etc/resolv.conf";
    const BEHIND_RESOLVED: &str = "/run/systemd/resolve/resolv.conf";
    // Neither file exists before systemd-resolved has started.
    if !Path::new(USUAL).exists() && std::fs::read_link(USUAL).is_ok_and(|to| to.ends_with("resolve/stub-resolv.conf"))
    {
        return BEHIND_RESOLVED.into();
    }

    let text = std::fs::read_to_string(USUAL).unwrap_or_default();
    let stub = text.lines().any(|line| line.split_whitespace().eq(["nameserver", "127.0.0.53"]));
    if stub && Path::new(BEHIND_RESOLVED).exists() { BEHIND_RESOLVED.into() } else { USUAL.into() }
}
