//! Endpoints for the other servers, for joining ones, and for `skiff member` and `skiff secrets-encrypt`.

use std::path::PathBuf;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Extension, Router};
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use http::{HeaderMap, Uri};

use super::join::{JoinServerRequest, JoinServerResponse};
use super::member_directory::{forget_command, put_command};
use super::{
    ADDRESS, AddMemberRequest, FROM, Feature, HEALTH, HELLO, MEMBER, MEMBERS, MESSAGES, Member, MemberSelector,
    MemberView, PROMOTE, PeerClient, REMOVE, RENEWALS, ROTATE_TOKEN, STATE, VERSION, departures, peer_discovery,
    version,
};
use crate::certificate::serve as certificate;
use crate::certificate_manager::ServerCertificates;
use crate::encryption::{self, Encryption};
use crate::join::agent_token;
use crate::join::tokens::JoinTokens;
use skiff_apiserver::Api;
use skiff_apiserver::answer::{read_body, read_body_up_to};
use skiff_apiserver::context::{RequestContext, RequestState};
use skiff_apiserver::extension::{Reply, begin_audit};
use skiff_base::service::Scope;
use skiff_object::{Reason, Status};
use skiff_security::join::JoinToken;
use skiff_security::pki::{Pki, SERVER_USER};
use skiff_security::rotation;
use skiff_settings::{NetworkConfig, SecretText};
use skiff_store::network::BODY_BYTES_MAX;
use skiff_store::{Change, ChangeError, PeerRequest, Role};

const ADDRESS_BYTES_MAX: usize = 256;
/// Retries of a membership change while another one is running or the leader changes.
const RETRIES_MAX: u32 = 40;
const RETRY: std::time::Duration = std::time::Duration::from_millis(250);
/// Time for a new leader to become known.
const HANDOVER: std::time::Duration = std::time::Duration::from_secs(1);

pub struct ClusterServer {
    pub api: Arc<Api>,
    pub peer_client: PeerClient,
    pub pki: Arc<Pki>,
    pub certificates: ServerCertificates,
    pub network: NetworkConfig,
    pub data_dir: PathBuf,
    /// `None` if the state is in etcd.
    pub encryption: Option<Encryption>,
    pub tokens: Arc<JoinTokens>,
    pub sealed: Option<Box<dyn SealedWithToken>>,
}

/// Data outside of the cluster that the join token opens.
pub trait SealedWithToken: Send + Sync {
    /// Lets the new token open the keys. A failure is retried in the background.
    fn reseal(&self) -> BoxFuture<'_, ()>;

    /// Called when the cluster's own keys have followed the token too.
    fn after_rotation(&self);
}

impl ClusterServer {
    /// Starts the tasks that keep addresses, the agent token and encryption keys in sync with the other servers.
    pub fn start(&self, scope: &Scope, seed: Option<String>) {
        let folder = self.data_dir.join("server");
        peer_discovery::start(scope, self.peer_client.clone(), self.api.store.clone(), seed, folder);
        self.tokens.agent.start(scope, self.api.store.clone(), self.peer_client.clone());
        if !self.api.store.is_external() {
            departures::start(scope, self.peer_client.clone(), self.api.store.clone());
        }
        if let Some(encryption) = &self.encryption {
            encryption.start(scope);
        }
    }

    /// Returns what a joining server needs. The caller has checked the token.
    pub fn credentials(&self, body: &[u8]) -> Result<Reply, Status> {
        let own: JoinServerRequest = parse_body(body)?;
        crate::join::server::audit_node_name(&own.name);
        version::check(&own.version)?;
        self.check_name(&own.name, "")?;
        // During a rotation, the new server starts as the others will: no later step would give it the staged CAs.
        let staged = rotation::staged(self.pki.folder()).map_err(Status::internal)?;
        let files = staged.map_or_else(|| self.pki.shared(), Ok).map_err(Status::internal)?;
        tracing::info!(name = own.name, "a server is joining");
        let network = (&self.network).into();
        let keys = self.encryption.as_ref().map(|it| it.keyring.text()).unwrap_or_default();
        let agent_token = self.tokens.agent.reveal().unwrap_or_default();
        Ok(Reply::json(&JoinServerResponse {
            files,
            network,
            members: self.peer_client.directory().all(),
            keys,
            agent_token,
        }))
    }

