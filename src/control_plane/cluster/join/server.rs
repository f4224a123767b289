//! The server's side of joining nodes, and the routes that use the join token.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, post};
use bytes::Bytes;
use http::{HeaderMap, Method, Uri, header};

use super::api_names::ApiNames;
use super::name_claim::{Grant, NameClaim, NodeState, Password, Refusal, Token, decide_for_server};
use super::passwords::StoredPassword;
use super::{AUTHORITIES, InheritedImages, JoinRequest, JoinResponse, NODE, NODE_AT_START, PROOF};
use crate::certificate::agents;
use crate::certificate_manager;
use crate::cluster::{ClusterServer, JoinServerRequest, SERVER, parse_body};
use crate::tunnel::TunnelServer;
use skiff_apiserver::answer::read_body;
use skiff_apiserver::audit;
use skiff_apiserver::context::RequestState;
use skiff_apiserver::extension::{Extension, Reply, begin_audit};
use skiff_apiserver::subresources::connect::ask_kubelet;
use skiff_base::clock::ClockRef;
use skiff_base::version::{self, Skew};
use skiff_client::Client;
use skiff_object::names;
use skiff_object::{Key, ObjectRef, Reason, Status, Timestamp, User};
use skiff_security::ca::{Authority, LEAF_LIFETIME, Subject};
use skiff_security::join::JoinToken;
use skiff_security::join_proof::Challenge;
use skiff_security::pki::PROXY_USER;
use skiff_security::pki::{Pki, node_client, node_server};
use skiff_settings::NetworkConfig;

/// A node that starts after a power cut may wait this long for its former process not to answer.
const RUNNING_TIMEOUT: Duration = Duration::from_secs(3);
const CHALLENGE_BYTES_MAX: usize = 4 << 10;
const ADDRESSES_MAX: usize = 16;
const NAME_CHARS_MAX: usize = 253;
const PASSWORD_BYTES_MAX: usize = 256;
/// Suffix of the groups of bootstrap tokens that may join nodes, in skiff, k3s and kubeadm.
const FOR_NODES: &str = ":default-node-token";
/// The users of the two static tokens in audit events.
const SERVER_TOKEN_USER: &str = "system:skiff:server-token";
const AGENT_TOKEN_USER: &str = "system:skiff:agent-token";

pub struct JoinServer {
    pub pki: Arc<Pki>,
    pub network: NetworkConfig,
    /// The names of the packaged components that are disabled.
    pub disabled: BTreeSet<String>,
    pub images: InheritedImages,
    /// Has access to the Secrets with the node passwords.
    pub client: Client,
    pub clock: ClockRef,
    /// Endpoints for other servers and for administrators.
    pub cluster: Arc<ClusterServer>,
    pub tunnels: Arc<TunnelServer>,
}

/// What a joining machine has proven.
#[derive(Clone, Copy)]
struct Proof {
    token: Token,
    /// It has a valid client certificate of the node that it asks to be.
    has_certificate: bool,
}

impl Extension for JoinServer {
    fn routes(self: Arc<Self>) -> Router {
        let routes = Router::new()
            .route(AUTHORITIES, get(authorities))
            .route(PROOF, post(proof))
            .route(NODE, post(node))
            .route(SERVER, post(server));
        let (cluster, tunnels) = (self.cluster.clone().routes(), self.tunnels.clone().routes());
        routes.with_state(self).merge(cluster).merge(tunnels)
    }

    fn metrics(&self) -> String {
        certificate_manager::render_metrics(&self.pki) + &self.tunnels.metrics()
    }
}

async fn authorities(State(server): State<Arc<JoinServer>>) -> Reply {
    let now = Timestamp::from_nanos(server.clock.wall_nanos());
    Reply::TextAt(server.pki.server_ca.pem().to_owned(), now)
}

