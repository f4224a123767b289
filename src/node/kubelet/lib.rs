//! The kubelet: runs the pods of this node and reports their status.
//!
//! It uses CRI v1, with a containerd that it starts or an existing runtime. A pure function ([`pods::plan`]) computes
//! the next actions of a pod from its specification and its state in the runtime; one worker for each pod executes
//! them. The runtime calls the CNI plugin. Containers keep running when this process stops.

pub mod cgroups;
pub mod config;
pub mod context;
pub mod csi;
pub mod devices;
mod disks;
pub mod dra;
pub mod evict;
pub mod failover;
pub mod images;
pub mod logs;
pub mod metrics;
pub mod missing_directories;
pub mod node;
mod permissions;
pub mod plugins;
pub mod pods;
mod probes;
mod replicas;
pub mod server;
pub mod settings;
pub mod shutdown;
pub mod static_pods;
#[cfg(test)]
mod testing;
mod usage;
mod volume_jobs;
pub mod volumes;

pub use config::Config;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cgroups::amounts::CgroupFeatures;
use cgroups::tree::Cgroups;
use context::{Context, ContextRef};
use missing_directories::MissingDirectories;
use node::facts::Facts;
use replicas::Replicas;
pub use replicas::rescue;
use shutdown::Shutdown;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_cri::client::Cri;
use skiff_object::Timestamp;
use skiff_runtime::cgroup_driver::CgroupDriver;
use skiff_runtime::containerd;
use skiff_runtime::images::cluster;
use skiff_runtime::images::records::PullRecords;
use tokio_util::sync::CancellationToken;

const CONNECT_PAUSE: Duration = Duration::from_millis(50);
/// Free disk space below which old logs are removed before the runtime starts.
const RUNTIME_BYTES_MIN: u64 = 16 << 20;

static OVER_RESERVED: Fault = Fault::error(
    "ReservedExceedsCapacity",
    "the reserved resources exceed the node's capacity",
    "Lower `--kube-reserved` and `--system-reserved`, and restart skiff.",
);
static NO_PAUSE_IMAGE: Fault = Fault::warning(
    "PauseImageNotImported",
    "the pause image cannot be imported, so pods may not start",
    "Check the disk, and restart skiff.",
);

/// What the kubelet shares with the other parts of the node.
pub struct Shared {
    pub client: Client,
    pub cache: Arc<Cache>,
    pub clock: ClockRef,
    pub network: node::NetworkFailure,
    /// The way to the servers' repositories of volume backups.
    pub gateway: Arc<dyn skiff_restic::Gateway>,
    pub gate: failover::Gate,
    pub missing_directories: MissingDirectories,
    pub links: Arc<skiff_network::replication::Links>,
}