    /// Routes for servers, for administrators, and for both.
    pub fn routes(self: Arc<Self>) -> Router {
        let only = |allowed: AllowedClients| from_fn_with_state((self.clone(), allowed), check);
        let servers = Router::new()
            .route(MESSAGES, post(messages))
            .route(RENEWALS, post(renewals))
            .route(STATE, post(state))
            .route(HELLO, post(hello))
            .route(HEALTH, post(health))
            .route(MEMBER, post(add_member))
            .route(agent_token::ANNOUNCE, post(announce_agent_token))
            .route(certificate::STAGE, post(certificate::stage))
            .route(encryption::KEYS, post(answer_encryption))
            .route(encryption::VIEW, post(answer_encryption))
            .route(encryption::REWRITE, post(answer_encryption))
            .route_layer(only(AllowedClients::Servers));
        let administrators = Router::new()
            .route(certificate::ROTATE, post(certificate::rotate))
            .route(certificate::ROTATE_CA, post(certificate::rotate_ca))
            .route(encryption::PATH, get(encryption_state).post(change_encryption))
            .route_layer(only(AllowedClients::Administrators));
        let both = Router::new()
            .route(MEMBERS, get(members).post(members))
            .route(REMOVE, post(remove))
            .route(PROMOTE, post(promote))
            .route(ROTATE_TOKEN, post(rotate_token))
            .route_layer(only(AllowedClients::Both));
        servers.merge(administrators).merge(both).with_state(self)
    }

    /// Opens the `routes` of another component to administrators only.
    pub fn for_administrators(self: Arc<Self>, routes: Router) -> Router {
        routes.route_layer(from_fn_with_state((self, AllowedClients::Administrators), check))
    }

    /// Opens the `routes` of another component to servers and witnesses only.
    pub fn for_servers(self: Arc<Self>, routes: Router) -> Router {
        routes.route_layer(from_fn_with_state((self, AllowedClients::Servers), check))
    }

    async fn check(&self, allowed: AllowedClients, progress: &RequestState, headers: &HeaderMap) -> Result<(), Status> {
        let user = self.api.authn.authenticate(&HeaderMap::new(), &progress.peer.certificates, &progress.line.path);
        // Servers call each other several times a second, and what they forward was audited where it arrived.
        if !user.as_ref().is_ok_and(|user| user.name == SERVER_USER) {
            begin_audit(&self.api, progress, headers, user.as_deref()).await?;
        }

        let user = user?;
        let refuse = |why: &str| Err(Status::new(Reason::Forbidden, why));
        match (user.name == SERVER_USER, user.in_group("system:masters")) {
            (true, _) if allowed != AllowedClients::Administrators => self.learn(headers),
            (false, true) if allowed != AllowedClients::Servers => Ok(()),
            _ if allowed == AllowedClients::Servers => refuse("only servers of this cluster may use this endpoint"),
            _ => refuse("only administrators and servers of this cluster may use this endpoint"),
        }
    }

    /// Records the sender's address. Removed members are rejected.
    fn learn(&self, headers: &HeaderMap) -> Result<(), Status> {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (id, address) = (header(FROM), header(ADDRESS));
        let id = u64::from_str_radix(id, 16).unwrap_or_default();
        self.peer_client.directory().check_version(id, header(VERSION))?;
        if self.peer_client.directory().stored(id).is_some_and(|member| member.is_removed) {
            let why = "this server was removed from the cluster: to join again, stop it, move the folder `server` out of \
                its data directory, and start it with --server and --token";
            return Err(Status::new(Reason::Forbidden, why));
        }
        if id != 0 && !address.is_empty() && address.len() <= ADDRESS_BYTES_MAX {
            self.peer_client.directory().learn_address(id, address);
        }
        Ok(())
    }

