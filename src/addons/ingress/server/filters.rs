//! Applies filters to the head of a request.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{COOKIE, LOCATION};
use http::request::Parts;
use http::{HeaderMap, StatusCode, Uri};

use super::super::path::{PathMatch, PathRewrite};
use super::super::rule::{Filter, HeaderEdit, Redirect, Upstream};
use super::super::settings::contains;
use super::super::snippet::Edits;
use super::super::table::ACME_PATH;
use super::super::template::Values;
use super::auth::Check;
use super::headers::Origin;
use super::links::Visit;
use super::middlewares::{self, Pipeline};
use super::{cors, headers};
use crate::traefik::middleware::Middleware;

/// What filters leave to be done.
#[derive(Default)]
pub struct Effects {
    pub response_edits: Vec<HeaderEdit>,
    /// Run after all filters, unless one of them answers the request.
    pub checks: Vec<Check>,
    pub pipeline: Pipeline,
    pub mirrors: Vec<Arc<Upstream>>,
    pub of_snippets: Edits,
    /// Of the answer of a snippet, or to a challenge.
    pub body: Bytes,
    /// The target that the client has asked for, if a snippet has sent the request to another route.
    pub sent: Option<Uri>,
    /// The route that has matched is not that of `/`.
    pub is_below_root: bool,
    /// Kept only until the route's backend has served a request.
    pub(super) visit: Option<Box<Visit>>,
    /// A rewrite has sent the request to the root, and has lost a part of its path.
    pub(super) is_path_dropped: bool,
}

/// The status with which a filter refuses a client, whatever it asks for.
pub fn refusal(filter: &Filter, client: IpAddr) -> Option<StatusCode> {
    match filter {
        Filter::Respond(status) => Some(*status),
        // Only HTTP requests can be authenticated.
        _ if filter.authenticates() => Some(StatusCode::UNAUTHORIZED),
        Filter::Middleware(middleware) => match &**middleware {
            Middleware::AllowList(list) if !middlewares::admits(list, &HeaderMap::new(), client) => Some(list.status),
            _ => None,
        },
        Filter::Allow(networks) if !contains(networks, client) => Some(StatusCode::FORBIDDEN),
        Filter::Deny(networks) if contains(networks, client) => Some(StatusCode::FORBIDDEN),
        _ => None,
    }
}

pub fn edit(headers: &mut HeaderMap, edit: HeaderEdit) {
    match edit {
        HeaderEdit::Set(name, value) => _ = headers.insert(name, value),
        HeaderEdit::Add(name, value) => _ = headers.append(name, value),
        HeaderEdit::Remove(name) => _ = headers.remove(name),
    }
}

