//! `/healthz` and `/livez` on port 10256, as in kube-proxy. External load balancers use them to check this node.
//!
//! Both fail if a change has been pending for over a minute. `/healthz` also fails on a node that is about to be
//! deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::health;
use crate::nft::Family;
use skiff_base::service::Scope;
use skiff_client::{Cache, Snapshot};
use skiff_object::Timestamp;
use skiff_object::view::Node;

const PORT: u16 = 10256;
const DELAY_SECS_MAX: i64 = 60;
/// The cluster autoscaler puts this taint on nodes that it is about to remove.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// The sync state of the kernel's rules.
#[derive(Clone, Copy, Debug)]
pub struct SyncStatus {
    /// The time of the oldest unapplied change.
    pub pending_since: Option<Timestamp>,
    pub updated: Timestamp,
}

impl SyncStatus {
    /// Whether no change has been pending for too long.
    pub(crate) fn is_current(&self, now: Timestamp) -> bool {
        self.pending_since.is_none_or(|since| now.secs_since(since) < DELAY_SECS_MAX)
    }
}

/// The sync state of each IP family of the node.
#[derive(Clone, Debug)]
pub struct Progress(BTreeMap<Family, SyncStatus>);

impl Progress {
    pub fn new(families: impl IntoIterator<Item = Family>, now: Timestamp) -> Self {
        Self(families.into_iter().map(|family| (family, SyncStatus { pending_since: None, updated: now })).collect())
    }

    /// Notes a change for all families. One that is behind keeps the time of its oldest.
    pub fn begin(&mut self, now: Timestamp) {
        for status in self.0.values_mut() {
            status.pending_since.get_or_insert(now);
        }
    }

    pub fn finish(&mut self, family: Family, now: Timestamp) {
        self.0.insert(family, SyncStatus { pending_since: None, updated: now });
    }

    /// The oldest pending change and the latest update of any family.
    pub(crate) fn overall(&self) -> SyncStatus {
        SyncStatus {
            pending_since: self.0.values().filter_map(|status| status.pending_since).min(),
            updated: self.0.values().map(|status| status.updated).max().unwrap_or(Timestamp::UNIX_EPOCH),
        }
    }
}

/// Serves until the scope stops.
pub fn start(scope: &Scope, cache: Arc<Cache>, node: String, progress: watch::Receiver<Progress>) {
    let answer = move |path: &str| answer(path, &cache.snapshot(), &node, &progress.borrow());
    health::start(scope, PORT, Arc::new(answer), None);
}

fn answer(path: &str, snap: &Snapshot, node: &str, families: &Progress) -> Response<Full<Bytes>> {
    let now = snap.now();
    let progress = families.overall();
    let is_current = progress.is_current(now);
    let mut is_healthy = is_current;
    let mut body = json!({ "currentTime": now.micros(), "status": by_family(families, now) });
    match path {
        "/livez" => (),
        "/healthz" => {
            let is_eligible = snap.find::<Node>("", node).is_some_and(|node| {
                !node.is_deleting() && !node.spec.taints.iter().any(|taint| taint.key == TO_BE_DELETED)
            });
            body["nodeEligible"] = is_eligible.into();
            is_healthy &= is_eligible;
        }
        _ => return health::response(StatusCode::NOT_FOUND, "404 page not found\n".into()),
    }
    body["healthy"] = is_current.into();
    // A healthy proxy is up to date as of now.
    body["lastUpdated"] = if is_healthy { now } else { progress.updated }.micros().into();
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    health::response(status, body.to_string())
}

/// As kube-proxy writes it.
pub fn name_of(family: Family) -> &'static str {
    match family {
        Family::V4 => "IPv4",
        Family::V6 => "IPv6",
    }
}

fn by_family(progress: &Progress, now: Timestamp) -> Value {
    let mut all = json!({});
    for (family, status) in &progress.0 {
        all[name_of(*family)] = json!({ "lastUpdated": status.updated.micros(), "healthy": status.is_current(now) });
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::{Key, Object, Revision};

    fn status(path: &str, taint: &str, pending_secs: Option<i64>) -> u16 {
        let now = Timestamp::from_secs(1_000);
        let body: Value =
            json!({"metadata": {"name": "n1"}, "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]}});
        let node = Object::new(Key::of("nodes", "", "n1"), Revision(1), body.to_string().into());
        let pending_since = pending_secs.map(|secs| Timestamp::from_secs(1_000 - secs));
        let progress =
            Progress([(Family::V4, SyncStatus { pending_since, updated: Timestamp::from_secs(900) })].into());
        answer(path, &Snapshot::of([node], now), "n1", &progress).status().as_u16()
    }

    #[test]
    fn a_node_is_healthy_while_its_rules_keep_up() {
        assert_eq!(status("/healthz", "x", None), 200);
        assert_eq!(status("/healthz", "x", Some(59)), 200);
        assert_eq!(status("/healthz", "x", Some(60)), 503);
        assert_eq!(status("/livez", "x", Some(60)), 503);
        assert_eq!(status("/metrics", "x", None), 404);
    }

    #[test]
    fn the_family_that_lags_is_named_and_fails_the_node() {
        let mut progress = Progress::new(Family::ALL, Timestamp::UNIX_EPOCH);
        for secs in [0, 60] {
            progress.begin(Timestamp::from_secs(secs));
            progress.finish(Family::V4, Timestamp::from_secs(secs));
        }

        let now = Timestamp::from_secs(60);
        let status = by_family(&progress, now);
        assert_eq!(["IPv4", "IPv6"].map(|name| status[name]["healthy"].as_bool()), [Some(true), Some(false)]);
        assert!(!progress.overall().is_current(now));
    }

    #[test]
    fn a_node_that_is_about_to_go_gets_no_new_connections() {
        assert_eq!(status("/healthz", TO_BE_DELETED, None), 503);
        assert_eq!(status("/livez", TO_BE_DELETED, None), 200);
    }
}