    fn ask(&self, ask: PeerRequest, body: &[u8]) -> Result<Reply, Status> {
        let answer = self.api.store.answer(ask, body);
        answer.map(Reply::Bytes).map_err(|error| Status::bad_request(error.to_string()))
    }

    fn encryption(&self) -> Result<&Encryption, Status> {
        let why = "the state is in etcd (--datastore-endpoint): encrypt the disks of etcd instead";
        self.encryption.as_ref().ok_or_else(|| Status::new(Reason::Conflict, why))
    }

    /// Removes the previous member ID of a server that lost acknowledged data and joins again under a new one. The
    /// other voters must be a majority without it.
    async fn replace(&self, replaced: Member) -> Result<(), Status> {
        tracing::warn!(name = replaced.name, id = replaced.id, "removing the previous ID of a server that lost data");
        self.change_as_leader(Change::Remove(replaced.number())).await?;
        let removed = Member { is_removed: true, ..replaced };
        self.api.store.propose(put_command(&removed)).await.map(drop).map_err(unavailable)
    }

    /// The other members, as they have last described themselves.
    pub fn other_servers(&self) -> Vec<Member> {
        self.peer_client.directory().others(&self.api.store)
    }

    /// Fails until all members can take part in `feature`.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), Status> {
        Ok(feature.check(&self.api.store, self.peer_client.directory())?)
    }

    /// The members as this server sees them. A follower hears only from the leader.
    pub async fn known_members(&self) -> Result<Vec<MemberView>, Status> {
        self.peer_client.directory().views().await.ok_or_else(|| unavailable("the store is closed"))
    }

    async fn change(&self, context: &RequestContext, body: Bytes, change: fn(u64) -> Change) -> Result<Reply, Status> {
        if let Some(answer) = self.forward_to_leader(context, &context.line.path, &body).await {
            return answer;
        }
        let which: MemberSelector = parse_body(&body)?;
        let stored = self.peer_client.directory().all_stored();
        let named = stored.iter().filter(|it| !it.is_removed && (it.id == which.member || it.name == which.member));
        let members = self.api.store.members().borrow().clone();
        // A removal that was interrupted has left the record of a server that is no member. Repeating it finishes it.
        let Some(member) = named.max_by_key(|it| members.contains(it.number())) else {
            // The deletion of its Node may have removed it already.
            let removed = stored.iter().find(|it| it.is_removed && (it.id == which.member || it.name == which.member));
            if let Some(removed) = removed.filter(|it| matches!(change(it.number()), Change::Remove(_))) {
                return Ok(Reply::json(removed));
            }
            return Err(Status::new(
                Reason::NotFound,
                format!("member {:?} not found: `skiff member list` shows all members", which.member),
            ));
        };
        let change = change(member.number());
        if self.api.store.is_external() && matches!(change, Change::Remove(_)) && !members.contains(member.number()) {
            self.api.store.propose(forget_command(member)).await.map_err(unavailable)?;
            return Ok(Reply::json(member));
        }
        self.change_as_leader(change).await?;
        if matches!(change, Change::Remove(_)) {
            let removed = Member { is_removed: true, ..member.clone() };
            self.api.store.propose(put_command(&removed)).await.map_err(unavailable)?;
        }
        Ok(Reply::json(member))
    }

    async fn change_as_leader(&self, change: Change) -> Result<(), Status> {
        for _ in 0..RETRIES_MAX {
            match self.api.store.change_members(change).await {
                Ok(()) => return Ok(()),
                Err(ChangeError::Busy | ChangeError::Unknown) => tokio::time::sleep(RETRY).await,
                Err(
                    error @ (ChangeError::NoMajority { .. } | ChangeError::NotLearner { .. } | ChangeError::External),
                ) => {
                    return Err(Status::new(Reason::Conflict, error.to_string()));
                }
                Err(error @ (ChangeError::NotLeader { .. } | ChangeError::Closed)) => return Err(unavailable(error)),
            }
        }
        Err(unavailable(ChangeError::Busy))
    }

    /// Forwards the request if another server is the leader.
    async fn forward_to_leader(
        &self,
        context: &RequestContext,
        path: &str,
        body: &Bytes,
    ) -> Option<Result<Reply, Status>> {
        let role = *self.api.store.role().borrow();
        let Role::Follower { leader, .. } = role else { return None };
        let came_from_leader = leader.is_some_and(|leader| context.header(FROM) == super::hex(leader));
        let leader = leader.filter(|leader| *leader != self.api.store.id() && !came_from_leader);
        let Some(leader) = leader else { return Some(Err(unavailable("no server is the leader"))) };
        let answer = self.peer_client.post(leader, path, body.clone()).await;
        Some(answer.map(Reply::Bytes).map_err(|failure| failure.status))
    }

    fn check_name(&self, name: &str, id: &str) -> Result<(), Status> {
        let members = self.api.store.members().borrow().clone();
        let stored = self.peer_client.directory().all_stored();
        let taken = stored.iter().find(|it| it.name == name && it.id != id && members.contains(it.number()));
        let Some(taken) = taken else { return Ok(()) };
        if departures::is_pending(&self.api.store, taken) {
            return Err(unavailable(format!(
                "the name {name:?} is free once the server at {} has stopped",
                taken.address
            )));
        }
        let why = format!(
            "the name {name:?} is in use by server {} at {}: choose another --node-name, or run `skiff member remove {name}` first",
            taken.id, taken.address
        );
        Err(Status::new(Reason::Forbidden, why))
    }
}

