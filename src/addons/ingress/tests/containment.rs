//! What the proxy's process is sent, what one client can hold, and the handover to another process.

use tokio::net::TcpListener;

use super::*;

const KEEP_ALIVE: &str = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";

async fn connect_from(source: [u8; 4], port: u16) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((source, 0).into()).unwrap();
    socket.connect((Ipv4Addr::LOCALHOST, port).into()).await.unwrap()
}

#[tokio::test]
async fn only_the_objects_that_routes_use_are_sent() {
    let mut proxy = Proxy::new().await;
    let (certificate, key) = certificate("web");
    let secrets = secret("used", &certificate, &key) + &secret("other", &certificate, &key);
    let pod =
        "- {kind: Pod, name: p, spec: {nodeName: n1, containers: [{ports: [{hostPort: 80}], args: [hunter2]}]}}\n";
    proxy.apply(&[&ingress("i", "web/ a", "tls: [{hosts: [web], secretName: used}]"), &secrets, pod].concat());

    let sent = |proxy: &Proxy, prefix| Vec::from_iter(proxy.sent.keys().filter(|key| key.starts_with(prefix)).cloned());
    assert_eq!(sent(&proxy, "se"), ["secrets/default/used", "services/default/a"]);
    assert_eq!((sent(&proxy, "endpointslices").len(), sent(&proxy, "pods").len()), (1, 0));

    // External names must not lead to the host ports of isolated pods.
    let external = "- {kind: Service, name: x, spec: {type: ExternalName, externalName: example.test}}\n";
    let policy = "- {kind: NetworkPolicy, name: other/closed, spec: {podSelector: {}}}\n";
    proxy.apply(&[&ingresses(&["web/ x"]), external, policy, pod].concat());
    let pod = String::from_utf8_lossy(&proxy.sent["pods/default/p"].bytes);
    assert!(pod.contains("hostPort") && !pod.contains("hunter2"), "{pod}");
}

#[tokio::test]
async fn a_skipped_ingress_or_route_closes_its_hosts() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&(ingresses(&["web/ a", "shop/ b"]) + &ingress("skipped", "web/admin a", "")));
    proxy.check(&[("web/admin", "503"), ("shop/", "<b>")]).await;

    let listener = "{name: plain, port: $http, protocol: HTTP}";
    let mut objects =
        format!("- {{kind: Gateway, name: gw, spec: {{gatewayClassName: skiff, listeners: [{listener}]}}}}\n");
    for (name, hosts) in [("open", "web, shop"), ("skipped", "web")] {
        let spec = format!(
            "parentRefs: [{{name: gw}}], hostnames: [{hosts}], rules: [{{backendRefs: [{{name: a, port: 80}}]}}]"
        );
        objects += &format!("- {{kind: HTTPRoute, name: {name}, spec: {{{spec}}}}}\n");
    }
    proxy.apply(&objects);
    proxy.check(&[("web/", "500"), ("shop/", "<a>")]).await;
}

#[tokio::test]
async fn a_source_has_a_limit_of_connections_unless_it_is_a_proxy() {
    let mut proxy = Proxy::new().await;
    let settings = class("ingress.skiff.io/connections-per-ip: '2', ingress.skiff.io/trusted-proxies: 127.0.0.3");
    proxy.apply(&(settings + &ingresses(&["web/ a"])));

    for (source, is_served) in [([127, 0, 0, 2], false), ([127, 0, 0, 3], true)] {
        let _held = [connect_from(source, proxy.http).await, connect_from(source, proxy.http).await];
        let third = exchange(connect_from(source, proxy.http).await, &request("web/")).await;
        assert_eq!(third.contains("<a>"), is_served, "{third}");
        proxy.check(&[("web/", "<a>")]).await;
    }
    proxy.warned("n1 TooManyConnections: ingress refused 127.0.0.2").await;
}

#[tokio::test]
async fn large_heads_of_one_client_leave_room_for_another() {
    let mut proxy = Proxy::new().await;
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    proxy.service("silent", &[silent.local_addr().unwrap().port()]);
    proxy.apply(&ingresses(&["web/ a", "slow/ silent"]));

    let large = request(&format!("slow/|Cookie: {}", "x".repeat(60_000)));
    let mut held = Vec::new();
    let refusal = loop {
        assert!(held.len() * 60_000 < MEMORY_BYTES as usize / 2, "{} requests are held", held.len());
        let mut client = connect_from([127, 0, 0, 2], proxy.http).await;
        let _ = client.write_all(large.as_bytes()).await;
        let mut response = Vec::new();
        tokio::select! {
            backend = silent.accept() => held.push((client, backend)),
            _ = client.read_to_end(&mut response) => break response,
        }
    };

    assert!(held.len() > 50 && refusal.starts_with(b"HTTP/1.1 503"), "after {}: {refusal:?}", held.len());
    proxy.check(&[(&format!("web/|Cookie: {}", "x".repeat(62_000)), "<a>")]).await;
}

#[tokio::test]
async fn a_slice_that_names_the_proxy_is_no_endless_loop() {
    let mut proxy = Proxy::new().await;
    proxy.service("again", &[proxy.http]);
    proxy.service("relayed", &[proxy.https]);
    proxy.apply(&ingresses(&["web/ again", "secure/ relayed ssl-passthrough=true"]));

    proxy.check(&[("web/", "508 Loop")]).await;
    assert!(proxy.tls("secure", &certificate("secure").0, "h2").await.is_err());
    proxy.warned("i1 BackendLoop").await;
}

#[tokio::test]
async fn a_draining_proxy_answers_once_more_and_tells_the_client_to_reconnect() {
    let mut proxy = Proxy::new().await;
    proxy.apply(&ingresses(&["web/ a"]));
    let client = connect(proxy.http).await;
    eventually(async || proxy.listeners.has_clients().then_some(())).await.unwrap();

    proxy.listeners.drain();
    let response = exchange(client, KEEP_ALIVE).await;
    assert!(response.contains("<a>") && response.contains("Connection: close"), "{response}");
    eventually(async || (!proxy.listeners.has_clients()).then_some(())).await.unwrap();
}
