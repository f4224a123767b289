//! `skiff agent`: joins this machine to a cluster as a node. It runs the same node as a server does, over TLS.

mod admission;
pub(super) mod offline_copy;
mod reach;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::mpsc;

use super::dns;
use super::node;
use super::signals::Signals;
use admission::JoinBeforeRegistering;
use reach::OwnNode;
use skiff_base::clock::SystemClock;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_base::telemetry;
use skiff_client::{Backend, Cache, Client, EventRecorder, Snapshot, WatchSelector, quarantine};
use skiff_cluster::certificate_manager::{AgentCertificates, CertificateManager};
use skiff_cluster::join;
use skiff_cluster::join::agent::{AgentCredentials, Disowned};
use skiff_cluster::settings::AgentSettings;
use skiff_config::components::{COREDNS, Components};
use skiff_config::{AgentConfig, addresses};
use skiff_host::notify;
use skiff_host::ranges::{Cluster, Reservation};
use skiff_kubelet::shutdown::Shutdown;
use skiff_network::policy;
use skiff_object::kind::{ENDPOINT_SLICE, NAMESPACE, NETWORK_POLICY, NODE, POD, SERVICE};
use skiff_object::{Kind, User};
use skiff_offline::{self as offline, Uplink};
use skiff_security::pki::PROXY_USER;
use skiff_security::pki::node_client;
use skiff_site_settings::{Follower, Servers};
use skiff_tunnel::{self as tunnel, ServerPool};
use skiff_volume_gateway::AgentGateway;

const STOP_LIMIT: Duration = Duration::from_secs(20);

static NO_OFFLINE_KEY: Fault = Fault::warning(
    "OfflineKeyUnusable",
    "the key of the offline copy is unusable, so pods need a server to start",
    "See the agent's log, correct the key and restart the agent.",
);

static KEEPS_SERVER_TOKEN: Fault = Fault::warning(
    "AgentKeepsServerToken",
    "whoever steals this agent owns the cluster, because skiff cannot remove the server token from its settings",
    "Remove the token, which an agent needs only to join, and restart the agent.",
);

/// Runs until SIGTERM or SIGINT.
pub async fn run(config: AgentConfig) -> Result<()> {
    telemetry::start(&config.log);
    super::data_dir::prepare(&config.data_dir, "agent")?;
    skiff_config::secrets::close_to_others(&config.secret_files);
    let config = Arc::new(config);
    let root = Scope::root("skiff");
    super::full_disk::manage_reserve(&root, &config.data_dir);
    let _running = quarantine::open(&root, &config.data_dir.join(super::data_dir::CRASHES));
    let mut signals = Signals::listen()?;
    let mut ranges = Reservation::default();
    let (expulsion, mut expelled) = mpsc::channel(1);
    let node = tokio::select! {
        started = start(&root, &config, &mut ranges, expulsion) => started?,
        () = signals.next() => return Ok(()),
    };
    notify::ready();
    super::watchdog::start(&root, None);
    tokio::select! {
        () = signals.next() => (),
        error = leave_when_expelled(&mut expelled, &node, &root, &config) => return Err(error),
    }
    notify::stopping();
    signals.stop_pods_with_the_machine(&node).await?;
    skiff_kubelet::failover::give_back().await;
    tokio::select! {
        _ = root.stop(STOP_LIMIT) => Ok(()),
        () = signals.next() => anyhow::bail!("second signal received: stopped without waiting for running requests"),
    }
}

/// Ends a running agent that its cluster has disowned as a refused start would have ended, but stops its pods first.
async fn leave_when_expelled(
    expelled: &mut mpsc::Receiver<anyhow::Error>,
    node: &Shutdown,
    root: &Scope,
    config: &AgentConfig,
) -> anyhow::Error {
    let Some(error) = expelled.recv().await else { return std::future::pending().await };
    tracing::warn!("the cluster may have replaced the pods of this node: stopping them");
    node.expel().await;

    // The copy is written once more when its task stops.
    root.stop(STOP_LIMIT).await;
    offline_copy::remove(&config.data_dir).err().unwrap_or(error)
}