/// Clients that may use an endpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AllowedClients {
    Servers,
    Administrators,
    Both,
}

type ServerState = State<Arc<ClusterServer>>;

/// Rejects all clients but `allowed`.
async fn check(
    State((server, allowed)): State<(Arc<ClusterServer>, AllowedClients)>,
    Extension(progress): Extension<Arc<RequestState>>,
    request: Request,
    next: Next,
) -> Result<Response, Status> {
    server.check(allowed, &progress, request.headers()).await?;
    Ok(next.run(request).await)
}

async fn messages(State(server): ServerState, body: Body) -> Result<Reply, Status> {
    server.ask(PeerRequest::Messages, &read_body_up_to(body, BODY_BYTES_MAX).await?)
}

async fn renewals(State(server): ServerState, body: Body) -> Result<Reply, Status> {
    server.ask(PeerRequest::Renewals, &read_body(body).await?)
}

async fn state(State(server): ServerState, body: Body) -> Result<Reply, Status> {
    server.ask(PeerRequest::State, &read_body(body).await?)
}

async fn hello(State(server): ServerState) -> Reply {
    Reply::json(&server.peer_client.known_servers())
}

async fn health(State(server): ServerState) -> Result<Reply, Status> {
    let health = server.peer_client.health()?;
    Ok(Reply::Json(health.describe().await))
}

/// Stores the sender's member object, and adds it as a member if it is not one yet.
async fn add_member(State(server): ServerState, context: RequestContext, body: Body) -> Result<Reply, Status> {
    let body = read_body(body).await?;
    if let Some(answer) = server.forward_to_leader(&context, MEMBER, &body).await {
        return answer;
    }
    let AddMemberRequest { member, replaces }: AddMemberRequest = parse_body(&body)?;
    version::check(&member.version)?;
    let replaced = server.peer_client.directory().all_stored().into_iter().find(|it| it.id == replaces);
    if let Some(replaced) = replaced.filter(|it| it.name == member.name) {
        server.replace(replaced).await?;
    }
    server.check_name(&member.name, &member.id)?;
    let store = &server.api.store;
    store.propose(put_command(&member)).await.map_err(unavailable)?;
    let id = member.number();
    if !store.members().borrow().contains(id) {
        tracing::info!(name = member.name, address = member.address, id = member.id, "adding a server to the cluster");
        server.change_as_leader(Change::Add(id)).await?;
    }
    Ok(Reply::json(&server.peer_client.directory().all()))
}

