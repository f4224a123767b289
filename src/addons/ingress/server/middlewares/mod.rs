//! Runs Traefik's middlewares on a request, in their order.

mod auth;
mod clients;
pub mod compress;
pub mod error_pages;
mod headers;
mod urls;

use std::sync::Arc;

use http::request::Parts;
use http::{Response, StatusCode};

pub use self::clients::{Rates, admits};
use super::body::Download;
use super::filters::Effects;
use super::report::RequestRecord;
use super::routing::QUEUE_TIMEOUT;
use crate::expression::Budget;
use crate::traefik::middleware::{Compress, Middleware};
use skiff_base::service::compute;
use skiff_transport::listener::Source;

/// The middlewares of one request.
#[derive(Default)]
pub struct Pipeline {
    waiting: Vec<Arc<Middleware>>,
    /// The filters have let the request pass. It may still lack a backend, which a redirect does not need.
    pub is_admitted: bool,
    /// The client accepts gzip, and this middleware says when to use it.
    pub compress: Option<Arc<Compress>>,
    pub error_pages: Vec<error_pages::Pending>,
}

/// How a middleware answers a request itself.
pub enum Interruption {
    Status(StatusCode),
    /// This is the response of an authentication service.
    Relayed(Box<Response<Download>>),
}

impl From<StatusCode> for Interruption {
    fn from(status: StatusCode) -> Self {
        Self::Status(status)
    }
}

impl Pipeline {
    pub fn add(&mut self, middleware: &Arc<Middleware>) {
        // A request can meet one guard on several routes, and the first check may take the password away.
        if !middleware.is_guard() || !self.waiting.iter().any(|known| Arc::ptr_eq(known, middleware)) {
            self.waiting.push(middleware.clone());
        }
    }

    pub fn is_due(&self) -> bool {
        self.is_admitted && !self.waiting.is_empty()
    }
}

pub async fn run(head: &mut Parts, record: &RequestRecord, effects: &mut Effects) -> Result<(), Interruption> {
    for middleware in std::mem::take(&mut effects.pipeline.waiting) {
        let edits = &mut effects.response_edits;
        match &*middleware {
            Middleware::AllowList(list) if !admits(list, &head.headers, record.connection.peer) => {
                return Err(list.status.into());
            }
            Middleware::AllowList(_) => (),
            Middleware::BasicAuth(password) => auth::check_password(password, head, record, edits).await?,
            Middleware::ForwardAuth(service) => auth::ask(service, head, record, edits).await?,
            Middleware::RateLimit(limit) => clients::limit_rate(limit, &head.headers, record, edits).await?,
            Middleware::Redirect(redirect) => urls::redirect(redirect, head, record, edits).await?,
            Middleware::Path(change) => urls::change_path(change, head, record).await?,
            Middleware::Headers(wanted) => headers::apply(wanted, head, record.connection.session.is_some(), edits)?,
            Middleware::Compress(wanted) => effects.pipeline.compress = compress::negotiate(wanted, head, edits),
            Middleware::Errors(pages) => effects.pipeline.error_pages.push(error_pages::Pending::new(pages, head)),
        }
    }
    Ok(())
}

/// Runs expressions, on a separate thread if they could stall other clients.
async fn within_budget<T: Send + 'static>(
    record: &RequestRecord,
    work: impl Fn(&mut Budget) -> T + Send + 'static,
) -> Result<T, StatusCode> {
    let attempt = move |mut budget: Budget| {
        let done = work(&mut budget);
        (!budget.is_exceeded()).then_some(done)
    };
    if let Some(result) = attempt(Budget::SHARED_THREAD) {
        return Ok(result);
    }

    let client = Source::address(record.connection.peer).to_string();
    let turn = tokio::time::timeout(QUEUE_TIMEOUT, record.connection.server.costly_matching.take(&client)).await;
    let turn = turn.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    // The thread keeps the turn, also if the client leaves.
    let (result, _turn) = compute::run(move || (attempt(Budget::OWN_THREAD), turn)).await;
    result.ok_or(StatusCode::URI_TOO_LONG)
}
