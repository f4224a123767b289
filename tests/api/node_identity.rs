//! What tokens and certificates get from a server when a machine joins as a node.

use http_body_util::Full;
use serde_json::{Value, json};

use crate::server::Server;
use crate::servers::until;
use skiff_client::remote::{Endpoint, RemoteBackend, read};
use skiff_security::{Identity, ca, tls, x509};

const AGENT_TOKEN: &str = "agent-token-of-the-test";
const SERVER_TOKEN: &str = "server-token-of-the-test";
const NO_TOKEN: &str = "expired";

/// A server named `it`.
async fn server(args: &[&str]) -> Server {
    let tokens = ["--token", SERVER_TOKEN, "--agent-token", AGENT_TOKEN];
    Server::start_with(&[&tokens, args].concat()).await
}

async fn post(server: &Server, path: &str, token: &str, identity: Option<&Identity>, body: Value) -> (u16, Value) {
    let endpoint = Endpoint { host: "127.0.0.1".into(), port: server.port() };
    let config = tls::client_config(&server.read("server/tls/server-ca.crt"), identity).unwrap();
    let remote = RemoteBackend::new(endpoint, [(String::new(), config)]);
    let request = http::Request::post(path).header("authorization", format!("Bearer {token}"));
    let request = request.header("content-type", "application/json").body(Full::from(body.to_string())).unwrap();

    let response = remote.send("", request).await.unwrap();
    let code = response.status().as_u16();
    (code, serde_json::from_slice(&read(response.into_body()).await.unwrap()).unwrap_or_default())
}

struct Machine {
    name: &'static str,
    password: &'static str,
    addresses: Vec<&'static str>,
    identity: Option<Identity>,
    answer: Value,
}

impl Machine {
    fn new(name: &'static str, password: &'static str) -> Self {
        Self { name, password, addresses: Vec::new(), identity: None, answer: Value::Null }
    }

    /// Sends the request of `skiff agent`, and keeps the certificate.
    async fn join(&mut self, server: &Server, token: &str) -> u16 {
        let key = ca::new_key().unwrap();
        let request = ca::request(&key).unwrap();
        let body = json!({
            "nodeName": self.name, "addresses": self.addresses, "password": self.password,
            "kubelet": request, "proxy": request, "serving": request,
        });

        let (code, answer) = post(server, "/v1-skiff/node", token, self.identity.as_ref(), body).await;
        if let Some(certificate) = answer["kubelet"].as_str() {
            self.identity = Some(Identity { certificate: certificate.to_owned(), key });
        }
        self.answer = answer;
        code
    }

    async fn register(&self, server: &Server) {
        let node = json!({"metadata": {"name": self.name}});
        let (code, answer) = post(server, "/api/v1/nodes", NO_TOKEN, self.identity.as_ref(), node).await;
        assert_eq!(code, 201, "{answer}");
    }
}

async fn as_admin(server: &Server, method: &str, path: &str, body: Value) {
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let request = http::Request::builder().method(method).uri(path).header("content-type", content_type);
    server.admin().await.request_text(request.body(body.to_string().into_bytes()).unwrap()).await.unwrap();
}

#[tokio::test]
async fn an_agent_token_takes_neither_a_server_nor_an_existing_node() {
    let server = server(&[]).await;
    assert_eq!(Machine::new("it", "a").join(&server, AGENT_TOKEN).await, 403);
    assert_eq!(Machine::new("it", "a").join(&server, SERVER_TOKEN).await, 200);
    assert_eq!(Machine::new("it", "b").join(&server, SERVER_TOKEN).await, 200);
    assert_eq!(Machine::new("it", "b").join(&server, AGENT_TOKEN).await, 403);

    as_admin(&server, "POST", "/api/v1/nodes", json!({"metadata": {"name": "old"}})).await;
    assert_eq!(Machine::new("old", "a").join(&server, AGENT_TOKEN).await, 403);
    assert_eq!(Machine::new("old", "b").join(&server, SERVER_TOKEN).await, 200);
    assert_eq!(Machine::new("old", "b").join(&server, AGENT_TOKEN).await, 200);
    assert_eq!(Machine::new("old", "a").join(&server, SERVER_TOKEN).await, 403);
}

