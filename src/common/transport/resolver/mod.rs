//! Resolves host names with `/etc/hosts` and the name servers of `/etc/resolv.conf`.
//!
//! Nothing in skiff may call `getaddrinfo`, which `TcpStream::connect` does for a name: the statically linked glibc would
//! load the machine's NSS modules, which belong to another libc and crash the process.
//!
//! There is no state and no cache. Each lookup reads both files, so changes apply at once and an idle process pays nothing.

mod config;
mod name_server;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use futures_util::future::BoxFuture;
use tokio::net::TcpStream;

use self::config::ResolvConf;
use self::name_server::QueryError;
pub use self::name_server::seed_query_ids;
use skiff_base::host_files;
use skiff_base::text;

const DNS_PORT: u16 = 53;

/// The servers in the content of a `resolv.conf`.
pub fn name_servers(resolv_conf: &[u8]) -> Vec<SocketAddr> {
    ResolvConf::parse(String::from_utf8_lossy(resolv_conf).trim_start_matches('\u{feff}'), "", DNS_PORT).servers
}

/// Why a name has no address.
#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error("lookup {0}: no such host")]
    NoSuchHost(String),
    #[error("lookup {host} on {server}: {error}")]
    NameServer { host: String, server: SocketAddr, error: QueryError },
}

/// Connects to the first address of `host` that accepts. Fails with the error of the first address.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut first_error = None;
    for address in lookup(host, port).await? {
        match crate::tcp(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
}

/// At least one address of `host`, which is a name or an IP address, with or without brackets.
///
/// IPv4 comes before IPv6, and addresses to which the machine has no route come last.
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let host = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    if let Some(address) = config::socket_address(host, port) {
        return Ok(vec![address]);
    }

    let found = resolve_on_this_machine(host).await.map_err(io::Error::other)?;
    let mut addresses: Vec<SocketAddr> = found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
    addresses.sort_by_cached_key(|address| (!has_route(*address), address.is_ipv6()));
    Ok(addresses)
}

/// Boxed, so that callers neither carry the large future nor compile it again in their crates.
fn resolve_on_this_machine(host: &str) -> BoxFuture<'_, Result<Vec<IpAddr>, LookupError>> {
    Box::pin(resolve(host, Path::new("/etc"), DNS_PORT))
}

/// Resolves a name with the files in the directory `etc`.
async fn resolve(host: &str, etc: &Path, dns_port: u16) -> Result<Vec<IpAddr>, LookupError> {
    let name = host.to_ascii_lowercase();
    let listed = config::hosts_entries(&read(&etc.join("hosts")).await, &name);
    if !listed.is_empty() {
        return Ok(listed);
    }

    // RFC 6761 reserves these names, and some distributions leave them to an NSS module.
    if config::last_label(&name) == "localhost" {
        return Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
    }

    // Without a host name, there is only no default for the search list.
    let own_name = nix::unistd::gethostname().unwrap_or_default();
    let config = ResolvConf::parse(&read(&etc.join("resolv.conf")).await, &own_name.to_string_lossy(), dns_port);
    search(&config, &name).await
}

/// Tries the names of the search list in their order.
async fn search(config: &ResolvConf, host: &str) -> Result<Vec<IpAddr>, LookupError> {
    let mut failure = LookupError::NoSuchHost(host.into());
    for name in config.candidates(host) {
        match ask_in_turn(config, &name).await {
            Ok(addresses) if addresses.is_empty() => (),
            Ok(addresses) => return Ok(addresses),
            Err((server, error)) => {
                let is_unreachable = matches!(error, QueryError::Unreachable(_));
                failure = LookupError::NameServer { host: host.into(), server, error };

                // A server may refuse one domain and know the next. A silent one would only be waited for again.
                if is_unreachable {
                    break;
                }
            }
        }
    }
    Err(failure)
}

/// The first answer of any server. As in libc, each server gets the whole timeout.
async fn ask_in_turn(config: &ResolvConf, name: &str) -> Result<Vec<IpAddr>, (SocketAddr, QueryError)> {
    let mut failure = None;
    for server in config.servers.repeat(config.attempts) {
        match name_server::addresses(config, server, name).await {
            Ok(addresses) => return Ok(addresses),
            // A response says more than the silence of another server.
            Err(_) if matches!(failure, Some((_, QueryError::Response(_)))) => (),
            Err(error) => failure = Some((server, error)),
        }
    }
    failure.map_or(Ok(Vec::new()), Err)
}

async fn read(path: &Path) -> String {
    let bytes = host_files::read(path).await;
    String::from_utf8_lossy(&text::to_utf8(&bytes)).into_owned()
}

/// Sends nothing: connecting a datagram socket only chooses the route.
fn has_route(address: SocketAddr) -> bool {
    let any = if address.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(address)).is_ok()
}
