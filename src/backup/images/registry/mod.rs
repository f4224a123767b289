//! The OCI distribution protocol on the API's port.
//!
//! Requests pass the API's authentication, authorization and audit as non-resource URLs below `/v2`. A server keeps nothing
//! between two requests.

mod blobs;
mod contents;
pub mod error;
mod images;
pub mod route;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Extension, Router};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use tokio::sync::Semaphore;

use self::error::Error;
use self::route::Route;
use crate::nodes::Nodes;
use skiff_apiserver::Api;
use skiff_apiserver::context::RequestState;
use skiff_apiserver::extension::{Reply, for_users};
use skiff_client::Client;
use skiff_object::failure::Failure;

const DIGEST_HEADER: &str = "docker-content-digest";

/// Further requests wait. Priority and fairness does not count them, since they take as long as their blobs do.
static REQUESTS: Semaphore = Semaphore::const_new(16);

struct Registry {
    nodes: Nodes,
    /// This client writes the ClusterImages.
    client: Client,
}

pub fn routes(api: Arc<Api>, nodes: Nodes, client: Client) -> Router {
    let paths =
        ["/v2", "/v2/", "/v2/{*path}"].into_iter().fold(Router::new(), |router, path| router.route(path, any(serve)));
    for_users(api, paths.with_state(Arc::new(Registry { nodes, client }))).route_layer(from_fn(translate))
}

/// Translates between registry clients and the API's layers: credentials on the way in, and errors on the way out.
async fn translate(Extension(progress): Extension<Arc<RequestState>>, mut request: Request, next: Next) -> Response {
    if let Some(password) = password(request.headers()) {
        // A client without credentials answers the challenge with an empty password.
        match HeaderValue::try_from(format!("Bearer {password}")).ok().filter(|_| !password.is_empty()) {
            Some(bearer) => request.headers_mut().insert(header::AUTHORIZATION, bearer),
            None => request.headers_mut().remove(header::AUTHORIZATION),
        };
    }
    let has_credentials =
        request.headers().contains_key(header::AUTHORIZATION) || !progress.peer.certificates.is_empty();

    let mut response = next.run(request).await;
    if let Some(Failure(status)) = response.extensions_mut().remove() {
        // Clients send their credentials only after a challenge, also if the API admits anonymous users.
        let error = if has_credentials {
            Error::from(&*status)
        } else {
            Error::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", "log in with a Kubernetes token as the password")
        };
        response = error.into_response();
    }
    response.headers_mut().insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
    response
}

/// The user name is ignored, because the token says who the user is.
fn password(headers: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = BASE64.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some(str::from_utf8(&decoded).ok()?.split_once(':')?.1.to_owned())
}

async fn serve(
    State(registry): State<Arc<Registry>>,
    Extension(progress): Extension<Arc<RequestState>>,
    request: Request,
) -> Result<Response, Error> {
    let _turn = REQUESTS.acquire().await;
    Box::pin(registry.answer(&progress, request)).await
}

impl Registry {
    async fn answer(&self, progress: &RequestState, request: Request) -> Result<Response, Error> {
        let line = &progress.line;
        let (head, body) = request.into_parts();
        let digest = line.param("digest").map(route::digest).transpose()?;
        let location = head.uri.path();

        match (Route::parse(&line.path)?, head.method.clone()) {
            (Route::Base, Method::GET | Method::HEAD) => Ok(Reply::Json(b"{}".to_vec()).into_response()),
            (Route::List, Method::GET) => Ok(Reply::json(&self.list().await?).into_response()),
            (Route::Tags { repository }, Method::GET) => self.tags(&repository).await,
            (Route::Blob { digest }, Method::HEAD) => self.find_blob(&digest).await,
            (Route::Blob { digest }, Method::GET) => self.send_blob(&digest).await,
            (Route::Uploads, Method::POST) => match digest {
                Some(digest) => self.receive_whole(location, &digest, &head.headers, body).await,
                None => self.begin_upload(location).await,
            },
            (Route::Upload(session), Method::GET) => self.describe_upload(location, &session).await,
            (Route::Upload(session), Method::PATCH) => {
                self.receive_part(location, &session, None, &head.headers, body).await
            }
            (Route::Upload(session), Method::PUT) => {
                let digest =
                    digest.ok_or_else(|| Error::invalid("DIGEST_INVALID", "the parameter digest is missing"))?;
                self.receive_part(location, &session, Some(digest), &head.headers, body).await
            }
            (Route::Upload(session), Method::DELETE) => self.cancel_upload(&session).await,
            (Route::Tag { name }, Method::PUT) => {
                self.push(location, &name, &progress.user().name, &head.headers, body).await
            }
            (Route::Tag { name }, Method::GET | Method::HEAD) => self.send_tagged(&name).await,
            (Route::Tag { name }, Method::DELETE) => {
                self.remove(vec![self.record(&name).await?], line.flag("force")).await
            }
            (Route::Manifest { digest, .. }, Method::PUT) => self.receive_manifest(location, &digest, body).await,
            (Route::Manifest { digest, .. }, Method::GET | Method::HEAD) => self.send_manifest(&digest, None).await,
            (Route::Manifest { repository, digest }, Method::DELETE) => {
                let mut tagged = self.records_of(&repository).await?;
                tagged.retain(|record| record.image.digest == digest);
                self.remove(tagged, line.flag("force")).await
            }
            _ => Err(Error::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "the path does not take this method")),
        }
    }
}

fn respond(status: StatusCode, headers: &[(&str, &str)], body: Body) -> Result<Response, Error> {
    let head =
        headers.iter().fold(Response::builder().status(status), |head, (name, value)| head.header(*name, *value));
    head.body(body).map_err(|error| Error::invalid("UNSUPPORTED", error))
}
