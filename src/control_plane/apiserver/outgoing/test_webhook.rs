//! Test fixtures: an admission webhook on loopback with TLS, and an API server that can reach it.

#![expect(clippy::disallowed_methods, reason = "a test fails if its tasks panic")]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::dialer::{BoxWire, Dialer};
use crate::loopback::{Loopback, listen};
use crate::testing::{World, world_of};
use skiff_base::service::Scope;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_store::Store;

const REDIRECT: &[u8] = b"HTTP/1.1 307 Temporary Redirect\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n";

/// What the webhook does with a request.
#[derive(Clone, Copy)]
pub enum Behavior {
    Answer,
    /// Closes without sending `Connection: close`.
    AnswerAndClose,
    Close,
    Hang,
    /// Redirects to another path of its own.
    Redirect,
    /// Answers 503, with these seconds as `Retry-After`.
    Busy(u32),
}

/// A webhook that allows everything, if it answers.
pub struct Webhook {
    pub url: String,
    pub authority: String,
    connections: Arc<AtomicUsize>,
    requests: Arc<AtomicUsize>,
    /// The headers of all requests, in lower case.
    heads: Arc<Mutex<Vec<Vec<(String, String)>>>>,
    reviews: Arc<Mutex<Vec<Tree>>>,
    scope: Scope,
}

impl Webhook {
    /// `act` picks the behaviour from the request and connection numbers, both counted from 0.
    pub async fn start(act: impl Fn(usize, usize) -> Behavior + Send + Sync + Copy + 'static) -> Self {
        let (Loopback { url, authority }, listener, acceptor) = listen().await;
        let (connections, requests) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let scope = Scope::root("webhook");
        let (inner, counts) = (scope.clone(), (connections.clone(), requests.clone()));
        let heads = Arc::new(Mutex::new(Vec::new()));
        let told = heads.clone();
        let reviews = Arc::new(Mutex::new(Vec::new()));
        let received = reviews.clone();
        scope.spawn("listen", async move {
            while let Ok((stream, _)) = listener.accept().await {
                counts.0.fetch_add(1, Ordering::SeqCst);
                let (acceptor, requests, told) = (acceptor.clone(), counts.1.clone(), told.clone());
                let received = received.clone();
                inner.spawn("serve", async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let mut stream = BufReader::new(stream);
                    let mut of_connection = 0;
                    while let Some((head, review)) = next(&mut stream).await {
                        told.lock().push(head);
                        received.lock().push(review.clone());
                        let act = act(requests.fetch_add(1, Ordering::SeqCst), of_connection);
                        of_connection += 1;
                        match act {
                            Behavior::Hang => std::future::pending().await,
                            Behavior::Close => break,
                            Behavior::Redirect => stream.write_all(REDIRECT).await.unwrap(),
                            Behavior::Busy(secs) => stream.write_all(&busy(secs)).await.unwrap(),
                            Behavior::Answer | Behavior::AnswerAndClose => {
                                stream.write_all(&allowed(&review)).await.unwrap()
                            }
                        }
                        if matches!(act, Behavior::AnswerAndClose) {
                            break;
                        }
                    }
                    let _ = stream.shutdown().await;
                });
            }
        });
        Self { url, authority, connections, requests, heads, reviews, scope }
    }

    /// Registers the webhook for all ConfigMaps.
    pub async fn configure(&self, world: &World, authority: &str) {
        self.configure_at(world, json!({"url": format!("{}/check", self.url)}), authority).await;
    }

    pub async fn configure_at(&self, world: &World, mut place: Tree, authority: &str) {
        place.set("caBundle", base64::Engine::encode(&base64::prelude::BASE64_STANDARD, authority));
        let hooks = json!([{
            "name": "hook.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 1,
            "clientConfig": place,
            "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        }]);
        let api_version = "admissionregistration.k8s.io/v1";
        let kind = "ValidatingWebhookConfiguration";
        let config = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "w"}, "webhooks": hooks});
        let at = format!("/apis/{api_version}/validatingwebhookconfigurations");
        world.send(&format!("DELETE {at}/w"), Tree::Null).await;
        assert_eq!(world.send(&format!("POST {at}"), config).await.0, 201);
    }

    pub async fn serve_behind_a_service(&self, world: &World) {
        serve_behind_a_service(world, self.port()).await;
    }

    /// Registers it as the aggregated API server of a group.
    pub async fn serve_a_group(&self, world: &World) {
        serve_a_group(world, self.port(), &self.authority).await;
    }

    pub fn port(&self) -> u16 {
        self.url.rsplit(':').next().unwrap().parse().unwrap()
    }

    /// The value of a header in each request, in order.
    pub fn told(&self, name: &str) -> Vec<String> {
        let heads = self.heads.lock();
        heads.iter().flatten().filter(|(said, _)| said == name).map(|(_, value)| value.clone()).collect()
    }

    /// The bodies of the requests since the last call.
    pub fn take_reviews(&self) -> Vec<Tree> {
        std::mem::take(&mut self.reviews.lock())
    }

    pub fn counts(&self) -> (usize, usize) {
        (self.connections.load(Ordering::SeqCst), self.requests.load(Ordering::SeqCst))
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.scope.cancel();
    }
}

