//! Asks name servers, over TCP: where a record belongs, and whether the zone's servers have it.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::message::{self, Name, RecordType, Response};
use super::{DnsError, Record};
use skiff_base::host_files;
use skiff_transport::resolver;

const DNS_PORT: u16 = 53;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const ALIASES_MAX: usize = 8;
const NAME_SERVERS_MAX: usize = 8;
const POLL_PERIOD: Duration = Duration::from_secs(2);
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(120);
/// The wait if a server of the zone cannot be asked, as in networks that block port 53.
const BLIND_WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Server {
    host: String,
    port: u16,
}

/// What the servers that lack a record have answered.
#[derive(Default)]
pub struct Survey {
    pub behind: Vec<Server>,
    /// They are unreachable, or do not answer for the zone.
    pub silent: Vec<Server>,
}

impl Server {
    pub fn parse(text: &str) -> Result<Self, DnsError> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self::at(address));
        }
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Self::at(SocketAddr::new(address, DNS_PORT)));
        }

        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, port.parse::<u16>().ok()),
            None => (text, Some(DNS_PORT)),
        };
        match port {
            Some(port) if message::name(host).is_ok() => Ok(Self { host: host.to_owned(), port }),
            _ => Err(DnsError::InvalidServer(text.to_owned())),
        }
    }

    fn at(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }

    pub async fn exchange(&self, request: &[u8]) -> Result<Response, DnsError> {
        let result = timeout(EXCHANGE_TIMEOUT, self.send(request)).await.unwrap_or_else(|late| Err(late.into()));
        result.map_err(|error| DnsError::Exchange { server: self.to_string(), error })
    }

    async fn send(&self, request: &[u8]) -> io::Result<Response> {
        // In one write: some servers expect the length and the message in the same segment.
        let mut framed = (request.len() as u16).to_be_bytes().to_vec();
        framed.extend_from_slice(request);
        let mut stream = resolver::connect(&self.host, self.port).await?;
        stream.write_all(&framed).await?;

        let length = stream.read_u16().await?;
        let mut response = vec![0_u8; usize::from(length)];
        stream.read_exact(&mut response).await?;
        Response::read(response).ok_or_else(|| io::Error::other("invalid response"))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Those of this machine.
pub async fn resolvers() -> Vec<Server> {
    let content = host_files::read(Path::new(host_files::RESOLV_CONF)).await;
    resolver::name_servers(&content).into_iter().map(Server::at).collect()
}

/// Where the CNAME records from `start` end. A name about which no source tells counts as having none.
pub async fn follow_aliases(sources: &[Server], start: Name) -> Result<Name, DnsError> {
    let mut name = start.clone();
    for _ in 0..=ALIASES_MAX {
        let Some(target) = alias(sources, &name).await else { return Ok(name) };

        // `*.example.com CNAME home.dyndns.test` delegates no challenge, and a TXT record takes precedence over it.
        let sibling = message::name(&format!("_acme-probe.{}", name.base_name().to_ascii()))?;
        if alias(sources, &sibling).await.as_ref() == Some(&target) {
            return Ok(name);
        }

        // A tenant may have written the target, and a hook may put it into a command or a URL.
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        if target.is_root() || !target.iter().all(|label| !label.starts_with(b"-") && label.iter().all(is_plain)) {
            return Err(DnsError::InvalidAlias(name.to_ascii()));
        }
        name = target;
    }
    Err(DnsError::TooManyAliases(start.to_ascii()))
}

/// The zone that has `name`. `None` if no source tells.
pub async fn zone_of(sources: &[Server], name: &Name) -> Result<Option<Name>, DnsError> {
    // Usually the first response has it, but not for an alias, nor from every forwarder.
    let mut name = name.clone();
    while !name.is_root() {
        let Some(response) = ask(sources, &name, RecordType::SOA).await? else { break };
        if let Some(zone) = response.zone(&name) {
            return Ok(Some(zone));
        }
        name = name.base_name();
    }
    Ok(None)
}

/// Waits until the servers of their zones have the records. A resolver would cache their absence.
pub async fn wait_for(sources: &[Server], records: &[Record]) {
    let blind_until = Instant::now() + BLIND_WAIT;
    match timeout(PROPAGATION_TIMEOUT, is_confirmed(sources, records)).await {
        Ok(true) => (),
        // Behind NAT, the public address of one's own server is often unreachable. A secondary there may still be behind.
        Ok(false) => {
            tracing::info!("not all name servers can be asked for the ACME challenge; waiting for up to a minute");
            sleep_until(blind_until).await;
        }
        Err(_) => tracing::warn!("a name server still lacks the ACME challenge; trying the validation anyway"),
    }
}

/// Asks each server once.
pub async fn survey(servers: Vec<Server>, record: &Record) -> Survey {
    let query = message::query(&record.name, RecordType::TXT);
    let mut survey = Survey::default();
    for server in servers {
        match server.exchange(&query).await {
            Ok(response) if response.is_authoritative() && response.has_text(&record.value) => (),
            Ok(response) if response.is_authoritative() => survey.behind.push(server),
            _ => survey.silent.push(server),
        }
    }
    survey
}

/// Returns once no server is behind: whether all of them have answered.
async fn is_confirmed(sources: &[Server], records: &[Record]) -> bool {
    let mut is_confirmed = true;
    for record in records {
        let mut servers = name_servers(sources, &record.name).await.unwrap_or_default();
        is_confirmed &= !servers.is_empty();
        loop {
            let Survey { behind, silent } = survey(servers, record).await;
            is_confirmed &= silent.is_empty();
            if behind.is_empty() {
                break;
            }
            servers = behind;
            sleep(POLL_PERIOD).await;
        }
    }
    is_confirmed
}

/// The servers of the zone that has `name`. `None` if no source tells.
async fn name_servers(sources: &[Server], name: &Name) -> Option<Vec<Server>> {
    let zone = zone_of(sources, name).await.ok()??;
    let hosts = ask(sources, &zone, RecordType::NS).await.ok()??.name_servers();
    Some(hosts.into_iter().take(NAME_SERVERS_MAX).map(|host| Server { host, port: DNS_PORT }).collect())
}

async fn alias(sources: &[Server], name: &Name) -> Option<Name> {
    match ask(sources, name, RecordType::CNAME).await {
        Ok(response) => response?.alias(name),
        Err(error) => {
            tracing::info!(%error, %name, "cannot look up the CNAME of an ACME challenge; assuming that it has none");
            None
        }
    }
}

/// The first conclusive response. Without one, it fails if a source could not be reached.
async fn ask(sources: &[Server], name: &Name, kind: RecordType) -> Result<Option<Response>, DnsError> {
    let query = message::query(name, kind);
    let mut outcome = Ok(None);
    for source in sources {
        match source.exchange(&query).await {
            Ok(response) if response.is_conclusive() => return Ok(Some(response)),
            Ok(_) => (),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}
