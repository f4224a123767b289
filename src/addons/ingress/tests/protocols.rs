//! Protocols, and clients and backends that violate them.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::*;

#[tokio::test]
async fn http2_reaches_both_kinds_of_backends_with_trailers() {
    let mut proxy = Proxy::new().await;
    let (pem, key) = certificate("web");
    proxy.base += &(secret("web", &pem, &key) + &ingress("web", "web/page a", "tls: [{secretName: web}]"));
    proxy.apply(&ingresses(&["web/pkg.Echo b backend-protocol=grpc"]));
    let stream = TokioIo::new(proxy.tls("web", &pem, "h2").await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let payload = "x".repeat(3 << 20);
    let mut post = async |path: &str, headers: [(&str, &str); 2]| {
        let request = http::Request::post(format!("https://web{path}"));
        let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        let response = sender.send_request(request.body(Full::<Bytes>::from(payload.clone())).unwrap()).await.unwrap();
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap();
        (body.trailers().cloned().unwrap_or(head.headers), String::from_utf8(body.to_bytes().into()).unwrap())
    };
    let (_, text) = post("/page", [("cookie", "a=1"), ("cookie", "b=2")]).await;
    assert!(text.starts_with("<a> POST /page HTTP/1.1") && text.contains("cookie=a=1; b=2") && text.contains(&payload));
    let grpc = [("content-type", "application/grpc"), ("te", "trailers")];
    let (trailers, text) = post("/pkg.Echo/Say", grpc).await;
    assert!(text.starts_with("<b> POST http://web/pkg.Echo/Say HTTP/2.0") && text.contains(&payload));
    assert_eq!(trailers["grpc-status"], "0");
    assert_eq!(post("/pkg.Other/Say", grpc).await.0["grpc-status"], "12");
}

#[tokio::test]
async fn a_websocket_outlives_its_route() {
    let mut proxy = Proxy::new().await;
    let accept = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    proxy.service("socket", &[backend::scripted(accept).await]);
    proxy.apply(&ingresses(&["web/ socket"]));
    proxy.check(&[("web/", "502 Bad"), ("web/|Connection: upgrade|Upgrade: h2c", "502 Bad")]).await;
    let mut stream = connect(proxy.http).await;
    stream.write_all(request("web/|Upgrade: websocket").replace("close", "Upgrade").as_bytes()).await.unwrap();
    assert!(backend::read_until(&mut stream, "\r\n\r\n").await.contains("Upgrade: websocket"));
    proxy.apply("");
    stream.write_all(b"ping.").await.unwrap();
    assert_eq!(backend::read_until(&mut stream, ".").await, "ping.");
}

#[tokio::test]
async fn failing_backends_are_reported_and_affect_no_others() {
    let mut proxy = Proxy::new().await;
    let closed = proxy.reserve();
    proxy.service("hangs", &[backend::scripted("").await]);
    proxy.service("stalls", &[backend::scripted("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npart").await]);
    proxy.service("garbage", &[backend::scripted("SSH-2.0\r\n\r\n").await]);
    proxy.service("down", &[closed]);
    proxy.service("empty", &[]);
    proxy.service("half", &[closed, backend::echo("up").await]);
    let slow = ["w/hangs hangs proxy-read-timeout=1", "w/stalls stalls proxy-read-timeout=1"];
    proxy.apply(&ingresses(&[slow[0], slow[1], "w/garbage garbage", "w/down down", "w/empty empty", "w/half half"]));
    proxy.check(&[("w/hangs", "504 G"), ("w/garbage", "502 B"), ("w/down", "502 B"), ("w/empty", "503 S")]).await;
    proxy.get("w/stalls").await;
    for _ in 0..2 {
        assert!(proxy.raw(&(request("POST w/half|Content-Length: 2") + "hi")).await.contains("body=hi"));
        proxy.get("w/down").await;
    }
    for event in ["i0 BackendTimeout", "i1 BackendTimeout", "i2 InvalidResponse", "i3 BackendUnreach", "i4 NoEndpoints"]
    {
        proxy.warned(event).await;
    }
    for event in ["i0 NothingServed", "i2 NothingServed"] {
        proxy.warned(event).await;
    }
    assert_eq!(proxy.events.lock().len(), 7, "repeated failures are one event");
}

/// It answers with the status that ends the path.
async fn backend_with_any_status() -> u16 {
    backend::listen(|mut stream| async move {
        let line = backend::read_until(&mut stream, " HTTP/1.1").await;
        backend::read_until(&mut stream, "\r\n\r\n").await;
        let status = line.trim_end_matches(" HTTP/1.1").rsplit('/').next().unwrap();
        let response = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
    })
    .await
}

#[tokio::test]
async fn a_backend_without_the_tls_that_its_ingress_asks_for_is_reported() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&["w/ a backend-protocol=HTTPS"]));
    proxy.check(&[("w/", "502 B")]).await;
    proxy.warned("Service a has served none of this route's requests: the TLS handshake fails").await;
}

