//! The cluster's side of the repositories of volume backups: the route for nodes, their way to it, and the key's Secret.

mod gateway;
mod secret;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;

use crate::join::tokens::JoinTokens;
use skiff_apiserver::Api;
use skiff_apiserver::authz::is_node;
use skiff_apiserver::context::RequestState;
use skiff_apiserver::extension::begin_audit;
use skiff_backup::repositories::Repositories;
use skiff_base::backoff::Backoff;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_client::volumes::jobs::REPOSITORIES_PATH;
use skiff_object::{Reason, Status};

pub use gateway::{AgentGateway, BULK_LOGIN, LocalGateway};
pub use secret::KeySecret;

/// Marks the answers of a repository. A server without the route may say 404 too, which must not mean "no such file".
const ANSWERED: &str = "x-skiff-repository";
const RESEAL_RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
/// How long `skiff token rotate` waits for the destination.
const RESEAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct RepositoryServer {
    api: Arc<Api>,
    repositories: Arc<Repositories>,
}

pub(crate) fn routes(api: Arc<Api>, repositories: Arc<Repositories>) -> Router {
    let path = format!("{REPOSITORIES_PATH}/{{*path}}");
    Router::new().route(&path, any(serve)).with_state(RepositoryServer { api, repositories })
}

/// Keeps the master key sealed with the current token: after a start, which may follow a restore or an interrupted
/// rotation, and after each rotation.
pub fn follow_token(scope: &Scope, repositories: Arc<Repositories>, tokens: Arc<JoinTokens>) {
    scope.supervise_with("volume backup key", (repositories, tokens), |(repositories, tokens)| {
        Box::pin(reseal_after_rotations(repositories, tokens))
    });
}

/// Lets the new token open the backups when the command returns. If this fails, [`follow_token`] does it later.
pub(crate) async fn reseal_soon(repositories: &Repositories) {
    let _ = tokio::time::timeout(RESEAL_TIMEOUT, repositories.reseal()).await;
}

async fn reseal_after_rotations(repositories: &Repositories, tokens: &JoinTokens) {
    let mut rotations = tokens.rotations();
    let mut failures = 0;
    loop {
        if let Err(error) = repositories.reseal().await {
            failures += 1;
            tracing::warn!(error = %ErrorChain(&error), "cannot verify the key of volume backups; retrying");
            let _ = tokio::time::timeout(RESEAL_RETRY.delay(failures), rotations.changed()).await;
            continue;
        }

        failures = 0;
        if rotations.changed().await.is_err() {
            return;
        }
    }
}

async fn serve(
    State(server): State<RepositoryServer>,
    Extension(progress): Extension<Arc<RequestState>>,
    request: Request,
) -> Result<Response, Status> {
    let (head, body) = request.into_parts();
    let user = server.api.authn.authenticate(&HeaderMap::new(), &progress.peer.certificates, &progress.line.path);
    begin_audit(&server.api, &progress, &head.headers, user.as_deref()).await?;

    let user = user?;
    let node = user.name.strip_prefix("system:node:").filter(|_| is_node(&user));
    let node =
        node.ok_or_else(|| Status::new(Reason::Forbidden, "only nodes of this cluster may use this endpoint"))?;

    let request = http::Request::from_parts(head, body.map_err(io::Error::other).boxed_unsync());
    let mut response = server.repositories.serve(node, request).await;
    response.headers_mut().insert(ANSWERED, HeaderValue::from_static("1"));
    Ok(response.map(Body::new))
}
