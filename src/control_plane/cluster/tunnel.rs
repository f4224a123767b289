//! The server's endpoints for tunnels: agents keep sessions here, and other servers ask for connections to their nodes.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use http::HeaderMap;

use super::dialer::ClusterDialer;
use skiff_apiserver::Api;
use skiff_apiserver::answer::{Answer, LongRunningResponse, read_body_up_to, text};
use skiff_apiserver::authz::is_node;
use skiff_apiserver::context::RequestState;
use skiff_apiserver::extension::Credential;
use skiff_base::metrics::Samples;
use skiff_base::service::Scope;
use skiff_object::{Reason, Status, User};
use skiff_security::pki::SERVER_USER;
use skiff_transport::relay::{self, Side, Writer};
use skiff_tunnel::{
    CONNECT, HAS_NODE, NODE_NAME, SESSION, STREAM, STREAM_ERROR, STREAM_ID, TARGET, bytes_of, connection, writer,
};

const NAME_BYTES_MAX: usize = 256;

pub struct TunnelServer {
    pub api: Arc<Api>,
    pub dialer: Arc<ClusterDialer>,
}

type Server = State<Arc<TunnelServer>>;
type RequestExtension = axum::Extension<Arc<RequestState>>;

impl TunnelServer {
    pub fn routes(self: Arc<Self>) -> Router {
        Router::new()
            .route(SESSION, post(session))
            .route(STREAM, post(stream))
            .route(HAS_NODE, post(has_node))
            .route(CONNECT, post(connect))
            .with_state(self)
    }

    pub fn metrics(&self) -> String {
        let mut page = String::new();
        Samples::new(&mut page, "skiff_tunnel_nodes", "gauge", "Number of nodes with a tunnel to this server.")
            .add(&[], self.dialer.sessions.count());
        page
    }

    fn user(&self, progress: &RequestState) -> Result<Arc<User>, Status> {
        self.api.authn.authenticate(&HeaderMap::new(), &progress.peer.certificates, &progress.line.path)
    }

    /// The name of the calling node.
    pub fn node(&self, progress: &RequestState) -> Result<String, Status> {
        let user = self.user(progress)?;
        let name = user.name.strip_prefix("system:node:").filter(|_| is_node(&user));
        name.map(str::to_owned).ok_or_else(|| forbidden("only nodes of this cluster may use this endpoint"))
    }

    /// Returns the caller's certificate as the credential with which its request has to end.
    fn credential(&self, progress: &RequestState) -> Result<Credential, Status> {
        let credential = Credential::of(&self.api, &progress.peer, &HeaderMap::new(), &self.user(progress)?.name);
        credential.ok_or_else(|| forbidden("this endpoint needs a client certificate"))
    }

    fn check_server(&self, progress: &RequestState) -> Result<(), Status> {
        match self.user(progress)?.name == SERVER_USER {
            true => Ok(()),
            false => Err(forbidden("only servers of this cluster may use this endpoint")),
        }
    }
}

fn forbidden(why: &str) -> Status {
    Status::new(Reason::Forbidden, why)
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<&'a str, Status> {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.ok_or_else(|| Status::bad_request(format!("the header {name} is missing")))
}

/// Streams one line per dial request, until the connection closes, the certificate expires or this server stops.
async fn session(State(server): Server, axum::Extension(progress): RequestExtension) -> Result<Answer, Status> {
    let node = server.node(&progress)?;
    let revoked = server.credential(&progress)?.ended();
    tracing::info!(node, address = %progress.peer.address, "an agent opened a tunnel");
    let session = server.dialer.sessions.begin(&node);
    let requests = stream::unfold(session, |mut session| async move {
        let request = session.next().await?;
        let mut line = serde_json::to_vec(&request).unwrap_or_default();
        line.push(b'\n');
        Some((Ok::<_, !>(Bytes::from(line)), session))
    });
    let requests = requests.take_until(stopping(&server.api.scope)).take_until(revoked);
    let mut answer = Answer::new(Body::from_stream(requests));
    answer.extensions_mut().insert(LongRunningResponse);
    Ok(answer)
}

/// Accepts the connection for a dial request.
async fn stream(
    State(server): Server,
    axum::Extension(progress): RequestExtension,
    headers: HeaderMap,
    body: Body,
) -> Result<Answer, Status> {
    let node = server.node(&progress)?;
    let id = header(&headers, STREAM_ID)?.parse();
    let id = id.map_err(|_| Status::bad_request(format!("the header {STREAM_ID} is not a number")))?;
    let sessions = &server.dialer.sessions;
    if let Some(why) = headers.get(STREAM_ERROR) {
        sessions.deliver(&node, id, Err(io::Error::other(String::from_utf8_lossy(why.as_bytes()))));
        return Ok(text(200, ""));
    }
    let credential = server.credential(&progress)?;
    let (near, written) = writer();
    let hang_up = sessions.hang_up_on_drop(&node, id);
    let incoming = bytes_of(credential.guard(body)).inspect(move |_| {
        let _until_dropped = &hang_up;
    });
    match sessions.deliver(&node, id, Ok(connection(incoming, near))) {
        true => Ok(Answer::new(credential.guard(Body::from_stream(written)))),
        false => Err(Status::new(Reason::Gone, "the dial request is no longer pending")),
    }
}

async fn has_node(
    State(server): Server,
    axum::Extension(progress): RequestExtension,
    body: Body,
) -> Result<Answer, Status> {
    server.check_server(&progress)?;
    let name = read_body_up_to(body, NAME_BYTES_MAX).await?;
    match std::str::from_utf8(&name).is_ok_and(|name| server.dialer.reaches(name)) {
        true => Ok(text(200, "")),
        false => Err(Status::new(Reason::NotFound, "this server cannot reach the node")),
    }
}

async fn connect(
    State(server): Server,
    axum::Extension(progress): RequestExtension,
    headers: HeaderMap,
    body: Body,
) -> Result<Answer, Status> {
    server.check_server(&progress)?;
    let credential = server.credential(&progress)?;
    let (node, target) = (header(&headers, NODE_NAME)?, header(&headers, TARGET)?);
    let connected = server.dialer.connect_for_peer(node, target).await;
    let connected = connected.ok_or_else(|| Status::new(Reason::NotFound, "this server cannot reach the node"))?;
    let wire = connected.map_err(|error| Status::new(Reason::ServiceUnavailable, error.to_string()))?;
    let (to_peer, written) = writer();
    let peer = Side { source: bytes_of(credential.guard(body)), sink: Writer(to_peer) };
    let scope = &server.api.scope;
    let stop = stopping(scope);
    #[expect(clippy::disallowed_methods, reason = "one stream")]
    scope.spawn("tunnel stream", async move {
        tokio::select! {
            // The connection's endpoints handle its errors.
            _ = relay::run(peer, relay::plain(wire)) => (),
            () = stop => (),
        }
    });
    Ok(Answer::new(credential.guard(Body::from_stream(written))))
}

fn stopping(scope: &Scope) -> BoxFuture<'static, ()> {
    let scope = scope.clone();
    Box::pin(async move { scope.stopping().await })
}
