//! `/healthz` and `/livez` on port 10256, as in kube-proxy. External load balancers use them to check this node.
//!
//! Both fail if a change has been pending for over a minute. `/healthz` also fails on a node that is about to be
//! deleted.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, StatusCode};
use serde_json::json;
use tokio::sync::watch;

use super::health;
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
    pub fn is_current(&self, now: Timestamp) -> bool {
        self.pending_since.is_none_or(|since| now.secs_since(since) < DELAY_SECS_MAX)
    }
}

/// Serves until the scope stops.
pub fn start(scope: &Scope, cache: Arc<Cache>, node: String, progress: watch::Receiver<SyncStatus>) {
    let answer = move |path: &str| answer(path, &cache.snapshot(), &node, *progress.borrow());
    health::start(scope, PORT, Arc::new(answer), None);
}

fn answer(path: &str, snap: &Snapshot, node: &str, progress: SyncStatus) -> Response<Full<Bytes>> {
    let now = snap.now();
    let is_current = progress.is_current(now);
    let mut is_healthy = is_current;
    let mut body = json!({
        "currentTime": now.micros(),
        "status": { "IPv4": { "lastUpdated": progress.updated.micros(), "healthy": is_current } },
    });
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

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use skiff_object::{Key, Object, Revision};

    fn status(path: &str, taint: &str, pending_secs: Option<i64>) -> u16 {
        let now = Timestamp::from_secs(1_000);
        let body: Value =
            json!({"metadata": {"name": "n1"}, "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]}});
        let node = Object::new(Key::of("nodes", "", "n1"), Revision(1), body.to_string().into());
        let pending_since = pending_secs.map(|secs| Timestamp::from_secs(1_000 - secs));
        let progress = SyncStatus { pending_since, updated: Timestamp::from_secs(900) };
        answer(path, &Snapshot::of([node], now), "n1", progress).status().as_u16()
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
    fn a_node_that_is_about_to_go_gets_no_new_connections() {
        assert_eq!(status("/healthz", TO_BE_DELETED, None), 503);
        assert_eq!(status("/livez", TO_BE_DELETED, None), 200);
    }
}