/// Makes a loopback port the endpoint for port 8443 of the Service `hook`.
async fn serve_behind_a_service(world: &World, port: u16) {
    let spec = json!({"clusterIP": "None", "ports": [{"port": 8443}]});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"}, "spec": spec});
    assert_eq!(world.send("POST /api/v1/namespaces/default/services", service).await.0, 201);
    let metadata = json!({"name": "hook-1", "labels": {"kubernetes.io/service-name": "hook"}});
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4",
        "endpoints": [{"addresses": ["192.0.2.7"]}], "ports": [{"name": "", "port": port}],
    });
    let at = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    assert_eq!(world.send(&format!("POST {at}"), slice).await.0, 201);
}

/// Registers a loopback port as the server of `wardle.example.com/v1`.
pub async fn serve_a_group(world: &World, port: u16, authority: &str) {
    serve_behind_a_service(world, port).await;
    let spec = json!({
        "group": "wardle.example.com", "version": "v1", "groupPriorityMinimum": 10, "versionPriority": 1,
        "caBundle": base64::Engine::encode(&base64::prelude::BASE64_STANDARD, authority),
        "service": {"namespace": "default", "name": "hook", "port": 8443},
    });
    let (kind, metadata) = ("APIService", json!({"name": "v1.wardle.example.com"}));
    let api_version = "apiregistration.k8s.io/v1";
    let service = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec});
    assert_eq!(world.send(&format!("POST /apis/{api_version}/apiservices"), service).await.0, 201);
    crate::aggregate::start(&world.api, &world.api.scope);
}

/// The headers and the body of the next request.
async fn next(stream: &mut (impl AsyncBufReadExt + Unpin)) -> Option<(Vec<(String, String)>, Tree)> {
    let (mut length, mut head) = (0, Vec::new());
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.ok()? == 0 {
            return None;
        }
        match line.trim_end().to_ascii_lowercase().split_once(": ") {
            Some((name, value)) => {
                if name == "content-length" {
                    length = value.parse().unwrap();
                }
                head.push((name.to_owned(), value.to_owned()));
            }
            None if line.trim_end().is_empty() => break,
            None => (),
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    let body = if body.is_empty() { Tree::Null } else { serde_json::from_slice(&body).ok()? };
    Some((head, body))
}

fn busy(secs: u32) -> Vec<u8> {
    format!("HTTP/1.1 503 Service Unavailable\r\nRetry-After: {secs}\r\nContent-Length: 0\r\n\r\n").into_bytes()
}

fn allowed(review: &Tree) -> Vec<u8> {
    let response = json!({"uid": review.text("request.uid"), "allowed": true});
    let answer = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    let answer = answer.to_string();
    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{answer}", answer.len()).into_bytes()
}

/// Every address is on loopback.
struct Direct;

impl Dialer for Direct {
    fn kubelet<'a>(&'a self, _: &'a str, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<BoxWire>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn address<'a>(&'a self, _: &'a str, _: &'a str, port: u16, _: bool) -> BoxFuture<'a, io::Result<BoxWire>> {
        Box::pin(async move { Ok(Box::new(tokio::net::TcpStream::connect(("127.0.0.1", port)).await?) as BoxWire) })
    }
}

pub async fn world() -> World {
    world_of(Store::temporary().await, Arc::new(Direct)).await
}

pub async fn create(world: &World, name: &str) -> (u16, Tree) {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    world.send("POST /api/v1/namespaces/default/configmaps", object).await
}

pub async fn create_twenty(world: &World) {
    for number in 0..20 {
        let (code, told) = create(world, &format!("c{number}")).await;
        assert_eq!(code, 201, "{told}");
    }
}