#[tokio::test]
async fn a_backend_is_reported_until_it_serves_a_request() {
    let mut proxy = Proxy::new().await;
    proxy.service("any", &[backend_with_any_status().await]);
    proxy.apply(&ingresses(&["root/ any", "w/api any", "w/guarded any", "w/flaky any"]));
    let reasons = async |requests: &[&str]| {
        for request in requests {
            proxy.get(request).await;
        }
        let events = std::mem::take(&mut *proxy.events.lock());
        events.iter().map(|it| format!("{} {}", it.regarding.name, it.reason)).collect::<Vec<_>>().join(", ")
    };

    assert_eq!(reasons(&["root/404", "w/guarded/401", "w/flaky/200", "w/flaky/500"]).await, "");
    assert_eq!(reasons(&["root/400", "w/api/404", "w/api/404"]).await, "i0 NothingServed, i1 NothingServed");
    assert_eq!(reasons(&["w/api/200", "w/api/200", "w/api/404"]).await, "i1 Served");

    // The first route gets another backend, and the others only a new revision.
    proxy.apply(&ingresses(&["root/ a proxy-body-size=1m", "w/api any", "w/guarded any", "w/flaky any"]));
    proxy.check(&[("w/flaky/500", "500"), ("root/", "<a>")]).await;
    assert_eq!(proxy.events.lock().iter().map(|it| &*it.reason).collect::<String>(), "Served");
}

#[tokio::test]
async fn a_backend_that_leads_browsers_nowhere_is_reported() {
    let mut proxy = Proxy::new().await;
    let redirects = [
        ("loop", "http://w/loop"),
        ("outside", "/login?token=secret"),
        ("inside", "/inside/login"),
        ("cookie", "/cookie\r\nSet-Cookie: a=b"),
        ("secure", "https://w/secure"),
        ("foreign", "//elsewhere/login"),
    ];
    let mut rules = vec!["w/app a".to_owned()];
    for (name, location) in redirects {
        let response = format!("HTTP/1.1 302 X\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n");
        proxy.service(name, &[backend::scripted(response.leak()).await]);
        rules.push(format!("w/{name} {name}"));
    }
    proxy.apply(&ingresses(&rules.iter().map(String::as_str).collect::<Vec<_>>()));

    for (name, _) in redirects {
        proxy.check(&[(&format!("w/{name}"), "302")]).await;
    }
    let unrouted = ["w/config.js", "w/a.js|Referer: http://x/app", "w/favicon.ico|Referer: http://w/app"];
    for request in unrouted.into_iter().chain(["w/static/main.js|Referer: http://w/app/"]) {
        proxy.check(&[(request, "404")]).await;
    }

    let events = proxy.events.lock();
    let last_words = events.iter().map(|it| (&*it.regarding.name, it.message.rsplit(": ").next().unwrap()));
    let expected = [
        ("i1", "it redirects /loop to the same URL"),
        ("i2", "it redirects to /login, which no route serves"),
        ("i0", "a client says that a page of this route loads /static/main.js, which no route serves"),
    ];
    assert_eq!(last_words.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn only_idempotent_requests_are_sent_twice() {
    let mut proxy = Proxy::new().await;
    let crashes = backend::listen(|mut stream| async move { _ = backend::read_until(&mut stream, "\r\n\r\n").await });
    proxy.service("half", &[crashes.await, backend::echo("up").await]);
    proxy.apply(&ingresses(&["web/ half"]));
    proxy.check(&[("web/", "<up>"), ("web/", "<up>")]).await;
    let both = proxy.get("POST web/").await + &proxy.get("POST web/").await;
    assert!(both.contains("502 Bad") && both.contains("<up>"), "{both}");
}

#[tokio::test]
async fn backend_connections_are_reused_across_changes() {
    let mut proxy = Proxy::new().await;
    let mut peers = std::collections::HashSet::new();
    for _ in 0..10 {
        proxy.apply(&ingresses(&["web/ a"]));
        peers.insert(proxy.get("web/").await.split_once("peer=").unwrap().1.to_owned());
    }
    assert!(peers.len() < 5, "{peers:?}");
}

#[tokio::test]
async fn ambiguous_and_oversized_requests_do_not_reach_backends() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&["/ a"]));
    assert!(!proxy.get(&format!("web/|X: {}", "x".repeat(200 << 10))).await.contains("<a>"));
    proxy.warned("n1 InvalidRequest: ingress rejected a request from 127.0.0.1: message head is too large").await;
    let cases = [
        ("POST web/|Content-Length: 1|Content-Length: 2", "400 Bad"),
        ("POST web/|Transfer-Encoding: gzip, chunked", "400 Bad"),
        ("web/|Host: other", "400 Bad"),
        ("user@web/", "400 Bad"),
        (&format!("web/{}", "|X: y".repeat(101)), "431 Request"),
        (&format!("web/|X: {}", "x".repeat(63 << 10)), "<a>"),
        (&format!("web/|X: {}", "x".repeat(64 << 10)), "431 Request"),
    ];
    proxy.check(&cases).await;
    let both = request("POST web/|Content-Length: 3|Transfer-Encoding: chunked").replace("close", "keep-alive");
    let response = proxy.raw(&format!("{both}2\r\nhi\r\n0\r\n\r\n{}", request("web/second"))).await;
    assert!(response.contains("body=hi") && !response.contains("content-length=") && !response.contains("/second"));
}

