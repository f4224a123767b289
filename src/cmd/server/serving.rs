//! The second stage: assembles the API server and the routes for other machines, and starts to listen.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Result;
use tokio::net::TcpListener;

use super::state::{Datastore, State};
use super::{Server, Stages, authn, backups, dashboard, removal};
use crate::cmd::auditing;
use crate::cmd::authentication;
use crate::cmd::authorization;
use crate::cmd::backend::InProcessBackend;
use skiff_apiserver::admission::ClusterDns;
use skiff_apiserver::health::Page;
use skiff_apiserver::post_start_hooks::Step;
use skiff_apiserver::{self as api, Api, Settings, Setup};
use skiff_base::clock::ClockRef;
use skiff_base::rand::{RandRef, SystemRand};
use skiff_base::service::{Scope, status};
use skiff_client::Client;
use skiff_client::remote::Endpoint;
use skiff_cluster::certificate::administrator;
use skiff_cluster::certificate_manager::ServerCertificates;
use skiff_cluster::cluster::{ClusterServer, RemoteLeader};
use skiff_cluster::dialer::ClusterDialer;
use skiff_cluster::encryption::{self, Encryption};
use skiff_cluster::join::{InheritedImages, server::JoinServer, tokens::JoinTokens};
use skiff_cluster::kubeconfig::Kubeconfig;
use skiff_cluster::tunnel::TunnelServer;
use skiff_config::ServerConfig;
use skiff_config::components::{COREDNS, DASHBOARD};
use skiff_object::User;
use skiff_recovery::ServerKeys;
use skiff_resources::Registry;
use skiff_security::encryption::Keyring;
use skiff_security::pki::Pki;
use skiff_security::tls;
use skiff_site_settings::{SettingsServer, duties};
use skiff_status::{Neighbours, StatusServer};
use skiff_store::Store;

/// Returns when this server is a member of its cluster and answers requests.
pub async fn start(
    root: &Scope,
    stages: &mut Stages,
    mut config: ServerConfig,
    state: State,
    listener: TcpListener,
    is_drill: bool,
    clock: ClockRef,
) -> Result<Server> {
    let State { store, pki, token, peer_client, datastore, has_run_before } = state;
    let rand = SystemRand::shared();
    // The audit log outlives the requests that it records.
    let audit = stages.next(root, "audit");
    let http = stages.next(root, "http");

    let (keyring, etcd) = match datastore {
        Datastore::BuiltIn(keyring) => (Some(keyring), None),
        Datastore::Etcd(etcd) => (None, Some(etcd)),
    };
    let agent_token = config.agent_token.as_ref().map(|it| it.0.as_str());
    let tokens = JoinTokens::open(token, agent_token, &config.data_dir.join("server"), &pki, (store.clone(), etcd))?;
    tokens.start(&http);

    let own_node = config.run_node.then(|| (&config.node).into());
    let dialer = Arc::new(ClusterDialer::new(&pki, store.clone(), peer_client.clone(), own_node)?);
    let api = api(&config, &pki, store.clone(), dialer.clone(), &http, clock.clone(), rand.clone())?;
    // A new member has no state to answer from yet.
    let is_new = store.is_outside();
    api.is_closed.store(is_new, Ordering::Release);
    if let Some(wanted) = &config.audit {
        auditing::start(&api, wanted, &audit, clock.clone())?;
    }
    start_access_control(&api, &mut config, &http, &clock)?;
    api.started.expect(&api.health);
    api.health.add("tasks", &[Page::Live], Box::new(status::check));
    start_api_controllers(&api, &config, &http);

    let leader = Arc::new(RemoteLeader { peer_client: peer_client.clone(), store: store.clone() });
    let _ = api.leader_forwarder.set(leader.clone());
    report_quorum(&api, &http);
    let backend = Arc::new(InProcessBackend { api: api.clone(), leader });
    let client = Client::new(backend.clone(), User::named("system:apiserver", &["system:masters"]), "kube-apiserver");
    let certificates = ServerCertificates::new(pki.clone(), peer_client.clone(), Some(Kubeconfig::from(&config)));

    let settings = skiff_site_settings::Setup {
        config: &config,
        store: store.clone(),
        pki: &pki,
        peers: peer_client.clone(),
        clock: clock.clone(),
        is_drill,
        has_run_before,
    };
    let settings = SettingsServer::start(&http, settings).await?;
    duties::watch_settings(&http, &settings);

    // With the state in etcd, there are neither encryption keys nor snapshots.
    let keys = keyring.clone().map(|keyring| ServerKeys::new(&config, &pki, tokens.clone(), keyring)).transpose()?;
    let name = config.node.name.clone();
    // A restored server must not hide the snapshot that it came from behind a new one.
    let last_run = config.memory.as_ref().filter(|memory| memory.given.is_some() && memory.restored.0.is_empty());
    let backups = backups::Setup {
        former_values: last_run.map(|memory| memory.values.clone()),
        store: store.clone(),
        client: client.clone(),
        tokens: tokens.clone(),
        keys,
        clock: clock.clone(),
        former_name: peer_client.directory().stored(store.id()).map(|member| member.name).filter(|it| *it != name),
        name,
        is_drill,
        is_safe_mode: config.is_safe_mode,
    };
    let backups = backups.start(&http, settings.current());

    let server = Server {
        config,
        api,
        pki,
        certificates,
        peer_client,
        backend,
        client,
        http,
        clock,
        rand,
        settings,
        backups,
        tokens,
        is_drill,
    };

    let seed = server.config.server.as_ref().map(|url| Endpoint { host: url.host.clone(), port: url.port }.authority());
    let cluster = cluster_server(&server, keyring);
    cluster.start(&server.http, seed.clone());
    listen(&server, cluster, dialer, listener)?;
    if is_new {
        removal::join_unless_removed(&server.peer_client, &store, seed).await?;
        server.api.is_closed.store(false, Ordering::Release);
    }
    server.api.started.reached(Step::State);
    Ok(server)
}