/// Starts the kubelet in `scope` and returns immediately.
///
/// Without a container runtime, the node is registered as NotReady with the reason. Stopping the scope stops no
/// containers.
pub fn start(scope: &Scope, mut config: Config, shared: Shared) -> Arc<Shutdown> {
    let Shared { client, cache, clock, network, gateway, gate, missing_directories, links } = shared;
    permissions::close_all(&config.data_dir, &config.paths());
    cgroups::freezer::recover(&config.paths().kubelet);
    plugins::layout::link_usual_paths(&config);
    let scope = scope.child("kubelet");
    let recorder = EventRecorder::start(&scope, client.clone(), clock.clone(), "kubelet", &config.node_name);
    if let Some(sizing) = node::sizing::Sizing::of_node(&config) {
        sizing.apply(&mut config);
    }
    let facts = Facts::read(existing(&config.data_dir), config.pods_max);
    for resource in config.reserved.exhausted(&facts) {
        tracing::error!(
            resource,
            "the reserved resources exceed the node's capacity: check --kube-reserved and --system-reserved"
        );
        OVER_RESERVED.raise(&resource, "");
    }
    node::host::check(&config.problems);
    let runtime = node::RuntimeSlot::default();
    let pressures = Arc::new(evict::pressure::Pressures::lasting(config.settings.eviction.transition));
    let settled = config.runtime_endpoint.is_none().then(|| containerd::supervise(&scope, &config));
    scope
        .supervise_with("startup code", std::process::id(), |pid| Box::pin(skiff_runtime::startup_code::release(*pid)));
    let obstacle = node::Obstacle::default();
    let devices = devices::Inventory::default();
    let replicas = Arc::new(Replicas::new(links));
    let disk_failure = tokio::sync::watch::Sender::default();
    scope.supervise_with(
        "node disks",
        (config.paths(), disk_failure.clone(), gate.clone(), replicas.clone()),
        |(paths, failure, gate, replicas)| Box::pin(disks::failures::watch_node(paths, failure, gate, replicas)),
    );
    let node = node::Node {
        disk_failure: disk_failure.subscribe(),
        gate: gate.clone(),
        config: config.clone(),
        facts: facts.clone(),
        client: client.clone(),
        cache: cache.clone(),
        recorder: recorder.clone(),
        clock: clock.clone(),
        runtime: runtime.clone(),
        network,
        obstacle: obstacle.clone(),
        pressures: pressures.clone(),
        devices: devices.clone(),
        is_registered: Default::default(),
    };
    node.start(&scope);

    let shutdown = Arc::new(Shutdown::new(config.settings.shutdown.clone(), obstacle.clone(), replicas));
    let startup = Startup {
        config,
        facts,
        client,
        cache,
        recorder,
        clock,
        pressures,
        obstacle,
        devices,
        shutdown: shutdown.clone(),
        runtime,
        settled,
        gateway,
        gate,
        missing_directories,
        scope,
    };
    startup.scope.clone().supervise_with("kubelet", startup, |startup| Box::pin(startup.run()));
    shutdown
}

/// What the kubelet has before the container runtime answers.
struct Startup {
    config: Config,
    facts: Facts,
    client: Client,
    cache: Arc<Cache>,
    recorder: EventRecorder,
    clock: ClockRef,
    pressures: Arc<evict::pressure::Pressures>,
    obstacle: node::Obstacle,
    devices: devices::Inventory,
    shutdown: Arc<Shutdown>,
    runtime: node::RuntimeSlot,
    /// Cancelled when the socket leads to the containerd that stays. `None` with an external runtime.
    settled: Option<CancellationToken>,
    gateway: Arc<dyn skiff_restic::Gateway>,
    gate: failover::Gate,
    missing_directories: MissingDirectories,
    scope: Scope,
}

impl Startup {
    async fn run(&self) {
        node::kernel::prepare(&self.config, &self.obstacle).await;

        // The eviction loop needs the runtime, which may not start without some space.
        let paths = self.config.paths();
        if skiff_base::fs::space(&paths.containerd).is_some_and(|space| space.free_bytes < RUNTIME_BYTES_MIN) {
            logs::history::reclaim_in(&paths).await;
        }
        if let Some(settled) = &self.settled {
            settled.cancelled().await;
        }

        // Before any worker would take the devices of its containers for unplugged.
        devices::host::refresh(&self.config.settings.host_devices, &self.devices).await;

        let cri = connect(&self.config, &self.clock).await;
        let _ = self.runtime.set(cri.clone());
        let ctx = context(self, cri).await;
        if !node::enforce::allocatable(&ctx, &self.facts).await {
            self.scope.supervise_with("node allocatable", (ctx.clone(), self.facts.clone()), |(ctx, facts)| {
                Box::pin(node::enforce::retry(ctx.clone(), facts.clone()))
            });
        }
        pods::start::check_host_resolver(&ctx);
        start_loops(&self.scope, ctx, &self.shutdown, self.gateway.clone());
    }
}

