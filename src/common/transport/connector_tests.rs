//! The choice between a proxy and the direct way, with real sockets.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpSocket;

use super::*;

const OPEN: Peer = Peer::Proxy("HTTP/1.0 200 Connection established\r\nVia: test\r\n\r\nproxied");
const FORBIDDING: Peer = Peer::Proxy("HTTP/1.1 403 Forbidden\r\n\r\n");
const EXTERNAL: Route = Route::External(Scheme::Https);

#[derive(Clone, Copy, PartialEq)]
enum Peer {
    Dead,
    Hanging,
    Server,
    Proxy(&'static str),
}

fn start(peer: Peer) -> u16 {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    // A socket that does not listen refuses connections, and keeps other tests off its port.
    let listener = if peer == Peer::Dead { Err(socket) } else { Ok(socket.listen(1).unwrap()) };
    tokio::spawn(async move {
        match (&listener, peer) {
            (Ok(listener), Peer::Server) => listener.accept().await.unwrap().0.write_all(b"direct").await.unwrap(),
            (Ok(listener), Peer::Proxy(response)) => {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                assert!(head.starts_with("CONNECT 127.0.0.1:") && head.contains(": Basic bWU6c2VjcmV0QA==\r\n"));
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            _ => std::future::pending().await,
        }
    });
    port
}

/// What the connection delivers, or the error.
async fn check(route: Route, locality: Locality, server: Peer, proxy: Peer) -> String {
    let head_start = if proxy == Peer::Hanging { Duration::from_millis(10) } else { Duration::MAX };
    let connector = Connector { route, head_start, ..Connector::new("127.0.0.1", start(server)) };
    let proxy = format!("me:secret%40@127.0.0.1:{}", start(proxy)).parse();

    let mut text = String::new();
    match connector.either_way(proxy, locality).await {
        Ok(mut connection) => _ = connection.read_to_string(&mut text).await.unwrap(),
        Err(error) => text = error.to_string(),
    }
    text
}

#[tokio::test]
async fn only_public_addresses_prefer_the_proxy() {
    for route in [EXTERNAL, Route::Server] {
        assert_eq!(check(route.clone(), Locality::Public, Peer::Server, OPEN).await, "proxied");
        assert_eq!(check(route, Locality::Private, Peer::Server, OPEN).await, "direct");
    }
}

#[tokio::test]
async fn a_broken_proxy_costs_no_connection() {
    for proxy in [Peer::Dead, Peer::Hanging, FORBIDDING, Peer::Proxy(""), Peer::Proxy("SSH-2.0 200\r\n\r\n")] {
        assert_eq!(check(EXTERNAL, Locality::Public, Peer::Server, proxy).await, "direct");
    }
    let connector = Connector::new("127.0.0.1", start(Peer::Server));
    assert!(connector.either_way("socks5://proxy".parse(), Locality::Public).await.is_ok());
}

#[tokio::test]
async fn only_a_server_at_a_private_address_falls_back_to_the_proxy() {
    assert_eq!(check(Route::Server, Locality::Private, Peer::Dead, OPEN).await, "proxied");
    assert!(check(Route::Server, Locality::Internal, Peer::Dead, OPEN).await.contains("refused"));
    assert!(check(EXTERNAL, Locality::Private, Peer::Dead, OPEN).await.contains("refused"));
}

#[tokio::test]
async fn errors_name_both_ways_and_no_password() {
    for (proxy, advice) in [(FORBIDDING, "allow CONNECT"), (Peer::Proxy("HTTP/1.1 407 No\n\n"), "USER:PASSWORD")] {
        let error = check(Route::Server, Locality::Public, Peer::Dead, proxy).await;
        assert!(error.contains(advice) && error.contains("refused") && !error.contains("secret"), "{error}");
    }
}