/// Logs each loss of the quorum once, and fails `/readyz` meanwhile, so that clients prefer another server.
fn report_quorum(api: &Arc<Api>, http: &Scope) {
    let store = api.store.clone();
    let check = move || if store.has_quorum() { Ok(()) } else { Err("this server has no quorum".to_owned()) };
    api.health.add("quorum", &[Page::Ready], Box::new(check));

    http.supervise_with("quorum report", api.clone(), |api| {
        Box::pin(async {
            loop {
                api.store.until_quorum_is(false).await;
                let why = api.no_quorum().await.message;
                match api.store.is_left_behind() {
                    true => tracing::warn!("{why}; its node uses the other servers"),
                    false => tracing::warn!("{why}; a majority of the voting servers has to be running"),
                }
                api.store.until_quorum_is(true).await;
                tracing::info!("this server has a quorum again");
            }
        })
    });
}

fn start_access_control(api: &Arc<Api>, config: &mut ServerConfig, http: &Scope, clock: &ClockRef) -> Result<()> {
    let id = format!("{:016x}", api.store.id());
    authentication::start(api, &mut config.authentication, &id, http)?;
    if let Some(wanted) = &config.token_webhook {
        authorization::start_tokens(api, wanted, http, clock.clone())?;
    }
    authorization::start(api, &mut config.authorization, &id, http, clock.clone())?;
    api::authn::legacy::start(api, http);
    Ok(())
}

/// The loops that every API server runs, whether or not it leads.
fn start_api_controllers(api: &Arc<Api>, config: &ServerConfig, http: &Scope) {
    api::crd::start(api, http);
    api::aggregate::start(api, http);
    api::expiry::start(api, http);
    api::flow::start(api, http);
    if config.run_controllers {
        api::admission::policy::types::start(api, http);
    }
}

/// What answers other servers and the administrative commands.
fn cluster_server(server: &Server, keyring: Option<Arc<Keyring>>) -> Arc<ClusterServer> {
    let Server { config, api, pki, peer_client, tokens, .. } = server;

    if let (Some(keyring), Some(rules)) = (&keyring, &config.encryption.rules) {
        let asked = keyring.clone();
        api.health.add("kms-providers", &[Page::Health, Page::Ready], Box::new(move || asked.health()));
        encryption::watch(&server.http, keyring.clone(), rules.clone());
    }
    let encryption =
        keyring.map(|keyring| Encryption { keyring, store: api.store.clone(), peer_client: peer_client.clone() });

    Arc::new(ClusterServer {
        certificates: server.certificates.clone(),
        api: api.clone(),
        peer_client: peer_client.clone(),
        pki: pki.clone(),
        network: config.network.clone(),
        data_dir: config.data_dir.clone(),
        encryption,
        tokens: tokens.clone(),
        sealed: Some(Box::new(server.backups.clone())),
    })
}