impl Effects {
    /// Fails with the status of the response if a filter answers the request.
    pub fn apply(
        &mut self,
        filters: &[Filter],
        matched: &PathMatch,
        origin: &Origin,
        head: &mut Parts,
    ) -> Result<(), StatusCode> {
        self.response_edits.extend(filters.iter().filter_map(|filter| match filter {
            Filter::ResponseHeader(edit) => Some(edit.clone()),
            _ => None,
        }));
        for filter in filters {
            let target = |rewrite| target(&head.uri, matched, rewrite).ok_or(StatusCode::BAD_REQUEST);
            match filter {
                Filter::PreferTls(_) if origin.is_tls || head.uri.path().starts_with(ACME_PATH) => (),
                Filter::PreferTls(port) | Filter::RequireTls(port) if !origin.is_tls => {
                    let to = Redirect { is_tls: Some(true), port: Some(*port), ..Redirect::default() };
                    let url = url(&to, origin, self.values(origin, head).target);
                    return Err(self.redirect(StatusCode::PERMANENT_REDIRECT, url));
                }
                Filter::Redirect(to) => {
                    return Err(self.redirect(to.status, url(to, origin, &target(to.path.as_ref())?)));
                }
                Filter::RedirectTo(status, url) => {
                    let groups = if url.has_groups() { matched.groups(head.uri.path()) } else { Vec::new() };
                    let url = url.location(&Values { groups: &groups, ..self.values(origin, head) });
                    return Err(self.redirect(*status, url));
                }
                Filter::AppRoot(root) if head.uri.path() == "/" && root != "/" => {
                    self.response_edits.push(HeaderEdit::Set(LOCATION, root.clone()));
                    return Err(StatusCode::FOUND);
                }
                Filter::Auth(auth) => self.checks.push(Check::new(auth.clone(), origin, head)),
                Filter::Middleware(middleware) => self.pipeline.add(middleware),
                Filter::Rewrite(rewrite) => {
                    self.is_path_dropped = rewrite.drops_rest_of(matched, head.uri.path());
                    head.uri = target(Some(rewrite))?.try_into().map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
                }
                Filter::RequestHeader(change) => {
                    edit(&mut head.headers, change.clone());
                    if let HeaderEdit::Add(name, _) = change {
                        headers::join(&mut head.headers, name.clone(), if name == COOKIE { b"; " } else { b"," });
                    }
                }
                Filter::Cors(policy) if cors::apply(policy, head, &mut self.response_edits) => {
                    return Err(StatusCode::NO_CONTENT);
                }
                Filter::Mirror(mirror) if mirror.sequence.spread(mirror.fraction.1) < mirror.fraction.0 => {
                    self.mirrors.push(mirror.upstream.clone());
                }
                other => refusal(other, origin.client).map_or(Ok(()), Err)?,
            }
        }
        Ok(())
    }

    /// Has to follow the checks, which must not take a header of a snippet for the client's credentials.
    pub(crate) fn edit_request(&mut self, headers: &mut HeaderMap) {
        for change in self.of_snippets.request.drain(..) {
            // Backends trust such a header, and many treat `_` and `-` alike.
            let (HeaderEdit::Set(name, _) | HeaderEdit::Add(name, _) | HeaderEdit::Remove(name)) = &change;
            let spelling = name.as_str().replace('_', "-");
            headers::remove_if(headers, |other| other.as_str().replace('_', "-") == spelling);
            edit(headers, change);
        }
    }

    pub(crate) fn edit_response(self, status: StatusCode, headers: &mut HeaderMap) {
        let Edits { response, success, .. } = self.of_snippets;
        let success = success.into_iter().filter(|_| status.as_u16() < 400);
        self.response_edits.into_iter().chain(response).chain(success).for_each(|change| edit(headers, change));
    }

    fn values<'a>(&'a self, origin: &'a Origin, head: &'a Parts) -> Values<'a> {
        origin.values(head, self.sent.as_ref().unwrap_or(&head.uri))
    }

    pub(crate) fn redirect(&mut self, status: StatusCode, url: String) -> StatusCode {
        let Ok(url) = url.try_into() else { return StatusCode::INTERNAL_SERVER_ERROR };
        self.response_edits.push(HeaderEdit::Set(LOCATION, url));
        status
    }
}

/// Path and query after a rewrite.
fn target(uri: &Uri, matched: &PathMatch, rewrite: Option<&PathRewrite>) -> Option<String> {
    let mut target = match rewrite {
        Some(rewrite) => rewrite.apply(matched, uri.path())?,
        None => uri.path().to_owned(),
    };
    if let Some(query) = uri.query() {
        target.extend([if target.contains('?') { "&" } else { "?" }, query]);
    }
    Some(target)
}

fn url(to: &Redirect, origin: &Origin, target: &str) -> String {
    let (scheme, usual_port) = if to.is_tls.unwrap_or(origin.is_tls) { ("https", 443) } else { ("http", 80) };
    let host = to.host.as_ref().unwrap_or(&origin.host);
    match to.port.unwrap_or(if to.is_tls.is_some() { usual_port } else { origin.port }) {
        port if port == usual_port => format!("{scheme}://{host}{target}"),
        port => format!("{scheme}://{host}:{port}{target}"),
    }
}
