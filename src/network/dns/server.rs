//! UDP and TCP listeners of the DNS server, and their limits.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::config::{self, CONFIG_MAP};
use super::resolver::{Resolution, Resolver};
use skiff_base::service::Scope;
use skiff_client::Cache;
use skiff_object::kind;

const STREAMS_MAX: usize = 256;
const STREAM_IDLE: Duration = Duration::from_secs(10);
const PORT: u16 = 53;

/// Serves on the local `addresses` until the scope stops. `config_maps` contains the server's ConfigMap.
pub fn start(scope: &Scope, resolver: &Arc<Resolver>, config_maps: Arc<Cache>, addresses: &[IpAddr]) {
    for address in addresses {
        let at = SocketAddr::from((*address, PORT));
        let (own, tasks) = (resolver.clone(), scope.clone());
        scope.supervise("dns-udp", move || serve_datagrams(own.clone(), at, tasks.clone()));
        let (own, tasks) = (resolver.clone(), scope.clone());
        scope.supervise("dns-tcp", move || serve_streams(own.clone(), at, tasks.clone()));
    }
    scope.supervise_with("dns-config", (resolver.clone(), config_maps), |(resolver, config_maps)| {
        Box::pin(follow(resolver, config_maps))
    });
}

/// Reconfigures the resolver when the ConfigMap changes.
async fn follow(resolver: &Resolver, config_maps: &Cache) {
    let mut changes = config_maps.subscribe(&[&kind::CONFIG_MAP]);
    loop {
        for (key, change) in changes.next().await {
            if (key.namespace(), key.name()) == CONFIG_MAP {
                let map = change.after.as_ref().map(|map| map.tree());
                let (config, warnings) = config::read(map.as_ref());
                tracing::info!(warnings = warnings.len(), "the DNS server has a new configuration");
                resolver.configure(config);
            }
        }
    }
}

async fn serve_datagrams(resolver: Arc<Resolver>, at: SocketAddr, tasks: Scope) -> io::Result<()> {
    let socket = Arc::new(UdpSocket::bind(at).await?);
    let mut buffer = vec![0; 4096];
    loop {
        let (len, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            // An ICMP error for an earlier response; the socket still works.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            Err(error) => return Err(error),
        };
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

async fn serve_streams(resolver: Arc<Resolver>, at: SocketAddr, tasks: Scope) -> io::Result<()> {
    let listener = TcpListener::bind(at).await?;
    let streams = Arc::new(Semaphore::new(STREAMS_MAX));
    loop {
        let (stream, client) = listener.accept().await?;
        let Ok(place) = streams.clone().try_acquire_owned() else { continue };
        let resolver = resolver.clone();
        #[expect(clippy::disallowed_methods, reason = "one connection")]
        tasks.spawn("dns-stream", async move {
            let _ = serve_stream(&resolver, stream, client).await;
            drop(place);
        });
    }
}

async fn serve_stream(resolver: &Resolver, mut stream: TcpStream, client: SocketAddr) -> io::Result<()> {
    loop {
        let len = timeout(STREAM_IDLE, stream.read_u16()).await??;
        let mut query = vec![0; usize::from(len)];
        timeout(STREAM_IDLE, stream.read_exact(&mut query)).await??;
        let reply = match resolver.answer_now(&query, true, client) {
            Resolution::Reply(reply) => reply,
            Resolution::Ignore => return Ok(()),
            Resolution::Forward(pending) => resolver.answer_later(&pending).await,
        };
        stream.write_u16(reply.len() as u16).await?;
        stream.write_all(&reply).await?;
    }
}
