//! Tests of proxied subresources, with a backend that records requests.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{BoxWire, Dialer};
use crate::tests::{World, world_of};
use skiff_object::tree::{Tree, TreePath, json};
use skiff_store::Store;

/// Records the address and headers of every request. Responds with 200, unless it mentions `redirect` or `refuse`.
#[derive(Clone, Default)]
struct Backend(Arc<Mutex<Vec<(String, String)>>>);

impl Backend {
    async fn open(&self, address: String) -> io::Result<BoxWire> {
        let (ours, mut theirs) = tokio::io::duplex(64 * 1024);
        let asked = self.0.clone();
        tokio::spawn(async move {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(theirs.read_u8().await.unwrap());
            }
            let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
            let status = match &head {
                head if head.contains("redirect") => "302 Found\r\nLocation: https://elsewhere.example/",
                head if head.contains("refuse") => "400 Bad Request",
                _ => "200 OK",
            };
            let length = if head.contains("break-off") { 9 } else { 2 };
            asked.lock().push((address, head));
            let answer =
                format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nAccess-Control-Allow-Origin: *\r\n\r\nok");
            theirs.write_all(answer.as_bytes()).await.unwrap();
        });
        Ok(Box::new(ours))
    }
}

impl Dialer for Backend {
    fn kubelet<'a>(&'a self, node: &'a str, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<BoxWire>> {
        Box::pin(self.open(node.to_owned()))
    }

    fn address<'a>(&'a self, node: &'a str, host: &'a str, port: u16, _: bool) -> BoxFuture<'a, io::Result<BoxWire>> {
        Box::pin(self.open(format!("{host}:{port} on {node}")))
    }
}

async fn make(world: &World, line: &str, object: Tree) {
    let (code, response) = world.send(line, object).await;
    assert!(code < 300, "{line}: {response}");
}

/// The node `n` with the pod `p`.
async fn world() -> (World, Backend) {
    let backend = Backend::default();
    let world = world_of(Store::temporary().await, Arc::new(backend.clone())).await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.5"}]});
    make(&world, "POST /api/v1/nodes", json!({"metadata": {"name": "n"}, "status": status})).await;
    let namespace = "/api/v1/namespaces/default";
    make(&world, &format!("POST {namespace}/serviceaccounts"), json!({"metadata": {"name": "default"}})).await;
    let containers = json!([{"name": "c", "image": "x", "ports": [{"containerPort": 8080}]}]);
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": containers}});
    make(&world, &format!("POST {namespace}/pods"), pod).await;
    set_address(&world, "10.42.0.7").await;
    (world, backend)
}

async fn set_address(world: &World, address: &str) {
    let status = json!({"status": {"podIP": address, "podIPs": [{"ip": address}]}});
    let line = "PATCH /api/v1/namespaces/default/pods/p/status";
    let headers = [("content-type", "application/merge-patch+json")];
    let (code, response) = world.send_with(line, status, &headers).await;
    assert_eq!(code, 200, "{response}");
}

/// Creates the Service `s` with one endpoint, optionally attributed to the pod `p`.
async fn serve(world: &World, address: &str, is_of_pod: bool) {
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    world.send("DELETE /api/v1/namespaces/default/services/s", Tree::Null).await;
    world.send(&format!("DELETE {slices}/s"), Tree::Null).await;
    let service = json!({"metadata": {"name": "s"}, "spec": {"clusterIP": "None", "ports": [{"port": 80}]}});
    make(world, "POST /api/v1/namespaces/default/services", service).await;
    let mut endpoint = json!({"addresses": [address]});
    if is_of_pod {
        endpoint["targetRef"] = json!({"kind": "Pod", "namespace": "default", "name": "p"});
    }
    let slice = json!({
        "metadata": {"name": "s", "labels": {"kubernetes.io/service-name": "s"}}, "addressType": "IPv4",
        "endpoints": [endpoint], "ports": [{"name": "", "port": 8080}],
    });
    make(world, &format!("POST {slices}"), slice).await;
}