fn start_loops(scope: &Scope, ctx: ContextRef, shutdown: &Arc<Shutdown>, gateway: Arc<dyn skiff_restic::Gateway>) {
    evict::note_first_pressure(&ctx);
    evict::own_work::publish_floors(&ctx);
    scope.supervise_with("disks of volumes", ctx.clone(), |ctx| Box::pin(disks::failures::watch_volumes(ctx)));
    scope.supervise_with("disk space", ctx.clone(), |ctx| Box::pin(disks::space::run(ctx)));
    scope.supervise_with("image import", ctx.clone(), |ctx| Box::pin(skiff_runtime::images::folder::run(&ctx.images)));
    cluster::watch(&ctx.images, scope);
    scope.supervise_with("cluster images", ctx.clone(), |ctx| Box::pin(cluster::follow(&ctx.images)));
    scope.supervise_with("log forwarding", (ctx.clone(), scope.clone()), |(ctx, scope)| {
        Box::pin(logs::forward::run(ctx.clone(), scope.clone()))
    });

    scope.supervise_with("system OOM", ctx.clone(), |ctx| Box::pin(node::oom::run(ctx)));
    scope.supervise_with("plugin registration", ctx.clone(), |ctx| Box::pin(plugins::run(ctx)));
    scope.supervise_with("CSI node", ctx.clone(), |ctx| Box::pin(skiff_volumes::csi::node_info::run(&ctx.volumes)));
    scope.supervise_with("resource slices", ctx.clone(), |ctx| Box::pin(dra::slices::run(ctx)));
    scope.supervise_with("volumes in use", ctx.clone(), |ctx| Box::pin(skiff_volumes::in_use::run(&ctx.volumes)));
    scope
        .supervise_with("volume operations", ctx.clone(), |ctx| Box::pin(skiff_volumes::operations::run(&ctx.volumes)));

    let pods = pods::manager::Pods::start(scope, ctx.clone());
    shutdown.attach(scope, ctx.clone(), pods.clone());
    devices::start(scope, &ctx, &pods);
    let parts = (scope.clone(), ctx.clone(), pods.clone(), shutdown.replicas.clone());
    scope.supervise_with("replicated volumes", parts, |(scope, ctx, pods, all)| {
        Box::pin(replicas::run(scope, ctx, pods, all))
    });
    let parts = (ctx.clone(), pods.clone(), Arc::new(images::collect::Collector::default()));
    scope.supervise_with("log rotation", parts.clone(), |(ctx, pods, _)| {
        Box::pin(logs::rotate::run(ctx.clone(), pods.clone()))
    });
    scope.supervise_with("log history", parts.clone(), |(ctx, pods, _)| {
        Box::pin(logs::history::run(ctx.clone(), pods.clone()))
    });
    scope.supervise_with("eviction", parts.clone(), |(ctx, pods, collector)| {
        Box::pin(evict::run(ctx.clone(), pods.clone(), collector.clone()))
    });
    scope.supervise_with("evicted pods", parts.clone(), |(ctx, pods, _)| {
        Box::pin(evict::memory::reaper::run(ctx, pods))
    });
    evict::memory::keeper::start(scope, &ctx, &pods);
    scope.supervise_with("image collection", parts, |(ctx, pods, collector)| {
        Box::pin(images::collect::run(ctx.clone(), pods.clone(), collector.clone()))
    });

    let server = server::Server::new(ctx, pods, scope, gateway);
    scope.supervise("kubelet server", move || {
        let server = server.clone();
        async move { server.run().await.map_err(|error| ErrorChain(&error).to_string()) }
    });
}

/// The nearest existing parent directory.
fn existing(path: &Path) -> &Path {
    path.ancestors().find(|dir| dir.exists()).unwrap_or(path)
}

