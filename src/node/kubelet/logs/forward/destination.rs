//! The receiver of forwarded logs: its URL, and one connection for each attempt.

use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::net::{TcpStream, UdpSocket};
use tokio_util::either::Either;

use super::encode::{self, Line};
use super::reply::{self, Reply};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_security::tls;
use skiff_transport::{Connector, Route, http1, resolver};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The status alone decides if the body of a response is later or longer than this.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL: Duration = Duration::from_millis(20);
const BODY_BYTES_MAX: usize = 1 << 20;

/// Scheme, protocol, whether it uses TLS, and default port.
const SCHEMES: [(&str, Protocol, bool, u16); 5] = [
    ("http", Protocol::Otlp, false, 80),
    ("https", Protocol::Otlp, true, 443),
    ("syslog+tcp", Protocol::SyslogStream, false, 514),
    ("syslog+tls", Protocol::SyslogStream, true, 6514),
    ("syslog+udp", Protocol::SyslogDatagram, false, 514),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Otlp,
    SyslogStream,
    SyslogDatagram,
}

#[derive(Clone, Debug)]
pub struct Destination {
    protocol: Protocol,
    connector: Connector,
    path: String,
    headers: HeaderMap,
}

impl Destination {
    pub fn new(url: &str, headers: HeaderMap, ca_pem: Option<String>) -> Result<Self, String> {
        let expected =
            || format!("expected SCHEME://HOST[:PORT] with one of {}", SCHEMES.map(|(name, ..)| name).join(", "));
        let url: Uri = url.trim().parse().map_err(|_| expected())?;
        let (scheme, authority) = url.scheme_str().zip(url.authority()).ok_or_else(expected)?;
        let known = SCHEMES.into_iter().find(|(name, ..)| name.eq_ignore_ascii_case(scheme));
        let (_, protocol, has_tls, port) = known.filter(|_| !authority.host().is_empty()).ok_or_else(expected)?;
        let mistakes = [
            (authority.as_str().contains('@'), "pass credentials with --log-forward-header"),
            (authority.port().is_none() && authority.as_str() != authority.host(), "invalid port"),
            (protocol != Protocol::Otlp && !headers.is_empty(), "syslog has no headers"),
            (!has_tls && ca_pem.is_some(), "a CA certificate needs https or syslog+tls"),
        ];
        if let Some((_, why)) = mistakes.into_iter().find(|(is_made, _)| *is_made) {
            return Err(why.into());
        }
        let tls = has_tls.then(|| tls::client_config(&ca_pem.map_or_else(tls::system_roots, Ok)?, None));
        let tls = tls.transpose().map_err(|error| format!("CA certificate: {}", ErrorChain(&error)))?;
        let tls = tls.map(|mut config| {
            config.alpn_protocols.clear();
            Arc::new(config)
        });
        let connector = Connector { port: authority.port_u16().unwrap_or(port), ..Connector::external(authority, tls) };
        Ok(Self {
            protocol,
            connector,
            path: url.path_and_query().map(|it| it.as_str()).filter(|it| *it != "/").unwrap_or("/v1/logs").into(),
            headers,
        })
    }

    /// Tells receivers apart. The path may contain a secret.
    pub(super) fn digest(&self) -> String {
        let url = format!("{:?} {} {self}{}", self.protocol, self.connector.tls.is_some(), self.path);
        skiff_base::hex::hex(&Sha256::digest(url))
    }

    /// Makes one attempt.
    pub(super) async fn send(&self, scope: &Scope, node: &str, lines: &[Line<'_>], now: Timestamp) -> Reply {
        let sent = async {
            match self.protocol {
                Protocol::Otlp => self.post(scope, encode::otlp(node, lines), now).await,
                Protocol::SyslogStream => self.send_stream(node, lines).await.map(|()| Reply::ACCEPTED),
                Protocol::SyslogDatagram => self.send_datagrams(node, lines).await.map(|()| Reply::ACCEPTED),
            }
        };
        let sent = tokio::time::timeout(TIMEOUT, sent).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        sent.unwrap_or_else(|error| Reply::Failed { message: error.to_string(), retry_after: Duration::ZERO })
    }

    async fn post(&self, scope: &Scope, body: Vec<u8>, now: Timestamp) -> io::Result<Reply> {
        let request = Request::post(&self.path).header(header::HOST, self.to_string());
        let request = request.header(header::CONTENT_TYPE, "application/x-protobuf").body(Full::new(Bytes::from(body)));
        let mut request = request.map_err(io::Error::other)?;
        request.headers_mut().extend(self.headers.clone());

        let mut sender =
            http1::client(scope, self.connector.clone().connect().await?).await.map_err(io::Error::other)?;
        let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
            Ok(Ok(body)) => body.to_bytes(),
            _ => Bytes::new(),
        };
        Ok(reply::of_otlp(&head, &body, now))
    }

    /// Syslog has no acknowledgments, but a receiver that closes the connection without reading everything resets it.
    async fn send_stream(&self, node: &str, lines: &[Line<'_>]) -> io::Result<()> {
        let direct = Connector { route: Route::Direct, ..self.connector.clone() };
        let mut connection = BufWriter::new(direct.connect().await?);
        for line in lines {
            for message in encode::syslog(node, *line) {
                connection.write_all(format!("{} {message}", message.len()).as_bytes()).await?;
            }
        }
        connection.shutdown().await?;
        match tokio::io::copy(&mut connection, &mut tokio::io::sink()).await {
            // Many receivers send no TLS close_notify.
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
            _ => (),
        }

        match connection.get_ref() {
            Either::Left(plain) => closed(plain).await,
            Either::Right(tls) => closed(tls.get_ref().0).await,
        }
    }

    async fn send_datagrams(&self, node: &str, lines: &[Line<'_>]) -> io::Result<()> {
        let addresses = resolver::lookup(&self.connector.host, self.connector.port).await?;
        let address = addresses.into_iter().next().ok_or(ErrorKind::NotFound)?;
        let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
        socket.connect(address).await?;
        for line in lines {
            for message in encode::syslog(node, *line) {
                socket.send(message.as_bytes()).await?;
            }
        }
        Ok(())
    }
}

/// Waits for the end of a connection that both sides have shut down, and fails if that is a reset.
///
/// A proxy without a backend closes its side before the lines reach it, and resets the connection only when they do.
async fn closed(stream: &TcpStream) -> io::Result<()> {
    // The socket has a peer until that has acknowledged or refused all data. No event announces this.
    while stream.peer_addr().is_ok() {
        tokio::time::sleep(CLOSE_POLL).await;
    }
    stream.take_error()?.map_or(Ok(()), Err)
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.connector.authority())
    }
}
