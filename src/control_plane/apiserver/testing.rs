//! A server for tests, which takes complete requests without a socket.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Request;
use http_body_util::{BodyExt, Full};

use super::answer::Answer;
use super::authn::{Authn, Trust};
use super::context::Peer;
use super::server::RequestHandler;
use super::{Api, Settings, Setup};
use crate::dialer::{BoxWire, Dialer};
use skiff_base::clock::ManualClock;
use skiff_base::rand::SystemRand;
use skiff_base::service::Scope;
use skiff_object::tree::{Tree, json};
use skiff_resources::Registry;
use skiff_security::ca::{Authority, Subject};
use skiff_security::tls::certificates;
use skiff_security::tokens::{self, TokenKey};
use skiff_store::Store;

pub const NOW: i64 = 1_800_000_000;

/// A dialer that always fails.
struct Nowhere;

impl Dialer for Nowhere {
    fn kubelet<'a>(&'a self, _: &'a str, _: &'a str, _: u16) -> BoxFuture<'a, std::io::Result<BoxWire>> {
        Box::pin(async { Err(std::io::ErrorKind::ConnectionRefused.into()) })
    }

    fn address<'a>(&'a self, _: &'a str, _: &'a str, _: u16, _: bool) -> BoxFuture<'a, std::io::Result<BoxWire>> {
        Box::pin(async { Err(std::io::ErrorKind::ConnectionRefused.into()) })
    }
}

pub struct World {
    pub api: Arc<Api>,
    pub(crate) admin: Arc<Peer>,
    pub clock: Arc<ManualClock>,
    _folder: tempfile::TempDir,
}

/// A server with the namespace `default`, and an administrator.
pub async fn world() -> World {
    world_on(Store::temporary().await).await
}

/// Like [`world`], on a shared store.
pub async fn world_on(store: Store) -> World {
    world_of(store, Arc::new(Nowhere)).await
}

/// Like [`world_on`], with a dialer.
pub async fn world_of(store: Store, dialer: Arc<dyn Dialer>) -> World {
    make(store, dialer, "10.43.0.0/16", Default::default()).await
}

/// As [`world`], with services in another network.
pub async fn world_in(service_cidr: &str) -> World {
    make(Store::temporary().await, Arc::new(Nowhere), service_cidr, Default::default()).await
}

/// Like [`world`], with other admission settings.
pub async fn world_admitting(admission: super::admission::Config) -> World {
    make(Store::temporary().await, Arc::new(Nowhere), "10.43.0.0/16", admission).await
}

async fn make(store: Store, dialer: Arc<dyn Dialer>, service_cidr: &str, admission: super::admission::Config) -> World {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let authority = Authority::open(&at("ca"), &at("ca.key"), "ca", NOW).unwrap();
    let admin = authority.issue(&Subject::client("admin", "system:masters"), NOW).unwrap();
    let token_key = Arc::new(TokenKey::open(&at("service.key")).unwrap());
    let issuer = tokens::issuer("cluster.local");
    let clock = ManualClock::starting_at(i128::from(NOW) * 1_000_000_000);
    let trust = Trust {
        client_ca: authority.anchors(),
        request_header_ca: authority.anchors(),
        token_key: token_key.clone(),
        issuers: vec![issuer.clone()],
        audiences: vec![issuer.clone()],
        static_tokens: Default::default(),
    };
    let api = Api::new(Setup {
        proxy_identity: None,
        settings: Settings {
            service_cidrs: vec![service_cidr.parse().unwrap()],
            node_ports: 30_000..=32_767,
            advertise_address: "192.0.2.1".parse().unwrap(),
            port: 6443,
            issuer,
            extends_tokens: true,
            limits: Default::default(),
            admission,
        },
        registry: Arc::new(Registry::built_in()),
        authn: Authn::new(trust, Arc::new(store.clone()), clock.clone()).unwrap(),
        store,
        token_key,
        dialer,
        scope: Scope::root("test"),
        clock: clock.clone(),
        rand: SystemRand::seeded(1),
    });
    let admin = Arc::new(Peer {
        address: "192.0.2.9:1".parse().unwrap(),
        certificates: certificates(&admin.certificate).unwrap(),
        place: None,
    });
    let world = World { api, admin, clock, _folder: folder };
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}});
    world.ok("POST /api/v1/namespaces", namespace).await;
    world
}

impl Api {
    /// Answers a request as if it had come from `peer`.
    pub async fn answer(self: &Arc<Self>, request: Request<Full<Bytes>>, peer: &Arc<Peer>) -> Answer {
        self.clone().app().answer(request.map(Body::new), peer.clone()).await
    }
}

impl World {
    pub fn admin(&self) -> Arc<Peer> {
        self.admin.clone()
    }

    /// Sends `METHOD PATH` as the administrator. Returns the status code and body.
    pub async fn send(&self, line: &str, body: Tree) -> (u16, Tree) {
        self.send_with(line, body, &[]).await
    }

    pub async fn send_with(&self, line: &str, body: Tree, headers: &[(&str, &str)]) -> (u16, Tree) {
        self.send_from(&self.admin, line, body, headers).await
    }

    /// Sends a request without a client certificate.
    pub async fn send_without_certificate(&self, line: &str, body: Tree, headers: &[(&str, &str)]) -> (u16, Tree) {
        self.send_from(&Arc::new(Peer { certificates: Vec::new(), ..Peer::clone(&self.admin) }), line, body, headers)
            .await
    }

    async fn send_from(&self, peer: &Arc<Peer>, line: &str, body: Tree, headers: &[(&str, &str)]) -> (u16, Tree) {
        let (method, path) = line.split_once(' ').unwrap();
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let mut request = Request::builder().method(method).uri(path).header("user-agent", "test/1");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let answer = self.api.answer(request.body(Full::new(body)).unwrap(), peer).await;
        let code = answer.status().as_u16();
        let bytes = answer.into_body().collect().await.unwrap().to_bytes();
        let text = || Tree::String(String::from_utf8_lossy(&bytes).into_owned());
        (code, serde_json::from_slice(&bytes).unwrap_or_else(|_| text()))
    }

    pub async fn ok(&self, line: &str, body: Tree) -> Tree {
        let (code, body) = self.send(line, body).await;
        assert!((200..300).contains(&code), "{line}: {code} {body}");
        body
    }
}
