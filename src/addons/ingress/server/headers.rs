//! The headers that a proxy checks, removes and adds.

use std::net::IpAddr;

use http::header::{CONNECTION, COOKIE, FORWARDED, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, Version};
use ipnet::IpNet;

use super::super::settings::{contains, list};
use super::super::template::Values;
use super::connection::Connection;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const PROXY: HeaderName = HeaderName::from_static("proxy");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Who sent a request to where, as seen by the first trusted proxy.
#[derive(Clone)]
pub struct Origin {
    pub client: IpAddr,
    pub is_tls: bool,
    /// In lower case, without the port.
    pub host: String,
    pub port: u16,
}

impl Origin {
    /// The variables of a prepared request. `sent` is its target before any rewrite.
    pub fn values<'a>(&'a self, head: &'a Parts, sent: &'a Uri) -> Values<'a> {
        Values {
            head,
            client: self.client,
            is_tls: self.is_tls,
            host: &self.host,
            port: self.port,
            authority: head.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or(&self.host),
            target: sent.path_and_query().map_or("/", |target| target.as_str()),
            path: head.uri.path(),
            query: head.uri.query().unwrap_or_default(),
            groups: &[],
        }
    }
}

/// Prepares the headers of a request for a backend. Fails with the reason if the request is ambiguous.
pub fn prepare(head: &mut Parts, connection: &Connection, trusted: &[IpNet]) -> Result<Origin, &'static str> {
    if head.method == Method::CONNECT || !head.uri.path().starts_with('/') {
        return Err("the request target is not a path");
    }
    if has_unknown_framing(&head.headers) {
        return Err("Transfer-Encoding is not chunked");
    }
    let (authority, host) = authority(head, connection)?;
    let headers = &mut head.headers;
    if headers.keys().any(is_hop_by_hop) {
        replace_hop_by_hop(headers);
    }
    join(headers, COOKIE, b"; ");
    headers.insert(HOST, authority.clone());
    let (client, is_tls) = forwarded(headers, connection, trusted, authority);
    // A proxy in front that terminates TLS does not listen on our port.
    let port = if is_tls && connection.session.is_none() { 443 } else { connection.local.port() };
    Ok(Origin { client, is_tls, host, port })
}

/// Keeps only what a backend needs of them: upgrades, and that the client accepts trailers.
fn replace_hop_by_hop(headers: &mut HeaderMap) {
    // After an upgrade to h2c, further requests would bypass the routes.
    let is_upgrade = tokens(headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"))
        && !tokens(headers, &UPGRADE).any(|token| token.eq_ignore_ascii_case("h2c"));
    let upgrade = headers.get(UPGRADE).filter(|value| is_upgrade && value.to_str().is_ok()).cloned();
    let accepts_trailers = tokens(headers, &TE).any(|token| token == "trailers");
    remove_hop_by_hop(headers);
    if let Some(protocol) = upgrade {
        headers.insert(UPGRADE, protocol);
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
}

/// The value for `Host`, and the name to route by.
fn authority(head: &Parts, connection: &Connection) -> Result<(HeaderValue, String), &'static str> {
    const INVALID: &str = "the Host header is missing, repeated or invalid";
    let mut hosts = head.headers.get_all(HOST).iter();
    let value = match (head.uri.authority(), hosts.next(), hosts.next()) {
        (Some(authority), _, None) => authority.as_str().parse().map_err(|_| INVALID)?,
        (None, Some(host), None) => host.clone(),
        (None, None, _) if head.version == Version::HTTP_10 => {
            let name = connection.session.as_ref().map(|it| it.server_name.as_str()).filter(|name| !name.is_empty());
            name.unwrap_or("unknown.invalid").parse().map_err(|_| INVALID)?
        }
        _ => return Err(INVALID),
    };
    let name = value.to_str().map_err(|_| INVALID)?;
    if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-')) {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        return Ok((value, name));
    }
    let parsed = Authority::try_from(value.as_bytes()).ok().filter(|it| !it.as_str().contains('@')).ok_or(INVALID)?;
    Ok((value, parsed.host().trim_end_matches('.').to_ascii_lowercase()))
}

