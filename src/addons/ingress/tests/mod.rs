//! Tests from YAML to responses: the translation, the real server and real backends on the loopback interface.

mod addresses;
mod advisories;
mod auth;
mod backend;
mod challenges;
mod chart;
mod classes;
mod containment;
mod gateway;
mod guards;
mod ingress;
mod isolation;
mod limits;
mod middlewares;
mod priorities;
mod protocols;
mod reservations;
mod routers;
mod snippets;
mod traefik;
mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::client::TlsStream;

use super::feed;
use super::process::{Settings, Tables};
use super::server::{Listeners, Server};
use super::traefik::state::{self, State};
use super::translate::{Inputs, Memo, Network, Translation, translate};
use skiff_base::service::Scope;
use skiff_client::{ObjectEvent, Snapshot};
use skiff_object::codec::yaml;
use skiff_object::kind::{BUILT_IN, INGRESS_CLASS};
use skiff_object::view::gateway::KINDS;
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree, TreePath};
use skiff_sandbox::{Endpoint, Entry, Protocol, ResidentMemory, Update};
use skiff_security::tls;

const NOW: i64 = 1_800_000_000;
const ROLE: &str = "- {kind: ClusterRole, name: 'system:skiff:ingress-traefik'}\n";
const MEMORY_BYTES: u64 = 32 << 20;

struct Proxy {
    listeners: Listeners,
    memo: Memo,
    revision: u64,
    /// Objects that every `apply` includes.
    base: String,
    http: u16,
    https: u16,
    events: Arc<Mutex<Vec<ObjectEvent>>>,
    /// Of the last `apply`.
    translation: Translation,
    reserved: Vec<TcpSocket>,
    /// The open ones.
    ports: BTreeSet<u16>,
    /// What the process has received for the last `apply`.
    sent: BTreeMap<String, Entry>,
    /// What a leader has decided. It decides only if the objects include [`ROLE`].
    decided: Option<State>,
}

impl Proxy {
    /// With the Services `a`, `b` and `c`.
    async fn new() -> Self {
        let events = Arc::new(Mutex::new(Vec::new()));
        let sink = events.clone();
        let sink = Box::new(move |event| sink.lock().push(event));
        let listeners =
            Listeners::new(Server::new(&Scope::root("test"), "n1", ResidentMemory::unmeasured(MEMORY_BYTES), sink))
                .unwrap();
        let (memo, base, translation, reserved, ports, sent) = Default::default();
        let mut proxy = Self {
            listeners,
            memo,
            revision: 0,
            base,
            http: 0,
            https: 0,
            events,
            translation,
            reserved,
            ports,
            sent,
            decided: None,
        };
        (proxy.http, proxy.https) = (proxy.reserve(), proxy.reserve());
        proxy.base = class("") + "- {kind: GatewayClass, name: skiff, spec: {controllerName: skiff.io/ingress}}\n";
        for name in ["a", "b", "c"] {
            proxy.service(name, &[backend::echo(name).await]);
        }
        proxy
    }

    /// As [`Self::new`], in a cluster that has begun with this version.
    async fn of_new_cluster() -> Self {
        let mut proxy = Self::new().await;
        proxy.base.insert_str(0, ROLE);
        proxy
    }