#[tokio::test]
async fn credentials_are_not_forwarded_to_proxy_targets() {
    let (world, backend) = world().await;
    serve(&world, "10.42.0.7", true).await;
    let headers = [
        ("authorization", "Bearer secret"),
        ("x-remote-user", "admin"),
        ("x-remote-group", "system:masters"),
        ("impersonate-user", "jane"),
        ("impersonate-group", "system:masters"),
        ("sec-websocket-protocol", "base64url.bearer.authorization.k8s.io.c2VjcmV0, v5.channel.k8s.io"),
    ];
    let namespace = "/api/v1/namespaces/default";
    for (path, at) in [
        (format!("{namespace}/pods/p/proxy/x"), "10.42.0.7:8080 on n"),
        (format!("{namespace}/services/s/proxy/x"), "10.42.0.7:8080 on n"),
        (format!("{namespace}/pods/p/exec?command=sh&stdout=1"), "n"),
        ("/api/v1/nodes/n/proxy/pods".to_owned(), "n"),
    ] {
        let (code, response) = world.send_with(&format!("GET {path}"), Tree::Null, &headers).await;
        assert_eq!(code, 200, "{path}: {response}");
        let (address, head) = backend.0.lock().pop().unwrap();
        assert_eq!(address, at);
        let names: Vec<&str> = head.lines().filter_map(|line| Some(line.split_once(": ")?.0)).collect();
        assert!(!names.iter().any(|name| name.starts_with("x-remote-") || name.starts_with("impersonate-")), "{head}");
        assert!(!names.contains(&"authorization") && !head.contains("bearer"), "{head}");
        assert!(head.contains("sec-websocket-protocol: v5.channel.k8s.io\r\n"), "{head}");
    }
}

#[tokio::test]
async fn proxies_connect_only_to_pod_addresses() {
    let (world, backend) = world().await;
    let through_service = async |address, is_of_pod| {
        serve(&world, address, is_of_pod).await;
        world.send("GET /api/v1/namespaces/default/services/s/proxy/x", Tree::Null).await.0
    };
    assert_eq!(through_service("10.42.0.7", true).await, 200);
    assert_eq!(through_service("10.42.0.7", false).await, 503, "the endpoint has no targetRef");
    assert_eq!(through_service("10.42.0.8", true).await, 503, "the address is not the pod's");
    let spec = json!({"type": "ExternalName", "externalName": "db.example.com", "ports": [{"port": 80}]});
    let external = json!({"metadata": {"name": "e"}, "spec": spec});
    make(&world, "POST /api/v1/namespaces/default/services", external).await;
    assert_eq!(world.send("GET /api/v1/namespaces/default/services/e/proxy/x", Tree::Null).await.0, 503);

    for address in ["127.0.0.1", "169.254.1.2"] {
        set_address(&world, address).await;
        let (code, response) = world.send("GET /api/v1/namespaces/default/pods/p/proxy/x", Tree::Null).await;
        assert_eq!((code, response.text("message")), (400, "address not allowed"));
    }
    assert_eq!(backend.0.lock().len(), 1);
}

#[tokio::test]
async fn cors_headers_from_pods_are_removed() {
    use http_body_util::Full;
    let (world, _) = world().await;
    let request = http::Request::get("/api/v1/namespaces/default/pods/p/proxy/x").body(Full::<bytes::Bytes>::default());
    let answer = world.api.answer(request.unwrap(), &world.admin()).await;
    assert_eq!(answer.status(), 200);
    assert!(!answer.headers().contains_key("access-control-allow-origin"));
}

