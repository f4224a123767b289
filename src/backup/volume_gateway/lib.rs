//! The way from a node's restic to the repositories of volume backups: the route on a server, and the client on a node.

mod node;

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;

use skiff_apiserver::Api;
use skiff_apiserver::authz::is_node;
use skiff_apiserver::context::RequestState;
use skiff_apiserver::extension::begin_audit;
use skiff_backup::repositories::Repositories;
use skiff_object::{Reason, Status};
use skiff_volume_api::jobs::REPOSITORIES_PATH;

pub use node::{AgentGateway, LocalGateway};

/// Marks the answers of a repository. A server without the route may say 404 too, which must not mean "no such file".
const ANSWERED: &str = "x-skiff-repository";
const NO_DESTINATION: &str = "volume backups have no destination: run `skiff config set volume-backups=DESTINATION`";

/// Returns the repositories at the present destination, or `None` without `--volume-backups`.
pub type CurrentRepositories = Arc<dyn Fn() -> Option<Arc<Repositories>> + Send + Sync>;

#[derive(Clone)]
struct RepositoryServer {
    api: Arc<Api>,
    repositories: CurrentRepositories,
}

pub fn routes(api: Arc<Api>, repositories: CurrentRepositories) -> Router {
    let path = format!("{REPOSITORIES_PATH}/{{*path}}");
    Router::new().route(&path, any(serve)).with_state(RepositoryServer { api, repositories })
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
    let repositories = (server.repositories)().ok_or_else(|| Status::new(Reason::NotFound, NO_DESTINATION))?;
    let mut response = repositories.serve(node, request).await;
    response.headers_mut().insert(ANSWERED, HeaderValue::from_static("1"));
    Ok(response.map(Body::new))
}
