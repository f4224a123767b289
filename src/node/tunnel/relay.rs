//! Lets pods reach the API on a node whose only way to the servers is an HTTP proxy.
//!
//! The Service `kubernetes` then leads to a port of the agent, which copies bytes. TLS stays between pod and server.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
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
    if Proxy::from_environment(Scheme::Https, &pool.seed.host, pool.seed.port).is_some() {
        let relay = Arc::new(Relay { scope: scope.clone(), pool, pod_networks, port });
        scope.supervise("api relay", move || relay.clone().run());
    }
    receiver
}

struct Relay {
    scope: Scope,
    pool: Arc<ServerPool>,
    pod_networks: Vec<IpNet>,
    port: watch::Sender<Option<u16>>,
}

#[derive(PartialEq)]
enum Reach {
    Direct,
    OnlyProxy,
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
            self.until(Reach::OnlyProxy).await;

            let listener = TcpListener::bind((any, 0)).await?;
            self.port.send_replace(Some(listener.local_addr()?.port()));
            tracing::info!("no server can be reached directly: relaying the Service kubernetes through the proxy");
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

    /// Tries the Service's endpoints as a pod would.
    async fn reach(&self) -> Reach {
        let probe = |it: &Endpoint| Connector { timeout: PROBE_TIMEOUT, ..it.connector(Route::Direct) }.connect();
        let servers = self.pool.advertised();
        if servers.is_empty() || !self.pool.has_session() {
            return Reach::Unknown;
        }
        let probes = select_ok(servers.iter().map(probe));
        if probes.await.is_ok() { Reach::Direct } else { Reach::OnlyProxy }
    }

    async fn accept(self: &Arc<Self>, listener: &TcpListener, budget: &Arc<Budget>) {
        loop {
            let (client, source, place) = budget.accept(listener).await;
            // Other machines must not get a way through the proxy.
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
