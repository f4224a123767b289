//! Connections through an HTTP proxy: `proxy-url` of the kubeconfig, or the usual environment variables.

use std::net::IpAddr;

use http::{HeaderMap, Uri};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::fields::to_base64;
use super::prelude::*;
use skiff_base::escape::unescape;
use skiff_transport::resolver;

const RESPONSE_BYTES_MAX: usize = 16 << 10;

pub struct HttpProxy {
    host: String,
    port: u16,
    /// The credentials of the proxy's URL, if any.
    pub headers: HeaderMap,
}

impl HttpProxy {
    /// The proxy for `server`. A configured one has no exceptions.
    pub fn choose(configured: &str, server: &Uri) -> Result<Option<Self>> {
        let url = match configured {
            "" if is_exempt(server, &variable("no_proxy")) => String::new(),
            "" => variable(&format!("{}_proxy", server.scheme_str().unwrap_or_default())),
            url => url.into(),
        };
        if url.is_empty() {
            return Ok(None);
        }
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", &url));
        ensure!(scheme.eq_ignore_ascii_case("http"), "{scheme}:// proxies are not supported, only http://");
        let (user, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let uri: Uri = format!("http://{address}").parse().with_context(|| format!("invalid proxy {address:?}"))?;
        let mut headers = HeaderMap::new();
        if !user.is_empty() {
            headers
                .insert("proxy-authorization", format!("Basic {}", to_base64(&unescape(user, b'%', 2, 16))).parse()?);
        }
        Ok(Some(Self { host: uri.host().unwrap_or_default().into(), port: uri.port_u16().unwrap_or(80), headers }))
    }

    pub async fn connect(&self) -> Result<TcpStream> {
        resolver::connect(&self.host, self.port).await.map_err(|error| anyhow!("proxy {}: {error}", self.address()))
    }

    fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// A connection to `HOST:PORT`.
    pub async fn tunnel(&self, target: &str) -> Result<TcpStream> {
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        for (name, value) in &self.headers {
            request += &format!("{name}: {}\r\n", value.to_str()?);
        }
        let (mut stream, mut response) = (self.connect().await?, String::new());
        stream.write_all((request + "\r\n").as_bytes()).await?;
        while !response.ends_with("\r\n\r\n") {
            ensure!(response.len() < RESPONSE_BYTES_MAX, "proxy {}: the response is too long", self.address());
            response.push(stream.read_u8().await.context("the proxy closed the connection")?.into());
        }
        let status = response.lines().next().and_then(|line| line.split_once(' ')).unwrap_or_default().1;
        ensure!(status.starts_with('2'), "proxy {}: {status}", self.address());
        Ok(stream)
    }
}

fn variable(name: &str) -> String {
    [name.to_uppercase(), name.into()]
        .iter()
        .flat_map(std::env::var)
        .find(|value| !value.is_empty())
        .unwrap_or_default()
}

/// Whether the server is on the loopback interface, or in a list of domains, addresses and networks.
fn is_exempt(server: &Uri, exceptions: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']).to_lowercase();
    let port = format!(":{}", server.port_u16().unwrap_or(if server.scheme_str() == Some("http") { 80 } else { 443 }));
    let address = host.parse::<IpAddr>().ok();
    let matches = |entry: &str| match (address, entry.strip_suffix(&port).unwrap_or(entry).trim_matches(['[', ']'])) {
        (_, name) if name == "*" || name == host => true,
        (Some(address), name) => name.parse::<ipnet::IpNet>().is_ok_and(|network| network.contains(&address)),
        (None, name) => !name.is_empty() && host.ends_with(&format!(".{}", name.trim_start_matches(['*', '.']))),
    };
    host == "localhost"
        || address.is_some_and(|address| address.is_loopback())
        || exceptions.to_lowercase().split(',').map(str::trim).any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_the_entries_of_no_proxy_are_reached_directly() {
        let check =
            |host| is_exempt(&format!("https://{host}").parse().unwrap(), "A.test, .b.test,c.test:1,10.0.0.0/8,");
        assert_eq!(["[::1]", "a.test", "x.a.test", "x.b.test", "c.test:1", "10.1.2.3"].map(check), [true; 6]);
        assert_eq!(["xa.test", "b.test", "c.test", "192.0.2.1"].map(check), [false; 4]);
    }
}