/// Waits for the container runtime and imports the pause image.
async fn connect(config: &Config, clock: &ClockRef) -> Cri {
    let socket = config.runtime_socket();
    loop {
        if let Ok(cri) = Cri::connect(socket.clone()).await
            && cri.version("v1").await.is_ok()
        {
            if config.runtime_endpoint.is_some() || config.pause_image.is_some() {
                return cri;
            }
            if let Err(error) = containerd::image::import(&cri, Timestamp::from_nanos(clock.wall_nanos())).await {
                tracing::error!(%error, "cannot import the pause image; check the disk and restart skiff");
                NO_PAUSE_IMAGE.raise("", &error.to_string());
            }
            return cri;
        }
        tokio::time::sleep(CONNECT_PAUSE).await;
    }
}

/// The cgroup driver of the container runtime.
async fn cgroup_driver(config: &Config, cri: &Cri) -> CgroupDriver {
    if config.runtime_endpoint.is_none() {
        return config.own_cgroup_driver();
    }
    let driver = CgroupDriver::of_runtime(cri).await;
    if let (Some(configured), Some(driver)) = (config.cgroup_driver, driver)
        && configured != driver
    {
        tracing::warn!(driver = driver.as_str(), "using the container runtime's cgroup driver, not --cgroup-driver");
    }
    driver.or(config.cgroup_driver).unwrap_or(CgroupDriver::Cgroupfs)
}

fn cgroup_features(config: &Config, cgroups: Option<&Cgroups>) -> CgroupFeatures {
    let policy = config.settings.limits;
    let features = cgroups.map(|cgroups| cgroups.features().clone()).unwrap_or_default();
    if policy.allows_swap && !(features.is_unified && features.limits_swap) {
        tracing::warn!("--swap-behavior LimitedSwap has no effect: it requires cgroup v2 with swap accounting");
    }
    CgroupFeatures { policy, swap_bytes: node::facts::meminfo("SwapTotal").unwrap_or_default() * 1024, ..features }
}

async fn context(startup: &Startup, cri: Cri) -> ContextRef {
    let Startup { config, facts, client, cache, recorder, clock, pressures, .. } = startup;
    let paths = config.paths();
    let cgroups = Cgroups::detect(&paths.cgroup, cgroup_driver(config, &cri).await);
    let version = cri.version("v1").await.ok();
    let runtime_name = version.as_ref().map_or("containerd", |version| &version.runtime_name).to_owned();
    let is_old = |version: &str| ["1.5.", "1.6."].iter().any(|old| version.trim_start_matches('v').starts_with(old));
    let handlers = cri.status(false).await.map(|status| status.runtime_handlers).unwrap_or_default();
    let pull_records = PullRecords::new(&paths.kubelet);
    let now = Timestamp::from_nanos(clock.wall_nanos());
    if let Err(error) = pull_records.recover(&cri.images().await.unwrap_or_default(), now) {
        tracing::warn!(error = %ErrorChain(&error), "cannot recover the image pull records");
    }

    // Another runtime keeps its images where it likes.
    let reported = if config.runtime_endpoint.is_some() { cri.image_filesystems().await.ok() } else { None };
    let image_dir = reported.and_then(images::collect::directory_of).unwrap_or_else(|| paths.containerd.clone());

    let images = skiff_runtime::images::context::Context {
        node_name: config.node_name.clone(),
        data_dir: config.data_dir.clone(),
        sources: config.images.clone(),
        to_kubelets: config.tls.to_kubelets.clone(),
        cri: cri.clone(),
        runtime_socket: config.runtime_socket(),
        client: client.clone(),
        cache: cache.clone(),
        clock: clock.clone(),
        pull_records,
        cluster: Default::default(),
        image_import: Default::default(),
        snapshotter: containerd::view::snapshotter(&cri).await,
    };
    let volumes = skiff_volumes::context::Context {
        node_name: config.node_name.clone(),
        paths: paths.clone(),
        allocatable: config.reserved.allocatable(facts),
        recorder: recorder.clone(),
        client: client.clone(),
        cache: cache.clone(),
        clock: clock.clone(),
        mounts: Default::default(),
        plugin_root: plugins::layout::plugin_root(config),
        csi_drivers: Default::default(),
        volume_mirrors: Default::default(),
        volume_locks: Default::default(),
        volumes_changed: Default::default(),
        volume_copies: Default::default(),
        replicated: Default::default(),
    };

    Arc::new(Context {
        data_device: disks::device_of(&config.data_dir),
        image_dir,
        images,
        volumes,
        log_history: logs::history::History::new(paths.pod_logs.clone()),
        memory_bytes: facts.memory_bytes,
        pids: facts.pids,
        allocatable: config.reserved.allocatable(facts),
        pressures: pressures.clone(),
        pace: pods::pace::Pace::new(config, facts.memory_bytes, cgroups.as_ref(), clock.clone()),
        missing_directories: startup.missing_directories.clone(),
        gate: startup.gate.clone(),
        dra_drivers: Default::default(),
        devices: startup.devices.clone(),
        device_locks: Default::default(),
        has_cdi: version.is_some_and(|version| !is_old(&version.runtime_version)),
        has_user_namespaces: handlers.iter().any(|handler| handler.features.is_some_and(|it| it.user_namespaces)),
        cpus: config.settings.reserved_cpus.as_ref().map(devices::cpus::Cpus::read),
        cpus_changed: Default::default(),
        container_started: Default::default(),
        cpu_rates: Default::default(),
        counts: metrics::Counts::default(),
        probe_counts: metrics::Counts::default(),
        cgroup_features: cgroup_features(config, cgroups.as_ref()),
        runtime_name,
        config: config.clone(),
        paths,
        cri,
        client: client.clone(),
        cache: cache.clone(),
        recorder: recorder.clone(),
        clock: clock.clone(),
        cgroups,
    })
}