/// Whoever steals the machine would own the cluster and its backups. The node's certificate is enough from now on.
fn forget_server_token(token: &str) {
    tracing::info!("this agent has joined with the server token, and no longer needs that token");
    match skiff_host::server_token::forget(token) {
        Ok(kept) => kept.iter().for_each(|file| KEEPS_SERVER_TOKEN.raise(&file.to_string_lossy(), "")),
        Err(error) => {
            tracing::warn!("cannot remove the server token from the settings of this agent: {error:#}");
            KEEPS_SERVER_TOKEN.raise("", "see the agent's log");
        }
    }
}

async fn start(
    root: &Scope,
    config: &Arc<AgentConfig>,
    ranges: &mut Reservation,
    expulsion: mpsc::Sender<anyhow::Error>,
) -> Result<Arc<Shutdown>> {
    super::runtime::prepare(&config.data_dir, &config.node).await?;
    let clock = SystemClock::shared();
    let children = node::adopt_children(&config.data_dir, &config.node, &config.log);
    addresses::remember(root, &config.node, &config.data_dir.join("agent"));
    let settings = Arc::new(AgentSettings::from(&**config));
    let joined = join::agent::join(&settings).await?;
    if let Some(token) = config.token.as_ref().filter(|_| joined.has_server_token) {
        forget_server_token(&token.0);
    }
    let components = Components::without(joined.disabled.iter().map(String::as_str));
    ranges.take(&config.data_dir, &joined.network, Cluster::Existing).await?;
    let pool = joined.credentials.backend.clone();
    let node_user = User::named(&node_client(&config.node.name).common_name, &[]);
    let servers = Servers::OfAgent { pool: pool.clone(), user: node_user.name.clone() };
    let mut shared =
        Follower::new(servers, &config.machine, &config.own_values, config.memory.as_ref(), &config.shared);
    if !joined.is_offline {
        shared.wait_for_first().await;
    }
    let storage = offline_copy::storage(config).unwrap_or_else(|error| {
        tracing::error!("{error:#}; without the key of the offline copy, pods need a server to start");
        NO_OFFLINE_KEY.raise("", "");
        None
    });
    let keeps_copy = storage.is_some();
    let uplink = offline::Setup {
        servers: pool.clone(),
        node: config.node.name.clone(),
        user: node_user.clone(),
        storage,
        starts_offline: joined.is_offline,
        heartbeat_interval: config.node.kubelet.heartbeat_interval,
    };
    let mut backend: Arc<dyn Backend> = Uplink::start(root, uplink);
    if joined.is_offline {
        backend = Arc::new(JoinBeforeRegistering {
            servers: backend,
            settings: settings.clone(),
            credentials: joined.credentials.clone(),
        });
    }
    let reader = Client::new(backend.clone(), node_user.clone(), "skiff-agent");
    let recorder = EventRecorder::start(root, reader.clone(), clock.clone(), "skiff", &config.node.name);
    let certificates = AgentCertificates::new(settings.clone(), joined.credentials.clone());
    let node = config.node.name.clone();
    CertificateManager { certificates, clock: clock.clone(), node, recorder: Some(recorder.clone()) }.start(root);
    if joined.is_offline {
        let state = (settings.clone(), joined.credentials.clone(), reader.clone(), expulsion.clone());
        root.supervise_with("join response", state, |(settings, credentials, uplink, expulsion)| {
            Box::pin(async {
                if let Err(error) = join::agent::renew_when_reachable(settings, credentials, uplink).await {
                    let _ = expulsion.try_send(error); // one reason is enough
                }
            })
        });
    }
    // A separate cache: a node that may not read this ConfigMap must still start its other watches.
    let follows_dns = components.has(&COREDNS).then(dns::config_map);
    let config_maps = Cache::start(root, reader.clone(), clock.clone(), follows_dns.into_iter().collect());
    let cache = Cache::start(root, reader, clock.clone(), follows(&config.node.name));
    let state = (settings.clone(), joined.credentials.clone(), cache.clone(), expulsion);
    root.supervise_with("node name", state, |(settings, credentials, cache, expulsion)| {
        Box::pin(async {
            let disowned = until_replaced(settings, credentials, cache).await;
            let _ = expulsion.try_send(disowned.into()); // one reason is enough
        })
    });
    if !keeps_copy {
        root.supervise_with("outdated copy", (config.clone(), cache.clone()), |(config, cache)| {
            Box::pin(drop_copy(config, cache))
        });
    }
    super::no_proxy::exempt_cluster(&joined.network);
    super::no_proxy::exempt_nodes(&cache);
    quarantine::start_reporting(root, cache.clone(), recorder);
    let servers = pool.clone();
    let ips = addresses::follow_with(root, &config.node, &joined.network.cluster_cidrs, move || servers.disconnect());
    let reader = Client::new(backend.clone(), User::named(PROXY_USER, &[]), "skiff-agent");
    let policies = [&NETWORK_POLICY, &NAMESPACE].map(WatchSelector::all).to_vec();
    let cluster = Cache::start(root, reader, clock.clone(), policies);
    let own = OwnNode { node: config.node.clone(), cache: cache.clone() };
    tunnel::Agent::new(pool.clone(), &node_user.name, Box::new(move |target| own.resolve(target))).start(root);
    let api_relay = tunnel::start_relay(root, pool.clone(), joined.network.cluster_cidrs.clone());
    let backup_gateway = Arc::new(AgentGateway::new(pool.clone()));
    root.supervise_with("servers", (settings, pool, cache.clone()), |(settings, pool, cache)| {
        Box::pin(follow_servers(settings, pool, cache))
    });
    let setup = node::Setup {
        process: skiff_status::Process::of_agent(config),
        data_dir: config.data_dir.clone(),
        node: config.node.clone(),
        shared: shared.start(root),
        network: joined.network,
        components,
        control_plane: false,
        holds_addresses: true,
        is_removed: tokio::sync::watch::channel(false).1,
        serving: joined.credentials.serving,
        to_kubelets: skiff_security::tls::client_config_as(&joined.server_ca, joined.credentials.kubelet.clone())?,
        shown: Some(joined.credentials.kubelet),
        client_ca: joined.client_ca,
        backend,
        policies: policy::Sources { own: cache.clone(), cluster, follows_pods_on_demand: true },
        cache,
        config_maps,
        clock,
        ips,
        children,
        api_relay,
        backup_gateway,
    };
    Ok(setup.start(root))
}