    /// A port on which nothing listens, and which the kernel gives to no other test.
    fn reserve(&mut self) -> u16 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        self.reserved.push(socket);
        self.reserved.last().unwrap().local_addr().unwrap().port()
    }

    fn service(&mut self, name: &str, ports: &[u16]) {
        self.base += &format!("- {{kind: Service, name: {name}, spec: {{ports: [{{port: 80, protocol: TCP}}]}}}}\n");
        for port in ports {
            self.base += &format!(
                "- {{kind: EndpointSlice, name: {name}-{port}, metadata: {{labels: {{kubernetes.io/service-name: {name}}}}}, \
                 ports: [{{port: {port}}}], endpoints: [{{addresses: [127.0.0.1]}}]}}\n"
            );
        }
    }

    /// Serves a YAML list of objects, the oldest first. `name` may have a namespace before a slash.
    fn apply(&mut self, text: &str) {
        let text = format!("{}{text}", self.base);
        let text = text.replace("$https", &self.https.to_string()).replace("$http", &self.http.to_string());
        let trees: Vec<Tree> = serde_json::from_slice(&yaml::documents(text.as_bytes()).unwrap()[0]).unwrap();
        let objects = trees.into_iter().map(|mut tree| {
            self.revision += 1;
            let kind = BUILT_IN
                .iter()
                .chain(&KINDS)
                .chain(&crate::traefik::KINDS)
                .copied()
                .chain([&crate::traefik::CHART_CONFIG])
                .find(|kind| kind.kind == tree.text("kind") && [&*kind.group, ""].contains(&tree.text("group")))
                .unwrap();
            let (namespace, name) = tree.text("name").split_once('/').unwrap_or(("default", tree.text("name")));
            let key = kind.key(namespace, name);
            tree.set_default(
                "metadata.creationTimestamp",
                Timestamp::from_secs(NOW + self.revision as i64).to_string(),
            );
            tree.set("metadata.uid", key.as_str());
            Object::new(key, Revision(self.revision), tree.to_string().into())
        });
        let objects: Vec<ObjectRef> = objects.collect();
        let of_chart = self.decide(&objects);
        let snap = self.snapshot(&objects);
        let (secrets, addresses) = (|key: &Key| snap.object(key).cloned(), [[192, 0, 2, 1].into()]);
        let pod_networks = ["198.51.100.0/24".parse().unwrap()];
        let inputs = Inputs {
            routes: &snap,
            services: &snap,
            secrets: &secrets,
            cluster_domain: "cluster.local",
            network: Network { policies: Some(&snap), pod_networks: &pod_networks, node: Some("n1") },
            addresses: Some(&addresses),
            enter: &|object| (object.key().name() != "skipped").then(Default::default),
        };
        self.translation = translate(inputs, &mut self.memo);
        self.translation.warnings.extend(of_chart);

        // As on a node, the table that is served comes only from the objects that the process is sent.
        self.sent = feed::entries(inputs, &self.translation.references);
        let changes = self.sent.iter().map(|(key, entry)| (key.clone(), Some(entry.clone()))).collect();
        let settings =
            Settings { node: "n1".into(), cluster_domain: "cluster.local".into(), pod_networks: pod_networks.into() };
        self.listeners.serve(Tables::default().next(&Update { is_complete: true, changes }, &settings));
        self.open_ports();
    }

    fn decide(&mut self, objects: &[ObjectRef]) -> Vec<ObjectEvent> {
        let Some((state, warnings)) = State::decide(&self.snapshot(objects)) else { return Vec::new() };
        self.decided = Some(state);
        warnings
    }

    fn snapshot(&self, objects: &[ObjectRef]) -> Snapshot {
        let annotated = |object: &ObjectRef| match &self.decided {
            Some(state) if *object.key() == INGRESS_CLASS.key("", "skiff") => {
                let mut tree = object.tree();
                tree["metadata"]["annotations"][state::ANNOTATION] = serde_json::to_string(state).unwrap().into();
                Object::new(object.key().clone(), object.revision(), tree.to_string().into())
            }
            _ => object.clone(),
        };
        Snapshot::of(objects.iter().map(annotated), Timestamp::from_secs(NOW))
    }

    /// Ports stay open, so that a test may reuse them at once.
    fn open_ports(&mut self) {
        let is_reserved = |port: &u16| self.reserved.iter().any(|it| it.local_addr().unwrap().port() == *port);
        for port in self.translation.table.ports.keys().map(|(port, _)| *port).filter(is_reserved) {
            if self.ports.insert(port) {
                let endpoint = Endpoint { protocol: Protocol::Tcp, address: (Ipv4Addr::LOCALHOST, port).into() };
                self.listeners.listen(port, endpoint.bind().unwrap()).unwrap();
            }
        }
    }

    async fn raw(&self, request: &str) -> String {
        exchange(connect(self.http).await, request).await
    }

    /// The response to `[METHOD ]host/path[|header]...`.
    async fn get(&self, line: &str) -> String {
        self.raw(&request(line)).await
    }

    /// Checks that each response contains a text.
    async fn check(&self, cases: &[(&str, &str)]) {
        for (line, expected) in cases {
            let response = self.get(line).await;
            assert!(response.contains(expected), "{line}: expected {expected:?} in\n{response}");
        }
    }

    /// Connects with TLS, trusting only `certificate`.
    async fn tls(&self, name: &str, certificate: &str, protocol: &str) -> std::io::Result<TlsStream<TcpStream>> {
        let mut config = tls::client_config(certificate, None).unwrap();
        config.alpn_protocols = vec![protocol.into()];
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        connector.connect(name.to_owned().try_into().unwrap(), connect(self.https).await).await
    }

    /// Waits for a warning of the translation or the server, as `name reason: message`.
    async fn warned(&self, expected: &str) {
        let all = || {
            let line = |it: &ObjectEvent| format!("{} {}: {}\n", it.regarding.name, it.reason, it.message);
            self.events.lock().iter().chain(&self.translation.warnings).map(line).collect::<String>()
        };
        let found = eventually(async || all().contains(expected).then_some(())).await;
        assert!(found.is_some(), "expected {expected:?} in\n{}", all());
    }
}

