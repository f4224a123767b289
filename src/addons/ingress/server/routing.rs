//! Chooses the rule and the backend of a request, and runs the filters.
//!
//! Nearly all requests are matched in the task of their connection. One for which expressions could take more than a few
//! milliseconds waits for a separate thread, so that it stalls no other client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::header::CONNECTION;
use http::request::Parts;
use http::{HeaderValue, StatusCode, Uri};

use super::canary;
use super::connection::Connection;
use super::filters::Effects;
use super::headers::{self, Origin};
use super::links::{self, Visit};
use super::report::RequestRecord;
use crate::expression::Budget;
use crate::matching::Search;
use crate::path;
use crate::rule::{Backend, Filter, HeaderEdit, Rule, Upstream};
use crate::snippet::{self, Pass, Verdict};
use crate::table::{Route, Table};
use crate::template::Values;
use crate::traefik::matcher::cleaned_path;
use skiff_base::service::compute;
use skiff_object::view::gateway;
use skiff_transport::listener::Source;

/// How long a costly request waits for its turn.
pub const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often snippets may send one request to another route, as in nginx.
const REROUTES_MAX: usize = 10;

/// Where to send a request, or the status if the proxy answers itself.
pub type Routed = Result<(Arc<Rule>, Arc<Upstream>), StatusCode>;

pub enum Outcome {
    Routed(Routed),
    /// The headers are prepared, and nothing else has happened. Continue with [`route_apart`].
    Costly(Origin),
}

/// What a request has matched.
struct Choice<'t> {
    route: &'t Route,
    canary: Option<&'t Backend>,
    /// See [`Search::into_missed`].
    missed: Option<Vec<&'t Rule>>,
    of_snippets: Option<Box<snippet::Outcome>>,
}

enum Miss {
    Status(StatusCode),
    /// Some backends would find a `..` in the path, and others would not.
    AmbiguousPath,
}

pub fn route(head: &mut Parts, record: &mut RequestRecord, effects: &mut Effects) -> Outcome {
    let connection = &record.connection;
    let table = connection.server.table.load();
    let prepared = headers::prepare(head, connection, table.trusted_proxies(connection.local));
    if table.settings.has_access_log {
        let (client, host) = prepared.as_ref().map_or((connection.peer, ""), |origin| (origin.client, &origin.host));
        record.log = Some((client, format!("{} {host}{} {:?}", head.method, head.uri.path(), head.version)));
    }

    let origin = match prepared {
        Ok(origin) => origin,
        Err(why) => return Outcome::Routed(Err(reject(record, effects, why))),
    };
    // Before all routes: a certificate authority has no password, and the host may have no route yet.
    if let Some(answer) = table.challenge(&origin.host, head.uri.path()) {
        effects.body = answer;
        return Outcome::Routed(Err(StatusCode::OK));
    }

    // The backend gets the result too, so it cannot resolve the dots in another way.
    change_path(&mut head.uri, path::without_dots);
    match route_within(Budget::SHARED_THREAD, &table, &origin, head, record, effects) {
        Some(routed) => Outcome::Routed(routed),
        None => Outcome::Costly(origin),
    }
}

/// Routes a costly request on a separate thread.
pub async fn route_apart(
    mut head: Parts,
    mut record: RequestRecord,
    origin: Origin,
    effects: &mut Effects,
) -> (Parts, RequestRecord, Routed) {
    let server = record.connection.server.clone();
    let client = Source::address(origin.client).to_string();
    let Ok(turn) = tokio::time::timeout(QUEUE_TIMEOUT, server.costly_matching.take(&client)).await else {
        return (head, record, Err(StatusCode::SERVICE_UNAVAILABLE));
    };

    let routing = compute::run(move || {
        // The thread keeps the turn, also if the client leaves.
        let _turn = turn;
        let mut effects = Effects::default();
        let table = server.table.load_full();
        let routed = route_within(Budget::OWN_THREAD, &table, &origin, &mut head, &mut record, &mut effects);
        if routed.is_none() {
            server.reporter.invalid_request(origin.client, &"it is too long for the expressions of its host");
        }
        ((head, record, routed.unwrap_or(Err(StatusCode::URI_TOO_LONG))), effects)
    });
    let result;
    (result, *effects) = routing.await;
    result
}

fn change_path(uri: &mut Uri, changed: fn(&str) -> Option<String>) {
    let Some(mut target) = changed(uri.path()) else { return };
    target.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    if let Ok(resolved) = target.try_into() {
        *uri = resolved;
    }
}

/// `None`, without any effect, if the budget is too small.
fn route_within(
    mut budget: Budget,
    table: &Table,
    origin: &Origin,
    head: &mut Parts,
    record: &mut RequestRecord,
    effects: &mut Effects,
) -> Option<Routed> {
    let mut sent = None;
    let mut chosen = choose(table, origin, head, None, &record.connection, &mut budget);
    let mut reroutes = 0;
    while let Ok(Choice { route, of_snippets: Some(outcome), .. }) = &chosen
        && let Verdict::Reroute(target) = &outcome.verdict
        && reroutes < REROUTES_MAX
    {
        reroutes += 1;
        let rule = route.rule.clone();
        chosen = rewritten(target).map_err(Miss::Status).and_then(|uri| {
            let previous = std::mem::replace(&mut head.uri, uri);
            let next =
                choose(table, origin, head, Some(sent.get_or_insert(previous)), &record.connection, &mut budget)?;
            // The snippet of another namespace may guard its host, and would not run.
            let is_own = next.route.rule.source.namespace() == rule.source.namespace();
            if is_own { Ok(next) } else { Err(Miss::Status(StatusCode::NOT_FOUND)) }
        });
    }

    if budget.is_exceeded() {
        if let Some(sent) = sent {
            head.uri = sent;
        }
        return None;
    }
    effects.sent = sent;
    Some(match chosen {
        Ok(choice) => {
            record.rule = Some(choice.route.rule.clone());
            effects.is_below_root = choice.route.path.is_below_root();
            if !choice.route.rule.has_served.load(Ordering::Relaxed) {
                effects.visit = Visit::of(origin, head, effects.sent.as_ref().unwrap_or(&head.uri)).map(Box::new);
            }
            filters_of_entry_points(table, &record.connection, origin, choice.route)
                .and_then(|filters| apply(choice, filters, origin, head, effects))
        }
        Err(Miss::Status(StatusCode::NOT_FOUND)) if reroutes == 0 => {
            links::note_unrouted(table, &record.connection, origin, head);
            Err(StatusCode::NOT_FOUND)
        }
        Err(Miss::Status(status)) => Err(status),
        Err(Miss::AmbiguousPath) => Err(reject(record, effects, "backends may read a part of the path as ..")),
    })
}

