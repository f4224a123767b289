//! Accepts connections on the sockets that the parent has opened.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpListener;

use super::super::owner::ACCEPT_FAILED;
use super::super::settings::contains;
use super::super::table::Table;
use super::workers::Workers;
use super::{Server, connection};
use skiff_base::service::{OwnedScope, Scope, compute};
use skiff_transport::listener::Source;

const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// What a connection holds besides its requests.
const CONNECTION_BYTES: usize = 4 << 10;

pub struct Listeners {
    server: Arc<Server>,
    ports: BTreeMap<u16, Port>,
    workers: Arc<Workers>,
    _working: OwnedScope,
}

struct Port {
    _accepting: OwnedScope,
    connections: Scope,
}

impl Listeners {
    pub fn new(server: Arc<Server>) -> io::Result<Self> {
        let working = server.scope.owned_child("workers");
        let workers = Arc::new(Workers::start(&working, compute::cores())?);
        Ok(Self { server, ports: BTreeMap::new(), workers, _working: working })
    }

    /// Returns once every worker has responded.
    pub async fn ping(&self) {
        self.workers.ping(&self.server.scope).await;
    }

    pub fn serve(&self, table: Table) {
        self.server.budget.set_per_source_max(table.settings.connections_per_source_max);
        self.server.table.store(Arc::new(table));
    }

    pub fn listen(&mut self, port: u16, socket: OwnedFd) -> io::Result<()> {
        let listener = TcpListener::from_std(socket.into())?;
        let accepting = self.server.scope.owned_child("port");
        let connections = self.server.scope.child("clients");
        let state = (self.server.clone(), self.workers.clone(), connections.clone(), listener, port);
        accepting.supervise_with("accept", state, |(server, workers, scope, listener, port)| {
            Box::pin(accept(server, workers, scope, listener, *port))
        });

        tracing::info!(port, "ingress is listening");
        self.ports.insert(port, Port { _accepting: accepting, connections });
        Ok(())
    }

    /// Running requests are finished.
    pub fn close(&mut self, port: u16) {
        if let Some(closed) = self.ports.remove(&port) {
            tracing::info!(port, "ingress no longer needs this port");
            closed.connections.cancel();
        }
    }

    /// Stops accepting, and asks clients to reconnect after their next response. Relays and upgraded connections stay.
    pub fn drain(&mut self) {
        self.ports.clear();
        self.server.is_draining.store(true, Ordering::Relaxed);
        self.server.draining.cancel();
    }

    pub fn has_clients(&self) -> bool {
        !self.server.budget.is_empty()
    }
}

async fn accept(server: &Arc<Server>, workers: &Workers, scope: &Scope, listener: &TcpListener, port: u16) {
    loop {
        // The socket leaves this runtime, and joins that of its worker.
        let accepted = listener.accept().await.and_then(|(stream, address)| Ok((stream.into_std()?, address)));
        let (stream, peer) = match accepted {
            Ok((stream, address)) => (stream, address.ip().to_canonical()),
            Err(error) => {
                let message = format!("cannot accept connections on port {port}: {error}");
                server.reporter.warn_node(ACCEPT_FAILED.reason, message);
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };

        let table = server.table.load();
        let of_port =
            table.entry_points.get(&port).into_iter().flat_map(|it| [&it.proxy_protocol, &it.trusted_proxies]);
        let is_proxy = of_port
            .chain([&table.settings.proxy_protocol, &table.settings.trusted_proxies])
            .any(|list| contains(list, peer));
        let source = if is_proxy { Source::Proxy(peer) } else { Source::address(peer) };
        let Some(place) = server.budget.admit(source).filter(|place| place.charge(CONNECTION_BYTES)) else {
            server.reporter.too_many(peer);
            continue;
        };

        server.accepted.notify_one();
        workers.spawn(scope, connection::serve(server.clone(), scope.child("client"), stream, place));
    }
}