#[cfg(test)]
mod tests {
    use k8s_cri::v1::{LinuxRuntimeConfiguration, RuntimeConfigResponse, StatusRequest, StatusResponse};
    use prost::Message;

    use super::*;
    use crate::testing::{RuntimeAnswer, TestNode};

    /// The driver of a kubelet with `--cgroup-driver cgroupfs` and an external runtime.
    async fn driver_with(runtime: fn(&str, &[u8]) -> RuntimeAnswer) -> CgroupDriver {
        let node = TestNode::new(Vec::new(), runtime).await;
        let config = Config { cgroup_driver: Some(CgroupDriver::Cgroupfs), ..node.ctx.config.clone() };
        cgroup_driver(&config, &node.ctx.cri).await
    }

    #[tokio::test]
    async fn the_cgroup_driver_that_an_external_runtime_reports_overrides_the_flag() {
        let current = |method: &str, _: &[u8]| {
            let linux = Some(LinuxRuntimeConfiguration { cgroup_driver: k8s_cri::v1::CgroupDriver::Systemd.into() });
            Ok(if method == "RuntimeConfig" { RuntimeConfigResponse { linux }.encode_to_vec() } else { Vec::new() })
        };
        assert_eq!(driver_with(current).await, CgroupDriver::Systemd);

        let containerd_1 = |method: &str, request: &[u8]| match method {
            "Status" if StatusRequest::decode(request).unwrap().verbose => {
                let config = r#"{"containerd": {"defaultRuntimeName": "r", "runtimes": {"r": {"options": {"SystemdCgroup": true}}}}}"#;
                let info = [("config".to_owned(), config.to_owned())].into();
                Ok(StatusResponse { info, ..StatusResponse::default() }.encode_to_vec())
            }
            _ => Err(tonic::Status::unimplemented(method)),
        };
        assert_eq!(driver_with(containerd_1).await, CgroupDriver::Systemd);

        assert_eq!(driver_with(|method, _| Err(tonic::Status::unimplemented(method))).await, CgroupDriver::Cgroupfs);
    }

    #[tokio::test]
    async fn a_printed_configuration_has_nothing_of_its_certificates() {
        let printed = format!("{:?}", TestNode::with(Vec::new()).await.ctx.config);
        assert!(printed.contains("tls: ServingTls, "), "{printed}");
    }
}
