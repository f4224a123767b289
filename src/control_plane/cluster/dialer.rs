//! How the API reaches kubelets, pods and services of this cluster.
//!
//! Connections use the node's tunnel, to this server or to a peer. Nodes without one are
//! dialed directly once they have shown that they belong to this cluster and not to a copy. Servers reach each other's
//! nodes in the same way, so machines need only one open port.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select, select_ok};
use http::{Request, StatusCode};
use rustls::ClientConfig;
use tokio::time::{Instant, sleep, timeout};

use super::authority::{Authority, Target};
use super::cluster::{Member, PeerClient};
use skiff_apiserver::subresources::connect::{BoxWire, Dialer};
use skiff_base::address;
use skiff_client::remote::read;
use skiff_object::Status;
use skiff_security::pki::{Pki, node_server};
use skiff_security::{SecurityError, tls, x509};
use skiff_store::Store;
use skiff_transport::{self as transport, Connector, Route, Scheme, resolver};
use skiff_tunnel::{CONNECT, HAS_NODE, KUBELET, NODE_NAME, Sessions, TARGET, body_of, bytes_of, connection, writer};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take to respond before other servers are asked too.
const FALLBACK_DELAY: Duration = Duration::from_secs(2);
/// Timeout for asking a peer whether it can reach a node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// After a restart of this server, a node that is about to call gets this long.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(8);
const CONTACT_INTERVAL: Duration = Duration::from_millis(250);

pub struct ClusterDialer {
    store: Store,
    authority: Authority,
    kubelets: Arc<ClientConfig>,
    unverified: Arc<ClientConfig>,
    /// The tunnel sessions of nodes with this server.
    pub sessions: Arc<Sessions>,
    peer_client: PeerClient,
    own: Option<OwnNode>,
}

/// The node in this process.
pub struct OwnNode {
    pub name: String,
    pub kubelet: SocketAddr,
}

impl ClusterDialer {
    pub fn new(pki: &Pki, store: Store, peer_client: PeerClient, own: Option<OwnNode>) -> Result<Self, SecurityError> {
        let kubelets = tls::client_config_as(pki.server_ca.pem(), pki.kubelet_client.current().clone())?;
        Ok(Self {
            authority: Authority::new(store.clone()),
            store,
            kubelets: Arc::new(kubelets),
            unverified: Arc::new(tls::unverified_client_config(None)?),
            sessions: Arc::default(),
            peer_client,
            own,
        })
    }

    /// Whether this server can reach a node without going through a peer.
    pub(crate) fn reaches(&self, node: &str) -> bool {
        self.is_own(node) || self.sessions.has(node)
    }

    fn is_own(&self, node: &str) -> bool {
        self.own.as_ref().is_some_and(|own| own.name == node)
    }

    /// Dials `target` on a node on behalf of a peer; `None` if this server cannot reach the node.
    pub(crate) async fn connect_for_peer(&self, node: &str, target: &str) -> Option<io::Result<BoxWire>> {
        if let Some(own) = self.own.as_ref().filter(|own| own.name == node) {
            let address = match target {
                KUBELET => Ok(own.kubelet),
                address => address.parse().map_err(|_| io::Error::other(format!("invalid address {address:?}"))),
            };
            return Some(with_connect_timeout(async move { connect_address(address?).await }).await);
        }
        let late = |_| Some(Err(io::ErrorKind::TimedOut.into()));
        timeout(CONNECT_TIMEOUT, self.through_session(node, target)).await.unwrap_or_else(late)
    }

    async fn through_session(&self, node: &str, target: &str) -> Option<io::Result<BoxWire>> {
        let connected = self.sessions.dial(node, target).await?;
        Some(connected.map(|connection| Box::new(connection) as BoxWire))
    }

    /// As [`Self::through_tunnel`], but `None` only if the node may be dialed directly.
    async fn unless_direct(&self, node: &str, target: &str) -> Option<io::Result<BoxWire>> {
        if node.is_empty() || self.is_own(node) {
            return None;
        }
        let kind = if target == KUBELET { Target::Kubelet } else { Target::Address };
        let deadline = Instant::now() + CONTACT_TIMEOUT;
        loop {
            let wire = self.through_tunnel(node, target).await;
            if wire.is_some() || self.authority.covers(node, kind) {
                return wire;
            }
            if Instant::now() >= deadline {
                let why = format!("node {node} has not connected to this server since its start or restore");
                return Some(Err(io::Error::other(why)));
            }
            sleep(CONTACT_INTERVAL).await;
        }
    }

