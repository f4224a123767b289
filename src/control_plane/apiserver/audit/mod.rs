//! Audit logging.
//!
//! Request handling reports to the functions here, which do nothing when auditing is off. A request waits for its
//! events only in blocking mode, and fails because of them only in blocking-strict mode.

mod event;
pub mod file;
pub mod options;
pub mod policy;
mod record;
pub mod sink;
mod throttle;
pub mod webhook;

use std::net::SocketAddr;
use std::sync::Arc;

use http::HeaderMap;

use super::authz::{AuthorizationAttributes, Decision, Refusal};
use skiff_base::clock::ClockRef;
use skiff_object::tree::{Tree, json};
use skiff_object::{Answer, Call, Reply, Status, Target, User};

use event::EventData;
use policy::{Level, Policy};
pub use record::Record;
use sink::Sink;

const DECISION: &str = "authorization.k8s.io/decision";
const REASON: &str = "authorization.k8s.io/reason";
const LOOPBACK: &str = "127.0.0.1";
/// Maximum size of a recorded response. Larger ones are omitted: a big list would become one string that fits in no
/// queue.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;

tokio::task_local! {
    /// The audit record of this task's request.
    static CURRENT: Option<Arc<Record>>;
}

/// The audit policy and backends.
pub struct Audit {
    policy: Policy,
    sink: Arc<Sink>,
    clock: ClockRef,
}

impl Audit {
    pub fn new(policy: Policy, sink: Sink, clock: ClockRef) -> Arc<Self> {
        Arc::new(Self { policy, sink: Arc::new(sink), clock })
    }

