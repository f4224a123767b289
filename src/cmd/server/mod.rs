//! `skiff server`: starts all components in one process.
//!
//! The order is store, API, listener, bootstrap objects, controllers and scheduler, node. They stop in reverse order.

mod backup_key;
pub(super) mod backups;
mod bootstrapping;
mod components;
mod dashboard;
mod removal;
mod serving;
mod snapshot_list;
mod state;
mod welcome;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket};

use super::backend::InProcessBackend;
use super::full_disk;
use super::server_addresses;
use super::signals::Signals;
use skiff_apiserver::Api;
use skiff_apiserver::authn::{Authn, Trust};
use skiff_base::clock::{ClockRef, SystemClock};
use skiff_base::health::Fault;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_base::telemetry;
use skiff_client::{Client, quarantine};
use skiff_cluster::certificate_manager::ServerCertificates;
use skiff_cluster::cluster::{Member, PeerClient};
use skiff_cluster::datastore;
use skiff_cluster::identities::sans;
use skiff_cluster::join::tokens::JoinTokens;
use skiff_config::ServerConfig;
use skiff_host::notify;
use skiff_host::ranges::{Reservation, configured_cluster};
use skiff_kubelet::shutdown::Shutdown;
use skiff_recovery::drill;
use skiff_sandbox::Children;
use skiff_security::pki::Pki;
use skiff_site_settings::SettingsServer;
use skiff_store::Store;

/// Grace period for requests and controllers when the server stops.
const STOP_LIMIT: Duration = Duration::from_secs(20);

static DRILL_NOT_ENDED: Fault = Fault::error(
    "DrillNotEnded",
    "the volumes of a former restore drill are not given back to their drivers",
    "Make room on the disk, and restart skiff.",
);

/// Runs until SIGTERM or SIGINT.
pub async fn run(config: ServerConfig) -> Result<()> {
    telemetry::start(&config.log);
    let data_dir = config.data_dir.clone();
    let is_drill = drill::is_drill(&data_dir)?;
    if is_drill {
        tracing::warn!("this server is a restore drill: it writes no snapshots or backups to the destination");
        drill::refuse_returned_shares(&data_dir)?;
        skiff_volumes::persistent::refuse_remote_volumes();
    }

    tokio::select! {
        served = serve(config, is_drill) => served,
        Err(error) = drill::guard_against_shares(&data_dir), if is_drill => Err(error),
    }
}

async fn serve(config: ServerConfig, is_drill: bool) -> Result<()> {
    let clock = SystemClock::shared();
    let started = clock.elapsed();
    let root = Scope::root("skiff");
    let mut signals = Signals::listen()?;
    let port = config.port;
    let ready_file = config.node.ready_file.clone().filter(|_| !config.run_node);
    let welcome = welcome::Welcome::of(&config);
    let starting = start(&root, config, is_drill, clock.clone());
    let (stages, api) = tokio::select! {
        running = starting => running?,
        () = signals.next() => return Ok(()),
    };
    notify::ready();
    super::watchdog::start(&root, Some(api.store.clone()));
    skiff_base::fs::create_marker(ready_file);
    tracing::info!(took = ?(clock.elapsed() - started), port, version = skiff_base::version::VERSION, "server is ready");
    welcome.show();
    signals.next().await;
    tracing::info!("stopping");
    notify::stopping();
    if let Some(node) = &stages.node {
        signals.stop_pods_with_the_machine(node).await?;
        skiff_kubelet::failover::give_back().await;
    }
    // Fails `/readyz` before anything stops.
    api.health.stop();
    let stopping = async {
        tokio::time::sleep(api.settings.limits.shutdown_delay).await;
        stages.stop(&api).await;
    };
    tokio::select! {
        () = stopping => Ok(()),
        () = signals.next() => anyhow::bail!("second signal received: stopped without waiting for running requests"),
    }
}

/// The running components, in the order in which they were started.
struct Stages {
    scopes: Vec<Scope>,
    /// DataDirLock on the data directory if the state is in etcd. The embedded store has its own.
    lock: Option<datastore::DataDirLock>,
    /// The ingress and the DNS server, which end five minutes after the last process has let go of them.
    children: Arc<Children>,
    node: Option<Arc<Shutdown>>,
    ranges: Reservation,
    _running: quarantine::Running,
}

impl Stages {
    fn next(&mut self, root: &Scope, name: &'static str) -> Scope {
        let scope = root.child(name);
        self.scopes.push(scope.clone());
        scope
    }

    async fn stop(self, api: &Api) {
        // Transfers leadership before anything stops, so that writes continue on another server.
        api.store.resign().await;
        let requests = api.settings.limits.request;
        for scope in self.scopes.iter().rev() {
            if !scope.stop(STOP_LIMIT.max(requests + STOP_LIMIT / 2)).await {
                tracing::warn!(?STOP_LIMIT, "a component did not stop in time");
            }
        }
    }
}