    /// A connection to `target` through the tunnel of another machine's node; `None` if it has none.
    async fn through_tunnel(&self, node: &str, target: &str) -> Option<io::Result<BoxWire>> {
        if !self.sessions.has(node) {
            return self.through_peer(node, target).await;
        }
        let mut own = pin!(self.through_session(node, target));
        match timeout(FALLBACK_DELAY, own.as_mut()).await {
            Ok(Some(connected)) => return Some(connected),
            Ok(None) => return self.through_peer(node, target).await,
            Err(_) => (),
        }
        // The session with this server may be dead but undetected, while one with a peer still works.
        match select(own, pin!(self.through_peer(node, target))).await {
            Either::Left((Some(connected), _)) | Either::Right((Some(connected), _)) => Some(connected),
            Either::Left((None, peer)) => peer.await,
            Either::Right((None, own)) => own.await,
        }
    }

    async fn through_peer(&self, node: &str, target: &str) -> Option<io::Result<BoxWire>> {
        let server = self.server_of(node).await?;
        let (near, written) = writer();
        let request = Request::post(CONNECT).header(NODE_NAME, node).header(TARGET, target);
        let request = request.body(body_of(written)).ok()?;
        let answer = match self.peer_client.stream(&server, request).await {
            Ok(answer) => answer,
            Err(failure) => {
                tracing::debug!(server, node, status = %failure.status, "cannot reach a node through another server");
                return None;
            }
        };
        match answer.status() {
            StatusCode::OK => Some(Ok(Box::new(connection(bytes_of(answer.into_body()), near)))),
            StatusCode::NOT_FOUND | StatusCode::FORBIDDEN => None,
            code => {
                let error_message =
                    read(answer.into_body()).await.map(|bytes| Status::from_wire(code.as_u16(), &bytes).message);
                Some(Err(io::Error::other(error_message.unwrap_or_else(|status| status.message))))
            }
        }
    }

    /// The address of a peer that can reach a node: the one that runs it, or one that reports a session with it.
    async fn server_of(&self, node: &str) -> Option<String> {
        let own = self.peer_client.own()?.id.clone();
        // The directory may also know the servers of the cluster that this one was restored from, or a copy of it.
        let members = self.store.members().borrow().clone();
        let is_other = |it: &Member| it.id != own && !it.is_witness && !it.is_removed && members.contains(it.number());
        let others: Vec<Member> = self.peer_client.directory().all().into_iter().filter(is_other).collect();
        if let Some(server) = others.iter().find(|it| it.name == node) {
            return Some(server.address.clone());
        }
        if others.is_empty() {
            return None;
        }
        let asking = others.into_iter().map(|server| Box::pin(self.probe_peer(server.address, node)));
        select_ok(asking).await.ok().map(|(address, _)| address)
    }

    async fn probe_peer(&self, server: String, node: &str) -> Result<String, ()> {
        let answer = self.peer_client.post_to(&server, HAS_NODE, node.to_owned().into(), PROBE_TIMEOUT).await;
        answer.map(|_| server).map_err(drop)
    }
}

impl Dialer for ClusterDialer {
    fn kubelet<'a>(&'a self, node: &'a str, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<BoxWire>> {
        Box::pin(with_connect_timeout(async move {
            // The node's address may have changed since its certificate was issued; its name has not.
            let (wire, name) = match self.unless_direct(node, KUBELET).await {
                Some(wire) => (wire?, node),
                None => match self.own.as_ref().filter(|own| own.name == node) {
                    Some(own) => (connect_address(own.kubelet).await?, node),
                    None => (connect(host, port, Route::Direct).await?, host),
                },
            };
            secure_kubelet(self.kubelets.clone(), node, name, wire).await
        }))
    }

    fn address<'a>(&'a self, node: &'a str, host: &'a str, port: u16, tls: bool) -> BoxFuture<'a, io::Result<BoxWire>> {
        Box::pin(with_connect_timeout(async move {
            let wire = match self.unless_direct(node, &address::join_host_port(host, port)).await {
                Some(wire) => wire?,
                // Endpoints are addresses. A name is that of a webhook's URL or of an ExternalName Service.
                None if node.is_empty() && host.parse::<IpAddr>().is_err() => {
                    connect(host, port, Route::External(Scheme::Https)).await?
                }
                None if host.parse::<IpAddr>().is_err() => connect_to_host_name(host, port).await?,
                None => connect(host, port, Route::Direct).await?,
            };
            if tls { secure(self.unverified.clone(), host, wire).await } else { Ok(wire) }
        }))
    }
}

async fn secure(config: Arc<ClientConfig>, name: &str, wire: BoxWire) -> io::Result<BoxWire> {
    Ok(Box::new(transport::secure(config, name, wire).await?))
}

/// Starts TLS with the kubelet of `node`, whose certificate has `host` among its names.
///
/// A node chooses its address and port, and what its tunnel leads to. Requests to kubelets carry an administrator's
/// certificate, which the API and all other kubelets accept too, so the peer has to be this very kubelet.
async fn secure_kubelet(config: Arc<ClientConfig>, node: &str, host: &str, wire: BoxWire) -> io::Result<BoxWire> {
    let stream = transport::secure(config, host, wire).await?;

    let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let subject = leaf.and_then(|leaf| x509::certificate_info(leaf)).map(|info| info.common_name).unwrap_or_default();
    let expected = node_server(node, Vec::new()).common_name;
    if subject != expected {
        return Err(io::Error::other(format!("the kubelet's certificate is for {subject:?}, not for {expected:?}")));
    }
    Ok(Box::new(stream))
}

