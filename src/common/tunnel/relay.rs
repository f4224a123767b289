//! Lets pods reach the API on a node that cannot connect to the addresses that the servers advertise.
//!
//! An agent's only way to the servers may be an HTTP proxy, or the public address of a NAT in front of them.
//! The Service `kubernetes` then leads to a port of the agent, which copies bytes. TLS stays between pod and server.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use ipnet::IpNet;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::ServerPool;
use skiff_base::service::Scope;
use skiff_client::remote::Endpoint;
use skiff_transport::listener::{Budget, Limits, WhenFull};
use skiff_transport::{Connector, Proxy, Route, Scheme};

const LIMITS: Limits = Limits::anonymous(1_024, 256, WhenFull::Refuse);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A firewall can change without ending a session that uses the proxy.
const PROBE_INTERVAL: Duration = Duration::from_secs(300);

/// Returns the relay's port, which is set while pods need it. The first of `pod_networks` has the Service's IP family.
pub fn start_relay(scope: &Scope, pool: Arc<ServerPool>, pod_networks: Vec<IpNet>) -> watch::Receiver<Option<u16>> {
    let (port, receiver) = watch::channel(None);
    let has_proxy = Proxy::from_environment(Scheme::Https, &pool.seed.host, pool.seed.port).is_some();
    let relay = Arc::new(Relay { scope: scope.clone(), pool, has_proxy, pod_networks, port });
    scope.supervise("api relay", move || relay.clone().run());
    receiver
}

/// Returns a server's own port, which is set while the server cannot connect to the address that it advertises.
///
/// Many routers forward connections to their public address only from outside. The server's pods then use the node's address.
pub fn start_shortcut(scope: &Scope, advertised: SocketAddr) -> watch::Receiver<Option<u16>> {
    let (port, receiver) = watch::channel(None);
    let server = Endpoint { host: advertised.ip().to_string(), port: advertised.port() };
    scope.supervise_with("api shortcut", (server, port), |(server, port)| {
        Box::pin(async move {
            loop {
                let wanted = (!is_any_reachable(std::slice::from_ref(server)).await).then_some(server.port);
                let has_changed = port.send_if_modified(|known| std::mem::replace(known, wanted) != wanted);
                if has_changed && wanted.is_some() {
                    tracing::info!(
                        "--advertise-address does not answer here: this node's pods use this server directly"
                    );
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        })
    });
    receiver
}

/// Tries the Service's endpoints as a pod would. There must be at least one.
async fn is_any_reachable(servers: &[Endpoint]) -> bool {
    let probe = |it: &Endpoint| Connector { timeout: PROBE_TIMEOUT, ..it.connector(Route::Direct) }.connect();
    let probes = select_ok(servers.iter().map(probe));
    probes.await.is_ok()
}

struct Relay {
    scope: Scope,
    pool: Arc<ServerPool>,
    has_proxy: bool,
    pod_networks: Vec<IpNet>,
    port: watch::Sender<Option<u16>>,
}

#[derive(PartialEq)]
enum Reach {
    Direct,
    Indirect,
    /// The servers may be down, which says nothing about the way to them.
    Unknown,
}

impl Relay {
    async fn run(self: Arc<Self>) -> io::Result<()> {
        let any: IpAddr = match self.pod_networks.first() {
            Some(IpNet::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        let budget = Budget::new("api-relay", LIMITS);
        loop {
            self.port.send_replace(None);
            self.until(Reach::Indirect).await;

            let listener = TcpListener::bind((any, 0)).await?;
            self.port.send_replace(Some(listener.local_addr()?.port()));
            tracing::info!("pods cannot reach the advertised address of any server: relaying the Service kubernetes");
            tokio::select! {
                () = self.accept(&listener, &budget) => (),
                () = self.until(Reach::Direct) => (),
            }
        }
    }

    async fn until(&self, wanted: Reach) {
        let mut changes = self.pool.changes();
        while self.reach().await != wanted {
            let _ = tokio::time::timeout(PROBE_INTERVAL, changes.changed()).await;
        }
    }

    async fn reach(&self) -> Reach {
        // Such a session shows that the way is open, so an ordinary agent sends no probes.
        if !self.has_proxy && self.pool.has_advertised_session() {
            return Reach::Direct;
        }

        let servers = self.pool.advertised();
        if servers.is_empty() || !self.pool.has_session() {
            return Reach::Unknown;
        }
        if is_any_reachable(&servers).await { Reach::Direct } else { Reach::Indirect }
    }

    async fn accept(self: &Arc<Self>, listener: &TcpListener, budget: &Arc<Budget>) {
        loop {
            let (client, source, place) = budget.accept(listener).await;
            // Other machines must not get a way to the servers.
            let is_pod = self.pod_networks.iter().any(|network| network.contains(&source.ip()));
            if !is_pod && !client.local_addr().is_ok_and(|own| own.ip() == source.ip()) {
                continue;
            }

            let relay = self.clone();
            #[expect(clippy::disallowed_methods, reason = "one connection")]
            self.scope.spawn("relayed connection", async move {
                tokio::select! {
                    ended = relay.forward(client) => tracing::trace!(?ended, "a relayed connection ended"),
                    () = place.closed() => (),
                    () = relay.scope.stopping() => (),
                }
            });
        }
    }

    async fn forward(&self, client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        // A deleted pod closes nothing.
        rustix::net::sockopt::set_socket_keepalive(&client, true)?;
        for server in self.pool.servers() {
            let to = server.endpoint.connector(Route::Server);
            let to = Connector { timeout: CONNECT_TIMEOUT, head_start: Duration::ZERO, ..to };
            match to.connect().await {
                Ok(server) => return skiff_transport::relay::bytes(client, server).await,
                Err(error) => tracing::debug!(%error, "cannot relay a connection to a server"),
            }
        }
        Ok(())
    }
}