/// Sets the `X-Forwarded-*` headers. Returns the client's address, and whether it used TLS.
fn forwarded(headers: &mut HeaderMap, connection: &Connection, trusted: &[IpNet], host: HeaderValue) -> (IpAddr, bool) {
    let mut client = connection.peer;
    if contains(trusted, client) {
        join(headers, FORWARDED_FOR, b", ");
        let chain = headers.get(FORWARDED_FOR).map_or(&[][..], HeaderValue::as_bytes);
        for hop in String::from_utf8_lossy(chain).rsplit(',').map_while(|hop| hop.trim().parse::<IpAddr>().ok()) {
            client = hop.to_canonical();
            if !contains(trusted, client) {
                break;
            }
        }
    } else {
        remove_if(headers, |name| name == FORWARDED || is_forwarding(name.as_str()));
    }
    // CGI programs would see it as the variable HTTP_PROXY.
    headers.remove(PROXY);
    if headers.append(FORWARDED_FOR, connection.peer_text.clone()) {
        join(headers, FORWARDED_FOR, b", ");
    }
    headers.insert(REAL_IP, if client == connection.peer { connection.peer_text.clone() } else { address(client) });

    let scheme = HeaderValue::from_static(if connection.session.is_some() { "https" } else { "http" });
    let is_tls = *headers.entry(FORWARDED_PROTO).or_insert(scheme) == "https";
    headers.entry(FORWARDED_PORT).or_insert_with(|| port_of_url(host.as_bytes(), is_tls));
    headers.entry(FORWARDED_HOST).or_insert(host);
    (client, is_tls)
}

/// Returns the port of the client's URL. Behind a tunnel or a forwarded port, it differs from the port of the listener.
pub fn port_of_url(host: &[u8], is_tls: bool) -> HeaderValue {
    let colon = host.iter().rposition(|byte| *byte == b':');
    let digits = colon.and_then(|at| str::from_utf8(&host[at + 1..]).ok());
    match digits.and_then(|digits| digits.parse::<u16>().ok()) {
        Some(port) => HeaderValue::from(port),
        None => HeaderValue::from_static(if is_tls { "443" } else { "80" }),
    }
}

/// Includes spellings with underscores, which many backends treat as the same header.
pub fn is_forwarding(name: &str) -> bool {
    let mut words = name.split(['-', '_']);
    name.starts_with('x')
        && matches!([(); 3].map(|()| words.next().unwrap_or_default()), ["x", "forwarded", _] | ["x", "real", "ip"])
}

/// Whether there is a transfer coding besides one `chunked`, the only one that hyper decodes.
pub fn has_unknown_framing(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    codings.next().is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked")) || codings.next().is_some()
}

pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let values = headers.get_all(CONNECTION).iter().filter(|value| *value != "keep-alive");
    let named = values.filter_map(|value| value.to_str().ok()).flat_map(list);
    let named: Vec<HeaderName> = named.filter_map(|token| token.parse().ok()).collect();
    // Usually the only one, so that nothing is allocated below.
    headers.remove(CONNECTION);
    remove_if(headers, |name| is_hop_by_hop(name) || named.contains(name));
}

pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(name.as_str(), "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade")
}

/// The value of a cookie in a prepared request.
pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut pairs = headers.get(COOKIE)?.as_bytes().split(|byte| *byte == b';');
    pairs.find_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
}

pub fn address(ip: IpAddr) -> HeaderValue {
    ip.to_string().try_into().unwrap_or(HeaderValue::from_static("unknown"))
}

/// Replaces several values of a header with one.
pub fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let values = headers.get_all(&name);
    if values.iter().nth(1).is_some()
        && let Ok(joined) = values.iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(separator).try_into()
    {
        headers.insert(name, joined);
    }
}

pub fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&HeaderName) -> bool) {
    for name in headers.keys().filter(|name| is_unwanted(name)).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).flat_map(list)
}
