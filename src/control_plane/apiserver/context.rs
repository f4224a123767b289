//! Per-request state.
//!
//! The router's layers fill in [`RequestState`]. Handlers receive a [`RequestContext`].

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::{FromRequestParts, Request};
use futures_util::future::BoxFuture;
use http::header::{self, HeaderMap};
use http::request::Parts;
use http::{Method, Uri};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;

use skiff_object::{Status, User};
use skiff_security::pki::{PROXY_USER, SERVER_USER};
use skiff_transport::listener::{Class, Place, Source};

use super::authn::ANONYMOUS;
use super::authz::is_node;
use super::costly::party;
use super::flow::Seat;
use super::layers::revocation::Credential;
use super::negotiate;
use super::request::RequestLine;

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    pub address: SocketAddr,
    /// The TLS client certificate chain, or empty.
    pub certificates: Vec<CertificateDer<'static>>,
    /// `None` without a listener.
    pub place: Option<Arc<Place>>,
}

impl Peer {
    /// Moves the connection out of the limits for anonymous clients, with the first user that has authenticated on it.
    pub(crate) fn identify(&self, user: &User) {
        let Some(place) = self.place.as_ref().filter(|place| place.is_anonymous() && user.name != ANONYMOUS) else {
            return;
        };
        // All agents watch policies as this one user.
        let is_member = is_node(user) || [SERVER_USER, PROXY_USER].contains(&user.name.as_str());
        place.identify(if is_member { Class::Member } else { Class::User }, Source::Account(party(user).into()));
    }
}

/// Request state, stored in the request's extensions. Each field is set once, by its layer.
pub struct RequestState {
    pub line: RequestLine,
    pub peer: Arc<Peer>,
    /// Arrival time, relative to process start.
    pub received: Duration,
    user: OnceLock<Arc<User>>,
    /// Only long-running requests keep their credential.
    credential: OnceLock<Credential>,
    seat: Mutex<Option<Seat>>,
}

impl RequestState {
    pub fn new(request: &Request, peer: Arc<Peer>, received: Duration) -> Arc<Self> {
        let uri = request.uri();
        let line = RequestLine::read(request.method().as_str(), uri.path(), uri.query().unwrap_or_default());
        Arc::new(Self {
            line,
            peer,
            received,
            user: OnceLock::new(),
            credential: OnceLock::new(),
            seat: Mutex::default(),
        })
    }

    /// The request's user, or an empty one before authentication.
    pub fn user(&self) -> Arc<User> {
        self.user.get().cloned().unwrap_or_default()
    }

    pub(crate) fn set_user(&self, user: Arc<User>) {
        let _ = self.user.set(user);
    }

    pub(crate) fn credential(&self) -> Option<&Credential> {
        self.credential.get()
    }

    pub(crate) fn set_credential(&self, credential: Credential) {
        let _ = self.credential.set(credential);
    }

    pub(crate) fn set_seat(&self, seat: Seat) {
        *self.seat.lock() = Some(seat);
    }
}

/// A request without its body.
pub struct RequestContext {
    progress: Arc<RequestState>,
    pub uri: Uri,
    pub method: Method,
    pub headers: HeaderMap,
    pub user: Arc<User>,
    seat: Mutex<Option<Seat>>,
    /// The connection, if the client requested a protocol upgrade.
    pub upgrade: Option<OnUpgrade>,
}

/// A connection that is about to switch protocols.
pub(crate) struct Upgrade {
    pub connection: OnUpgrade,
    /// Returns when the request's credential has ended. The connection must then be closed.
    pub revoked: BoxFuture<'static, ()>,
}

impl<S: Sync> FromRequestParts<S> for RequestContext {
    type Rejection = Status;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Status> {
        let progress: Option<Arc<RequestState>> = parts.extensions.remove();
        let progress = progress.ok_or_else(|| Status::internal("the request did not pass the server's layers"))?;
        Ok(Self::new(progress, parts))
    }
}

impl Deref for RequestContext {
    type Target = RequestState;

    fn deref(&self) -> &RequestState {
        &self.progress
    }
}

impl RequestContext {
    /// Takes what it needs out of `parts`, and the seat out of `progress`.
    pub(super) fn new(progress: Arc<RequestState>, parts: &mut Parts) -> Self {
        let seat = progress.seat.lock().take();
        Self {
            uri: std::mem::take(&mut parts.uri),
            method: parts.method.clone(),
            headers: std::mem::take(&mut parts.headers),
            user: progress.user(),
            seat: Mutex::new(seat),
            upgrade: parts.extensions.remove(),
            progress,
        }
    }

    pub(crate) fn take_upgrade(&mut self) -> Option<Upgrade> {
        let connection = self.upgrade.take()?;
        let revoked: BoxFuture<'static, ()> = match self.credential() {
            Some(credential) => credential.ended(),
            None => Box::pin(std::future::pending()),
        };
        Some(Upgrade { connection, revoked })
    }

    /// The flow control seat, to keep it after the response has started, or to give it up early.
    pub(crate) fn take_seat(&self) -> Option<Seat> {
        self.seat.lock().take()
    }

    pub fn header(&self, name: impl header::AsHeaderName) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Whether the client asked for indented output.
    pub(crate) fn pretty(&self) -> bool {
        negotiate::is_pretty(&self.line, self.header(header::USER_AGENT))
    }

    pub(super) fn accepts_gzip(&self) -> bool {
        self.header(header::ACCEPT_ENCODING)
            .split(',')
            .any(|coding| coding.split(';').next().is_some_and(|c| c.trim() == "gzip"))
    }
}