/// A server that answers requests: what the later stages share.
pub struct Server {
    pub config: ServerConfig,
    pub api: Arc<Api>,
    pub pki: Arc<Pki>,
    certificates: ServerCertificates,
    pub peer_client: PeerClient,
    pub backend: Arc<InProcessBackend>,
    /// Has the permissions of the API server itself.
    client: Client,
    /// The scope of the listener, and of the tasks that end with it.
    http: Scope,
    pub clock: ClockRef,
    pub rand: RandRef,
    pub settings: Arc<SettingsServer>,
    pub backups: backups::Current,
    tokens: Arc<JoinTokens>,
    /// It is a copy that runs beside its original.
    pub is_drill: bool,
}

async fn start(root: &Scope, config: ServerConfig, is_drill: bool, clock: ClockRef) -> Result<(Stages, Arc<Api>)> {
    // First, so that a new cluster can still get other ranges. Those of other servers are reserved when they are known.
    let mut ranges = Reservation::default();
    if config.run_node
        && let Some(cluster) = configured_cluster(&config)
    {
        ranges.take(&config.data_dir, &config.network, cluster).await?;
    }

    super::data_dir::prepare(&config.data_dir, "server")?;
    skiff_config::secrets::close_to_others(&config.secret_files);
    let listener = bind(&config)?;
    skiff_recovery::refuse_incomplete(&config.data_dir.join("server"))?;
    if config.run_node {
        super::runtime::prepare(&config.data_dir, &config.node).await?;
    }
    full_disk::manage_reserve(root, &config.data_dir);
    skiff_config::addresses::remember(root, &config.node, &config.data_dir.join("server"));

    let _running = quarantine::open(root, &config.data_dir.join(super::data_dir::CRASHES));
    let children = super::node::adopt_children(&config.data_dir, &config.node, &config.log);
    let mut stages = Stages { scopes: Vec::new(), lock: None, children, node: None, ranges, _running };
    let (config, state) = state::open(root, &mut stages, config, clock.clone()).await?;
    if !is_drill && let Err(error) = drill::end(&state.store).await {
        // On a full disk, the API is the way to make room.
        tracing::error!("cannot give the volumes of a former drill back to their drivers; restart skiff: {error:#}");
        DRILL_NOT_ENDED.raise("", &format!("{error:#}"));
    }
    // The others check the name of a server that joins, and one that was restored takes the place of any node.
    let was_member = state.peer_client.directory().stored(state.store.id()).is_some();
    let server = serving::start(root, &mut stages, config, state, listener, is_drill, clock).await?;
    bootstrapping::ensure(&server).await?;
    skiff_cluster::founding::note(&server.config.data_dir.join("server"), &server.api.store);
    if server.config.run_node && was_member {
        skiff_cluster::join::own_name::check(&server.api, &(&server.config).into()).await?;
    }
    components::start_upkeep(&server)?;
    components::start_clients(root, &mut stages, &server)?;
    server_addresses::hold_vip(&stages.next(root, "virtual IP"), &server, server.client.clone());
    Ok((stages, server.api))
}

/// The member object of this server.
pub(super) fn member(config: &ServerConfig, store: &Store) -> Member {
    Member {
        id: format!("{:016x}", store.id()),
        name: config.node.name.clone(),
        address: SocketAddr::new(config.advertise_address, config.port).to_string(),
        version: skiff_base::version::VERSION.to_owned(),
        sans: sans(&config.into()),
        is_witness: config.witness,
        is_agentless: !config.run_node && !config.is_safe_mode,
        is_removed: false,
    }
}

/// Authenticates clients by certificates and service account tokens.
pub(super) fn authn(config: &ServerConfig, pki: &Pki, store: &Store, clock: ClockRef) -> Result<Authn> {
    let trust = Trust {
        client_ca: pki.client_ca.anchors(),
        request_header_ca: pki.request_header_ca.anchors(),
        token_key: pki.token_key.clone(),
        issuers: config.tokens.issuers.clone(),
        audiences: config.tokens.audiences.clone(),
        static_tokens: config.tokens.static_tokens.clone(),
    };
    Ok(Authn::new(trust, Arc::new(store.clone()), clock)?)
}

/// Binds the port before anything is written, so that a port in use has no effect on the data directory.
pub(super) fn bind(config: &ServerConfig) -> Result<TcpListener> {
    // After a restart all agents connect at once, and those that find the backlog full wait for ever longer.
    const BACKLOG: u32 = 16_384;

    let address = SocketAddr::new(config.bind_address, config.port);
    let has_run_before = config.data_dir.join("server/tls").exists();
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        match socket.bind(address) {
            // A running server would also outlast the loss of its address.
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable && has_run_before => {
                tracing::warn!(
                    "no interface has --bind-address {}: the API is unreachable until one has",
                    address.ip()
                );
                setsockopt(&socket, sockopt::IpFreebind, &true)?;
                socket.bind(address)?;
            }
            bound => bound?,
        }
        socket.listen(BACKLOG)
    };
    listen().with_context(|| {
        format!("cannot listen on {address} (--bind-address, --https-listen-port): check that the port is not in use")
    })
}