#[tokio::test]
async fn deleting_a_node_ends_its_renewals_and_frees_its_name() {
    let server = server(&["--disable-controller-manager"]).await;
    let mut first = Machine::new("edge", "first");
    let mut second = Machine::new("edge", "second");
    assert_eq!(first.join(&server, AGENT_TOKEN).await, 200);
    first.register(&server).await;
    assert_eq!(first.join(&server, NO_TOKEN).await, 200);
    assert_eq!(second.join(&server, AGENT_TOKEN).await, 403);

    // Registering again does not undo the deletion, but a token does.
    as_admin(&server, "DELETE", "/api/v1/nodes/edge", json!({})).await;
    assert_eq!(first.join(&server, NO_TOKEN).await, 401);
    first.register(&server).await;
    assert_eq!(first.join(&server, NO_TOKEN).await, 401);
    assert_eq!(second.join(&server, AGENT_TOKEN).await, 403);
    assert_eq!(first.join(&server, AGENT_TOKEN).await, 200);

    // With a finalizer, an update ends the deletion.
    as_admin(&server, "PATCH", "/api/v1/nodes/edge", json!({"metadata": {"finalizers": ["a.test/b"]}})).await;
    as_admin(&server, "DELETE", "/api/v1/nodes/edge", json!({})).await;
    assert_eq!(first.join(&server, NO_TOKEN).await, 401);
    as_admin(&server, "PATCH", "/api/v1/nodes/edge", json!({"metadata": {"finalizers": null}})).await;

    assert_eq!(second.join(&server, AGENT_TOKEN).await, 200);
    second.register(&server).await;
    // The name has another owner now, which tells a running agent to stop its pods.
    assert_eq!(first.join(&server, NO_TOKEN).await, 403);
    assert_eq!(first.join(&server, AGENT_TOKEN).await, 403);
}

#[tokio::test]
async fn a_node_gets_no_certificate_for_a_name_of_any_server() {
    let first = server(&["--advertise-address=127.0.0.1"]).await;
    let url = format!("--server=https://127.0.0.1:{}", first.port());
    let args = [
        &url,
        "--token",
        SERVER_TOKEN,
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--tls-san=api.test,203.0.113.7",
    ];
    let _second = Server::with("second", &args.map(str::to_owned)).await;

    for name in ["kubernetes", "kubernetes.default.svc", "localhost", "10.43.0.1", "api.test", "second"] {
        assert_eq!(Machine::new(name, "p").join(&first, AGENT_TOKEN).await, 403, "{name}");
    }

    let addresses = vec!["10.43.0.1", "127.0.0.1", "203.0.113.7", "::ffff:203.0.113.7", "203.0.113.8"];
    let mut edge = Machine { addresses, ..Machine::new("edge", "p") };
    assert_eq!(edge.join(&first, AGENT_TOKEN).await, 200);
    let serving = tls::certificates(edge.answer["serving"].as_str().unwrap()).unwrap();
    assert_eq!(x509::certificate_info(&serving[0]).unwrap().sans, ["203.0.113.8", "edge"]);
}