/// Connects to a name from a Node's status. It is resolved once, so that the addresses are those that were checked.
async fn connect_to_host_name(host: &str, port: u16) -> io::Result<BoxWire> {
    let mut result = Err(io::Error::other(format!("{host} has no address")));
    for address in proxyable(resolver::lookup(host, port).await?)? {
        result = connect_address(address).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

/// A node must not lead this server to its own loopback interface or to a metadata service.
fn proxyable(addresses: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    match addresses.iter().all(|it| address::is_global_unicast(it.ip())) {
        true => Ok(addresses),
        false => Err(io::Error::other("address not allowed")),
    }
}

async fn connect_address(address: SocketAddr) -> io::Result<BoxWire> {
    Ok(Box::new(transport::tcp(address).await?))
}

async fn connect(host: &str, port: u16, route: Route) -> io::Result<BoxWire> {
    Ok(Box::new(Connector { route, ..Connector::new(host, port) }.connect().await?))
}

async fn with_connect_timeout(connecting: impl Future<Output = io::Result<BoxWire>>) -> io::Result<BoxWire> {
    timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::certificate_manager::test_server::{TestServer, now_secs};
    use skiff_base::service::Scope;
    use skiff_transport::listener::{Limits, PER_SOURCE_DEFAULT};

    #[tokio::test]
    async fn a_nodes_address_leads_neither_to_the_api_nor_to_another_kubelet() {
        let folder = tempfile::tempdir().unwrap();
        let scope = Scope::root("test");
        let now = now_secs();
        let sans = vec!["127.0.0.1".to_owned()];
        let pki = Arc::new(Pki::open(folder.path(), sans.clone(), now).unwrap());

        let (server, api) = TestServer::start(&pki, &scope, Box::new(|_| None)).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let kubelet_port = listener.local_addr().unwrap().port();
        let config = tls::server_config(pki.node("n1", sans, now).unwrap(), &[]).unwrap();
        skiff_apiserver::server::serve(server, listener, config, Limits::authenticating(PER_SOURCE_DEFAULT), &scope);

        let client =
            Arc::new(tls::client_config_as(pki.server_ca.pem(), pki.kubelet_client.current().clone()).unwrap());
        let refusal = async |node, port| {
            let wire = connect_address((Ipv4Addr::LOCALHOST, port).into()).await.unwrap();
            secure_kubelet(client.clone(), node, "127.0.0.1", wire).await.err().map(|error| error.to_string())
        };
        assert_eq!(refusal("n1", kubelet_port).await, None);
        assert!(refusal("n2", kubelet_port).await.unwrap().contains("is for \"system:node:n1\""));
        assert!(refusal("n1", api.port).await.unwrap().contains("is for \"kube-apiserver\""));
        scope.cancel();
    }

    #[test]
    fn a_nodes_host_name_may_not_stand_for_a_local_address() {
        let is_allowed =
            |addresses: &[&str]| proxyable(addresses.iter().map(|it| it.parse().unwrap()).collect()).is_ok();
        assert!(is_allowed(&["192.0.2.1:80", "[2001:db8::1]:80"]));
        assert!(!is_allowed(&["192.0.2.1:80", "127.0.0.1:80"]));
        assert!(!is_allowed(&["[fe80::1]:80"]));
    }

    #[tokio::test]
    async fn a_host_name_that_stands_for_loopback_is_not_connected_to() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // With brackets it is no IP address, and the resolver needs no name server for it.
        let refused = connect_to_host_name("[127.0.0.1]", listener.local_addr().unwrap().port()).await;
        assert_eq!(refused.err().unwrap().to_string(), "address not allowed");
    }

    #[tokio::test]
    async fn a_pod_is_reached_over_tls_whatever_its_certificate_names() {
        let folder = tempfile::tempdir().unwrap();
        let scope = Scope::root("test");
        let pki = Arc::new(Pki::open(folder.path(), Vec::new(), now_secs()).unwrap());
        let (_, pod) = TestServer::start(&pki, &scope, Box::new(|_| None)).await;
        let mut config = tls::unverified_client_config(None).unwrap();
        config.alpn_protocols.clear();

        let wire = connect_address((Ipv4Addr::LOCALHOST, pod.port).into()).await.unwrap();
        let mut wire = secure(Arc::new(config), "pod.test", wire).await.unwrap();
        wire.write_all(b"GET /open HTTP/1.1\r\nhost: pod.test\r\n\r\n").await.unwrap();
        wire.flush().await.unwrap();

        let mut start = [0; 12];
        wire.read_exact(&mut start).await.unwrap();
        assert_eq!(&start, b"HTTP/1.1 200");
        scope.cancel();
    }
}
