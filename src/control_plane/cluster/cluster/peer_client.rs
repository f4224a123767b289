//! Requests between servers, over the API port with client certificates.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{ADDRESS, FROM, HELLO, MESSAGES, Member, MemberDirectory, RENEWALS, ROTATE_TOKEN, STATE, VERSION};
use skiff_client::remote::{Endpoint, RemoteBackend, StreamBody, Undelivered, read};
use skiff_object::{Reason, Status};
use skiff_security::pki::Pki;
use skiff_security::{SecurityError, tls};
use skiff_store::{Network, NetworkError, PeerRequest};
use skiff_transport::Route;

/// Identities: the server itself, and a proxy that forwards requests of users.
const SERVER: &str = "server";
pub const PROXY: &str = "proxy";
/// The server's identity for tunnel traffic. It has a separate connection, so that it does not delay heartbeats.
const STREAMS: &str = "streams";
const MESSAGES_TIMEOUT: Duration = Duration::from_secs(3);
const STATE_TIMEOUT: Duration = Duration::from_secs(30);
/// A rotation of the token derives several keys, which takes seconds on a slow machine, and waits for the other servers.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(120);
const OTHER_TIMEOUT: Duration = Duration::from_secs(15);
const REMOVED: &str = "this server was removed from the cluster: to join again, stop it, move the folder `server` out of \
    its data directory, and start it with --server and --token";

/// What this server or witness knows of its own problems.
pub trait MemberHealth: Send + Sync {
    /// Returns the JSON with which this member answers [`super::HEALTH`].
    fn describe(&self) -> BoxFuture<'_, Vec<u8>>;

    fn metrics(&self) -> String;
}

/// Clones share the connections.
#[derive(Clone)]
pub struct PeerClient(Arc<Inner>);

struct Inner {
    directory: Arc<MemberDirectory>,
    own: OnceLock<Identity>,
    member: watch::Sender<Member>,
    remotes: Mutex<HashMap<String, Arc<RemoteBackend>>>,
    rejection: watch::Sender<Option<String>>,
    is_removed: watch::Sender<bool>,
    health: OnceLock<Weak<dyn MemberHealth>>,
}

struct Identity {
    server: rustls::ClientConfig,
    proxy: rustls::ClientConfig,
}

impl PeerClient {
    pub fn new(directory: Arc<MemberDirectory>) -> Self {
        Self(Arc::new(Inner {
            directory,
            own: OnceLock::new(),
            member: watch::Sender::default(),
            remotes: Mutex::default(),
            rejection: watch::Sender::default(),
            is_removed: watch::Sender::default(),
            health: OnceLock::new(),
        }))
    }

    pub fn directory(&self) -> &MemberDirectory {
        &self.0.directory
    }

    /// Why the other servers reject this one, while it has no leader.
    pub fn rejection(&self) -> Option<String> {
        let remembered = || self.0.is_removed.borrow().then(|| REMOVED.to_owned());
        self.0.rejection.borrow().clone().or_else(remembered)
    }

    /// Whether another server has shown that this one was removed, and no leader has been heard since.
    pub fn watch_removal(&self) -> watch::Receiver<bool> {
        self.0.is_removed.subscribe()
    }

    /// Lets the other servers ask for this member's problems, for as long as the caller keeps `health`.
    pub fn offer_health(&self, health: &Arc<dyn MemberHealth>) {
        let _ = self.0.health.set(Arc::downgrade(health));
    }

    pub(super) fn health(&self) -> Result<Arc<dyn MemberHealth>, Status> {
        let health = self.0.health.get().and_then(Weak::upgrade);
        health.ok_or_else(|| Status::new(Reason::ServiceUnavailable, "this server is starting or stopping"))
    }

    pub(super) fn set_removed(&self, is_removed: bool) {
        self.0.is_removed.send_if_modified(|known| std::mem::replace(known, is_removed) != is_removed);
    }

    pub(super) fn set_rejection(&self, why: Option<String>) {
        self.0.rejection.send_replace(why);
    }

    /// Sets the identity of this server. Requests fail before this.
    pub fn open(&self, member: Member, pki: &Pki) -> Result<(), SecurityError> {
        let authority = pki.server_ca.pem();
        let server = tls::client_config_as(authority, pki.server_client.current().clone())?;
        let proxy = tls::client_config_as(authority, pki.proxy_client.current().clone())?;
        self.0.member.send_replace(member);
        let _ = self.0.own.set(Identity { server, proxy });
        Ok(())
    }

