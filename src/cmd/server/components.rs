//! The last stages: the server's own upkeep, then the controllers, the scheduler and the node.

use std::sync::Arc;

use anyhow::Result;

use super::{Server, Stages, removal};
use crate::cmd::backend::NodeBackend;
use crate::cmd::controller_manager::ControllerManager;
use crate::cmd::damage::DamageReporter;
use crate::cmd::full_disk;
use crate::cmd::machine_monitor::MachineMonitor;
use crate::cmd::manifests;
use crate::cmd::metrics;
use crate::cmd::node;
use crate::cmd::server_addresses;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder, WatchSelector, quarantine};
use skiff_cluster::certificate_manager::CertificateManager;
use skiff_cluster::join;
use skiff_cluster::kubeconfig::Kubeconfig;
use skiff_config::addresses;
use skiff_config::components::METRICS_SERVER;
use skiff_kubelet::shutdown::Shutdown;
use skiff_network::policy;
use skiff_object::{Timestamp, User};
use skiff_sandbox::Children;
use skiff_volume_gateway::LocalGateway;

/// Starts the tasks that keep this server's files, certificates and reports current.
pub fn start_upkeep(server: &Server) -> Result<()> {
    let Server { config, api, pki, client, http, clock, .. } = server;
    let store = &api.store;
    if config.advertise_address.is_loopback() && config.run_node {
        tracing::warn!(
            "pods cannot reach the API server at the advertised address {}: set --node-ip",
            config.advertise_address
        );
    }

    if config.run_node {
        join::passwords::revoke_for_server(http, store.clone(), client.clone(), config.node.name.clone());
    }
    let node = config.node.name.as_str().into();
    DamageReporter { store: store.clone(), client: client.clone(), node, clock: clock.clone() }.start(http);
    if config.components.has(&METRICS_SERVER) && !config.is_safe_mode {
        metrics::start(api, http, config.run_node.then(|| config.node.name.clone()), clock.clone());
    }

    let kubeconfig = Kubeconfig::from(config);
    let signer = pki.clone();
    full_disk::write_when_possible(http, "the kubeconfig", move || kubeconfig.write(&signer))?;
    server_addresses::follow(http, server);

    let node = config.node.name.clone();
    let recorder = EventRecorder::start(http, client.clone(), clock.clone(), "skiff", &node);
    CertificateManager {
        certificates: server.certificates.clone(),
        clock: clock.clone(),
        node,
        recorder: Some(recorder),
    }
    .start(http);
    Ok(())
}

/// Starts the clients of the API, which share one cache.
pub fn start_clients(root: &Scope, stages: &mut Stages, server: &Server) -> Result<()> {
    let Server { config, api, backend, client, clock, .. } = server;
    // In safe mode they keep serving what they know, as the containers do.
    if !config.run_node && !config.is_safe_mode {
        node::end_children(&stages.children);
    }
    tracing::debug!("scheduler configuration in effect: {}", config.scheduler.effective());
    if !(config.run_controllers || config.run_scheduler || config.run_node) {
        return Ok(());
    }
    let scope = stages.next(root, "cache");
    let reader = Client::new(Arc::new(NodeBackend(backend.clone())), Arc::new(client.user().clone()), "kube-apiserver");
    let cache = Cache::start(&scope, reader, clock.clone(), WatchSelector::built_in());
    cache.follow_custom_resources();
    crate::cmd::no_proxy::exempt_cluster(&config.network);
    crate::cmd::no_proxy::exempt_nodes(&cache);
    let recorder = EventRecorder::start(&scope, client.clone(), clock.clone(), "skiff", &config.node.name);
    quarantine::start_reporting(&scope, cache.clone(), recorder);

    let scope = stages.next(root, "manifests");
    manifests::start(&scope, server, cache.clone());

    let loops = ControllerManager::of(server, cache.clone());
    let scope = stages.next(root, "control plane");
    loops.follow_leadership(&scope, api.store.role());
    if config.run_controllers && !server.is_drill {
        let client = client.acting_as(User::service_account("kube-system", "node-controller"));
        let period = config.failures.node_monitor_period.0;
        MachineMonitor { cache: cache.clone(), client, store: api.store.clone(), period }.start(&scope);
    }

    if config.run_node {
        let scope = stages.next(root, "node");
        let node = start_node(&scope, server, cache, stages.children.clone())?;
        removal::start(&scope, server.peer_client.watch_removal(), api.store.clone(), node.clone());
        stages.node = Some(node);
    }
    Ok(())
}

fn start_node(scope: &Scope, server: &Server, cache: Arc<Cache>, children: Arc<Children>) -> Result<Arc<Shutdown>> {
    let Server { config, pki, backend, clock, .. } = server;
    let now = Timestamp::from_nanos(clock.wall_nanos()).as_secs();
    let sans = join::kubelet_sans(&config.node.name, &config.node.ips);
    let serving = pki.node(&config.node.name, sans, now)?;
    let setup = node::Setup {
        process: skiff_status::Process::of_server(config),
        data_dir: config.data_dir.clone(),
        node: config.node.clone(),
        shared: server.settings.current(),
        network: config.network.clone(),
        components: config.components.clone(),
        control_plane: true,
        holds_addresses: !server.is_drill,
        is_removed: server_addresses::watch_removal(scope, server),
        serving,
        shown: None,
        to_kubelets: skiff_security::tls::client_config_as(pki.server_ca.pem(), pki.kubelet_client.current().clone())?,
        client_ca: pki.client_ca.anchors_pem(),
        backend: Arc::new(NodeBackend(backend.clone())),
        policies: policy::Sources { own: cache.clone(), cluster: cache.clone(), follows_pods_on_demand: false },
        config_maps: cache.clone(),
        cache,
        clock: clock.clone(),
        children,
        backup_gateway: Arc::new(LocalGateway {
            node: config.node.name.clone(),
            repositories: server.backups.repositories(),
        }),
        api_relay: server_addresses::api_shortcut(scope, config),
        ips: addresses::follow(scope, &config.node, &config.network.cluster_cidrs),
    };
    Ok(setup.start(scope))
}
