//! Keeps the status of a pod in the API equal to the kubelet's.
//!
//! A write is due whenever the two differ. That a status was sent proves nothing: the node controller overwrites it, and
//! a restore takes it back.

use std::time::Duration;

use super::status::{BY_KUBELET, OWNED};
use crate::context::Context;
use skiff_base::backoff::Backoff;
use skiff_client::{Client, DeleteOptions};
use skiff_object::kind::POD;
use skiff_object::patch::merge;
use skiff_object::{ObjectRef, PatchKind, Reason, Status, Tree, TreePath};
use skiff_pod::spec::NodePod;

/// Maximum attempts of one write that meets conflicts.
const ATTEMPTS_MAX: usize = 5;
const FAILURE_RETRY: Duration = Duration::from_secs(5);
/// Between writes of the same status: the cache needs time to show the last one, and another writer may insist.
const REPEAT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Fields of the status that other components write.
const FOREIGN: [&str; 4] = [
    "nominatedNodeName",
    "resourceClaimStatuses",
    "extendedResourceClaimStatus",
    "nodeAllocatableResourceClaimStatuses",
];

/// The kubelet's status of a pod, and how far the API has it.
#[derive(Default)]
pub struct Report {
    latest: Option<Tree>,
    /// What a server has made of `latest`, if that differs: a webhook may change it, and an older version drops fields.
    stored_as: Option<Tree>,
    /// Accepted writes of `latest` that the API has not shown yet.
    writes: u32,
    /// Monotonic time before which `latest` is not written again.
    quiet_until: Duration,
    retry_at: Option<Duration>,
    writing: Option<Writing>,
    /// The last write failed.
    pub is_behind: bool,
}

/// What the write that is under way carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writing {
    Latest,
    Outdated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    /// Needs no answer, which saves traffic.
    First,
    /// The first has had no visible effect. The answer tells what the server stores.
    Repeated,
}

