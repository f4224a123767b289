//! Request handling on followers: writes are forwarded to the leader, and reads wait for the local state to catch up. A
//! paused leader may not know that it was deposed, so its rejections are confirmed like reads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderMap};

use skiff_object::codec::json::to_json;
use skiff_object::{
    self as object, Body, Call, Encoding, Key, ObjectRef, Reason, Reply, Revision, Status, TreePath, Verb,
};
use skiff_resources::Resource;

use super::answer::Answer;
use super::audit;
use super::body;
use super::context::RequestContext;
use super::pipeline::{Api, refused};
pub use crate::leader_link::{LeaderForwarder, NoAnswer, Request};

/// The error message of a server that is not the leader.
pub const NOT_LEADER: &str = "this server does not lead the cluster";
/// Marks a forwarded request, which is not forwarded again.
pub const HANDED_OVER: &str = "x-skiff-handed-over";
/// How long a write waits for a leader.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long a read waits for a revision that a client has seen elsewhere.
const BEHIND_MAX: Duration = Duration::from_secs(3);

tokio::task_local! {
    static READS_STALE: ();
}

/// Runs `work` on the local state, without asking a leader whether that is current.
pub async fn reading_stale<T>(work: impl Future<Output = T>) -> T {
    READS_STALE.scope((), work).await
}

fn reads_stale() -> bool {
    READS_STALE.try_with(|()| ()).is_ok()
}

/// Whether the write was not appended to the log because this server is not the leader.
pub fn is_not_leader(status: &Status) -> bool {
    status.is(Reason::ServiceUnavailable) && status.message == NOT_LEADER
}

