//! The DNS server's own process: its UDP and TCP listeners, and their limits.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use super::config::{self, CONFIG_MAP};
use super::resolver::{Resolution, Resolver};
use super::{METRICS_PORT, scrapes};
use skiff_base::host_files::{RESOLV_CONF, RESOLVED_CONF};
use skiff_base::metrics;
use skiff_base::service::{OwnedScope, Scope};
use skiff_client::Snapshot;
use skiff_client::mirror::{self, Mirror};
use skiff_object::kind;
use skiff_sandbox::{Context, Endpoint, Entry, Kind, Protocol, Service, Update};
use skiff_transport::listener::{Budget, Limits, WhenFull};

/// The ID follows that of the ingress.
pub static KIND: Kind =
    Kind { program: "skiff-dns", id: 65_521, uses_all_cores: false, files: &[RESOLV_CONF, RESOLVED_CONF] };

const STREAMS: Limits = Limits::anonymous(256, 128, WhenFull::CloseOldest);
/// For each query on a stream to begin, to arrive, and for its response to be read.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

struct Server {
    scope: Scope,
    objects: Mirror,
    snapshot: Arc<ArcSwap<Snapshot>>,
    /// The ConfigMap that the resolver is configured with.
    configured: Option<Entry>,
    /// Every listener, stream and forwarded query holds a reference.
    resolver: Arc<Resolver>,
    streams: Arc<Budget>,
    listeners: BTreeMap<Endpoint, OwnedScope>,
}

pub fn main() -> ExitCode {
    skiff_sandbox::run(&KIND, || (), start)
}

fn start(Context { scope, settings, .. }: Context) -> io::Result<Box<dyn Service>> {
    let objects = Mirror::default();
    let snapshot = Arc::new(ArcSwap::from_pointee(objects.snapshot()));
    let current = snapshot.clone();
    let resolver = Resolver::new(serde_json::from_value(settings)?, move || Snapshot::clone(&current.load()));
    let streams = Budget::new("dns", STREAMS);
    let listeners = BTreeMap::new();
    Ok(Box::new(Server { scope, objects, snapshot, configured: None, resolver, streams, listeners }))
}

impl Service for Server {
    fn apply(&mut self, update: Update) -> BoxFuture<'_, ()> {
        self.objects.apply(&update);
        let snap = self.objects.snapshot();

        // Only if it has changed, because a new configuration starts with empty caches.
        let map = snap.object(&kind::CONFIG_MAP.key(CONFIG_MAP.0, CONFIG_MAP.1));
        if self.configured != map.map(mirror::entry) {
            self.configured = map.map(mirror::entry);
            let (config, warnings) = config::read(map.map(|map| map.tree()).as_ref());
            tracing::info!(warnings = warnings.len(), "the DNS server has a new configuration");
            self.resolver.configure(config);
        }

        self.snapshot.store(Arc::new(snap));
        Box::pin(async {})
    }

    fn listen(&mut self, endpoint: Endpoint, socket: OwnedFd) -> io::Result<()> {
        let scope = self.scope.owned_child("listener");
        let resolver = self.resolver.clone();
        let tasks = scope.clone();
        match endpoint.protocol {
            Protocol::Udp => {
                let state = (resolver, Arc::new(UdpSocket::from_std(socket.into())?), tasks);
                scope.supervise_to_end("dns-udp", state, |(resolver, socket, tasks)| {
                    Box::pin(serve_datagrams(resolver, socket, tasks))
                });
            }
            Protocol::Tcp if endpoint.address.port() == METRICS_PORT => {
                let listener = TcpListener::from_std(socket.into())?;
                scope.supervise_with("dns-metrics", listener, |listener| Box::pin(scrapes::serve(listener)));
            }
            Protocol::Tcp => {
                let state = (resolver, TcpListener::from_std(socket.into())?, self.streams.clone(), tasks);
                scope.supervise_with("dns-tcp", state, |(resolver, listener, streams, tasks)| {
                    Box::pin(serve_streams(resolver, listener, streams, tasks))
                });
            }
        }
        self.listeners.insert(endpoint, scope);
        Ok(())
    }

    fn close(&mut self, endpoint: Endpoint) {
        self.listeners.remove(&endpoint);
    }

    fn drain(&mut self) {
        self.listeners.clear();
    }

    fn has_clients(&self) -> bool {
        Arc::strong_count(&self.resolver) > 1
    }

    fn write_metrics(&self, page: &mut String) {
        metrics::render_only(metrics::Endpoint::Kubelet, page);
    }
}

/// Stops only between queries: one that was received is not there for the next process.
async fn serve_datagrams(resolver: &Arc<Resolver>, socket: &Arc<UdpSocket>, tasks: &Scope) {
    let mut buffer = vec![0; 4096];
    loop {
        let received = tokio::select! {
            biased;
            () = tasks.stopping() => return,
            received = socket.recv_from(&mut buffer) => received,
        };
        // An ICMP error for an earlier response; the socket still works.
        let Ok((len, client)) = received else { continue };

        match resolver.answer_now(&buffer[..len], false, client) {
            Resolution::Reply(reply) => drop(socket.send_to(&reply, client).await),
            Resolution::Ignore => {}
            Resolution::Forward(pending) => {
                let (resolver, socket) = (resolver.clone(), socket.clone());
                #[expect(clippy::disallowed_methods, reason = "one query")]
                tasks.spawn("dns-forward", async move {
                    let reply = resolver.answer_later(&pending).await;
                    let _ = socket.send_to(&reply, client).await;
                });
            }
        }
    }
}

async fn serve_streams(resolver: &Arc<Resolver>, listener: &TcpListener, streams: &Arc<Budget>, tasks: &Scope) {
    loop {
        let (stream, client, place) = streams.accept(listener).await;
        let resolver = resolver.clone();
        let scope = tasks.clone();
        #[expect(clippy::disallowed_methods, reason = "one connection")]
        tasks.spawn("dns-stream", async move {
            tokio::select! {
                _ = serve_stream(&resolver, stream, client, &scope) => (),
                () = place.closed() => (),
            }
        });
    }
}

async fn serve_stream(resolver: &Resolver, mut stream: TcpStream, client: SocketAddr, scope: &Scope) -> io::Result<()> {
    loop {
        let len = timeout(STREAM_TIMEOUT, stream.read_u16()).await??;
        let mut query = vec![0; usize::from(len)];
        timeout(STREAM_TIMEOUT, stream.read_exact(&mut query)).await??;

        let reply = match resolver.answer_now(&query, true, client) {
            Resolution::Reply(reply) => reply,
            Resolution::Ignore => return Ok(()),
            Resolution::Forward(pending) => resolver.answer_later(&pending).await,
        };
        let framed = [&(reply.len() as u16).to_be_bytes()[..], &reply].concat();
        timeout(STREAM_TIMEOUT, stream.write_all(&framed)).await??;

        // A busy client would keep a replaced process, and its outdated names.
        if scope.is_stopping() {
            return Ok(());
        }
    }
}
