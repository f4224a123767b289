//! One client connection: PROXY protocol, TLS, and then HTTP or a relay of bytes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::rule::{Filter, Rule};
use super::super::settings::contains;
use super::super::table::{EntryPoint, PortProtocol, Session, Tls};
use super::escaping::Escaping;
use super::tls::Hello;
use super::{Executor, HEAD_BYTES_MAX, Server, filters, forward, headers, proxy_protocol, request};
use crate::ciphers::Negotiated;
use skiff_base::service::Scope;
use skiff_transport::listener::{Class, Place, Source, rarely};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without a request during one whole such interval is closed.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// How long an idle connection gets to close in order.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the clients of a replaced process get to send another request, whose response tells them to reconnect.
const DRAIN_DELAY: Duration = Duration::from_secs(5);
const HTTP_PROTOCOLS: &[&str] = &["h2", "http/1.1"];
const HTTP2_STREAMS_MAX: u32 = 128;
/// For each stream of a client that reads slowly.
const HTTP2_SEND_BYTES_MAX: usize = 64 << 10;

/// A connection with or without TLS. One type for both keeps the binary small.
pub type Stream = Box<dyn Duplex>;
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Each running request holds a reference.
pub struct Connection {
    pub server: Arc<Server>,
    pub peer: IpAddr,
    pub local: SocketAddr,
    /// `peer` as a header value.
    pub peer_text: HeaderValue,
    /// `None` without TLS.
    pub session: Option<Session>,
    pub place: Arc<Place>,
}

/// Where to relay a connection, and the bytes that were already read from it.
type Relay = (Arc<Rule>, Vec<u8>);

pub async fn serve(server: Arc<Server>, scope: Scope, stream: std::net::TcpStream, place: Arc<Place>) {
    tokio::select! {
        biased;
        () = serve_until_done(server, scope, stream, place.clone()) => (),
        () = rarely(place.closed()) => (),
    }
}

async fn serve_until_done(server: Arc<Server>, scope: Scope, stream: std::net::TcpStream, place: Arc<Place>) {
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake(server, stream, place))).await {
        Ok(Ok((connection, stream, None))) => http(Arc::new(connection), &scope, stream).await,
        Ok(Ok((connection, stream, Some(to)))) => tokio::select! {
            _ = relay(&connection, stream, to) => (),
            () = scope.stopping() => (),
        },
        Ok(Err(error)) => tracing::debug!(%error, "ingress handshake failed"),
        Err(_) => tracing::debug!("ingress handshake timed out"),
    }
}

async fn handshake(
    server: Arc<Server>,
    stream: std::net::TcpStream,
    place: Arc<Place>,
) -> io::Result<(Connection, Stream, Option<Relay>)> {
    let mut stream = TcpStream::from_std(stream)?;
    let (mut peer, mut local) = (stream.peer_addr()?.ip().to_canonical(), stream.local_addr()?);
    local.set_ip(local.ip().to_canonical());
    let no_route = || io::Error::other("no route for the address or the server name");
    if !server.table.load().accepts(local, peer) {
        return Err(io::Error::other("the peer is not in the source ranges"));
    }

    let may_announce = server.table.load().entry_point(local).is_some_and(|it| contains(&it.proxy_protocol, peer));
    let must_announce = contains(&server.table.load().settings.proxy_protocol, peer);
    if must_announce || (may_announce && proxy_protocol::is_next(&stream).await?) {
        let client = proxy_protocol::read(&mut stream).await.inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                server.reporter.invalid_request(peer, error);
            }
        });
        if let Some(client) = client? {
            peer = client.to_canonical();
            place.identify(Class::Anonymous, Source::address(peer));
        }
    }
    let protocol = server.table.load().port(local).ok_or_else(no_route)?.protocol;
    let peer_text = headers::address(peer);
    let mut connection = Connection { server, peer, local, peer_text, session: None, place };
    let hello = match protocol {
        PortProtocol::Http => return Ok((connection, Box::new(stream), None)),
        PortProtocol::Tcp => {
            let rule = connection.server.table.load().tcp(local).ok_or_else(no_route)?;
            return Ok((connection, Box::new(stream), Some((rule, Vec::new()))));
        }
        PortProtocol::Tls => Hello::read(&mut stream).await?,
    };
    let server_name = hello.server_name();
    let (tls, options) = connection.server.table.load().tls(local, &server_name).ok_or_else(no_route)?;
    if options.as_ref().is_some_and(|it| it.is_closed) {
        return Err(io::Error::other("the TLS options refuse the client"));
    }
    let (certificate, validation, relay) = match tls {
        Tls::Stream(None, rule) => return Ok((connection, Box::new(stream), Some((rule, hello.bytes)))),
        Tls::Stream(certificate, rule) => (certificate, None, Some((rule, Vec::new()))),
        Tls::Http(certificate) => (certificate, None, None),
        Tls::Mutual(certificate, validation) => (Some(certificate), Some(validation), None),
    };
    let options = options.unwrap_or_default();
    let validation = validation.or_else(|| options.validation.clone());
    let protocols = if relay.is_none() { HTTP_PROTOCOLS } else { &[] };
    let stream = hello.terminate(stream, certificate, validation.as_deref(), &options.excluded, protocols).await?;

    let negotiated = Negotiated::of(stream.get_ref().1);
    connection.session = Some(Session { server_name, validation: validation.map(|passed| passed.id), negotiated });
    Ok((connection, Box::new(stream), relay))
}

