//! Asks one name server, with hickory: over UDP, and over TCP if the response is truncated.
//!
//! Each server gets its own pool, because a pool of several shares one timeout among them and stops at a refusal.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hickory_resolver::config::{NameServerConfig, ResolverOpts};
use hickory_resolver::net::runtime::{DnsUdpSocket, RuntimeProvider, TokioHandle, TokioRuntimeProvider, TokioTime};
use hickory_resolver::net::xfer::FirstAnswer;
use hickory_resolver::net::{DnsError, DnsHandle, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Message, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig};
use tokio::net::UdpSocket;

use super::config::ResolvConf;

/// Why a server did not say whether a name exists.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("{0}")]
    Response(ResponseCode),
    #[error("{0}")]
    Unreachable(Box<NetError>),
}

/// Gives hickory connected UDP sockets. Its own would wait out the timeout for a server that is not running, and lose
/// the interface of a link-local one.
#[derive(Clone)]
struct Sockets {
    server: SocketAddr,
    runtime: TokioRuntimeProvider,
}

struct ConnectedUdp(UdpSocket);

/// The addresses of an absolute name, of both families. Empty if the server says that there are none.
pub async fn addresses(config: &ResolvConf, server: SocketAddr, name: &str) -> Result<Vec<IpAddr>, QueryError> {
    // A name that is too long or has invalid characters cannot exist.
    let Ok(name) = Name::from_ascii(name) else { return Ok(Vec::new()) };
    let pool = pool(config, server).map_err(|error| QueryError::Unreachable(error.into()))?;

    let (v4, v6) = tokio::join!(
        query(config, &pool, Query::query(name.clone(), RecordType::A)),
        query(config, &pool, Query::query(name, RecordType::AAAA)),
    );
    match (v4, v6) {
        (Ok(v4), Ok(v6)) => Ok([v4, v6].concat()),
        // Some routers fail every query for one family.
        (Ok(found), Err(_)) | (Err(_), Ok(found)) if !found.is_empty() => Ok(found),
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}

fn pool(config: &ResolvConf, server: SocketAddr) -> Result<NameServerPool<Sockets>, NetError> {
    let mut target = match config.uses_only_tcp {
        true => NameServerConfig::tcp(server.ip()),
        false => NameServerConfig::udp_and_tcp(server.ip()),
    };
    target.connections.iter_mut().for_each(|connection| connection.port = server.port());

    let mut options = ResolverOpts::default();
    options.timeout = config.timeout;
    // A port of hickory's choice could be one that a Service or a tunnel is about to bind.
    options.os_port_selection = true;

    let context = Arc::new(PoolContext::new(options, TlsConfig::new()?));
    Ok(NameServerPool::from_config([target], context, Sockets { server, runtime: TokioRuntimeProvider::new() }))
}

async fn query(config: &ResolvConf, pool: &NameServerPool<Sockets>, query: Query) -> Result<Vec<IpAddr>, QueryError> {
    let mut options = DnsRequestOptions::default();
    options.use_edns = config.uses_edns;

    match pool.lookup(query, options).first_answer().await {
        // A recursive server has followed the aliases, and lists them before the addresses.
        Ok(response) => Ok(response.answers.iter().filter_map(|record| record.data.ip_addr()).collect()),
        Err(error) if error.is_no_records_found() => Ok(Vec::new()),
        Err(NetError::Dns(DnsError::ResponseCode(code))) => Err(QueryError::Response(code)),
        Err(error) => Err(QueryError::Unreachable(error.into())),
    }
}

impl RuntimeProvider for Sockets {
    type Handle = TokioHandle;
    type Timer = TokioTime;
    type Udp = ConnectedUdp;
    type Tcp = <TokioRuntimeProvider as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> TokioHandle {
        self.runtime.create_handle()
    }

    fn connect_tcp(
        &self,
        _server: SocketAddr,
        local: Option<SocketAddr>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Self::Tcp>> {
        self.runtime.connect_tcp(self.server, local, timeout)
    }

    fn bind_udp(&self, local: SocketAddr, _server: SocketAddr) -> BoxFuture<'static, io::Result<ConnectedUdp>> {
        let server = self.server;
        Box::pin(async move {
            let socket = UdpSocket::bind(local).await?;
            socket.connect(server).await?;
            Ok(ConnectedUdp(socket))
        })
    }
}

#[async_trait::async_trait]
impl DnsUdpSocket for ConnectedUdp {
    type Time = TokioTime;

    fn poll_recv_from(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        DnsUdpSocket::poll_recv_from(&self.0, cx, buffer)
    }

    /// Unlike the polling form, this wakes up for an ICMP error.
    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.0.recv_from(buffer).await
    }

    fn poll_send_to(&self, cx: &mut Context<'_>, buffer: &[u8], _server: SocketAddr) -> Poll<io::Result<usize>> {
        self.0.poll_send(cx, buffer)
    }
}

/// Makes hickory use its random number generator, which opens its source then.
pub fn seed_query_ids() {
    std::hint::black_box(Message::query());
}
