//! Refuses the requests of a node whose release cannot mix with this server's.
//!
//! The answer is 503, so the agent goes on as in an outage: it keeps its pods and starts them from its offline copy.
//!
//! Agents before 0.6 send no version, and those of 0.4 and 0.5 make the same requests. Only the status of their Node
//! tells them apart. So such an agent may still use Nodes: after its upgrade, it has to report the new version there.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;

use super::revocation;
use crate::answer::Answer;
use crate::authz::is_node;
use crate::context::RequestState;
use crate::pipeline::Api;
use skiff_base::version::{self, Skew};
use skiff_object::kind::NODE;
use skiff_object::view::Node;
use skiff_object::{Key, Reason, Status};
use skiff_store::{KeyRange, State};

/// A store that is closing ends every watch at once.
const RETRY: Duration = Duration::from_secs(5);

/// Returns the key of the caller's Node, if the request is a watch that only the version in that Node permits.
pub fn check(api: &Api, progress: &RequestState, headers: &HeaderMap) -> Result<Option<Key>, Status> {
    let user = progress.user();
    let Some(name) = user.name.strip_prefix("system:node:").filter(|_| is_node(&user)) else { return Ok(None) };
    let refuse = |skew: Skew| Err(Status::new(Reason::ServiceUnavailable, skew.to_string()));

    if let Some(sent) = headers.get(version::HEADER) {
        return sent.to_str().ok().and_then(Skew::with_version).map_or(Ok(None), refuse);
    }
    // Paths such as `/version` tell an agent which server it has reached.
    if progress.line.target.as_ref().is_none_or(|target| target.group.is_empty() && target.resource == "nodes") {
        return Ok(None);
    }

    let node = NODE.key("", name);
    match reported(&api.state(), &node) {
        Some(skew) => refuse(skew),
        None => Ok((progress.line.verb == "watch").then_some(node)),
    }
}

/// Ends a watch when `node` reports a refused release. An agent that is new or was rolled back watches before it reports.
pub fn end_when_refused(api: &Arc<Api>, node: Key, answer: Answer) -> Answer {
    let api = api.clone();
    let refused = async move {
        loop {
            let revision = {
                let state = api.state();
                if reported(&state, &node).is_some() {
                    return;
                }
                state.revision()
            };
            let has_changed = match api.store.watch(KeyRange::key(&node), revision) {
                Ok(mut changes) => std::future::poll_fn(|context| changes.poll_next(context)).await.is_ok(),
                Err(_) => false,
            };
            if !has_changed {
                tokio::time::sleep(RETRY).await;
            }
        }
    };
    revocation::end_watch(answer, Box::pin(refused))
}

fn reported(state: &State, node: &Key) -> Option<Skew> {
    Skew::with_version(&state.get(node)?.view::<Node>().status.node_info.kubelet_version)
}