fn listen(
    server: &Server,
    cluster: Arc<ClusterServer>,
    dialer: Arc<ClusterDialer>,
    listener: TcpListener,
) -> Result<()> {
    let Server { config, api, pki, client, clock, http, .. } = server;
    let tunnels = Arc::new(TunnelServer { api: api.clone(), dialer });
    let of_settings = skiff_site_settings::routes(server.settings.clone(), cluster.clone(), tunnels.clone());
    let mut other_routes = backups::routes(server, cluster.clone()).merge(of_settings);
    other_routes = other_routes.merge(administrator::routes(cluster.clone(), site(server)));
    other_routes = other_routes.merge(super::snapshot_list::routes(cluster.clone(), server.backups.clone()));
    let nodes = skiff_images::Nodes::new(api.clone(), config.run_node.then(|| config.node.name.clone()));
    other_routes = other_routes.merge(skiff_images::registry::routes(api.clone(), nodes, client.clone()));
    if config.components.has(&DASHBOARD) {
        other_routes = other_routes.merge(dashboard::routes(api.clone()));
    }

    let shared = server.settings.current();
    let images = shared.borrow().images.clone();
    let joining = JoinServer {
        pki: pki.clone(),
        network: config.network.clone(),
        disabled: skiff_config::cluster::disabled_names(&config.components),
        images: InheritedImages {
            embedded_registry: images.has_peers,
            system_default_registry: images.default_registry,
        },
        client: client.clone(),
        clock: clock.clone(),
        cluster,
        tunnels,
    };
    let backups = server.backups.clone();
    let snapshots = Box::new(move || backups.get().snapshots.clone());
    let _ =
        api.extension.set(StatusServer::start(http, config, Neighbours { joining, shared, snapshots, other_routes }));

    let tls = tls::server_config(pki.serving.current().clone(), &pki.client_anchors())?;
    api::server::serve(api.clone(), listener, tls, config.node.containment.connection_limits(), http);
    Ok(())
}

fn site(server: &Server) -> administrator::CurrentSite {
    let shared = server.settings.current();
    let tls_sans = server.config.tls_sans.clone();
    let port = server.config.port;
    Arc::new(move || {
        let shared = shared.borrow();
        let virtual_ips = shared.load_balancer.control_plane_vip.clone();
        administrator::Site { name: shared.alerts.site.clone(), virtual_ips, tls_sans: tls_sans.clone(), port }
    })
}

fn cluster_dns(config: &ServerConfig) -> ClusterDns {
    if !config.components.has(&COREDNS) {
        ClusterDns::External
    } else if config.network.backend == skiff_settings::Backend::None {
        ClusterDns::BuiltInWithExternalCni
    } else {
        ClusterDns::BuiltIn
    }
}

fn api(
    config: &ServerConfig,
    pki: &Pki,
    store: Store,
    dialer: Arc<ClusterDialer>,
    scope: &Scope,
    clock: ClockRef,
    rand: RandRef,
) -> Result<Arc<Api>> {
    let authn = authn(config, pki, &store, clock.clone())?;
    Ok(Api::new(Setup {
        settings: Settings {
            service_cidrs: config.network.service_cidrs.clone(),
            node_ports: config.network.node_ports.clone(),
            advertise_address: config.advertise_address,
            port: config.port,
            issuer: config.tokens.issuers[0].clone(),
            extends_tokens: config.tokens.is_extended,
            limits: config.limits,
            admission: config.admission.clone().with_cluster_dns(cluster_dns(config)),
        },
        registry: Arc::new(Registry::built_in()),
        store,
        authn,
        token_key: pki.token_key.clone(),
        dialer,
        proxy_identity: Some(pki.proxy_client.current().clone()),
        scope: scope.clone(),
        clock,
        rand,
    }))
}