#[tokio::test]
async fn client_addresses_come_only_from_trusted_peers() {
    let mut proxy = Proxy::new().await;
    proxy.base += &ingresses(&["web/ a"]);
    let claimed = "web/|X-Forwarded-For: 192.0.2.8, 192.0.2.9|X_Real_IP: 192.0.2.8";
    proxy.apply("");
    let response = proxy.get(claimed).await;
    assert!(response.contains("x-forwarded-for=127.0.0.1\n") && !response.contains("192.0.2"), "{response}");
    proxy.apply(&class("ingress.skiff.io/trusted-proxies: 127.0.0.0/8"));
    proxy.check(&[(claimed, "x-real-ip=192.0.2.9\n"), (claimed, "for=192.0.2.8, 192.0.2.9, 127.0.0.1\n")]).await;
    proxy.apply(&class("ingress.skiff.io/proxy-protocol: 127.0.0.1"));
    let response = proxy.raw(&format!("PROXY TCP4 192.0.2.7 192.0.2.1 9 80\r\n{}", request("web/"))).await;
    assert!(response.contains("x-real-ip=192.0.2.7\n"), "{response}");
    assert_eq!(proxy.get("web/").await, "");
}

#[tokio::test]
async fn the_forwarded_port_is_that_of_the_clients_url() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&(class("ingress.skiff.io/trusted-proxies: 127.0.0.1") + &ingresses(&["web/ a"])));
    for (line, expected) in [
        ("web/", "x-forwarded-port=80\n"),
        ("web:8080/", "x-forwarded-port=8080\n"),
        ("web/|X-Forwarded-Proto: https", "x-forwarded-port=443\n"),
        ("web/|X-Forwarded-Proto: https|X-Forwarded-Port: 8443", "x-forwarded-port=8443\n"),
    ] {
        proxy.check(&[(line, expected)]).await;
    }
}

#[tokio::test]
async fn tls_is_passed_through_or_started_anew() {
    let (mut outer, mut inner) = (Proxy::new().await, Proxy::new().await);
    let (pem, key) = certificate("web");
    inner.apply(&(secret("web", &pem, &key) + &ingress("web", "/ c", "tls: [{secretName: web}]")));
    connect(inner.https).await;
    outer.service("inner", &[inner.https]);
    outer.apply(&ingresses(&["web/ inner ssl-passthrough=true", "again/ inner backend-protocol=HTTPS"]));
    assert!(exchange(outer.tls("web", &pem, "http/1.1").await.unwrap(), &request("web/")).await.contains("<c>"));
    outer.check(&[("again/", "x-forwarded-proto=https")]).await;
}