impl Report {
    /// The previous status: the kubelet's latest, with what others have written to the API.
    pub(crate) fn base(&self, api: &Tree) -> Tree {
        let Some(latest) = &self.latest else { return api.clone() };
        let mut base = with_others(latest, api);
        if has_other_end(api, latest) {
            copy_fields(api, &mut base, &["phase", "reason", "message"]);
        }
        base
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    pub(super) fn latest(&self) -> Option<&Tree> {
        self.latest.as_ref()
    }

    /// When to compare again, on the monotonic clock.
    pub(super) fn retry_at(&self) -> Option<Duration> {
        self.retry_at
    }

    pub(super) fn set(&mut self, status: Tree) {
        if self.latest.as_ref() != Some(&status) {
            let writing = self.writing.and(Some(Writing::Outdated));
            *self = Self { latest: Some(status), writing, is_behind: self.is_behind, ..Self::default() };
        }
    }

    /// The write that is due if the API has the status `api`. No other one is due until [`Self::finish`].
    pub(super) fn begin(&mut self, api: &Tree, now: Duration) -> Option<(Write, Tree)> {
        if self.is_writing() {
            return None;
        }
        let kind = self.compare(api, now)?;
        self.writing = Some(Writing::Latest);
        self.retry_at = None;
        Some((kind, self.latest.clone()?))
    }

    /// Takes the result of [`write`].
    pub(super) fn finish(&mut self, written: Result<Option<Tree>, Status>, now: Duration) -> Result<(), Status> {
        self.is_behind = written.is_err();
        if self.writing.take() != Some(Writing::Latest) {
            return written.map(drop);
        }

        let result = written.map(|stored_as| {
            self.stored_as = stored_as;
            self.writes = self.writes.saturating_add(1);
        });
        self.quiet_until = now + if self.is_behind { FAILURE_RETRY } else { REPEAT.delay(self.writes) };
        self.retry_at = Some(self.quiet_until);
        result
    }

    fn compare(&mut self, api: &Tree, now: Duration) -> Option<Write> {
        if is_equivalent(&with_others(self.latest.as_ref()?, api), api) || self.stored_as.as_ref() == Some(api) {
            self.settle();
            return None;
        }
        if now < self.quiet_until {
            self.retry_at = Some(self.quiet_until);
            return None;
        }
        Some(if self.writes == 0 { Write::First } else { Write::Repeated })
    }

    /// There is nothing to write.
    pub(super) fn settle(&mut self) {
        self.writes = 0;
        self.retry_at = None;
        self.is_behind = false;
    }
}

/// Returns the stored status after a [`Write::Repeated`].
pub(super) async fn write(
    ctx: &Context,
    pod: &NodePod,
    uid: &str,
    status: &Tree,
    kind: Write,
) -> Result<Option<Tree>, Status> {
    let cached = ctx.cache.snapshot().object(&POD.key(pod.namespace(), pod.name())).cloned();
    let mut cached = cached.filter(|cached| cached.meta().uid() == uid);
    for _ in 0..ATTEMPTS_MAX {
        let found = match cached.take() {
            Some(cached) => Some(cached),
            None => ctx.client.find(&POD, pod.namespace(), pod.name()).await?,
        };
        let Some(object) = found.filter(|object| object.meta().uid() == uid) else { return Ok(None) };
        let mut tree = object.tree();
        let merged = with_others(status, &tree["status"]);
        // The worker has yet to see this object.
        if is_equivalent(&merged, &tree["status"]) || (!pod.is_static && has_other_end(&tree["status"], status)) {
            return Ok(None);
        }

        tree.set("status", merged);
        let written = match kind {
            Write::First => ctx.client.change_status(&POD, &object, &tree).await.map(|()| None),
            Write::Repeated => write_and_read(&ctx.client, &object, &tree).await.map(Some),
        };
        match written {
            Err(conflict) if conflict.is(Reason::Conflict) => (),
            Err(gone) if gone.is(Reason::NotFound) => return Ok(None),
            other => return other,
        }
    }
    Err(Status::new(Reason::Conflict, "the pod keeps changing while its status is written"))
}

async fn write_and_read(client: &Client, old: &ObjectRef, new: &Tree) -> Result<Tree, Status> {
    let mut patch = merge::difference(&old.tree(), new);
    tracing::debug!(pod = %old.key(), %patch, "writing a status again");
    patch.set("metadata.resourceVersion", old.revision().to_string());
    Ok(client.patch(&POD, old.key(), "status", PatchKind::Merge, &patch).await?.tree()["status"].take())
}

pub(super) fn is_terminal(status: &Tree) -> bool {
    matches!(status.text("phase"), "Succeeded" | "Failed")
}

/// A terminal phase is final, whoever has set it: controllers may have replaced the pod.
fn has_other_end(api: &Tree, status: &Tree) -> bool {
    is_terminal(api) && api.text("phase") != status.text("phase")
}

/// Equal but for the empty fields that a server adds or drops.
fn is_equivalent(a: &Tree, b: &Tree) -> bool {
    match (a, b) {
        (Tree::Object(one), Tree::Object(other)) => {
            let mut names = one.keys().chain(other.keys().filter(|name| !one.contains_key(*name)));
            names.all(|name| is_equivalent(&a[&**name], &b[&**name]))
        }
        (Tree::Array(a), Tree::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equivalent(a, b)),
        (Tree::Null, value) | (value, Tree::Null) => value.is_null() || value.as_i64() == Some(0),
        _ => a == b,
    }
}

pub(super) fn copy_fields(from: &Tree, to: &mut Tree, names: &[&str]) {
    for name in names {
        match from.at(name) {
            Some(value) => _ = to.set(name, value.clone()),
            None => _ = to.unset(name),
        }
    }
}

pub(crate) fn is_ready(status: &Tree) -> bool {
    status.items("conditions").iter().any(|one| one.text("type") == "Ready" && one.text("status") == "True")
}

/// Merges the conditions and fields of other controllers into `status`.
fn with_others(status: &Tree, api: &Tree) -> Tree {
    let is_ours = |one: &&Tree| OWNED.contains(&one.text("type")) || one.text("reason") == BY_KUBELET;
    let mut conditions: Vec<Tree> = api.items("conditions").iter().filter(|one| !is_ours(one)).cloned().collect();
    for ours in status.items("conditions").iter().filter(is_ours) {
        conditions.retain(|one| one.text("type") != ours.text("type"));
        conditions.push(ours.clone());
    }
    let mut merged = status.clone();
    if !conditions.is_empty() {
        merged.set("conditions", conditions);
    }
    copy_fields(api, &mut merged, &FOREIGN);
    merged
}

/// Deletes the pod from the API after it has terminated.
pub async fn delete(client: &Client, pod: &NodePod) -> Result<(), Status> {
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::of_uid(pod.uid()) };
    match client.delete(&POD, &POD.key(pod.namespace(), pod.name()), &options).await {
        Err(status) if status.is(Reason::NotFound) || status.is(Reason::Conflict) => Ok(()),
        other => other.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestNode, object, pod_of};
    use skiff_object::tree::json;