    /// Uses new connections, which authenticate with renewed certificates, for later requests.
    pub(crate) fn reconnect(&self) {
        self.0.remotes.lock().values().for_each(|remote| remote.reconnect());
    }

    pub fn own(&self) -> Option<Member> {
        self.0.own.get().map(|_| self.0.member.borrow().clone())
    }

    /// This server's member object, which changes with its address.
    pub fn watch_own(&self) -> watch::Receiver<Member> {
        self.0.member.subscribe()
    }

    /// Changes the address that requests advertise to the other servers, and closes the connections from the previous
    /// one.
    pub fn advertise(&self, address: SocketAddr) {
        if self.0.member.send_if_modified(|own| std::mem::replace(&mut own.address, address.to_string()) != own.address)
        {
            tracing::info!(%address, "advertising this server's new address");
            self.0.directory.learn(self.0.member.borrow().clone());
            self.0.remotes.lock().values().for_each(|remote| remote.disconnect(|_| true));
        }
    }

    /// Records the names that this server's certificate has from now on.
    pub fn advertise_names(&self, sans: Vec<String>) {
        self.0.member.send_if_modified(|own| std::mem::replace(&mut own.sans, sans) != own.sans);
    }

    /// Sends a request to server `to`.
    pub async fn post(&self, to: u64, path: &str, body: Bytes) -> Result<Bytes, Undelivered> {
        let address = self.0.directory.address(to).ok_or_else(|| unknown_address(to))?;
        let limit = if path == ROTATE_TOKEN { ROTATION_TIMEOUT } else { OTHER_TIMEOUT };
        self.post_to(&address, path, body, limit).await
    }

    /// Sends a request to the server at `address`.
    pub async fn post_to(&self, address: &str, path: &str, body: Bytes, limit: Duration) -> Result<Bytes, Undelivered> {
        let request = Request::builder().method(Method::POST).uri(path).body(Full::new(body));
        let request = request.map_err(|error| unsent(Status::internal(error)))?;
        let (code, _, bytes) = self.send(SERVER, address, request, limit).await?;
        match code.is_success() {
            true => Ok(bytes),
            false => Err(unsent(Status::from_wire(code.as_u16(), &bytes))),
        }
    }

    /// Exchanges addresses of servers with the one at `address`.
    pub(crate) async fn hello(&self, address: &str) -> Result<(), Undelivered> {
        let answer = self.post_to(address, HELLO, Bytes::new(), MESSAGES_TIMEOUT).await?;
        let members: Vec<Member> = serde_json::from_slice(&answer).unwrap_or_default();
        let own = self.0.member.borrow().id.clone();
        for member in members.into_iter().filter(|member| member.id != own) {
            self.0.directory.learn_from_hearsay(member);
        }
        Ok(())
    }

    /// The answer to [`Self::hello`]. Without a leader, this server's member object cannot follow its address.
    pub(super) fn known_servers(&self) -> Vec<Member> {
        let own = self.0.member.borrow().clone();
        let mut servers = self.0.directory.all();
        for member in servers.iter_mut().filter(|member| member.id == own.id) {
            member.address.clone_from(&own.address);
        }
        servers
    }

    /// Asks the server at `address` for the members without naming this one, so that a removed server gets an answer too.
    pub(super) async fn members_at(&self, address: &str) -> Option<Vec<Member>> {
        let request = Request::builder().method(Method::POST).uri(HELLO).body(Full::new(Bytes::new())).ok()?;
        let (remote, mut request) = self.address_to(address, request).ok()?;
        request.headers_mut().remove(FROM);

        let asking = async {
            let response = remote.deliver(SERVER, request).await.ok().filter(|it| it.status().is_success())?;
            serde_json::from_slice(&read(response.into_body()).await.ok()?).ok()
        };
        tokio::time::timeout(MESSAGES_TIMEOUT, asking).await.ok()?
    }

    pub async fn send(
        &self,
        who: &str,
        address: &str,
        request: Request<Full<Bytes>>,
        limit: Duration,
    ) -> Result<(StatusCode, HeaderMap, Bytes), Undelivered> {
        let (remote, request) = self.address_to(address, request)?;
        let asking = async {
            let (head, body) = remote.deliver(who, request).await?.into_parts();
            let bytes = read(body).await.map_err(|status| Undelivered { status, was_sent: true })?;
            Ok((head.status, head.headers, bytes))
        };
        let late = |_| {
            Err(Undelivered {
                status: Status::new(Reason::Timeout, format!("no response from {address}")),
                was_sent: true,
            })
        };
        tokio::time::timeout(limit, asking).await.unwrap_or_else(late)
    }

