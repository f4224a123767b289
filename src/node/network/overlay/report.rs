//! Reports the state of the pod network in a Node condition and Events.

use std::collections::BTreeMap;

use tokio::time::{Duration, Instant};

use super::plan::Problem;
use skiff_client::{Client, EventRecorder, ObjectEvent, ObjectView};
use skiff_object::kind::NODE;
use skiff_object::tree::json;
use skiff_object::view::{Node, Reference};
use skiff_object::{PatchKind, Status, Timestamp, Tree};
use skiff_settings::Backend;

/// While it is `True`, no new pods are scheduled onto the node.
const CONDITION: &str = "NetworkUnavailable";
const UP: &str = "PodNetworkIsUp";
const DOWN: &str = "PodNetworkIsDown";
/// Interval at which a lasting problem is reported again: Events expire after an hour.
const REPORT_INTERVAL: Duration = Duration::from_secs(50 * 60);

pub struct Reporter {
    pub node: String,
    pub client: Client,
    pub recorder: EventRecorder,
    reported: BTreeMap<Problem, Instant>,
}

impl Reporter {
    pub fn new(node: String, client: Client, recorder: EventRecorder) -> Self {
        Self { node, client, recorder, reported: BTreeMap::new() }
    }

    /// Records an Event for each problem that is new or due again.
    pub fn report_problems(&mut self, problems: Vec<Problem>) {
        self.reported.retain(|problem, _| problems.contains(problem));
        for problem in problems {
            if self.reported.get(&problem).is_none_or(|reported| reported.elapsed() >= REPORT_INTERVAL) {
                tracing::warn!(reason = problem.reason, "{}", problem.message);
                self.recorder.record(ObjectEvent::warning(
                    reference(&self.node),
                    problem.reason,
                    problem.message.clone(),
                ));
                self.reported.insert(problem, Instant::now());
            }
        }
    }

    /// Updates the condition if it differs. `failure` is the reason why the network is down.
    pub async fn set_condition(
        &self,
        node: &ObjectView<Node>,
        backend: Backend,
        failure: Option<&str>,
        now: Timestamp,
    ) -> Result<(), Status> {
        let (status, reason, message) = match failure {
            None => ("False", UP, format!("the pod network between nodes is up ({backend})")),
            Some(why) => ("True", DOWN, why.to_owned()),
        };
        let known = node.condition(CONDITION);
        if known.is_some_and(|known| known.status == status && known.reason == reason && known.message == message) {
            return Ok(());
        }
        if failure.is_none() && has_cloud_routes(node) {
            return Ok(());
        }
        let since = known.filter(|known| known.status == status).and_then(|known| known.last_transition_time);
        let condition = json!({
            "type": CONDITION, "status": status, "reason": reason, "message": message,
            "lastHeartbeatTime": now, "lastTransitionTime": since.unwrap_or(now),
        });
        self.patch(node, "status", PatchKind::Strategic, json!({"status": {"conditions": [condition]}})).await
    }

    /// Clears the condition when an external CNI plugin takes over.
    pub async fn withdraw(&self, node: &ObjectView<Node>, now: Timestamp) -> Result<(), Status> {
        match node.condition(CONDITION) {
            Some(known) if known.reason == DOWN => self.set_condition(node, Backend::None, None, now).await,
            _ => Ok(()),
        }
    }

    /// Gives the node's annotations these values; `None` removes one.
    pub async fn annotate(
        &self,
        node: &ObjectView<Node>,
        wanted: &[(&'static str, Option<String>)],
    ) -> Result<(), Status> {
        let differs = |(key, value): &&(&'static str, Option<String>)| node.meta().annotation(key) != value.as_deref();
        let changes: Vec<_> = wanted.iter().filter(differs).cloned().collect();
        if changes.is_empty() {
            return Ok(());
        }
        let annotations: Tree = changes.into_iter().collect();
        self.patch(node, "", PatchKind::Merge, json!({"metadata": {"annotations": annotations}})).await
    }

    async fn patch(&self, node: &ObjectView<Node>, part: &str, kind: PatchKind, body: Tree) -> Result<(), Status> {
        self.client.patch(&NODE, node.key(), part, kind, &body).await.map(drop)
    }
}

/// Whether the route controller of a cloud controller manager maintains the node's routes and their condition.
pub fn has_cloud_routes(node: &Node) -> bool {
    node.condition(CONDITION).is_some_and(|known| matches!(known.reason.as_str(), "RouteCreated" | "NoRouteCreated"))
}

/// Uses the node's name as the UID, as kubelets do, so that `kubectl describe node` shows the Events.
fn reference(node: &str) -> Reference {
    Reference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: node.into(),
        uid: node.into(),
        ..Reference::default()
    }
}
