//! Forwards queries to a zone's upstream servers or to the host's name servers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};

use super::config::{Forward, Policy, Target};
use skiff_base::host_files::{self, RESOLV_CONF, RESOLVED_CONF};
use skiff_transport::resolver::name_servers;

/// Timeout per server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of servers to try; clients time out after that.
const SERVERS_MAX: usize = 3;
/// A server that has failed is asked last for so long.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Forwarder {
    /// Until when each server that has failed is avoided.
    failed: Mutex<HashMap<SocketAddr, Instant>>,
}

impl Forwarder {
    /// The first response of the zone's servers, or of the host's without a zone. `number` selects the server to start with.
    pub async fn ask(&self, forward: Option<&Forward>, query: &[u8], over_tcp: bool, number: usize) -> Option<Vec<u8>> {
        let only_tcp = forward.is_some_and(|forward| forward.only_tcp);
        for server in self.working_first(in_order(forward, number).await).into_iter().take(SERVERS_MAX) {
            let mut answer = None;
            if over_tcp || only_tcp {
                answer = attempt(server, query_tcp(server, query)).await;
            }
            // The name servers of many routers have no TCP.
            if answer.is_none() && !only_tcp {
                answer = attempt(server, query_udp(server, query)).await;
            }
            if answer.is_some() {
                self.failed().remove(&server);
                return answer;
            }
            self.failed().insert(server, Instant::now() + AVOIDED_FOR);
        }
        None
    }

    fn working_first(&self, mut servers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let now = Instant::now();
        let mut failed = self.failed();
        servers.sort_by_key(|server| failed.get(server).is_some_and(|until| *until > now));
        // Only this query risks the wait for a server whose time is over.
        if let Some(until) = servers.first().and_then(|first| failed.get_mut(first)) {
            *until = now + AVOIDED_FOR;
        }
        failed.retain(|_, until| *until + AVOIDED_FOR > now);
        servers
    }

    fn failed(&self) -> MutexGuard<'_, HashMap<SocketAddr, Instant>> {
        self.failed.lock()
    }
}

async fn attempt(server: SocketAddr, query: impl Future<Output = std::io::Result<Vec<u8>>>) -> Option<Vec<u8>> {
    let answer = timeout(ANSWER_TIMEOUT, query).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    answer.inspect_err(|error| tracing::debug!(%server, %error, "name server failed")).ok()
}

async fn in_order(forward: Option<&Forward>, number: usize) -> Vec<SocketAddr> {
    let Some(forward) = forward else { return host_servers().await };
    let mut servers = Vec::new();
    for target in &forward.to {
        match target {
            Target::Server(server) => servers.push(*server),
            Target::ResolvConf => servers.extend(host_servers().await),
        }
    }
    if forward.policy == Policy::Random && !servers.is_empty() {
        let first = number % servers.len();
        servers.rotate_left(first);
    }
    servers
}

/// Those of `/etc/resolv.conf`, or of systemd-resolved where that file only points to its stub. They may change at any time.
async fn host_servers() -> Vec<SocketAddr> {
    let read = |path: &'static str| host_files::read(path.as_ref()).map(|bytes| name_servers(&bytes));
    let servers = read(RESOLV_CONF).await;
    let is_local = |servers: &[SocketAddr]| servers.iter().all(|server| server.ip().is_loopback());
    if is_local(&servers) {
        return Some(read(RESOLVED_CONF).await).filter(|behind| !is_local(behind)).unwrap_or(servers);
    }
    servers
}

/// Sends the query from a new port and accepts only the matching response.
async fn query_udp(server: SocketAddr, query: &[u8]) -> std::io::Result<Vec<u8>> {
    let any: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; 4096];
    loop {
        let len = socket.recv(&mut buffer).await?;
        if len >= 12 && buffer[..2] == query[..2] {
            buffer.truncate(len);
            return Ok(buffer);
        }
    }
}

async fn query_tcp(server: SocketAddr, query: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_u16(query.len() as u16).await?;
    stream.write_all(query).await?;
    let len = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(len)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failed_server_is_asked_last_until_one_query_tries_it_again() {
        let [dead, alive] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], 53)));
        let forwarder = Forwarder::default();
        let first = || forwarder.working_first(vec![dead, alive])[0];
        forwarder.failed().insert(dead, Instant::now() + AVOIDED_FOR);
        assert_eq!(first(), alive);

        tokio::time::advance(AVOIDED_FOR).await;
        assert_eq!([first(), first()], [dead, alive]);
    }

    #[tokio::test]
    async fn servers_rotate_unless_the_policy_is_sequential() {
        let server = |n: u8| SocketAddr::from(([192, 0, 2, n], 53));
        let mut forward = Forward {
            from: String::new(),
            except: Vec::new(),
            to: vec![Target::Server(server(1)), Target::Server(server(2))],
            only_tcp: false,
            policy: Policy::Random,
        };
        assert_eq!(in_order(Some(&forward), 5).await, [server(2), server(1)]);
        forward.policy = Policy::Sequential;
        assert_eq!(in_order(Some(&forward), 5).await, [server(1), server(2)]);
    }
}