async fn members(State(server): ServerState, context: RequestContext, body: Body) -> Result<Reply, Status> {
    let body = read_body(body).await?;
    if let Some(answer) = server.forward_to_leader(&context, MEMBERS, &body).await
        && answer.is_ok()
    {
        return answer;
    }
    Ok(Reply::json(&server.known_members().await?))
}

async fn remove(State(server): ServerState, context: RequestContext, body: Body) -> Result<Reply, Status> {
    let body = read_body(body).await?;
    let role = *server.api.store.role().borrow();
    let answer = server.change(&context, body.clone(), Change::Remove).await;
    if !answer.as_ref().is_err_and(|status| status.is(Reason::ServiceUnavailable)) || !context.header(FROM).is_empty() {
        return answer;
    }

    // A leader cannot remove itself. It hands over instead, and its successor has to be asked.
    tokio::time::sleep(HANDOVER).await;
    let has_new_leader = *server.api.store.role().borrow() != role;
    if has_new_leader { server.change(&context, body, Change::Remove).await } else { answer }
}

async fn promote(State(server): ServerState, context: RequestContext, body: Body) -> Result<Reply, Status> {
    server.change(&context, read_body(body).await?, Change::Promote).await
}

/// The request body is the new token; the response is the token in its full format.
async fn rotate_token(State(server): ServerState, context: RequestContext, body: Body) -> Result<Reply, Status> {
    let body = read_body(body).await?;
    server.require(Feature::ROTATION)?;
    if let Some(answer) = server.forward_to_leader(&context, ROTATE_TOKEN, &body).await {
        return answer;
    }
    let text = std::str::from_utf8(&body).map_err(|_| Status::bad_request("the new token is not valid UTF-8"))?;
    let token = text.parse::<SecretText>().map_err(Status::bad_request)?;
    let token = JoinToken::parse(&token.0);
    // A machine that joins sends the token in a header.
    if !token.secret().chars().all(|character| character.is_ascii_graphic() || character == ' ') {
        return Err(Status::bad_request("the new token may contain only printable ASCII characters"));
    }
    token.check_strength().map_err(|why| Status::bad_request(format!("cannot use the new token: {why}")))?;

    // A handler ends when its client goes away, and must not leave a new token with the old keys.
    let (done, outcome) = tokio::sync::oneshot::channel();
    let scope = server.api.scope.clone();
    #[expect(clippy::disallowed_methods, reason = "one request")]
    scope.spawn("token rotation", async move {
        let _ = done.send(replace_token_and_keys(&server, token.secret()).await);
    });
    let rotated = outcome.await.map_err(|_| unavailable("the rotation was interrupted"))??;
    Ok(Reply::text(rotated.reveal()))
}

async fn replace_token_and_keys(server: &ClusterServer, secret: &str) -> Result<JoinToken, Status> {
    let rotated = server.tokens.rotate(secret).await?;

    // The old token opens the keys in earlier snapshots and at the destination, so later data needs others.
    let encrypting = OptionFuture::from(server.encryption.as_ref().map(Encryption::rotate_generated_key));
    let resealing = OptionFuture::from(server.sealed.as_deref().map(SealedWithToken::reseal));
    let (encrypted, _) = tokio::join!(encrypting, resealing);

    if let Some(sealed) = &server.sealed {
        sealed.after_rotation();
    }
    encrypted.transpose()?;
    Ok(rotated)
}

async fn announce_agent_token(State(server): ServerState, body: Body) -> Result<Reply, Status> {
    // A follower's state may lack the latest token.
    if !server.api.store.leads() {
        return Err(unavailable("this server is not the leader"));
    }
    server.tokens.agent.accept(&parse_body(&read_body(body).await?)?).await?;
    Ok(Reply::text(String::new()))
}

async fn encryption_state(State(server): ServerState) -> Result<Reply, Status> {
    Ok(server.encryption()?.views().await)
}

async fn change_encryption(State(server): ServerState, body: Body) -> Result<Reply, Status> {
    server.encryption()?.change(&read_body(body).await?).await
}

