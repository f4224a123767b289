//! Follows the links by which a backend leads a browser on: its redirects, and the scripts of its pages.
//!
//! An application that does not know its public URL answers each request correctly, and still cannot be used.

use http::header::{HOST, LOCATION, REFERER, SET_COOKIE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};

use super::connection::Connection;
use super::headers::Origin;
use super::unserved::Answer;
use crate::expression::Budget;
use crate::matching::Search;
use crate::path;
use crate::table::{Route, Table};

/// The reason of the Event about a page whose script or style sheet has no route.
const ASSET_NOT_ROUTED: &str = "AssetNotRouted";
const ASSET_EXTENSIONS: [&str; 3] = [".css", ".js", ".mjs"];
/// Clients and backends choose the paths that an Event quotes.
const QUOTED_CHARS_MAX: usize = 100;

/// The URL of a GET request, before any rewrite.
pub struct Visit {
    origin: Origin,
    authority: HeaderValue,
    target: Uri,
}

impl Visit {
    pub fn of(origin: &Origin, head: &Parts, target: &Uri) -> Option<Self> {
        let authority = head.headers.get(HOST).filter(|_| head.method == Method::GET)?.clone();
        Some(Self { origin: origin.clone(), authority, target: target.clone() })
    }

    /// `None` unless the response redirects within the host.
    pub fn judge<B>(&self, response: &Response<B>, connection: &Connection) -> Option<Answer> {
        let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection())?;
        let location = self.within_host(location)?;

        // Such as from HTTP to HTTPS, where other routes may apply.
        if location.scheme_str().is_some_and(|scheme| (scheme == "https") != self.origin.is_tls) {
            return Some(Answer::Inconclusive);
        }
        // With a new cookie, the next request differs.
        if location.path_and_query() == self.target.path_and_query() && !response.headers().contains_key(SET_COOKIE) {
            return Some(Answer::Failed(format!("it redirects {} to the same URL", quoted(&location))));
        }
        Some(match route_of(&connection.server.table.load(), connection, &self.origin, &location) {
            Some(Err(StatusCode::NOT_FOUND)) => {
                Answer::Failed(format!("it redirects to {}, which no route serves", quoted(&location)))
            }
            _ => Answer::Inconclusive,
        })
    }

    fn within_host(&self, url: &HeaderValue) -> Option<Uri> {
        // A URL that begins with two slashes names a host, but would be parsed as a path.
        let url = Uri::try_from(url.as_bytes()).ok().filter(|url| !url.path().starts_with("//"))?;
        let is_own = url.authority().is_none_or(|it| it.as_str().as_bytes() == self.authority.as_bytes());
        (is_own && url.path().starts_with('/')).then_some(url)
    }
}

/// Call it for a request without a route. If a page of the same host has asked for it, that page's route gets an Event.
pub fn note_unrouted(table: &Table, connection: &Connection, origin: &Origin, head: &Parts) {
    if !ASSET_EXTENSIONS.iter().any(|extension| head.uri.path().ends_with(extension)) {
        return;
    }
    let Some((visit, referer)) = Visit::of(origin, head, &head.uri).zip(head.headers.get(REFERER)) else { return };
    let Some(Ok(route)) = visit.within_host(referer).and_then(|page| route_of(table, connection, origin, &page)) else {
        return;
    };
    // Any client can name any page, also one that the route would refuse to it.
    if route.rule.has_guards() {
        return;
    }

    let message = format!("a client says that a page of this route loads {}, which no route serves", quoted(&head.uri));
    connection.server.reporter.warn(&route.rule.source, ASSET_NOT_ROUTED, message);
}

/// The route of a GET request without headers, or its status. `None` if the path is ambiguous, or too costly to match.
fn route_of<'t>(
    table: &'t Table,
    connection: &Connection,
    origin: &Origin,
    url: &Uri,
) -> Option<Result<&'t Route, StatusCode>> {
    let (mut head, ()) = Request::new(()).into_parts();
    head.uri = url.clone();
    let path = path::normalize(url.path())?;

    let mut search = Search::new(&origin.host, &path, &head, connection.peer, Budget::SHARED_THREAD);
    let found = table.route(connection.local, connection.session.as_ref(), &mut search);
    (!search.budget.is_exceeded()).then_some(found)
}

/// Without the query, which may hold a secret.
fn quoted(url: &Uri) -> String {
    url.path().chars().take(QUOTED_CHARS_MAX).flat_map(char::escape_default).collect()
}