/// What an agent watches: its own pods, services, endpoints and nodes. It reads Secrets and ConfigMaps one by one,
/// because nodes may not list them.
fn follows(node: &str) -> Vec<WatchSelector> {
    let own_pods = WatchSelector { field_selector: format!("spec.nodeName={node}"), ..WatchSelector::all(&POD) };
    let kinds: [&Kind; 3] = [&SERVICE, &ENDPOINT_SLICE, &NODE];
    kinds.into_iter().map(WatchSelector::all).chain([own_pods]).collect()
}

/// Returns when another machine has registered this node's name. This agent's certificate would still get it that machine's pods.
async fn until_replaced(settings: &AgentSettings, credentials: &AgentCredentials, cache: &Cache) -> Disowned {
    let key = NODE.key("", &settings.name);
    let uid_unless = |snap: &Snapshot, known: &str| {
        snap.object(&key).map(|node| node.meta().uid()).filter(|uid| *uid != known).map(str::to_owned)
    };

    let mut known = cache.until(|snap| uid_unless(snap, "")).await;
    loop {
        known = cache.until(|snap| uid_unless(snap, &known)).await;
        if let Err(disowned) = join::agent::confirm_name(settings, credentials).await {
            return disowned;
        }
    }
}

/// A copy that this process cannot update would bring back deleted pods. It is valid until a server has answered.
async fn drop_copy(config: &AgentConfig, cache: &Cache) {
    cache.synced().await;
    if let Err(error) = offline_copy::remove(&config.data_dir) {
        tracing::warn!(error = %format!("{error:#}"), "cannot remove the outdated offline copy: delete it");
    }
}

/// Keeps `pool` in sync with the endpoints of the `kubernetes` Service, and saves them for the next start.
async fn follow_servers(settings: &AgentSettings, pool: &Arc<ServerPool>, cache: &Cache) {
    loop {
        let servers =
            cache.until(|snap| Some(reach::servers(snap)).filter(|advertised| pool.differs_from(advertised))).await;
        tracing::info!(?servers, "updated the server list");
        if let Err(error) = join::agent::save_servers(settings, &servers) {
            tracing::warn!(error = %format!("{error:#}"), "cannot save the server addresses");
        }
        pool.update_servers(servers);
    }
}
