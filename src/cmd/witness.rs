//! `skiff server --witness`: a Raft witness, which votes and stores the log for two servers on other machines.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::server;
use super::signals::Signals;
use skiff_base::clock::SystemClock;
use skiff_base::service::Scope;
use skiff_base::telemetry;
use skiff_client::remote::Endpoint;
use skiff_cluster::certificate_manager::{CertificateManager, ServerCertificates};
use skiff_cluster::cluster::{self, MemberDirectory, PeerClient, WitnessServer};
use skiff_cluster::encryption::{self, Encryption};
use skiff_config::ServerConfig;
use skiff_host::notify;
use skiff_security::tls;
use skiff_site_settings::{Follower, Servers};
use skiff_store::{LogLimits, NetworkRef, Options, RingLimits, Store};

const STOP_LIMIT: Duration = Duration::from_secs(10);
/// How much of the log a witness keeps. It has no snapshots to send to servers that are further behind.
const LOG: LogLimits = LogLimits { bytes: 64 << 20, entries: 20_000 };

/// Runs until SIGTERM or SIGINT.
pub async fn run(config: ServerConfig) -> Result<()> {
    telemetry::start(&config.log);
    let root = Scope::root("skiff");
    let mut signals = Signals::listen()?;
    let ready_file = config.node.ready_file.clone();
    let starting = start(&root, config);
    let store = tokio::select! {
        started = starting => started?,
        () = signals.next() => return Ok(()),
    };
    notify::ready();
    super::watchdog::start(&root, Some(store.clone()));
    skiff_base::fs::create_marker(ready_file);
    tracing::info!(version = skiff_base::version::VERSION, "witness is ready");
    signals.next().await;
    notify::stopping();
    store.resign().await;
    if !root.stop(STOP_LIMIT).await {
        tracing::warn!(?STOP_LIMIT, "a component did not stop in time");
    }
    Ok(())
}

async fn start(root: &Scope, mut config: ServerConfig) -> Result<Store> {
    super::data_dir::prepare(&config.data_dir, "server")?;
    skiff_config::secrets::close_to_others(&config.secret_files);
    let listener = server::bind(&config)?;
    super::full_disk::manage_reserve(root, &config.data_dir);
    skiff_config::addresses::remember(root, &config.node, &config.data_dir.join("server"));
    let server_dir = config.data_dir.join("server");
    let cluster::Prepared { network, joins, members } = cluster::prepare((&config).into()).await?;
    config.network = network;
    if !joins {
        bail!("a witness cannot create a cluster: set --server and --token, and choose an empty --data-dir");
    }
    let directory = MemberDirectory::new();
    members.into_iter().for_each(|member| directory.learn(member));
    let peer_client = PeerClient::new(directory.clone());
    let network: NetworkRef = Arc::new(peer_client.clone());
    let history = RingLimits { events: 0, bytes: 0, ..RingLimits::default() };
    let db = server_dir.join("db");
    let keyring = encryption::open(&server_dir, &config.encryption).await?;
    let options = Options {
        network,
        joins,
        rejoins: true,
        witness: true,
        log: LOG,
        history,
        seal: keyring.seal(),
        ..Options::new(&db)
    };
    let store = Store::open(options, &root.child("store")).await;
    let store = store.with_context(|| format!("cannot open the store in {}", db.display()))?;
    store.set_election_timeout(config.election_timeout).await;
    let (pki, _) =
        skiff_cluster::identities::open_identities(&(&config).into(), &server_dir, SystemClock::shared()).await?;
    peer_client.open(server::member(&config, &store), &pki)?;
    let http = root.child("http");
    let authn = server::authn(&config, &pki, &store, SystemClock::shared())?;
    if let Some(rules) = &config.encryption.rules {
        encryption::watch(&http, keyring.clone(), rules.clone());
    }
    let site = WitnessServer {
        authn,
        pki: pki.clone(),
        store: store.clone(),
        peer_client: peer_client.clone(),
        data_dir: config.data_dir.clone(),
        encryption: Encryption { keyring, store: store.clone(), peer_client: peer_client.clone() },
    };
    let seed = config.server.as_ref().map(|url| Endpoint { host: url.host.clone(), port: url.port }.authority());
    let tls = tls::server_config(pki.serving.current().clone(), &pki.client_anchors())?;
    let site = Arc::new(site);
    site.start(&http, seed.clone());
    let certificates = ServerCertificates::new(pki.clone(), peer_client.clone(), None);
    let node = config.node.name.clone();
    CertificateManager { certificates, clock: SystemClock::shared(), node, recorder: None }.start(&http);
    skiff_apiserver::server::serve(site, listener, tls, config.node.containment.connection_limits(), &http);
    if store.is_outside() {
        cluster::join_members(&peer_client, &store, seed).await?;
    }
    let servers = Servers::OfWitness(peer_client.clone());
    let shared = Follower::new(servers, &config.machine, &config.own_values, config.memory.as_ref(), &config.shared)
        .start(&http);
    skiff_status::monitor_witness(&http, &config, store.clone(), &peer_client, pki, shared);
    Ok(store)
}
