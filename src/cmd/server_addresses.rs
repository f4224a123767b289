//! The addresses of a running server: its own, which may change, and the virtual IP of the control plane.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::server::Server;
use skiff_base::clock::ClockRef;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::{Client, EventRecorder, ObjectEvent};
use skiff_cluster::cluster::PeerClient;
use skiff_cluster::identities;
use skiff_cluster::settings::MemberSettings;
use skiff_config::ServerConfig;
use skiff_config::addresses;
use skiff_config::shared::Shared;
use skiff_network::lb::{self, OnStop, Peers};
use skiff_object::Timestamp;
use skiff_object::view::Reference;
use skiff_object::view::servicelb::{self, Obstacle, Obstacles};
use skiff_security::pki::Pki;
use skiff_site_settings::{Current, restarting};
use skiff_store::{Health, Role, Store};

/// How long an unhealthy server keeps the virtual IP: an election should not move it.
const UNHEALTHY_MAX: Duration = Duration::from_secs(3);
/// Until the others know a new server, they only probe the address that it holds.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(3);

/// Makes this server a candidate for `--control-plane-vip` while it has a leader and a working store.
pub fn hold_vip(scope: &Scope, server: &Server, client: Client) {
    let name = server.config.node.name.clone();
    let fitness = server.settings.fitness().clone();
    let store = server.api.store.clone();
    let peer_client = server.peer_client.clone();
    let clock = server.clock.clone();
    let of_vip = |shared: &Shared| shared.values.filtered(|name| name == "control-plane-vip");

    restarting(scope, "virtual IP", server.settings.current(), of_vip, move |scope, shared| {
        let all = shared.load_balancer.control_plane_vip.iter().copied();
        let ips: BTreeSet<IpAddr> = all.filter(|ip| fitness.check_virtual_ip(*ip).is_ok()).collect();
        if ips.is_empty() {
            return;
        }

        let (wanted, receiver) = watch::channel(BTreeSet::new());
        let peers = watch::Sender::new(servers(&peer_client));
        let obstacles = lb::start(scope, &name, receiver, peers.subscribe(), OnStop::Release);

        let store = store.clone();
        scope.supervise("control plane VIP", move || follow_health(store.clone(), ips.clone(), wanted.clone()));
        scope.supervise_with("candidates for the VIP", (peer_client.clone(), peers), |(peer_client, peers)| {
            Box::pin(follow_servers(peer_client, peers))
        });
        let recorder = EventRecorder::start(scope, client.clone(), clock.clone(), "skiff", &name);
        scope.supervise_with("conflicts of the VIP", (recorder, obstacles), |(recorder, obstacles)| {
            Box::pin(record_conflicts(recorder, obstacles))
        });
    });
}

fn servers(peer_client: &PeerClient) -> Peers {
    let members = peer_client.directory().all().iter().map(|member| lb::id_of(&member.name)).collect();
    Peers { members: Some(members), ready: BTreeSet::new() }
}

async fn follow_servers(peer_client: &PeerClient, peers: &watch::Sender<Peers>) {
    loop {
        tokio::time::sleep(MEMBERS_INTERVAL).await;
        peers.send_replace(servers(peer_client));
    }
}

async fn record_conflicts(recorder: &EventRecorder, obstacles: &mut watch::Receiver<Obstacles>) {
    let api = Reference {
        api_version: "v1".into(),
        kind: "Service".into(),
        namespace: "default".into(),
        name: "kubernetes".into(),
        ..Reference::default()
    };
    while obstacles.changed().await.is_ok() {
        for (ip, obstacle) in obstacles.borrow_and_update().iter() {
            if let Obstacle::InUse(mac) = obstacle {
                let message = format!("{}. Correct --control-plane-vip", servicelb::in_use_message(*ip, mac));
                recorder.record(ObjectEvent::warning(api.clone(), servicelb::ADDRESS_IN_USE, message));
            }
        }
    }
}

async fn follow_health(store: Store, ips: BTreeSet<IpAddr>, wanted: watch::Sender<BTreeSet<IpAddr>>) -> Result<(), !> {
    loop {
        until_healthy_is(true, &store).await;
        wanted.send_replace(ips.clone());
        until_healthy_is(false, &store).await;
        if timeout(UNHEALTHY_MAX, until_healthy_is(true, &store)).await.is_err() {
            tracing::warn!("this server has no leader or cannot write: leaving --control-plane-vip to the others");
            wanted.send_replace(BTreeSet::new());
        }
    }
}

async fn until_healthy_is(expected: bool, store: &Store) {
    let (mut role, mut health) = (store.role(), store.health());
    loop {
        let has_leader = !matches!(*role.borrow_and_update(), Role::Follower { leader: None, .. });
        let can_write = *health.borrow_and_update() == Health::Good;
        if (store.is_alone() || (has_leader && can_write)) == expected {
            return;
        }
        tokio::select! {
            Ok(()) = role.changed() => (),
            Ok(()) = health.changed() => (),
            else => std::future::pending().await,
        }
    }
}

