//! How the restic of a node reaches the repositories: in the process on a server, over the network on an agent.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;

use super::{ANSWERED, CurrentRepositories, NO_DESTINATION};
use skiff_client::remote::{Endpoint, RemoteBackend, StreamBody};
use skiff_restic::{Body, Gateway};
use skiff_tunnel::ServerPool;
use skiff_volume_api::BULK_LOGIN;
use skiff_volume_api::jobs::TICKET_HEADER;

pub struct LocalGateway {
    pub node: String,
    pub repositories: CurrentRepositories,
}

/// Tries one server after the other. An upload can be sent only once: restic repeats it, and then it goes to the next.
pub struct AgentGateway {
    pool: Arc<ServerPool>,
    /// The servers that have failed since the last answer of each, the latest last.
    failed: Mutex<Vec<Endpoint>>,
}

impl Gateway for LocalGateway {
    fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
        Box::pin(async move {
            let repositories = (self.repositories)().ok_or_else(|| io::Error::other(NO_DESTINATION))?;
            Ok(repositories.serve(&self.node, request).await)
        })
    }
}

impl AgentGateway {
    pub fn new(pool: Arc<ServerPool>) -> Self {
        Self { pool, failed: Mutex::default() }
    }

    async fn try_servers(&self, request: Request<Body>) -> io::Result<Response<Body>> {
        let (head, body) = request.into_parts();
        let mut upload = (head.method == Method::POST).then_some(body);

        let mut servers = self.pool.servers();
        let failed = self.failed.lock().clone();
        servers.sort_by_key(|server| failed.iter().position(|endpoint| *endpoint == server.endpoint));

        let mut outcome = Err(io::Error::other("no server is known"));
        for server in servers {
            outcome = ask(&server.remote, &server.endpoint, &head, upload.take()).await;
            // Another server may have its mount, or a way to the bucket.
            let has_failed = outcome.as_ref().map_or(true, |response| is_failure(response.status()));
            self.forget_failure(&server.endpoint);
            if !has_failed {
                break;
            }

            // The answer to HEAD has no text that names the cause.
            if head.method == Method::HEAD && outcome.is_ok() {
                let mut get = head.clone();
                get.method = Method::GET;
                if let Ok(response) = ask(&server.remote, &server.endpoint, &get, None).await
                    && is_failure(response.status())
                {
                    outcome = Ok(response);
                }
            }

            self.failed.lock().push(server.endpoint.clone());
            if head.method == Method::POST {
                break;
            }
        }
        outcome
    }

    fn forget_failure(&self, server: &Endpoint) {
        self.failed.lock().retain(|endpoint| endpoint != server);
    }
}

impl Gateway for AgentGateway {
    fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
        Box::pin(self.try_servers(request))
    }
}

async fn ask(
    remote: &RemoteBackend,
    server: &Endpoint,
    head: &Parts,
    upload: Option<Body>,
) -> io::Result<Response<Body>> {
    let mut request = Request::builder().method(head.method.clone()).uri(head.uri.clone());
    for name in [TICKET_HEADER, "range"] {
        if let Some(value) = head.headers.get(name) {
            request = request.header(name, value);
        }
    }

    let sent = match upload {
        Some(body) => {
            if let Some(length) = head.headers.get(header::CONTENT_LENGTH) {
                request = request.header(header::CONTENT_LENGTH, length);
            }
            let body: StreamBody = Box::pin(body);
            let request = request.body(body).map_err(io::Error::other)?;
            remote.stream(BULK_LOGIN, request).await
        }
        None => {
            let request = request.body(Full::default()).map_err(io::Error::other)?;
            remote.deliver(BULK_LOGIN, request).await
        }
    };
    let response = sent.map_err(|failure| io::Error::other(failure.status.message.clone()))?;

    if !response.headers().contains_key(ANSWERED) {
        return Err(io::Error::other(format!(
            "server {} serves no volume backups to this node ({}): see `skiff config show volume-backups`",
            server.authority(),
            response.status()
        )));
    }
    Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
}

fn is_failure(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::FORBIDDEN
}