    /// Sends a user's request whose response has no end.
    pub(super) async fn open_watch(
        &self,
        address: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, Undelivered> {
        let (remote, request) = self.address_to(address, request)?;
        remote.deliver(PROXY, request).await
    }

    /// Sends a bidirectional streaming request to the server at `address`.
    pub async fn stream(&self, address: &str, request: Request<StreamBody>) -> Result<Response<Incoming>, Undelivered> {
        let (remote, request) = self.address_to(address, request)?;
        remote.stream(STREAMS, request).await
    }

    /// The client for the server at `address`, and a request that identifies this server.
    fn address_to<B>(
        &self,
        address: &str,
        mut request: Request<B>,
    ) -> Result<(Arc<RemoteBackend>, Request<B>), Undelivered> {
        let Some(own) = self.0.own.get() else { return Err(unsent(Status::internal("the peer client is not open"))) };
        let member = self.0.member.borrow().clone();
        for (name, value) in [(FROM, member.id), (ADDRESS, member.address), (VERSION, member.version)] {
            let value = value.parse().map_err(|error| unsent(Status::internal(error)))?;
            request.headers_mut().insert(name, value);
        }
        Ok((self.remote(own, address)?, request))
    }

    fn remote(&self, own: &Identity, address: &str) -> Result<Arc<RemoteBackend>, Undelivered> {
        let mut remotes = self.0.remotes.lock();
        if let Some(remote) = remotes.get(address) {
            return Ok(remote.clone());
        }
        let endpoint =
            endpoint(address).ok_or_else(|| unsent(Status::internal(format!("invalid address {address:?}"))))?;
        let identities = [(SERVER, &own.server), (PROXY, &own.proxy), (STREAMS, &own.server)]
            .map(|(who, tls)| (who.to_owned(), tls.clone()));
        let remote = Arc::new(RemoteBackend::by_route(endpoint, Route::Direct, identities));
        remotes.insert(address.to_owned(), remote.clone());
        Ok(remote)
    }
}

impl Network for PeerClient {
    fn ask(&self, to: u64, ask: PeerRequest, body: Bytes) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        let peer_client = self.clone();
        Box::pin(async move {
            // An older server would accept this one as its leader, and then never ask why it gets no further.
            if let Some(version) = peer_client.0.directory.refused_version(to) {
                return Err(NetworkError::Unreachable { id: to, why: format!("its version {version:?} is refused") });
            }

            let address = peer_client.0.directory.address(to).ok_or(NetworkError::NoAddress { id: to })?;
            let (path, limit) = match ask {
                PeerRequest::Messages => (MESSAGES, MESSAGES_TIMEOUT),
                PeerRequest::State => (STATE, STATE_TIMEOUT),
                PeerRequest::Renewals => (RENEWALS, MESSAGES_TIMEOUT),
            };
            peer_client.post_to(&address, path, body, limit).await.map_err(|failure| {
                let why = failure.status.message.clone();
                match failure.status.is(Reason::Forbidden) {
                    true => NetworkError::Refused { id: to, why },
                    false => NetworkError::Unreachable { id: to, why },
                }
            })
        })
    }
}

/// `host:port`, with brackets around an IPv6 address.
pub fn endpoint(address: &str) -> Option<Endpoint> {
    let (host, port) = address.rsplit_once(':')?;
    Some(Endpoint { host: host.trim_matches(['[', ']']).to_owned(), port: port.parse().ok()? })
}

fn unknown_address(to: u64) -> Undelivered {
    unsent(Status::new(Reason::ServiceUnavailable, format!("the address of server {to:x} is unknown")))
}

fn unsent(status: Status) -> Undelivered {
    Undelivered { status, was_sent: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_to_a_server_without_an_address_can_be_repeated() {
        let failure = PeerClient::new(MemberDirectory::new()).post(0xab, MESSAGES, Bytes::new()).await.err().unwrap();
        assert!(!failure.was_sent && failure.status.is(Reason::ServiceUnavailable));
        assert_eq!(failure.status.message, "the address of server ab is unknown");
    }

    #[tokio::test]
    async fn a_refused_server_gets_no_messages_until_it_calls_with_another_version() {
        let client = PeerClient::new(MemberDirectory::new());
        let send = || client.ask(2, PeerRequest::Messages, Bytes::new());

        assert!(client.directory().check_version(2, "v1.36.2+skiff0.4.0").is_err());
        assert!(send().await.unwrap_err().to_string().contains("is refused"));

        client.directory().check_version(2, skiff_base::version::VERSION).unwrap();
        assert_eq!(send().await, Err(NetworkError::NoAddress { id: 2 }));
    }
}
