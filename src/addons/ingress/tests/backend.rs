//! Backends for the tests. Each returns its port.

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Answers HTTP/1.1 and h2c with `<name>`, the request and the peer's address.
pub async fn echo(name: &'static str) -> u16 {
    listen(move |stream| async move {
        let peer = stream.peer_addr().unwrap().to_string();
        let service = service_fn(|request| describe(name, peer.clone(), request));
        let _ = auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
    })
    .await
}

async fn describe(name: &str, peer: String, request: Request<Incoming>) -> hyper::Result<Response<BoxBody<Bytes, !>>> {
    let (head, body) = request.into_parts();
    let mut text = format!("<{name}> {} {} {:?}\n", head.method, head.uri, head.version);
    for (name, value) in &head.headers {
        text += &format!("{name}={}\n", value.to_str().unwrap());
    }
    text += &format!("body={}\npeer={peer}", String::from_utf8_lossy(&body.collect().await?.to_bytes()));
    if !head.headers.contains_key("te") {
        return Ok(Response::new(Full::from(text).boxed()));
    }
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    Ok(Response::new(Full::from(text).with_trailers(std::future::ready(Some(Ok(trailers)))).boxed()))
}

/// Reads a head, sends `response`, and then echoes bytes.
pub async fn scripted(response: &'static str) -> u16 {
    listen(move |mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(response.as_bytes()).await.unwrap();
        let (mut reader, mut writer) = stream.split();
        let _ = tokio::io::copy(&mut reader, &mut writer).await;
    })
    .await
}

pub async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.unwrap().into());
    }
    text
}

pub async fn listen<F: Future<Output = ()> + Send + 'static>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    port
}
