//! A test server that authenticates each request with the client certificate of its connection, as the API does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::{Extension, Router};
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use skiff_apiserver::answer::{Answer, read_body_up_to, text};
use skiff_apiserver::context::Peer;
use skiff_apiserver::server::{App, RequestHandler, serve};
use skiff_base::clock::SystemClock;
use skiff_base::service::Scope;
use skiff_client::remote::{Endpoint, RemoteBackend};
use skiff_security::pki::Pki;
use skiff_security::tls::{self, ChainVerifier};
use skiff_security::x509;
use skiff_transport::listener::{Limits, PER_SOURCE_DEFAULT};

/// Handles join requests; `None` rejects them.
pub type Join = Box<dyn Fn(&[u8]) -> Option<String> + Send + Sync>;

pub struct TestServer {
    pki: Arc<Pki>,
    clients: ChainVerifier,
    join: Join,
    /// Each request for `/slow` waits for a permit.
    pub permits: Semaphore,
    pub is_asked_slowly: AtomicBool,
    pub version: parking_lot::Mutex<&'static str>,
}

impl TestServer {
    /// Serves on loopback with the serving certificate of `pki`. Returns the address.
    pub async fn start(pki: &Arc<Pki>, scope: &Scope, join: Join) -> (Arc<Self>, Endpoint) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
        let clients = ChainVerifier::new(pki.client_ca.anchors()).unwrap();
        let (permits, is_asked_slowly) = (Semaphore::new(0), AtomicBool::new(false));
        let version = skiff_base::version::VERSION.into();
        let server = Arc::new(Self { pki: pki.clone(), clients, join, permits, is_asked_slowly, version });
        let config = tls::server_config(pki.serving.current().clone(), &[pki.client_ca.der()]).unwrap();
        serve(server.clone(), listener, config, Limits::authenticating(PER_SOURCE_DEFAULT), scope);
        (server, endpoint)
    }

    async fn reply(&self, request: Request, peer: &Peer) -> Answer {
        match request.uri().path() {
            "/open" => text(200, "ok"),
            "/version" => text(200, format!(r#"{{"gitVersion": "{}"}}"#, *self.version.lock())),
            "/v1-skiff/cacerts" => text(200, self.pki.server_ca.pem().to_owned()),
            "/v1-skiff/node" => {
                let body = read_body_up_to(request.into_body(), 1 << 20).await.unwrap();
                (self.join)(&body).map_or_else(|| text(401, "no"), |answer| text(200, answer))
            }
            path => {
                if path == "/slow" {
                    self.is_asked_slowly.store(true, Ordering::SeqCst);
                    self.permits.acquire().await.unwrap().forget();
                }
                match self.clients.accepts(&peer.certificates, now_secs()) {
                    Ok(()) => text(200, x509::certificate_info(&peer.certificates[0]).unwrap().common_name),
                    Err(error) => text(401, error.to_string()),
                }
            }
        }
    }
}

impl RequestHandler for TestServer {
    fn app(self: Arc<Self>) -> App {
        let answer = async |State(server): State<Arc<Self>>,
                            Extension(peer): Extension<Arc<Peer>>,
                            request: Request| { server.reply(request, &peer).await };
        Router::new().fallback(answer).with_state(self).into()
    }
}

pub fn now_secs() -> i64 {
    (SystemClock::shared().wall_nanos() / 1_000_000_000) as i64
}

/// Waits until the clock is past `secs`.
pub async fn after(secs: i64) {
    while now_secs() <= secs {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Status code and body of the response to a GET request of `user`.
pub async fn get(remote: &RemoteBackend, user: &str, path: &str) -> (u16, String) {
    let request = http::Request::builder().uri(path).body(Default::default()).unwrap();
    let response = remote.send(user, request).await.unwrap();
    let code = response.status().as_u16();
    let body: Bytes = skiff_client::remote::read(response.into_body()).await.unwrap();
    (code, String::from_utf8(body.into()).unwrap())
}