/// Proves to anybody that this server knows its tokens. Each request can test one guess, as a join does.
async fn proof(
    State(server): State<Arc<JoinServer>>,
    axum::Extension(progress): axum::Extension<Arc<RequestState>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Reply, Status> {
    let ClusterServer { api, tokens, .. } = &*server.cluster;
    begin_audit(api, &progress, &headers, Ok(&User::named("system:anonymous", &[]))).await?;
    let body = axum::body::to_bytes(body, CHALLENGE_BYTES_MAX).await;
    let challenge: Challenge = parse_body(&body.map_err(|_| Status::bad_request("cannot read the challenge"))?)?;

    // A machine gives up if the proof fails, so a server that lags must not answer.
    api.fresh("").await?;
    tokens.catch_up().await.map_err(Status::internal)?;
    let mut secrets = tokens.accepted();
    secrets.extend(challenge.bootstrap_id.as_deref().and_then(|id| api.authn.bootstrap_token_of(id)));

    let proofs = challenge.answer(&secrets, server.pki.server_ca.pem());
    Ok(Reply::json(&proofs.ok_or_else(|| Status::bad_request("invalid challenge"))?))
}

/// Accepts a token or, from a node that has joined before, its certificate: the token may have expired since.
async fn node(
    State(server): State<Arc<JoinServer>>,
    axum::Extension(progress): axum::Extension<Arc<RequestState>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Reply, Status> {
    let certified = server.tunnels.node(&progress).ok();
    let (token, user) = match (server.authenticate(&headers).await, &certified) {
        (Ok(Some((token, user))), _) => (token, Ok(user)),
        (Ok(None), Some(node)) => (Token::Missing, Ok(User::named(&node_client(node).common_name, &["system:nodes"]))),
        (Ok(None), None) => (Token::Missing, Err(refused())),
        (Err(status), _) => (Token::Missing, Err(status)),
    };
    begin_audit(&server.cluster.api, &progress, &headers, user.as_deref()).await?;
    user?;

    // Not 403, which an agent would take for the loss of its name, and stop its pods.
    if let Some(skew) = headers.get(version::HEADER).and_then(|sent| Skew::with_version(sent.to_str().ok()?)) {
        return Err(Status::new(Reason::ServiceUnavailable, skew.to_string()));
    }

    let request: JoinRequest = parse_body(&read_body(body).await?)?;
    audit_node_name(&request.node_name);

    let proof = Proof { token, has_certificate: certified.as_ref() == Some(&request.node_name) };
    if token == Token::Missing && !proof.has_certificate {
        return Err(refused());
    }
    let is_starting = uri.path_and_query().is_some_and(|it| *it == NODE_AT_START);
    Ok(Reply::json(&server.admit(&request, proof, is_starting).await?))
}

async fn server(
    State(server): State<Arc<JoinServer>>,
    axum::Extension(progress): axum::Extension<Arc<RequestState>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Reply, Status> {
    let user = server.authenticate(&headers).await.and_then(|found| match found {
        Some((Token::Server, user)) => Ok(user),
        _ => Err(refused()),
    });
    begin_audit(&server.cluster.api, &progress, &headers, user.as_deref()).await?;
    user?;

    let body = read_body(body).await?;
    server.check_name_of_server(&parse_body(&body)?).await?;
    server.cluster.credentials(&body)
}

/// Names the joining machine in the request's audit events. The bodies are never recorded: they hold passwords and keys.
pub(crate) fn audit_node_name(name: &str) {
    audit::annotate("skiff.io/node-name", || name.chars().take(NAME_CHARS_MAX).collect());
}

/// The secret of the token in a request.
fn offered(headers: &HeaderMap) -> String {
    let offered = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    JoinToken::parse(offered.strip_prefix("Bearer ").unwrap_or_default()).secret().to_owned()
}

fn refused() -> Status {
    let why = "invalid or expired token: `skiff token` prints the token of this cluster on a server, `skiff token create` \
               creates a bootstrap token";
    Status::new(Reason::Unauthorized, why)
}

impl JoinServer {
    /// Judges the token of a request by the cluster's current state, and fails without a quorum.
    ///
    /// A server that lags would accept a rotated or deleted token. It would also refuse a new one, and a machine
    /// that is refused gives up.
    async fn authenticate(&self, headers: &HeaderMap) -> Result<Option<(Token, Arc<User>)>, Status> {
        self.cluster.api.fresh("").await?;
        self.cluster.tokens.catch_up().await.map_err(Status::internal)?;
        Ok(self.token(&offered(headers)))
    }

    /// The kind of a valid token, and its user.
    fn token(&self, secret: &str) -> Option<(Token, Arc<User>)> {
        // Other bootstrap tokens are for other purposes.
        let is_for_nodes = |user: &User| {
            user.name.starts_with("system:bootstrap:") && user.groups.iter().any(|group| group.ends_with(FOR_NODES))
        };

        if self.cluster.tokens.accepts_server(secret) {
            return Some((Token::Server, User::named(SERVER_TOKEN_USER, &[])));
        }
        if self.cluster.tokens.accepts_agent(secret) {
            return Some((Token::Agent, User::named(AGENT_TOKEN_USER, &[])));
        }
        let user = self.cluster.api.authn.token_user(secret, &[]).ok()?.user;
        is_for_nodes(&user).then_some((Token::Agent, user))
    }

    async fn admit(&self, request: &JoinRequest, proof: Proof, is_starting: bool) -> Result<JoinResponse, Status> {
        let name = &request.node_name;
        let wrong = names::is_dns1123_subdomain(name);
        if let Some(wrong) = wrong.first() {
            return Err(Status::bad_request(format!("invalid node name {name:?}: {wrong}")));
        }
        if request.addresses.len() > ADDRESSES_MAX || request.password.len() > PASSWORD_BYTES_MAX {
            return Err(Status::bad_request("too many addresses, or the password is too long"));
        }

        // A follower that lags would take a name for free, or a deleted node for a member.
        let api = &self.cluster.api;
        api.fresh("").await?;
        let state = api.state();
        let mut members = self.cluster.peer_client.directory().all_stored();
        members.retain(|member| !member.is_removed);
        members.extend(self.cluster.peer_client.own());

        let stored = StoredPassword::of(&state, name);
        let member = members.iter().find(|member| member.name == *name);
        let claim = NameClaim {
            token: proof.token,
            has_certificate: proof.has_certificate,
            password: stored.compare(&request.password, api.now()).await?,
            node: node_state(state.get(&Key::of("nodes", "", name))),
            is_member: member.is_some(),
            member_has_node: member.is_some_and(|member| !member.is_agentless && !member.is_witness),
        };
        let grant = claim.decide().map_err(|refusal| refusal.status(name))?;
        // A cloned disk has the password and the certificate too.
        if is_starting && self.is_running(name).await {
            return Err(Refusal::Running.status(name));
        }

        let proxy = Subject::client(PROXY_USER, "");
        let serving =
            node_server(name, serving_sans(request, &claim, &ApiNames::new(&members, &self.network.service_cidrs))?);
        let answer = JoinResponse {
            kubelet: self.sign(&self.pki.client_ca, &request.kubelet, &node_client(name))?,
            proxy: self.sign(&self.pki.client_ca, &request.proxy, &proxy)?,
            serving: self.sign(&self.pki.server_ca, &request.serving, &serving)?,
            server_ca: self.pki.server_ca.pem().to_owned(),
            client_ca: self.pki.client_ca.anchors_pem(),
            network: (&self.network).into(),
            disabled: self.disabled.clone(),
            images: self.images.clone(),
            version: version::VERSION.to_owned(),
            has_server_token: proof.token == Token::Server,
        };

        // Last, so that a request that fails reserves no name. A hash of k3s is replaced, because verifying it is slow.
        if grant == Grant::StorePassword || (claim.password == Password::Matches && stored.is_of_k3s()) {
            stored.replace(&self.client, &request.password).await?;
        }
        agents::note(&self.client, &state, &self.pki, name, is_starting).await;
        tracing::info!(node = name, "node joined");
        Ok(answer)
    }

    /// A server signs the certificates of its own node, so this is the only time to keep it from an agent's name.
    async fn check_name_of_server(&self, request: &JoinServerRequest) -> Result<(), Status> {
        let Some(offered) = &request.node_password else { return Ok(()) };
        let name = &request.name;
        audit_node_name(name);

        let api = &self.cluster.api;
        let state = api.state();
        let node = node_state(state.get(&Key::of("nodes", "", name)));
        let password = StoredPassword::of(&state, name).compare(offered, api.now()).await?;
        decide_for_server(node, password).map_err(|refusal| refusal.status(name))?;
        if node == NodeState::Worker && self.is_running(name).await {
            return Err(Refusal::Running.status(name));
        }
        Ok(())
    }

    /// Whether a kubelet answers under this name. The session of a machine that has lost its power outlasts the machine.
    async fn is_running(&self, node: &str) -> bool {
        let asking = ask_kubelet(&self.cluster.api, node, Method::GET, "/healthz", Bytes::new());
        self.tunnels.dialer.reaches(node) && matches!(tokio::time::timeout(RUNNING_TIMEOUT, asking).await, Ok(Ok(_)))
    }

    fn sign(&self, authority: &Authority, request: &str, subject: &Subject) -> Result<String, Status> {
        let now = Timestamp::from_nanos(self.clock.wall_nanos()).as_secs();
        let signed = authority.sign_request(request, subject, LEAF_LIFETIME, now);
        signed.map_err(|error| Status::bad_request(format!("invalid certificate signing request: {error}")))
    }
}

/// The names and addresses in a joining node's serving certificate: those it asks for, without the API's.
fn serving_sans(request: &JoinRequest, claim: &NameClaim, api_names: &ApiNames) -> Result<Vec<String>, Status> {
    // No reason to refuse: behind NAT, a node can have the same address as a server. Servers verify it by its name.
    let addresses = request.addresses.iter().filter(|ip| !api_names.has_address(**ip));
    let mut sans: Vec<String> = addresses.map(ToString::to_string).collect();

    // A wildcard often covers the machines' own domain, so it does not restrict the server token.
    let name = &request.node_name;
    let is_reserved = api_names.has_name(name) || (api_names.has_wildcard_for(name) && claim.token != Token::Server);
    if !is_reserved || claim.is_member {
        sans.push(name.clone());
    } else if claim.password == Password::Matches {
        // Refusing a node that has joined before would leave its pods without a kubelet.
        tracing::warn!(
            node = name,
            "the node has a name of the API: logs and exec fail until it gets another --node-name"
        );
    } else {
        let why = format!("the node name {name:?} is a name of the API: choose another --node-name");
        return Err(Status::new(Reason::Forbidden, why));
    }
    Ok(sans)
}

pub(crate) fn node_state(node: Option<&ObjectRef>) -> NodeState {
    match node.map(|node| node.meta()) {
        None => NodeState::Absent,
        Some(meta) if meta.is_deleting() => NodeState::Terminating,
        Some(meta) if meta.label("node-role.kubernetes.io/control-plane").is_some() => NodeState::ControlPlane,
        Some(_) => NodeState::Worker,
    }
}