async fn relay(connection: &Connection, client: Stream, (rule, read): Relay) -> io::Result<()> {
    // The middlewares of an entry point are for HTTP, but a closed entry point serves nothing.
    let closes = |entry_point: &EntryPoint| matches!(entry_point.filters[..], [Filter::Respond(_)]);
    let is_open = !connection.server.table.load().entry_point(connection.local).is_some_and(closes);
    let is_allowed = is_open && rule.filters.iter().all(|filter| filters::refusal(filter, connection.peer).is_none());
    let Some(Ok(upstream)) = rule.backend().filter(|_| is_allowed).map(|backend| &backend.upstream) else {
        return Ok(());
    };
    match forward::connect(&connection.server.pool, upstream, &rule.policy).await {
        // Bytes have no header that could count the rounds.
        Ok(backend) if backend.peer_addr()? == connection.local => {
            connection.server.reporter.backend_failed(&rule.source, upstream, &forward::ForwardError::Loop);
        }
        Ok(mut backend) => {
            backend.write_all(&read).await?;
            skiff_transport::relay::bytes(client, backend).await?;
        }
        Err(error) => connection.server.reporter.backend_failed(&rule.source, upstream, &error),
    }
    Ok(())
}

async fn http(connection: Arc<Connection>, scope: &Scope, stream: Stream) {
    let mut builder = auto::Builder::new(Executor(scope.clone()));
    builder.http1().max_buf_size(HEAD_BYTES_MAX).title_case_headers(true);
    builder.http2().max_concurrent_streams(HTTP2_STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX as u32);
    builder.http2().max_send_buf_size(HTTP2_SEND_BYTES_MAX);
    let (stream, body_length) = Escaping::new(stream);
    let service = service_fn(|request| {
        body_length.announce(&request);
        request::handle(connection.clone(), request)
    });
    let served = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(served);

    let is_replaced = async {
        connection.server.draining.cancelled().await;
        tokio::time::sleep(DRAIN_DELAY).await;
    };
    let closing = rarely(async {
        tokio::select! {
            () = connection.place.unused_for(IDLE_INTERVAL) => (),
            () = is_replaced => (),
            () = scope.stopping() => (),
        }
    });
    let mut result = tokio::select! {
        biased;
        result = served.as_mut() => Some(result),
        () = closing => None,
    };
    if result.is_none() {
        served.as_mut().graceful_shutdown();
        tokio::select! {
            ended = served => result = Some(ended),
            () = connection.place.unused_for(CLOSE_TIMEOUT) => (),
        }
    }
    if let Some(Err(error)) = result
        && error.downcast_ref().is_some_and(hyper::Error::is_parse)
    {
        connection.server.reporter.invalid_request(connection.peer, &error);
    }
}
