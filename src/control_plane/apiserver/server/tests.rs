//! Tests of slow clients, over TLS with HTTP/1.1 and HTTP/2.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioExecutor;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpSocket;
use tokio::time::{Sleep, sleep};
use tokio_rustls::TlsConnector;

use super::*;
use crate::body::Parts;
use crate::loopback;
use skiff_security::tls;
use skiff_transport::listener::PER_SOURCE_DEFAULT;

/// Answers `/sized/N` and `/chunked/N` with N bytes.
struct Filler;

impl RequestHandler for Filler {
    fn app(self: Arc<Self>) -> App {
        let sized = async |Path(len): Path<usize>| text(200, vec![b'x'; len]);
        let chunked = async |Path(len): Path<usize>| Answer::new(body::unsized_splice(Pieces(len), false));
        Router::new().route("/sized/{len}", get(sized)).route("/chunked/{len}", get(chunked)).into()
    }
}

struct Pieces(usize);

impl Parts for Pieces {
    fn next(&mut self, chunk: &mut Vec<u8>) -> bool {
        let len = self.0.min(1_000);
        self.0 -= len;
        chunk.resize(chunk.len() + len, b'x');
        self.0 > 0
    }
}

/// A connection that is read slowly.
struct Slow {
    io: TcpStream,
    pause: Pin<Box<Sleep>>,
}

impl AsyncRead for Slow {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.pause.as_mut().poll(context));
        let mut scratch = [0; 16 * 1024];
        let room = buffer.remaining().min(scratch.len());
        let mut part = ReadBuf::new(&mut scratch[..room]);
        ready!(Pin::new(&mut self.io).poll_read(context, &mut part))?;
        buffer.put_slice(part.filled());
        self.pause = Box::pin(sleep(Duration::from_millis(1)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Slow {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

/// Requests `path` with small buffers. Returns the response's length.
async fn ask(address: SocketAddr, is_http2: bool, path: String) -> usize {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 * 1024).unwrap();
    ask_over(socket.connect(address).await.unwrap(), is_http2, path).await
}

async fn ask_over(io: TcpStream, is_http2: bool, path: String) -> usize {
    let slow = Slow { io, pause: Box::pin(sleep(Duration::ZERO)) };
    let config = Arc::new(tls::unverified_client_config(None).unwrap());
    let mut stream =
        TlsConnector::from(config).connect(ServerName::try_from("localhost").unwrap(), slow).await.unwrap();
    // The server has answered before anything is read.
    stream.get_mut().0.pause = Box::pin(sleep(Duration::from_millis(30)));
    let request = Request::get(format!("https://localhost{path}")).body(Empty::<Bytes>::new()).unwrap();
    let io = TokioIo::new(stream);
    let response = if is_http2 {
        let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(8 << 20).initial_connection_window_size(8 << 20);
        let (mut sender, connection) = builder.handshake(io).await.unwrap();
        tokio::spawn(connection);
        sender.send_request(request).await.unwrap()
    } else {
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        tokio::spawn(connection);
        sender.send_request(request).await.unwrap()
    };
    response.into_body().collect().await.unwrap().to_bytes().len()
}

#[tokio::test]
async fn a_slow_reader_receives_complete_responses() {
    let (_, _, acceptor) = loopback::listen().await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_send_buffer_size(16 * 1024).unwrap(); // inherited by accepted connections
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(64).unwrap();
    let address = listener.local_addr().unwrap();
    let scope = Scope::root("test");
    serve(Arc::new(Filler), listener, acceptor.config().clone(), Limits::authenticating(PER_SOURCE_DEFAULT), &scope);
    let sizes = (0..16).map(|step| 1_000 + step * 21_000).chain([700_000, 1_500_000]);
    let asked = sizes.flat_map(|len| {
        [("sized", false), ("sized", true), ("chunked", false), ("chunked", true)]
            .map(|(form, is_http2)| (form, is_http2, len))
    });
    let answers = asked.map(|(form, is_http2, len)| async move {
        let got = timeout(Duration::from_secs(60), ask(address, is_http2, format!("/{form}/{len}"))).await;
        assert_eq!(got, Ok(len), "{form}, HTTP/2: {is_http2}");
    });
    futures_util::future::join_all(answers).await;
    scope.cancel();
}

#[tokio::test]
async fn a_connection_that_was_accepted_before_the_shutdown_gets_its_first_answer() {
    for is_http2 in [false, true] {
        let (_, _, acceptor) = loopback::listen().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (scope, limits) = (Scope::root("test"), Limits::authenticating(PER_SOURCE_DEFAULT));
        serve(Arc::new(Filler), listener, acceptor.config().clone(), limits, &scope);

        let late = TcpStream::connect(address).await.unwrap();
        // Connections are accepted in order.
        ask(address, false, "/sized/1".into()).await;
        scope.cancel();
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }

        assert_eq!(ask_over(late, is_http2, "/sized/7".into()).await, 7);
    }
}

/// An HTTP/2 frame of at most 255 bytes.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

/// What a client could send without end and at little cost, each with the reason for which the server hangs up.
fn floods() -> [(Vec<u8>, &'static str); 3] {
    let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])].concat();
    let get = [0x82, 0x87, 0x84];
    let cancelled = (0..200).flat_map(|n| [frame(1, 5, 2 * n + 1, &get), frame(3, 0, 2 * n + 1, &[0, 0, 0, 8])]);
    let malformed = (0..1_100).flat_map(|n| frame(1, 5, 2 * n + 1, &get[..1]));
    let endless_head = [frame(1, 0, 1, &get), frame(9, 0, 1, &[]).repeat(500)];
    [
        (preface.iter().copied().chain(cancelled.flatten()).collect(), "too_many_resets"),
        (preface.iter().copied().chain(malformed).collect(), "too_many_internal_resets"),
        ([preface, endless_head.concat()].concat(), "too_many_continuations"),
    ]
}

#[tokio::test]
async fn the_api_hangs_up_on_a_flood_of_http2_frames() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let (_, listener, acceptor) = loopback::listen().await;
    let address = listener.local_addr().unwrap();
    let scope = Scope::root("test");
    serve(Arc::new(Filler), listener, acceptor.config().clone(), Limits::authenticating(PER_SOURCE_DEFAULT), &scope);

    for (frames, reason) in floods() {
        let connector = TlsConnector::from(Arc::new(tls::unverified_client_config(None).unwrap()));
        let io = TcpStream::connect(address).await.unwrap();
        let mut stream = connector.connect(ServerName::try_from("localhost").unwrap(), io).await.unwrap();
        stream.write_all(&frames).await.unwrap();

        let mut response = Vec::new();
        // The server need not end TLS in good order.
        let _ = timeout(Duration::from_secs(20), stream.read_to_end(&mut response)).await.expect(reason);
        assert!(String::from_utf8_lossy(&response).contains(reason), "{reason}: {response:?}");
    }
    scope.cancel();
}
