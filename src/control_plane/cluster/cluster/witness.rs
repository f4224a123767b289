//! Endpoints of a witness: Raft messages, health and metrics.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::{Extension, Router};
use bytes::Bytes;
use http::{HeaderMap, Method};
use rustls::pki_types::CertificateDer;

use super::{ADDRESS, FROM, HEALTH, HELLO, MESSAGES, PeerClient, RENEWALS, STATE, VERSION, peer_discovery};
use crate::certificate::serve::{STAGE, stage_here};
use crate::certificate_manager;
use crate::encryption::{Encryption, KEYS, REWRITE, VIEW};
use skiff_apiserver::answer::{Answer, BODY_BYTES_MAX, failure, read_body_up_to};
use skiff_apiserver::authn::Authn;
use skiff_apiserver::context::Peer;
use skiff_apiserver::extension::Reply;
use skiff_apiserver::leader_forwarder::NOT_LEADER;
use skiff_apiserver::negotiate::Format;
use skiff_apiserver::server::{App, RequestHandler};
use skiff_base::service::{Scope, status};
use skiff_object::{Reason, Status, User};
use skiff_security::pki::{Pki, SERVER_USER};
use skiff_store::network::BODY_BYTES_MAX as MESSAGES_BYTES_MAX;
use skiff_store::{PeerRequest, Store};

pub struct WitnessServer {
    pub authn: Authn,
    pub pki: Arc<Pki>,
    pub store: Store,
    pub peer_client: PeerClient,
    pub data_dir: std::path::PathBuf,
    /// The log contains Secrets.
    pub encryption: Encryption,
}

impl WitnessServer {
    /// Starts the tasks that keep addresses and encryption keys in sync with the other servers.
    pub fn start(&self, scope: &Scope, seed: Option<String>) {
        peer_discovery::start(scope, self.peer_client.clone(), self.store.clone(), seed, self.data_dir.join("server"));
        self.encryption.start(scope);
    }

    async fn reply(&self, request: Request, peer: &Peer) -> Result<Reply, Status> {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        if parts.method == Method::GET && ["/livez", "/readyz", "/healthz"].contains(&path) {
            let is_failing = path == "/livez" && status::check().is_err();
            return if is_failing {
                Err(Status::internal("a task is restarting"))
            } else {
                Ok(Reply::text("ok".to_owned()))
            };
        }
        // Servers that consider this one the leader send writes here, and retry elsewhere.
        let not_leader = || Status::new(Reason::ServiceUnavailable, NOT_LEADER);
        let ask = match path {
            MESSAGES => Some(PeerRequest::Messages),
            RENEWALS => Some(PeerRequest::Renewals),
            STATE => Some(PeerRequest::State),
            HEALTH | HELLO | KEYS | VIEW | REWRITE | STAGE | "/metrics" => None,
            _ => return Err(not_leader()),
        };
        let user = self.authn.authenticate(&HeaderMap::new(), &peer.certificates, path)?;
        if path == "/metrics" && user.in_group("system:masters") {
            // A witness that is still joining has no problems to count.
            let problems = self.peer_client.health().map(|health| health.metrics()).unwrap_or_default();
            return Ok(Reply::text(
                self.store.metrics_page() + &certificate_manager::render_metrics(&self.pki) + &problems,
            ));
        }
        if parts.method != Method::POST || user.name != SERVER_USER {
            return Err(Status::new(Reason::Forbidden, "only servers of this cluster may use this endpoint"));
        }
        let header = |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let id = u64::from_str_radix(header(FROM), 16).ok();
        self.peer_client.directory().check_version(id.unwrap_or_default(), header(VERSION))?;
        if let Some(id) = id {
            self.peer_client.directory().learn_address(id, header(ADDRESS));
        }
        let limit = if matches!(path, MESSAGES | KEYS) { MESSAGES_BYTES_MAX } else { BODY_BYTES_MAX };
        let body: Bytes = read_body_up_to(body, limit).await?;
        match ask {
            None if matches!(path, KEYS | VIEW | REWRITE) => self.encryption.answer_server(path, &body).await,
            None if path == HEALTH => {
                let health = self.peer_client.health()?;
                Ok(Reply::Json(health.describe().await))
            }
            None if path == STAGE => stage_here(&self.pki, &body).await,
            None => Ok(Reply::json(&self.peer_client.known_servers())),
            Some(ask) => {
                let answer = self.store.answer(ask, &body);
                answer.map(Reply::Bytes).map_err(|error| Status::bad_request(error.to_string()))
            }
        }
    }
}

impl RequestHandler for WitnessServer {
    fn app(self: Arc<Self>) -> App {
        Router::new().fallback(answer).with_state(self).into()
    }

    fn user_of(&self, certificates: &[CertificateDer<'static>]) -> Option<Arc<User>> {
        self.authn.authenticate(&HeaderMap::new(), certificates, "").ok()
    }
}

async fn answer(
    State(server): State<Arc<WitnessServer>>,
    Extension(peer): Extension<Arc<Peer>>,
    request: Request,
) -> Result<Reply, Answer> {
    server.reply(request, &peer).await.map_err(|status| failure(&status, Format::JSON))
}
