//! HTTP proxies: their URLs, the environment variables as Go reads them, and `CONNECT`. No message shows credentials.

use std::net::IpAddr;
use std::str::FromStr;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderValue, StatusCode, Uri};
use ipnet::IpNet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::resolver;
use skiff_base::escape::unescape;

const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// Selects `HTTP_PROXY` or `HTTPS_PROXY`.
#[derive(Clone, Copy, Debug)]
pub enum Scheme {
    Http,
    Https,
}

#[derive(Clone, Debug)]
pub struct Proxy {
    pub host: String,
    pub port: u16,
    /// The value of `Proxy-Authorization`.
    pub authorization: Option<HeaderValue>,
}

/// Why the URL of a proxy cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("{0}:// proxies are not supported, only http://")]
    Scheme(String),
    #[error("invalid proxy URL: expected http://[USER:PASSWORD@]HOST[:PORT]")]
    Invalid,
}

impl Proxy {
    /// The proxy that the variables name for a destination. Loopback addresses have none.
    pub fn from_environment(scheme: Scheme, host: &str, port: u16) -> Option<Result<Self, ProxyError>> {
        let url = variable(match scheme {
            Scheme::Http => "HTTP_PROXY",
            Scheme::Https => "HTTPS_PROXY",
        })?;
        let exceptions = format!("localhost,127.0.0.0/8,::1,{}", variable("NO_PROXY").unwrap_or_default());
        (!is_listed(&exceptions, host, port)).then(|| url.parse())
    }

    /// A connection to `target`, which is `HOST:PORT`.
    pub(crate) async fn tunnel(&self, target: &str) -> io::Result<TcpStream> {
        let why = match self.request(target).await {
            Ok((status, stream)) => match status.as_u16() {
                200..300 => return Ok(stream),
                403 => format!("{status}: allow CONNECT to {target} there, or list the host in NO_PROXY"),
                401 | 407 => format!("{status}: check the credentials in its URL, http://USER:PASSWORD@HOST:PORT"),
                _ => format!("{status} for {target}"),
            },
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => "it closed the connection".into(),
            Err(error) => error.to_string(),
        };
        Err(io::Error::other(format!("{self}: {why}")))
    }

    async fn request(&self, target: &str) -> io::Result<(StatusCode, TcpStream)> {
        // A host from an API object must not add lines to the request.
        let target: http::uri::Authority = target.parse().map_err(io::Error::other)?;
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(value) = &self.authorization {
            request += &format!("Proxy-Authorization: {}\r\n", value.to_str().map_err(io::Error::other)?);
        }
        let mut stream = resolver::connect(&self.host, self.port).await?;
        stream.write_all((request + "\r\n").as_bytes()).await?;

        // Byte by byte: what follows the head is the destination's.
        let mut head = String::new();
        while !head.ends_with("\n\r\n") && !head.ends_with("\n\n") {
            if head.len() >= RESPONSE_BYTES_MAX {
                return Err(io::Error::other("the response is too long"));
            }
            head.push(stream.read_u8().await?.into());
        }
        let status = head.strip_prefix("HTTP/").and_then(|line| line.split_whitespace().nth(1)?.parse().ok());
        Ok((status.ok_or_else(|| io::Error::other("the response is not HTTP"))?, stream))
    }
}

impl FromStr for Proxy {
    type Err = ProxyError;

    fn from_str(url: &str) -> Result<Self, ProxyError> {
        let url = url.trim();
        let split = url.split_once("://").filter(|(scheme, _)| scheme.chars().all(char::is_alphanumeric));
        let (scheme, rest) = split.unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err(ProxyError::Scheme(scheme.into()));
        }

        let (credentials, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let address: Uri = format!("http://{address}").parse().or(Err(ProxyError::Invalid))?;
        let address = address.authority().filter(|it| !it.host().is_empty()).ok_or(ProxyError::Invalid)?;
        let port = if address == address.host() { 80 } else { address.port_u16().ok_or(ProxyError::Invalid)? };

        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let encoded = BASE64.encode(unescape(&format!("{user}:{password}"), b'%', 2, 16));
        let mut value = HeaderValue::try_from(format!("Basic {encoded}")).or(Err(ProxyError::Invalid))?;
        value.set_sensitive(true);
        Ok(Self { host: address.host().into(), port, authorization: (!credentials.is_empty()).then_some(value) })
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proxy {}:{}", self.host, self.port)
    }
}

/// Whether a list in the syntax of `NO_PROXY` has the host as it is written, without resolving it.
pub(crate) fn is_listed(list: &str, host: &str, port: u16) -> bool {
    let host = host.trim_end_matches('.').to_lowercase();
    list.to_lowercase().split(',').any(|entry| entry_matches(entry.trim(), &host, port))
}

fn entry_matches(entry: &str, host: &str, port: u16) -> bool {
    // The last group of a bare IPv6 address is not a port.
    let without_port = entry.strip_suffix(&format!(":{port}")).filter(|_| parse_ip(entry).is_none());
    let entry = without_port.unwrap_or(entry).trim_end_matches('.');
    match parse_ip(host) {
        _ if entry == "*" => true,
        Some(ip) => parse_ip(entry) == Some(ip) || entry.parse().is_ok_and(|network: IpNet| network.contains(&ip)),
        // With a leading dot, only subdomains match.
        None => entry == host || host.ends_with(&format!(".{}", entry.trim_start_matches(['*', '.']))),
    }
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.trim_matches(['[', ']']).parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

/// The name in upper case has precedence.
fn variable(name: &str) -> Option<String> {
    [name, &name.to_lowercase()].into_iter().flat_map(std::env::var).find(|value| !value.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_has_domains_addresses_networks_and_ports() {
        let list = "A.test, .b.test,*.c.test,d.test:443,e.test:1,,10.0.0.0/8,192.0.2.1:443,fd00::/8,[2001:db8::1]:443,2001:db8::2:443";
        let exempt =
            "a.test X.a.test. x.b.test x.c.test x.d.test 10.1.2.3 192.0.2.1 fd00::1 2001:db8:0::1 2001:db8::2:443";
        for host in exempt.split(' ') {
            assert!(is_listed(list, host, 443), "{host}");
        }
        for host in "xa.test b.test c.test e.test other. 192.0.2.2 2001:db8::2".split(' ') {
            assert!(!is_listed(list, host, 443) && is_listed("x, *", host, 443), "{host}");
        }
    }

    #[test]
    fn urls_are_read_without_showing_their_credentials() {
        for (url, wanted) in [
            ("p.test", "proxy p.test:80"),
            ("HTTP://me:secret@[::1]:3128/\r", "proxy [::1]:3128"),
            ("me:secret://@@p:1", "proxy p:1"),
            ("socks5://me:secret@p", "socks5:// proxies are not supported"),
            ("http://me:secret", "invalid proxy URL"),
            ("p:65536", "invalid proxy URL"),
            ("http://", "invalid proxy URL"),
        ] {
            let shown = url.parse::<Proxy>().map_or_else(|error| error.to_string(), |it| format!("{it} {it:?}"));
            assert!(shown.starts_with(wanted) && !shown.contains("secret") && !shown.contains("Basic"), "{shown}");
        }
        assert_eq!("u@p".parse::<Proxy>().unwrap().authorization.unwrap(), "Basic dTo=");
    }
}