fn filters_of_entry_points<'t>(
    table: &'t Table,
    connection: &Connection,
    origin: &Origin,
    route: &Route,
) -> Result<[&'t [Filter]; 2], StatusCode> {
    if route.rule.source.kind.group == gateway::GROUP {
        return Ok([&[], &[]]);
    }
    let own = table.entry_point(connection.local).map_or(&[][..], |it| &it.filters);
    match connection.session {
        Some(_) => Ok([own, &[]]),
        None => Ok([own, table.filters_of_skipped_port(connection.local, route, origin.is_tls)?]),
    }
}

/// `sent` is the client's target, if a snippet has replaced it. Worthless if the budget is exceeded afterwards.
fn choose<'t>(
    table: &'t Table,
    origin: &Origin,
    head: &Parts,
    sent: Option<&Uri>,
    connection: &Connection,
    budget: &mut Budget,
) -> Result<Choice<'t>, Miss> {
    let normal = path::normalize(head.uri.path());
    let path = normal.as_deref().unwrap_or(head.uri.path());
    let mut search = Search::new(&origin.host, path, head, connection.peer, *budget);
    let found = table.route(connection.local, connection.session.as_ref(), &mut search);
    *budget = search.budget;

    // Where every path goes to the same backend, it does not matter what that makes of it.
    if normal.is_none() && !found.is_ok_and(|route| search.is_independent_of_path(route) && !route.rule.reads_path()) {
        return Err(Miss::AmbiguousPath);
    }
    let route = found.map_err(Miss::Status)?;

    let snippets = &route.rule.policy.snippets;
    let of_snippets = (!snippets.is_empty()).then(|| {
        let pass = if sent.is_some() { Pass::Later } else { Pass::First };
        let values = Values { path, ..origin.values(head, sent.unwrap_or(&head.uri)) };
        Box::new(snippets.run(pass, &route.path, values, budget))
    });
    let canary = canary::select(&route.rule, &head.headers, budget);
    Ok(Choice { route, canary, missed: search.into_missed(&route.rule), of_snippets })
}

fn apply(
    choice: Choice<'_>,
    of_entry_points: [&[Filter]; 2],
    origin: &Origin,
    head: &mut Parts,
    effects: &mut Effects,
) -> Routed {
    let Choice { route, canary, missed, of_snippets } = choice;
    let rule = &route.rule;
    if rule.policy.cleans_path {
        change_path(&mut head.uri, cleaned_path);
    }
    for filters in of_entry_points {
        effects.apply(filters, &route.path, origin, head)?;
    }

    let verdict = of_snippets.map_or(Verdict::Forward, |outcome| {
        effects.of_snippets = outcome.edits;
        outcome.verdict
    });

    // A client that may not reach the backend gets no answer of a snippet either.
    let is_answered = !matches!(verdict, Verdict::Forward | Verdict::ForwardAs(_));
    let guarding = missed.ok_or(StatusCode::BAD_REQUEST)?.into_iter().chain(is_answered.then_some(&**rule));
    for guard in guarding.flat_map(Rule::guards) {
        effects.apply(std::slice::from_ref(guard), &route.path, origin, head)?;
    }
    let target = match verdict {
        Verdict::Forward => None,
        Verdict::ForwardAs(target) => Some(rewritten(&target)?),
        Verdict::Reroute(_) => return Err(StatusCode::LOOP_DETECTED),
        Verdict::Redirect(status, url) => return Err(effects.redirect(status, url)),
        Verdict::Respond(status, body) => {
            effects.body = body;
            return Err(status);
        }
    };

    effects.apply(&rule.filters, &route.path, origin, head)?;
    let backend = canary.or_else(|| rule.backend()).ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
    effects.apply(&backend.filters, &route.path, origin, head)?;
    if let Some(target) = target {
        head.uri = target;
    }
    effects.pipeline.is_admitted = true;
    Ok((rule.clone(), backend.upstream.clone()?))
}

/// Fails if a client has put a `..` into the groups of a rewrite.
fn rewritten(target: &str) -> Result<Uri, StatusCode> {
    target.parse::<Uri>().ok().filter(|uri| path::normalize(uri.path()).is_some()).ok_or(StatusCode::BAD_REQUEST)
}

fn reject(record: &RequestRecord, effects: &mut Effects, why: &str) -> StatusCode {
    record.connection.server.reporter.invalid_request(record.connection.peer, &why);
    effects.response_edits.push(HeaderEdit::Set(CONNECTION, HeaderValue::from_static("close")));
    StatusCode::BAD_REQUEST
}