#[tokio::test]
async fn the_verb_watch_opens_no_proxy() {
    let (world, backend) = world().await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let rules = json!([{"apiGroups": [""], "resources": ["*"], "verbs": ["watch"]}]);
    make(&world, &format!("POST {rbac}/clusterroles"), json!({"metadata": {"name": "w"}, "rules": rules})).await;
    let binding = json!({
        "metadata": {"name": "w"}, "subjects": [{"kind": "User", "name": "watcher"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "w"},
    });
    make(&world, &format!("POST {rbac}/clusterrolebindings"), binding).await;
    serve(&world, "10.42.0.7", true).await;

    let code = async |line: String| world.send_with(&line, Tree::Null, &[("impersonate-user", "watcher")]).await.0;
    for object in ["nodes/n", "namespaces/default/pods/p", "namespaces/default/services/s"] {
        assert_eq!(code(format!("GET /api/v1/watch/{object}/proxy/x")).await, 404, "{object}");
        assert_eq!(code(format!("GET /api/v1/{object}/proxy/x?watch=true")).await, 403, "{object}");
    }
    assert_eq!(code("GET /api/v1/watch/namespaces/default/pods/p/log".into()).await, 405);
    assert_eq!(backend.0.lock().len(), 0);
}

#[tokio::test]
async fn a_kubelet_cannot_redirect_logs_or_streams() {
    let (world, backend) = world().await;
    let pod = "/api/v1/namespaces/default/pods/p";
    let plain = [("x-test", "redirect")];
    let upgrade = [("x-test", "redirect"), ("connection", "Upgrade"), ("upgrade", "websocket")];

    for (path, headers, expected) in [
        (format!("{pod}/log"), &plain[..], 500),
        (format!("{pod}/exec?command=sh&stdout=1"), &plain[..], 500),
        (format!("{pod}/exec?command=sh&stdout=1"), &upgrade[..], 500),
        ("/api/v1/nodes/n/proxy/exec/default/p/c".to_owned(), &upgrade[..], 500),
        (format!("{pod}/proxy/page"), &plain[..], 302),
    ] {
        assert_eq!(world.send_with(&format!("GET {path}"), Tree::Null, headers).await.0, expected, "{path}");
    }
    assert_eq!(backend.0.lock().len(), 5, "this server follows no redirect");
}

#[tokio::test]
async fn a_refused_upgrade_leaves_the_client_with_the_api() {
    use crate::server::RequestHandler;
    let (world, backend) = world().await;
    let (mut client, socket) = tokio::io::duplex(64 * 1024);
    let app = world.api.clone().app();
    let peer = world.admin();
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let answer = app.answer(request.map(axum::body::Body::new), peer.clone());
        async move { Ok::<_, io::Error>(answer.await) }
    });
    let builder = hyper::server::conn::http1::Builder::new();
    tokio::spawn(builder.serve_connection(hyper_util::rt::TokioIo::new(socket), service).with_upgrades());

    let requests = "GET /api/v1/namespaces/default/pods/p/exec?command=refuse&stdout=1 HTTP/1.1\r\n\
                    Host: api\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n\
                    GET /version HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n";
    client.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = String::new();
    client.read_to_string(&mut responses).await.unwrap();

    assert!(responses.starts_with("HTTP/1.1 400") && responses.contains("gitVersion"), "{responses}");
    assert_eq!(backend.0.lock().len(), 1);
}

#[tokio::test]
async fn the_log_of_a_pod_without_a_node_has_no_content() {
    let (world, _) = world().await;
    let pod = json!({"metadata": {"name": "q"}, "spec": {"containers": [{"name": "c", "image": "x"}]}});
    make(&world, "POST /api/v1/namespaces/default/pods", pod).await;
    assert_eq!(world.send("GET /api/v1/namespaces/default/pods/q/log", Tree::Null).await.0, 204);
}

#[tokio::test]
async fn an_answer_that_breaks_off_is_an_outage_and_no_bad_request() {
    let (world, _) = world().await;
    let code = async |path| {
        super::ask_kubelet(&world.api, "n", http::Method::GET, path, Default::default()).await.unwrap_err().code()
    };

    assert_eq!((code("/break-off").await, code("/refuse").await), (503, 400));
}