impl Api {
    /// Executes a write locally on the leader, or forwards it. Retries after a leader change if the write certainly had
    /// no effect.
    pub(super) async fn write_or_forward(
        self: &Arc<Self>,
        context: &RequestContext,
        resource: Arc<Resource>,
        verb: Verb,
        body: Bytes,
    ) -> Result<Answer, Status> {
        let leader_forwarder = self.leader_forwarder.get().filter(|_| !context.headers.contains_key(HANDED_OVER));
        let request = Request {
            method: context.method.clone(),
            uri: context.uri.clone(),
            headers: kept(context),
            body: body.clone(),
        };
        let deadline = tokio::time::Instant::now() + LEADERLESS_MAX;
        loop {
            let Some(leader_forwarder) = leader_forwarder.filter(|_| !self.store.decides()) else {
                let answer = self.handle_resource(context, resource.clone(), verb, body.clone()).await;
                let late = tokio::time::Instant::now() > deadline;
                match answer {
                    Err(status) if leader_forwarder.is_some() && !late && is_not_leader(&status) => (),
                    answer => return answer,
                }
                tokio::time::sleep(LOOK_EVERY).await;
                continue;
            };
            match leader_forwarder.ask(&context.user, &request).await {
                Ok((code, headers, bytes)) => {
                    audit::handed_over();
                    return Ok(answer(code, &headers, bytes));
                }
                Err(NoAnswer::Lost(status)) => return Err(status),
                Err(NoAnswer::Untouched(_)) if self.store.is_leaderless() => return Err(self.no_quorum().await),
                Err(NoAnswer::Untouched(status)) if tokio::time::Instant::now() > deadline => return Err(status),
                Err(NoAnswer::Untouched(_)) => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }

    /// The refusal of a server without a quorum.
    pub async fn no_quorum(&self) -> Status {
        if self.store.is_left_behind() {
            return Status::no_quorum("its own disk, which is full, hung or failing");
        }
        let describe = |id| Some(self.leader_forwarder.get()?.describe(id));
        let silent: Vec<String> = self.store.silent_voters().await.into_iter().filter_map(describe).collect();
        Status::no_quorum(&if silent.is_empty() { "a leader".to_owned() } else { silent.join(", ") })
    }

    /// Waits until the local state has reached the resource version `version`, or all acknowledged writes if it is
    /// empty.
    pub async fn fresh(&self, version: &str) -> Result<(), Status> {
        const BEHIND: &str = "this server cannot confirm with a leader that its state is current; try again";
        self.catch_up(version).await.map_err(|status| match is_not_leader(&status) {
            true => Status::new(Reason::ServiceUnavailable, BEHIND),
            false => status,
        })
    }

    /// Like [`Api::fresh`] for a write, which is repeated at the next leader if it fails with [`NOT_LEADER`].
    pub(crate) async fn catch_up(&self, version: &str) -> Result<(), Status> {
        if self.store.is_alone() || reads_stale() {
            return Ok(());
        }
        match version.parse::<u64>() {
            Ok(wanted) if wanted > self.state().revision().0 => {
                // The caller handles a revision that is still too large afterwards.
                let reached = self.store.reached(Revision(wanted));
                let _ = tokio::time::timeout(BEHIND_MAX, reached).await;
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(_) if !self.store.has_quorum() => Err(Status::no_quorum("other servers")),
            Err(_) => self.store.read_barrier().await.map_err(refused),
        }
    }

    /// Runs a call, and repeats it if its result was based only on local state that turns out to be stale. Committed
    /// writes need no such check.
    pub(super) async fn run_decided(&self, mut call: Call) -> Result<object::Answer, Status> {
        if call.verb.is_read() || self.store.is_alone() || reads_stale() {
            return self.run(call).await;
        }
        // An in-process object is decoded from its JSON anyway, and bytes can be kept for a retry without copying.
        if let Body::Tree(tree) = &call.body
            && call.verb != Verb::Delete
        {
            call.body = Body::Bytes(Encoding::Json, to_json(tree, None).into());
        }
        let before = self.state().revision();
        let outcome = self.run(call.clone()).await;
        if is_committed(&outcome, before, call.options.dry_run) {
            return outcome;
        }
        self.store.read_barrier().await.map_err(refused)?;
        if self.state().revision() == before { outcome } else { self.run(call).await }
    }

    /// Whether an object is unchanged since it was read. The local state may have been stale.
    pub(super) async fn is_still(&self, key: &Key, seen: &ObjectRef) -> Result<bool, Status> {
        self.store.read_barrier().await.map_err(refused)?;
        Ok(self.state().get(key).is_some_and(|now| now.revision() == seen.revision()))
    }
}

/// Whether the outcome came from the store or is unknown. Other outcomes were read from the state at `before` and
/// changed nothing.
fn is_committed(outcome: &Result<object::Answer, Status>, before: Revision, is_dry_run: bool) -> bool {
    match outcome {
        Err(status) => status.code() >= 500,
        Ok(_) if is_dry_run => false,
        Ok(object::Answer { reply: Reply::Object { object, .. }, .. }) => object.revision() > before,
        Ok(object::Answer { reply: Reply::Tree { tree, .. }, .. }) => {
            let revision = tree.text("metadata.resourceVersion").parse();
            revision.map_or(true, |revision: u64| revision > before.0)
        }
        // Deletions confirm their own no-op results.
        Ok(_) => true,
    }
}

/// The headers to forward. They exclude the user's identity.
fn kept(context: &RequestContext) -> HeaderMap {
    let names = [header::ACCEPT, header::CONTENT_TYPE, header::USER_AGENT];
    let mut kept: HeaderMap =
        names.into_iter().filter_map(|name| Some((name.clone(), context.headers.get(name)?.clone()))).collect();
    // The leader's audit log must show the original audit ID and source IPs.
    if let Some((id, sources)) = audit::current().map(|record| record.origin()) {
        let values = [("audit-id", id), ("x-forwarded-for", sources.join(","))];
        kept.extend(values.into_iter().filter_map(|(name, value)| {
            Some((http::HeaderName::from_static(name), http::HeaderValue::from_bytes(value.as_bytes()).ok()?))
        }));
    }
    kept
}

fn answer(code: StatusCode, headers: &HeaderMap, bytes: Bytes) -> Answer {
    let mut answer = Answer::new(body::full(bytes));
    *answer.status_mut() = code;
    for name in [header::CONTENT_TYPE, header::WARNING, header::RETRY_AFTER] {
        for value in headers.get_all(&name) {
            answer.headers_mut().append(name.clone(), value.clone());
        }
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::Object;
    use skiff_object::tree::json;

    #[test]
    fn responses_without_a_new_revision_count_as_uncommitted() {
        let before = Revision(7);
        let is_committed = |outcome, is_dry_run| is_committed(&outcome, before, is_dry_run);
        let answered = |reply| Ok(object::Answer { reply, warnings: Vec::new() });
        let at = |revision| {
            let object = Object::new(Key::of("namespaces", "", "a"), Revision(revision), Bytes::from_static(b"{}"));
            answered(Reply::Object { object, created: false })
        };
        assert!(is_committed(at(8), false));
        assert!(!is_committed(at(7), false), "a no-op on possibly stale state");
        let shown = |version: &str| {
            let tree = json!({"metadata": {"resourceVersion": version}});
            answered(Reply::Tree { tree, created: false })
        };
        assert!(is_committed(shown("8"), false));
        assert!(!is_committed(shown("7"), false), "the object was already terminating");
        assert!(is_committed(answered(Reply::Tree { tree: json!({}), created: true }), false), "no stored object");
        assert!(!is_committed(answered(Reply::Tree { tree: json!({}), created: true }), true));
        let refused = |reason| Err(Status::new(reason, "no"));
        assert!(!is_committed(refused(Reason::Conflict), false));
        assert!(!is_committed(refused(Reason::NotFound), false));
        assert!(is_committed(refused(Reason::Timeout), false), "may have been applied, so it is not retried");
        assert!(is_committed(refused(Reason::ServiceUnavailable), false), "it is forwarded");
    }
}