async fn eventually<T>(attempt: impl AsyncFn() -> Option<T>) -> Option<T> {
    for _ in 0..3000 {
        if let Some(found) = attempt().await {
            return Some(found);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    None
}

async fn connect(port: u16) -> TcpStream {
    eventually(async || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.ok()).await.expect("an open port")
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    // A server that rejects a request may reset the connection after its response.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut response = Vec::new();
    let _ = tokio::time::timeout(Duration::from_secs(50), stream.read_to_end(&mut response)).await.expect("an end");
    String::from_utf8_lossy(&response).into_owned()
}

fn request(line: &str) -> String {
    let mut parts = line.split('|');
    let url = parts.next().unwrap();
    let (method, url) = url.split_once(' ').unwrap_or(("GET", url));
    let (host, path) = url.split_once('/').unwrap();
    let headers: String = parts.flat_map(|header| [header, "\r\n"]).collect();
    format!("{method} /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n")
}

fn class(annotations: &str) -> String {
    format!(
        "- {{kind: IngressClass, name: skiff, spec: {{controller: skiff.io/ingress}}, metadata: {{annotations: \
         {{ingress.skiff.io/http-port: '$http', ingress.skiff.io/https-port: '$https', {annotations}}}}}}}\n"
    )
}

/// An Ingress from `[=]host/path service [annotation=value]...`, with more fields for its spec.
fn ingress(name: &str, line: &str, spec: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let (kind, url) = words[0].strip_prefix('=').map_or(("Prefix", words[0]), |url| ("Exact", url));
    let ((host, path), service) = (url.split_once('/').unwrap(), words[1]);
    let annotation = |word: &&str| format!("nginx.ingress.kubernetes.io/{}'", word.replacen('=', ": '", 1));
    let annotations = words[2..].iter().map(annotation).collect::<Vec<_>>().join(", ");
    format!(
        "- {{kind: Ingress, name: {name}, metadata: {{annotations: {{{annotations}}}}}, spec: {{rules: [{{host: '{host}', http: \
         {{paths: [{{path: '/{path}', pathType: {kind}, backend: {{service: {{name: {service}, port: {{number: 80}}}}}}}}]}}}}], {spec}}}}}\n"
    )
}

fn ingresses(lines: &[&str]) -> String {
    lines.iter().enumerate().map(|(number, line)| ingress(&format!("i{number}"), line, "")).collect()
}

/// Certificate and key in PEM.
fn certificate(host: &str) -> (String, String) {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    (made.cert.pem(), made.signing_key.serialize_pem())
}

fn secret(name: &str, certificate: impl AsRef<[u8]>, key: &str) -> String {
    let (certificate, key) = (BASE64_STANDARD.encode(certificate), BASE64_STANDARD.encode(key));
    format!("- {{kind: Secret, name: {name}, data: {{tls.crt: {certificate}, tls.key: {key}}}}}\n")
}
