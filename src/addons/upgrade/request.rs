//! The annotations that hold the state of an upgrade. They outlive restarts of the node and changes of the leader.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::version::Version;
use skiff_object::tree::json;
use skiff_object::{Meta, Timestamp, Tree};

pub const DOWNLOAD_TIMED_OUT: &str = "timed out downloading: check the node's log, or raise spec.jobActiveDeadlineSecs";

/// A value that is stored as JSON in an annotation.
pub trait Annotation: Serialize + DeserializeOwned {
    const NAME: &'static str;

    fn of(meta: &Meta) -> Option<Self> {
        serde_json::from_str(meta.annotation(Self::NAME)?).ok()
    }

    /// A merge patch that sets the annotation.
    fn patch(&self) -> Tree {
        let name = Self::NAME;
        json!({"metadata": {"annotations": {name: serde_json::to_string(self).ok()}}})
    }
}

/// The phases of a node's upgrade, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The node downloads and verifies the release, so that a bad one disturbs no pod.
    Download,
    /// The controller evicts pods.
    Drain,
    /// The node replaces its binary and restarts. This cannot be cancelled.
    Install,
    /// The node is done, but counts against the concurrency until `postCompleteDelay` has passed.
    Delay,
}

/// Written to a Node by the controller.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    /// UID of the Plan.
    pub plan: String,
    pub generation: i64,
    pub version: Version,
    pub phase: Phase,
    /// Start of the phase.
    pub since: Timestamp,
    pub deadline: Option<Timestamp>,
    /// Whether the controller cordoned the node. A user's cordon stays.
    pub cordoned: bool,
}

/// Written to a Node by that node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Response {
    pub id: String,
    pub error: Option<String>,
}

/// Written to a Plan by the leader.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct ResolvedChannel {
    pub channel: String,
    /// The last known version; it remains after an error.
    pub version: Option<Version>,
    pub error: Option<String>,
}

impl Annotation for Request {
    const NAME: &'static str = "upgrade.skiff.io/request";
}

impl Annotation for Response {
    const NAME: &'static str = "upgrade.skiff.io/response";
}

impl Annotation for ResolvedChannel {
    const NAME: &'static str = "upgrade.skiff.io/channel";
}

impl Request {
    /// A node runs its command once for each ID. Different versions of skiff must agree on it.
    pub fn id(&self) -> String {
        format!("{}/{}/{}/{:?}/{}", self.plan, self.generation, self.version, self.phase, self.since.as_secs())
    }

    pub(crate) fn response(&self, node: &Meta) -> Option<Response> {
        Response::of(node).filter(|response| response.id == self.id())
    }
}