#[tokio::test]
async fn requests_for_credentials_are_audited_without_them() {
    let folder = tempfile::tempdir().unwrap();
    let policy = folder.path().join("policy.yaml");
    let log = folder.path().join("audit.log");
    let rule = "{level: RequestResponse, nonResourceURLs: ['/ui/*', '/v1-skiff/*'], omitStages: [RequestReceived]}";
    std::fs::write(&policy, format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{rule}]}}")).unwrap();
    let server =
        server(&["--audit-policy-file", policy.to_str().unwrap(), "--audit-log-path", log.to_str().unwrap()]).await;

    let mut edge = Machine::new("edge", "password-of-edge");
    edge.join(&server, NO_TOKEN).await;
    edge.join(&server, AGENT_TOKEN).await;
    edge.join(&server, NO_TOKEN).await;
    post(&server, "/v1-skiff/server", SERVER_TOKEN, None, json!({"name": "it", "version": "0"})).await;
    post(&server, "/ui/session", NO_TOKEN, None, json!({})).await;
    as_admin(&server, "POST", "/ui/session", json!({})).await;
    server.administer(&["token", "rotate"]);

    // The log is written before each response.
    let text = std::fs::read_to_string(&log).unwrap();
    let summary = |line: &str| {
        let event: Value = serde_json::from_str(line).unwrap();
        let parts = [&event["requestURI"], &event["user"]["username"], &event["annotations"]["skiff.io/node-name"]];
        let outcome = if event["responseStatus"]["code"] == 200 { "granted" } else { "refused" };
        format!("{} {outcome}", parts.map(|part| part.as_str().unwrap_or("-")).join(" "))
    };
    assert_eq!(
        text.lines().map(summary).collect::<Vec<_>>(),
        [
            "/v1-skiff/node - - refused",
            "/v1-skiff/node system:skiff:agent-token edge granted",
            "/v1-skiff/node system:node:edge edge refused",
            "/v1-skiff/server system:skiff:server-token it refused",
            "/ui/session - - refused",
            "/ui/session system:admin - granted",
            "/v1-skiff/token/rotate system:admin - granted",
        ]
    );
    for secret in [AGENT_TOKEN, SERVER_TOKEN, "password-of", "BEGIN", "skiff-session-"] {
        assert!(!text.contains(secret), "{secret}");
    }
}

#[tokio::test]
async fn a_node_of_k3s_joins_with_its_password() {
    let server = server(&[]).await;
    let hash = "$1:0123456789abcdef:4:8:1:rzUxjlgJOMKhMOWxP3g636FuiNr0RZ2XCDGtx1hdNrhn3YSjkUXcCv4xkTcgcRyEuq4ZlDwdj4knTdcVEWa99g";
    let secret = json!({"metadata": {"name": "edge.node-password.k3s"}, "stringData": {"hash": hash}});
    as_admin(&server, "POST", "/api/v1/namespaces/kube-system/secrets", secret).await;
    as_admin(&server, "POST", "/api/v1/nodes", json!({"metadata": {"name": "edge"}})).await;

    // The first round verifies the hash of k3s, the second one skiff's own.
    for _ in 0..2 {
        assert_eq!(Machine::new("edge", "guessed").join(&server, AGENT_TOKEN).await, 403);
        assert_eq!(Machine::new("edge", "sesame").join(&server, AGENT_TOKEN).await, 200);
    }

    as_admin(&server, "DELETE", "/api/v1/nodes/edge", json!({})).await;
    assert_eq!(Machine::new("edge", "new").join(&server, AGENT_TOKEN).await, 200);
}

#[tokio::test]
async fn tokens_are_judged_only_by_the_current_state() {
    let mut first = Server::with("first", &[format!("--token={SERVER_TOKEN}")]).await;
    let second = first.joined_by("second").await;
    let joining = json!({"name": "third", "version": skiff_base::version::VERSION});
    let keys = async |token: &str| post(&second, "/v1-skiff/server", token, None, joining.clone()).await.0;

    // The first verdict counts. An election only delays it.
    first.administer(&["token", "rotate", "--new-token=new-token"]);
    for (token, expected) in [(SERVER_TOKEN, 401), ("new-token", 200)] {
        until("the follower judges the token", async || {
            let code = keys(token).await;
            assert!(code == expected || code == 503, "{code} for {token}");
            code == expected
        })
        .await;
    }

    first.kill();
    assert_eq!(keys("new").await, 503);
    assert_eq!(Machine::new("edge", "password").join(&second, "created-meanwhile").await, 503);
}
