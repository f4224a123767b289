//! `pods/-/log`: searches the logs of all pods, including deleted ones, on all nodes.
//!
//! The path makes it a request for `pods/log` in authorization and auditing. Logs outlive their namespace, so a user
//! without the cluster-wide permission gets only those of the namespace that has the name now.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use http::Method;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::connect::ask_kubelet;
use crate::answer::Answer;
use crate::authz::{AuthorizationAttributes, Decision, ResourceRef};
use crate::context::RequestContext;
use crate::extension::Reply;
use crate::pipeline::Api;
use crate::request::RequestLine;
use skiff_object::kind::{NAMESPACE, NODE};
use skiff_object::log_search::{ALL_PODS, KUBELET_PATH, Page, PageBuilder, Position, nanos};
use skiff_object::selector::LabelQuery;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::view::Node;
use skiff_object::{ObjectRef, Reason, Status, Target, Timestamp};
use skiff_store::KeyRange;

const LINES_DEFAULT: usize = 1_000;
const TEXTS_MAX: usize = 16;
const PARALLEL_NODES_MAX: usize = 16;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const NODE_TIMEOUT: Duration = Duration::from_secs(15);
/// A node that is switched off should not delay every search.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits concurrent searches, which API Priority and Fairness exempts like all requests for logs.
static SEARCHES: Semaphore = Semaphore::const_new(8);

pub fn is_requested(verb: &str, target: &Target) -> bool {
    let Target { group, version, resource, name, subresource, .. } = target;
    name == ALL_PODS && verb == "get" && [group, version, resource, subresource] == ["", "v1", "pods", "log"]
}

pub async fn serve(api: &Api, context: &RequestContext, target: &Target) -> Result<Answer, Status> {
    let line = &context.line;
    let limit = parameter(line, "limit", "a positive number", |text| text.parse::<u32>().ok().filter(|n| *n > 0))?;
    let limit = limit.map_or(LINES_DEFAULT, |limit| limit as usize);
    let mut query = parse(line, api.now())?;
    query.set("limit", limit as u64);
    query.set("namespace", target.namespace.as_str());
    query.set("namespaceUid", permitted_namespace(api, context, target).await?);
    let nodes: Vec<ObjectRef> = match line.param("node").unwrap_or_default() {
        "" => api.state().range(&KeyRange::resource(&NODE.resource())).cloned().collect(),
        name => {
            let node = api.state().get(&NODE.key("", name)).cloned();
            vec![node.ok_or_else(|| Status::not_found(&NODE.resource(), name))?]
        }
    };
    let busy = |_| Status::new(Reason::TooManyRequests, "too many log searches are running: try again later");
    let _permit = SEARCHES.try_acquire().map_err(busy)?;
    let (query, deadline) = (Bytes::from(query.to_string()), Instant::now() + SEARCH_TIMEOUT);
    let search = |at: usize| search_node(api, &nodes[at], query.clone(), deadline);
    let mut pages = stream::iter(0..nodes.len()).map(search).buffer_unordered(PARALLEL_NODES_MAX);
    let mut merged = PageBuilder::new(limit);
    while let Some(page) = pages.next().await {
        merged.merge(page);
    }
    Ok(Reply::json(&merged.finish()).into_response())
}

/// The UID of the namespace whose logs the user may read; empty for all namespaces.
async fn permitted_namespace(api: &Api, context: &RequestContext, target: &Target) -> Result<String, Status> {
    let in_namespace = |namespace| {
        let all_pods = ResourceRef { namespace, name: "", ..ResourceRef::from(target) };
        AuthorizationAttributes::resource(&context.user, "get", all_pods)
    };
    let (everywhere, here) = (in_namespace(""), in_namespace(&target.namespace));
    if let Decision::Allowed(_) = api.authz.decide_async(&everywhere).await {
        return Ok(String::new());
    }
    // Read before the decision, so that a role in a deleted namespace gives no access to its successor.
    api.fresh("").await?;
    let uid = api.state().get(&NAMESPACE.key("", &target.namespace)).map(|found| found.meta().uid().to_owned());
    match api.authz.decide_async(&here).await {
        Decision::Allowed(_) => uid.ok_or_else(|| Status::not_found(&NAMESPACE.resource(), &target.namespace)),
        Decision::Refused(refusal) => Err(refusal.status(&here)),
    }
}

/// The filters of a [`skiff_object::log_search::Query`].
fn parse(line: &RequestLine, now: Timestamp) -> Result<Tree, Status> {
    let text = |name| line.param(name).unwrap_or_default();
    let time = |name| parameter(line, name, "a time such as 2026-01-02T15:04:05Z", Timestamp::parse);
    let seconds = parameter(line, "sinceSeconds", "a number of seconds", |text| text.parse::<u32>().ok())?;
    let since = time("sinceTime")?.max(seconds.map(|seconds| now - Duration::from_secs(seconds.into())));
    let until = time("untilTime")?.map(|until| Position { nanos: nanos(until), inode: u64::MAX, offset: u64::MAX });
    let next =
        parameter(line, "continue", "the value of an earlier page", |it| Position::try_from(it.to_owned()).ok())?;
    let texts = line.query.iter().filter(|(name, _)| name == "text");
    let texts: Vec<String> = texts.map(|(_, text)| text.to_lowercase()).collect();
    if texts.len() > TEXTS_MAX {
        return Err(Status::bad_request(format!("at most {TEXTS_MAX} texts can be searched for")));
    }
    let labels = LabelQuery::parse(text("labelSelector"))?.as_expressions();
    let (since, until) = (since.map(nanos), next.or(until).map(String::from));
    let (pod, container) = (text("pod"), text("container"));
    Ok(json!({
        "podPrefix": pod, "container": container, "labels": labels, "texts": texts, "sinceNanos": since, "until": until,
    }))
}

fn parameter<T>(
    line: &RequestLine,
    name: &str,
    expected: &str,
    parse: fn(&str) -> Option<T>,
) -> Result<Option<T>, Status> {
    let Some(text) = line.param(name).filter(|text| !text.is_empty()) else { return Ok(None) };
    parse(text).map(Some).ok_or_else(|| Status::bad_request(format!("invalid {name} {text:?}: expected {expected}")))
}

async fn search_node(api: &Api, node: &ObjectRef, query: Bytes, deadline: Instant) -> Page {
    let name = node.key().name();
    let is_ready = node.view::<Node>().is_ready();
    let deadline = deadline.min(Instant::now() + if is_ready { NODE_TIMEOUT } else { NOT_READY_TIMEOUT });
    let page = match timeout_at(deadline, ask_kubelet(api, name, Method::POST, KUBELET_PATH, query)).await {
        Ok(Ok(body)) => serde_json::from_slice(&body).map_err(|error| format!("invalid response: {error}")),
        Ok(Err(status)) if status.code() == 404 => Err("its kubelet cannot search logs: upgrade it".to_owned()),
        Ok(Err(status)) => Err(status.message),
        Err(_) => Err("timed out waiting for the kubelet".to_owned()),
    };
    page.unwrap_or_else(|why| Page { failures: BTreeMap::from([(name.to_owned(), why)]), ..Page::default() })
}
