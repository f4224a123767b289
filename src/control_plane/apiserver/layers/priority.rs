//! The Priority and Fairness layer: queues or rejects requests under load.

use std::sync::Arc;

use http::header::{HeaderName, RETRY_AFTER};

use super::metrics::terminated;
use super::{Next, timeout};
use crate::answer::{Answer, text};
use crate::authz::{MASTERS, is_node};
use crate::context::RequestState;
use crate::flow::{Class, Digest, Load, Refused, Requester, Seat};
use crate::pipeline::Api;
use crate::request::RequestLine;
use crate::route::load_of;
use skiff_object::Target;
use skiff_object::node_sync::SYNC;
use skiff_security::pki::PROXY_USER;

const FLOW_SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// Attaches the seat to the request. The handler releases it, or keeps it for work after the response.
pub async fn layer(api: &Api, progress: &RequestState, next: impl Next) -> Answer {
    let load = load_of(&progress.line);
    let (class, seat) = seat(api, progress, load).await;
    let mut answer = match seat {
        Ok(seat) => {
            progress.set_seat(seat);
            next.await
        }
        Err(refused) => too_many(api, progress, load, &refused),
    };
    if let Some(class) = class {
        answer.headers_mut().insert(FLOW_SCHEMA, class.schema_uid.clone());
        answer.headers_mut().insert(PRIORITY_LEVEL, class.level_uid.clone());
    }
    answer
}

/// Not a watch that continues a list. If that waited, it would be too far behind to start, and its node would list again.
fn reads_a_collection(line: &RequestLine) -> bool {
    let continues = line.param("resourceVersion").is_some_and(|version| !matches!(version, "" | "0"));
    line.verb == "list" || (line.is_watch() && (!continues || line.flag("sendInitialEvents")))
}

/// Waits for a seat. Long-running requests need none, except watches during initialization.
async fn seat(api: &Api, progress: &RequestState, load: Load) -> (Option<Arc<Class>>, Result<Seat, Refused>) {
    let (line, user) = (&progress.line, progress.user());
    let requester = || match &user {
        user if user.in_group(MASTERS) => Requester::Admin,
        user if is_node(user) || user.name == PROXY_USER => Requester::Node,
        _ => Requester::Other,
    };
    if load == Load::LongRunning && !line.is_watch() {
        return (None, api.flow.last(None, requester()));
    }
    let peers = as_peers(line);
    let target = peers.as_ref().or(line.target.as_ref());
    let digest = Digest { user: &user, verb: line.verb, target, path: &line.path };
    let class = api.flow.class(&digest);

    // Heartbeats and other writes never wait for a turn, so a node stays ready while its lists do.
    let mut arrived = progress.received;
    if reads_a_collection(line) && requester() == Requester::Node {
        // Boxed, so that other requests do not pay for the size of this future.
        if let Err(refused) = Box::pin(api.flow.pace.admit(&user, progress.peer.address.ip())).await {
            return (Some(class), Err(refused));
        }
        arrived = api.clock.elapsed();
    }

    let width = api.flow.estimates().width(line, class.width_max());
    let limit = timeout::limit_of(api, line).unwrap_or(api.settings.limits.request);
    let entered = api.flow.enter(&class, &digest, load, width, arrived, limit).await;
    let seat = match load {
        Load::LongRunning => entered.and_then(|seat| api.flow.last(Some(seat), requester())),
        _ => entered,
    };
    (Some(class), seat)
}

/// An agent's list or watch of all Nodes is classified as `nodes/peers`. As `nodes`, thousands of them would fill the
/// queues of the priority level for heartbeats.
fn as_peers(line: &RequestLine) -> Option<Target> {
    let target = line.target.as_ref().filter(|target| target.resource == "nodes" && target.group.is_empty())?;
    let is_of_agent = matches!(line.verb, "list" | "watch") && line.param(SYNC.0) == Some(SYNC.1);
    is_of_agent.then(|| Target { subresource: "peers".into(), ..target.clone() })
}

fn too_many(api: &Api, progress: &RequestState, load: Load, refused: &Refused) -> Answer {
    let kind = if load == Load::Write { "mutating" } else { "readOnly" };
    api.metrics.rejected.with(&[kind]).add(1);
    terminated(api, progress, "429");
    let mut answer = text(429, "Too many requests, please try again later.\n");
    answer.headers_mut().insert(RETRY_AFTER, refused.retry_secs.into());
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_that_continues_a_list_needs_no_turn() {
        for (query, needs_turn) in [
            ("resourceVersion=7", true),
            ("watch=1", true),
            ("watch=1&resourceVersion=0", true),
            ("watch=1&resourceVersion=7&sendInitialEvents=true", true),
            ("watch=1&resourceVersion=7", false),
        ] {
            assert_eq!(reads_a_collection(&RequestLine::read("GET", "/api/v1/nodes", query)), needs_turn, "{query}");
        }
    }
}