async fn answer_encryption(State(server): ServerState, uri: Uri, body: Body) -> Result<Reply, Status> {
    server.encryption()?.answer_server(uri.path(), &read_body_up_to(body, BODY_BYTES_MAX).await?).await
}

pub fn parse_body<'a, T: serde::Deserialize<'a>>(body: &'a [u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::bad_request(format!("invalid request body: {error}")))
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::new(Reason::ServiceUnavailable, error.to_string())
}

#[cfg(test)]
mod tests {
    use axum::extract::FromRequestParts;
    use futures_util::FutureExt;

    use super::*;
    use crate::cluster::{MemberDirectory, hex};
    use crate::testing::{credentials, network};
    use skiff_apiserver::testing::{World, world};

    fn server_of(world: &World, folder: &std::path::Path) -> Arc<ClusterServer> {
        let (pki, tokens) = credentials(folder, &world.api.store);
        let peer_client = PeerClient::new(MemberDirectory::new());
        peer_client.directory().open(world.api.store.clone());
        let network = network();
        Arc::new(ClusterServer {
            api: world.api.clone(),
            certificates: ServerCertificates::new(pki.clone(), peer_client.clone(), None),
            peer_client,
            pki,
            network,
            data_dir: folder.to_owned(),
            encryption: None,
            tokens,
            sealed: None,
        })
    }

    async fn context_of(world: &World) -> RequestContext {
        let request = Request::new(Body::empty());
        let state = RequestState::new(&request, world.admin(), std::time::Duration::ZERO);
        let (mut parts, _) = request.into_parts();
        parts.extensions.insert(state);
        RequestContext::from_request_parts(&mut parts, &()).await.unwrap()
    }

    #[tokio::test]
    async fn a_rotation_of_the_token_outlasts_its_client_and_can_be_repeated() {
        let world = world().await;
        let folder = tempfile::tempdir().unwrap();
        let server = server_of(&world, folder.path());
        let mut rotations = server.tokens.rotations();
        let rotate = |context| rotate_token(State(server.clone()), context, "new-token-new-token".into());

        assert!(rotate(context_of(&world).await).now_or_never().is_none());
        tokio::time::timeout(std::time::Duration::from_secs(120), rotations.changed()).await.unwrap().unwrap();

        assert!(rotate(context_of(&world).await).await.is_ok());
        assert_eq!(server.tokens.secrets().await.unwrap(), ("new-token-new-token".into(), vec!["sesame".into()]));
    }

    #[tokio::test]
    async fn a_server_that_has_lost_its_data_replaces_only_the_member_with_its_name() {
        let world = world().await;
        let folder = tempfile::tempdir().unwrap();
        let server = server_of(&world, folder.path());
        let join = async |id: u64, name: &str, replaces: Option<u64>| {
            let version = skiff_base::version::VERSION.into();
            let member = Member { id: hex(id), name: name.into(), version, ..Member::default() };
            let body =
                serde_json::to_vec(&AddMemberRequest { member, replaces: replaces.map(hex).unwrap_or_default() });

            add_member(State(server.clone()), context_of(&world).await, body.unwrap().into())
                .await
                .map(drop)
                .map_err(|status| status.message)
        };
        let members = || Vec::from_iter((2..=4).filter(|id| world.api.store.members().borrow().contains(*id)));
        let may_call = |id: u64| {
            let mut headers = HeaderMap::new();
            headers.insert(FROM, hex(id).parse().unwrap());
            headers.insert(VERSION, skiff_base::version::VERSION.parse().unwrap());
            server.learn(&headers).is_ok()
        };

        join(2, "b", None).await.unwrap();
        assert!(join(3, "b", None).await.unwrap_err().contains("is in use"));
        join(4, "c", Some(2)).await.unwrap();
        assert_eq!((members(), may_call(2)), (vec![2, 4], true));

        // The answer to the first request may get lost.
        for _ in 0..2 {
            join(3, "b", Some(2)).await.unwrap();
            assert_eq!((members(), may_call(2), may_call(3)), (vec![3, 4], false, true));
        }
    }
}
