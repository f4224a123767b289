//! Chooses the rule and the backend of a request, and runs the filters.
//!
//! Nearly all requests are matched in the task of their connection. One for which expressions could take more than a few
//! milliseconds waits for a separate thread, so that it stalls no other client.

use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use http::request::Parts;
use http::{HeaderValue, StatusCode};

use super::canary;
use super::filters::Effects;
use super::headers::{self, Origin};
use super::report::RequestRecord;
use crate::expression::Budget;
use crate::matching::Search;
use crate::path;
use crate::rule::{HeaderEdit, Rule, Upstream};
use crate::table::Table;
use skiff_base::listener::Source;
use skiff_base::service::compute;

/// How long a costly request waits for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Where to send a request, or the status if the proxy answers itself.
pub type Routed = Result<(Arc<Rule>, Arc<Upstream>), StatusCode>;

pub enum Outcome {
    Routed(Routed),
    /// The headers are prepared, and nothing else has happened. Continue with [`route_apart`].
    Costly(Origin),
}

pub fn route(head: &mut Parts, record: &mut RequestRecord, effects: &mut Effects) -> Outcome {
    let connection = &record.connection;
    let table = connection.server.table.load();
    let prepared = headers::prepare(head, connection, &table.settings.trusted_proxies);
    if table.settings.has_access_log {
        let (client, host) = prepared.as_ref().map_or((connection.peer, ""), |origin| (origin.client, &origin.host));
        record.log = Some((client, format!("{} {host}{} {:?}", head.method, head.uri.path(), head.version)));
    }

    let origin = match prepared {
        Ok(origin) => origin,
        Err(why) => return Outcome::Routed(Err(reject(record, effects, why))),
    };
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

/// `None`, without any effect, if the budget is too small.
fn route_within(
    budget: Budget,
    table: &Table,
    origin: &Origin,
    head: &mut Parts,
    record: &mut RequestRecord,
    effects: &mut Effects,
) -> Option<Routed> {
    let Some(path) = path::normalize(head.uri.path()) else {
        return Some(Err(reject(record, effects, "the path has a . or .. segment")));
    };

    let mut search = Search::new(&origin.host, &path, head, budget);
    let found = table.route(record.connection.local, record.connection.session.as_ref(), &mut search);
    let selected = found.ok().and_then(|route| canary::select(&route.rule, &head.headers, &mut search.budget));
    if search.budget.is_exceeded() {
        return None;
    }
    let missed = found.ok().and_then(|route| search.into_missed(&route.rule));

    Some(found.and_then(|route| {
        record.rule = Some(route.rule.clone());
        for guard in missed.ok_or(StatusCode::BAD_REQUEST)?.into_iter().flat_map(Rule::guards) {
            effects.apply(std::slice::from_ref(guard), &route.path, origin, head)?;
        }
        effects.apply(&route.rule.filters, &route.path, origin, head)?;
        let backend = selected.or_else(|| route.rule.backend()).ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
        effects.apply(&backend.filters, &route.path, origin, head)?;
        Ok((route.rule.clone(), backend.upstream.clone()?))
    }))
}

fn reject(record: &RequestRecord, effects: &mut Effects, why: &str) -> StatusCode {
    record.connection.server.reporter.invalid_request(record.connection.peer, &why);
    effects.response_edits.push(HeaderEdit::Set(CONNECTION, HeaderValue::from_static("close")));
    StatusCode::BAD_REQUEST
}
