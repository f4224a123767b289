//! Forwards queries to a zone's upstream servers or to the host's name servers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::config::{Forward, Policy, Target};
use skiff_base::child::host_files::{self, RESOLV_CONF, RESOLVED_CONF};

/// Timeout per server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of servers to try; clients time out after that.
const SERVERS_MAX: usize = 3;

/// The first response of the zone's servers, or of the host's without a zone. `number` selects the server to start with.
pub async fn ask(forward: Option<&Forward>, query: &[u8], over_tcp: bool, number: usize) -> Option<Vec<u8>> {
    let over_tcp = over_tcp || forward.is_some_and(|forward| forward.only_tcp);
    for server in in_order(forward, number).await.into_iter().take(SERVERS_MAX) {
        let attempt = async { if over_tcp { query_tcp(server, query).await } else { query_udp(server, query).await } };
        match timeout(ANSWER_TIMEOUT, attempt).await {
            Ok(Ok(answer)) => return Some(answer),
            Ok(Err(error)) => tracing::debug!(%server, %error, "name server failed"),
            Err(_) => tracing::debug!(%server, "name server did not answer in time"),
        }
    }
    None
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
    let read =
        |path: &'static str| host_files::read(path.as_ref()).map(|text| servers_in(&String::from_utf8_lossy(&text)));
    let mut servers = read(RESOLV_CONF).await;
    if servers.iter().all(IpAddr::is_loopback) {
        servers = Some(read(RESOLVED_CONF).await).filter(|behind| !behind.is_empty()).unwrap_or(servers);
    }
    servers.into_iter().map(|ip| SocketAddr::new(ip, 53)).collect()
}

/// Addresses on the `nameserver` lines.
fn servers_in(resolv_conf: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.trim().strip_prefix("nameserver")?.trim().parse().ok();
    resolv_conf.lines().filter_map(server).collect()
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

    #[test]
    fn only_nameserver_lines_are_read() {
        let servers =
            servers_in("# nameserver 1.1.1.1\nsearch a.b\nnameserver 10.0.0.2\nnameserver bad\n nameserver ::1");
        assert_eq!(servers, ["10.0.0.2".parse::<IpAddr>().unwrap(), "::1".parse().unwrap()]);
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