/// Tells whether this server has to leave the addresses of Services to the cluster that has removed it.
///
/// The virtual IP does not need this, because a removed server has no leader.
pub fn watch_removal(scope: &Scope, server: &Server) -> watch::Receiver<bool> {
    let is_refused = server.peer_client.watch_removal();
    let (is_removed, receiver) = watch::channel(*is_refused.borrow());
    let state = (is_refused, server.api.store.clone(), is_removed);
    scope.supervise_with("addresses of a removed server", state, |(is_refused, store, is_removed)| {
        Box::pin(follow_removal(is_refused, store, is_removed))
    });
    receiver
}

async fn follow_removal(is_refused: &mut watch::Receiver<bool>, store: &Store, is_removed: &watch::Sender<bool>) {
    loop {
        let is_now_refused = *is_refused.borrow_and_update();
        if !is_now_refused {
            is_removed.send_replace(false);
        }
        // During an election, the members of a working cluster are refused too, by a server that was reset beside them.
        tokio::select! {
            () = store.until_quorum_is(false), if is_now_refused && !*is_removed.borrow() => {
                is_removed.send_replace(true);
            }
            Ok(()) = is_refused.changed() => (),
            else => std::future::pending().await,
        }
    }
}

/// Returns this server's port for as long as its own pods have to use it instead of `--advertise-address`.
pub fn api_shortcut(scope: &Scope, config: &ServerConfig) -> watch::Receiver<Option<u16>> {
    let is_foreign = config.has_fixed_address && !config.node.ips.contains(&config.advertise_address);
    let listens_on_node = config.bind_address.is_unspecified() || config.node.ips.first() == Some(&config.bind_address);
    if is_foreign && listens_on_node {
        skiff_tunnel::start_shortcut(scope, SocketAddr::new(config.advertise_address, config.port))
    } else {
        watch::channel(None).1
    }
}

/// Keeps the serving certificate level with the machine's addresses and the virtual IPs, and advertises a new address.
/// Configured addresses are constant.
pub fn follow(scope: &Scope, server: &Server) {
    let config = &server.config;
    let is_fixed = config.has_fixed_address || config.node.has_fixed_ips || !config.bind_address.is_unspecified();
    let ips = (!is_fixed).then(|| addresses::follow(scope, &config.node, &config.network.cluster_cidrs));

    // At its start, the server may not have had an address of the cluster's family yet.
    let first = Some(config.advertise_address).filter(|ip| !ip.is_loopback());
    let names = ServingNames {
        families: first.into_iter().chain(config.network.cluster_cidrs.first().map(|cidr| cidr.addr())).collect(),
        member: Arc::new(config.into()),
        ips: ips.unwrap_or_else(|| watch::channel(Vec::new()).1),
        shared: server.settings.current(),
        port: config.port,
        pki: server.pki.clone(),
        peers: server.peer_client.clone(),
        clock: server.clock.clone(),
    };
    scope.supervise("server address", move || names.clone().follow());
}

#[derive(Clone)]
struct ServingNames {
    /// The advertised address is of the first of these families that the machine has.
    families: Vec<IpAddr>,
    member: Arc<MemberSettings>,
    ips: watch::Receiver<Vec<IpAddr>>,
    shared: Current,
    port: u16,
    pki: Arc<Pki>,
    peers: PeerClient,
    clock: ClockRef,
}

impl ServingNames {
    async fn follow(mut self) -> Result<(), String> {
        let mut has_moved = self.ips.has_changed().unwrap_or(false);
        // The certificate has those that were known at the start.
        let mut certified = self.member.virtual_ips.clone();
        let mut is_due = has_moved;
        loop {
            let virtual_ips = self.shared.borrow_and_update().load_balancer.control_plane_vip.clone();
            if is_due || virtual_ips != certified {
                let moved_to = if has_moved { self.ips.borrow_and_update().clone() } else { Vec::new() };
                self.certify(&virtual_ips, &moved_to).await?;
                certified = virtual_ips;
            }

            is_due = tokio::select! {
                Ok(()) = self.ips.changed() => true,
                Ok(()) = self.shared.changed() => false,
                else => std::future::pending().await,
            };
            has_moved |= is_due;
        }
    }

    /// `moved_to` has the machine's addresses, or is empty while they are those of the start.
    async fn certify(&self, virtual_ips: &[IpAddr], moved_to: &[IpAddr]) -> Result<(), String> {
        let sans = identities::sans_with(&self.member, virtual_ips);
        let added = moved_to.iter().map(ToString::to_string).filter(|ip| !sans.contains(ip));
        self.pki.serving.set_sans(sans.iter().cloned().chain(added).collect());

        let pki = self.pki.clone();
        let now = Timestamp::from_nanos(self.clock.wall_nanos()).as_secs();
        let renewed = Scope::blocking(move || pki.serving.renew_if_due(now)).await;
        renewed.map_err(|error| format!("cannot issue a certificate for new addresses: {}", ErrorChain(&error)))?;
        self.peers.advertise_names(sans);

        let of_family = |family: &IpAddr| moved_to.iter().find(|ip| ip.is_ipv4() == family.is_ipv4());
        if let Some(ip) = self.families.iter().find_map(of_family) {
            self.peers.advertise(SocketAddr::new(*ip, self.port));
        }
        Ok(())
    }
}