    /// Creates the record of an HTTP request.
    pub fn arrived(&self, id: &str, uri: &http::Uri, headers: &HeaderMap, peer: SocketAddr) -> Arc<Record> {
        let agent = headers.get(http::header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let facts = EventData {
            id: id.to_owned(),
            uri: uri.path_and_query().map_or("/", |path| path.as_str()).to_owned(),
            user_agent: event::user_agent(agent),
            source_ips: sources(headers, peer),
            ..EventData::default()
        };
        Record::new(self.sink.clone(), self.clock.clone(), facts)
    }

    /// Creates the record of an in-process call.
    pub(crate) fn called(&self, id: String, call: &Call) -> Arc<Record> {
        let facts = EventData {
            id,
            uri: path_of(&call.target),
            user_agent: event::user_agent(&call.user_agent),
            source_ips: vec![LOOPBACK.to_owned()],
            ..EventData::default()
        };
        Record::new(self.sink.clone(), self.clock.clone(), facts)
    }

    /// Evaluates the policy once the user and the request attributes are known.
    pub fn begin(&self, record: &Record, ask: &AuthorizationAttributes<'_>, version: &str, is_long_running: bool) {
        record.begin(self.policy.decide(ask), ask, version, is_long_running);
    }
}

/// Runs `work` with `record` as the current record.
pub(crate) async fn within<T>(record: Option<Arc<Record>>, work: impl Future<Output = T>) -> T {
    CURRENT.scope(record, work).await
}

/// The synchronous form of [`within`].
pub(crate) fn sync_within<T>(record: Option<Arc<Record>>, work: impl FnOnce() -> T) -> T {
    CURRENT.sync_scope(record, work)
}

/// The current record, for work that outlives the request's handler.
pub fn current() -> Option<Arc<Record>> {
    CURRENT.try_with(Clone::clone).ok().flatten()
}

/// Calls `update` if the request is audited at `level` or higher.
fn with(level: Level, update: impl FnOnce(&Record)) {
    let _ = CURRENT.try_with(|record| {
        if let Some(record) = record.as_deref().filter(|record| record.level() >= Some(level)) {
            update(record);
        }
    });
}

/// Adds an annotation if the request is audited.
pub fn annotate(key: impl AsRef<str>, value: impl FnOnce() -> String) {
    annotate_at(Level::Metadata, key, value);
}

/// Adds an annotation at level `Request` or higher.
pub(crate) fn annotate_with_request(key: impl AsRef<str>, value: impl FnOnce() -> String) {
    annotate_at(Level::Request, key, value);
}

fn annotate_at(level: Level, key: impl AsRef<str>, value: impl FnOnce() -> String) {
    let _ = CURRENT.try_with(|record| {
        let Some(record) = record.as_deref() else { return };
        if record.level().is_none_or(|wanted| wanted >= level) {
            record.annotate(key.as_ref(), value());
        }
    });
}

/// Records the authorization decision and its reason.
pub(crate) fn decided(decision: &Decision) {
    if let Decision::Refused(Refusal { error: Some(_), .. }) = decision {
        return annotate(REASON, || "internal error".to_owned());
    }
    annotate(DECISION, || if decision.is_allowed() { "allow" } else { "forbid" }.to_owned());
    annotate(REASON, || match decision {
        Decision::Allowed(reason) => reason.to_string(),
        Decision::Refused(refusal) => refusal.reason.clone(),
    });
}

/// Records the impersonated user and the constrained mode.
pub(crate) fn acts_as(user: &User, constraint: &str) {
    with(Level::Metadata, |record| record.act_as(user, constraint));
}

/// Records the request object.
pub fn request(object: &Tree) {
    with(Level::Metadata, |record| record.request(object));
}

/// Records the request's patch.
pub fn patch(patch: &[u8]) {
    with(Level::Request, |record| record.patch(patch));
}

/// Records the response. `shown` converts it to the client's representation if the level needs it.
pub fn reply(reply: &Reply, shown: impl FnOnce() -> Option<Tree>) {
    with(Level::Metadata, |record| match reply {
        Reply::Success(status) => record.response(status),
        _ if record.level() < Some(Level::RequestResponse) => (),
        _ if is_large(reply) => record.annotate(sink::TRUNCATED, "true"),
        _ => {
            if let Some(shown) = shown() {
                record.response(&shown);
            }
        }
    });
}

/// Marks the request as forwarded: the other server records the rest.
pub(crate) fn handed_over() {
    with(Level::Metadata, Record::hand_over);
}

/// Records the outcome of an in-process call.
pub(crate) fn finished(record: &Arc<Record>, outcome: &Result<Answer, Status>) {
    match outcome {
        Err(status) => {
            record.failed(status);
            record.answered(status.code());
        }
        Ok(answer) => {
            let code = match &answer.reply {
                Reply::Object { created: true, .. } | Reply::Tree { created: true, .. } => 201,
                Reply::Accepted(_) => 202,
                _ => 200,
            };
            sync_within(Some(record.clone()), || reply(&answer.reply, || Some(whole(&answer.reply))));
            record.answered(code);
        }
    }
}

fn is_large(reply: &Reply) -> bool {
    match reply {
        Reply::List(list) => list.items.iter().map(|object| object.bytes_len()).sum::<usize>() > ANSWER_BYTES_MAX,
        Reply::Object { .. } | Reply::Tree { .. } | Reply::Success(_) | Reply::Accepted(_) => false,
    }
}

fn whole(reply: &Reply) -> Tree {
    match reply {
        Reply::Object { object, .. } => object.tree(),
        Reply::Tree { tree, .. } | Reply::Success(tree) => tree.clone(),
        Reply::Accepted(reply) => whole(reply),
        Reply::List(list) => {
            let items: Vec<Tree> = list.items.iter().map(|object| object.tree()).collect();
            json!({"kind": "List", "apiVersion": "v1", "metadata": {"resourceVersion": list.revision.to_string()}, "items": items})
        }
    }
}

/// The source IPs. The client can forge all but the last.
fn sources(headers: &HeaderMap, peer: SocketAddr) -> Vec<String> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let ip = |text: &str| text.trim().parse::<std::net::IpAddr>().ok().map(|ip| ip.to_string());
    let mut found: Vec<String> = text("x-forwarded-for").split(',').filter_map(ip).collect();
    if let Some(real) = ip(text("x-real-ip")).filter(|real| !found.contains(real)) {
        found.push(real);
    }
    let last = peer.ip().to_canonical().to_string();
    if found.last() != Some(&last) {
        found.push(last);
    }
    found
}

fn path_of(target: &Target) -> String {
    let mut path = match target.group.as_str() {
        "" => format!("/api/{}", target.version),
        group => format!("/apis/{group}/{}", target.version),
    };
    if !target.namespace.is_empty() {
        path.push_str(&format!("/namespaces/{}", target.namespace));
    }
    let is_namespace_itself = target.resource == "namespaces" && target.namespace == target.name;
    let steps = if is_namespace_itself && !target.namespace.is_empty() {
        [target.subresource.as_str(), "", ""]
    } else {
        [target.resource.as_str(), target.name.as_str(), target.subresource.as_str()]
    };
    for step in steps.into_iter().filter(|step| !step.is_empty()) {
        path.push('/');
        path.push_str(step);
    }
    path
}

#[cfg(test)]
mod tests;