    fn begin(report: &mut Report, api: &Tree, seconds: u64) -> Option<Write> {
        report.begin(api, Duration::from_secs(seconds)).map(|(kind, _)| kind)
    }

    #[test]
    fn a_status_that_the_server_changes_is_written_twice_and_no_more() {
        let stored = json!({"phase": "Running", "message": "from a webhook"});
        let at = Duration::from_secs;
        let mut report = Report::default();
        report.set(json!({"phase": "Running"}));

        assert_eq!(begin(&mut report, &json!({}), 0), Some(Write::First));
        report.finish(Ok(None), at(0)).unwrap();
        assert_eq!(begin(&mut report, &stored, 0), None);
        assert_eq!(begin(&mut report, &stored, 1), Some(Write::Repeated));
        report.finish(Ok(Some(stored.clone())), at(1)).unwrap();
        assert_eq!(begin(&mut report, &stored, 100), None);
        assert_eq!(begin(&mut report, &json!({"phase": "Pending"}), 100), Some(Write::First));
    }

    #[test]
    fn a_newer_status_follows_the_write_of_an_older_one_and_a_failed_one_waits() {
        let api = json!({});
        let mut report = Report::default();
        report.set(json!({"phase": "Running"}));
        assert_eq!(begin(&mut report, &api, 0), Some(Write::First));
        report.set(json!({"phase": "Failed"}));
        assert_eq!(begin(&mut report, &api, 1), None);

        report.finish(Ok(None), Duration::from_secs(2)).unwrap();
        assert_eq!(report.begin(&api, Duration::from_secs(2)), Some((Write::First, json!({"phase": "Failed"}))));
        report.finish(Err(Status::internal("no disk")), Duration::from_secs(3)).unwrap_err();
        assert_eq!([7, 8].map(|seconds| begin(&mut report, &api, seconds)), [None, Some(Write::First)]);
    }

    #[test]
    fn a_terminal_phase_and_the_fields_of_others_are_not_taken_back() {
        let mut report = Report::default();
        report.set(json!({"phase": "Running"}));
        let api = json!({"phase": "Failed", "reason": "NodeLost", "resourceClaimStatuses": [{"name": "gpu"}]});
        assert_eq!(report.base(&api), api);
    }

    #[test]
    fn an_eviction_replaces_a_disruption_that_did_not_happen() {
        let stale = json!({"conditions": [{"type": "DisruptionTarget", "status": "False"}]});
        let evicted = json!({"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": BY_KUBELET}]});
        assert_eq!(with_others(&evicted, &stale), evicted);
    }

    #[tokio::test]
    async fn a_status_of_which_the_server_drops_a_field_is_written_only_twice() {
        let stored = json!({"phase": "Running"});
        let in_api = object(&POD, "web", json!({"status": stored.clone()}));
        let pod = pod_of(&in_api);
        let node = TestNode::with(vec![in_api]).await;

        let mut report = Report::default();
        let mut patches = Vec::new();
        for field in ["a", "a", "a", "a", "b"] {
            report.set(json!({"phase": "Running", "dropped": field}));
            if let Some((kind, status)) = report.begin(&stored, node.ctx.clock.elapsed()) {
                let written = write(&node.ctx, &pod, "web", &status, kind).await;
                report.finish(written, node.ctx.clock.elapsed()).unwrap();
            }
            node.clock.advance(REPEAT.max);
            patches.push(node.patches());
        }
        assert_eq!(patches, [1, 2, 2, 2, 3]);
    }
}
