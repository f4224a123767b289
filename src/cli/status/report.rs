//! The report that `skiff status -o json` prints and the dashboard reads. `docs/tasks/status.md` describes its fields.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use skiff_alerts::Severity;
use skiff_client::ObjectView;
use skiff_cluster::certificate::list::Validity;
use skiff_diagnosis::Diagnosis;
use skiff_object::Timestamp;
use skiff_object::view::Node;

pub use skiff_object::view::ingress::NODE_HEALTH;

#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    pub version: String,
    pub time: Timestamp,
    /// No problem is an error.
    pub healthy: bool,
    pub machine: Machine,
    pub api: ApiState,
    pub datastore: Option<Datastore>,
    pub servers: Vec<Server>,
    pub nodes: Option<Nodes>,
    pub snapshots: Option<Snapshots>,
    /// The first to expire comes first.
    pub certificates: Vec<Certificate>,
    pub disk: Option<DiskUsage>,
    /// Errors come first.
    pub problems: Vec<Problem>,
    /// They do not count for `healthy`. `None` unless a server has examined them.
    pub workloads: Option<Diagnosis>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Machine {
    pub name: String,
    pub role: MachineRole,
    pub data_dir: String,
    pub running: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MachineRole {
    Server,
    Witness,
    Agent,
    /// It has only a kubeconfig.
    Client,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ApiState {
    pub url: String,
    pub reachable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Datastore {
    Embedded,
    Etcd,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Server {
    pub name: String,
    pub address: String,
    pub version: String,
    pub role: ServerRole,
    pub state: ServerState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerRole {
    Leader,
    Voter,
    Learner,
    Witness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerState {
    Up,
    Down,
    /// It is receiving a snapshot.
    Restoring,
    /// Only the leader hears from every server, and it could not be asked.
    Unknown,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Nodes {
    pub total: usize,
    pub ready: usize,
    /// The first few: those that are not Ready, then by name.
    pub items: Vec<NodeRow>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct NodeRow {
    pub name: String,
    pub ready: bool,
    pub cordoned: bool,
    pub version: String,
    pub address: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Snapshots {
    pub directory: String,
    pub count: usize,
    pub last: Option<SnapshotFile>,
    pub next: Option<Timestamp>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotFile {
    pub name: String,
    pub time: Timestamp,
    pub bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Certificate {
    pub name: String,
    pub expires: Option<Timestamp>,
    pub status: Validity,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskUsage {
    pub path: String,
    pub capacity_bytes: u64,
    pub available_bytes: u64,
    pub used_percent: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Problem {
    pub severity: Severity,
    /// Not an enum: nodes and newer servers have reasons of their own.
    pub reason: String,
    /// For the reason `HostProblem`, this is what the component has reported. Otherwise it is empty.
    #[serde(default)]
    pub cause: String,
    /// `node/NAME`, `server/NAME`, `certificate/NAME`, `claim/NAMESPACE/NAME`, or empty.
    pub subject: String,
    pub message: String,
    /// Empty if the message has it.
    pub remedy: String,
}

/// The content of a Node's annotation [`NODE_HEALTH`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Published {
    /// After a rollback, the annotation is left over from another version.
    pub version: String,
    pub problems: Vec<Problem>,
    /// The ingress needs these ports, and cannot open them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_ports: Vec<u16>,
    /// Pods wait for these directories of local volumes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_directories: BTreeSet<PathBuf>,
}

impl Published {
    /// Returns `None` for a node without problems, and for an annotation that another version has left.
    pub fn by(node: &ObjectView<Node>) -> Option<Self> {
        let published: Self = serde_json::from_str(node.meta().annotation(NODE_HEALTH)?).ok()?;
        (published.version == node.status.node_info.kubelet_version).then_some(published)
    }
}

impl Report {
    /// A report that knows nothing yet.
    pub fn of(machine: Machine, time: Timestamp) -> Self {
        Self {
            version: skiff_base::version::VERSION.to_owned(),
            time,
            healthy: true,
            machine,
            api: ApiState::default(),
            datastore: None,
            servers: Vec::new(),
            nodes: None,
            snapshots: None,
            certificates: Vec::new(),
            disk: None,
            problems: Vec::new(),
            workloads: None,
        }
    }

    /// Keeps `healthy` and the order of the problems.
    pub fn add(&mut self, problems: impl IntoIterator<Item = Problem>) {
        self.problems.extend(problems);
        self.problems.sort_by_key(|problem| problem.severity);
        self.healthy = self.problems.iter().all(|problem| problem.severity != Severity::Error);
    }
}

impl Problem {
    pub fn error(reason: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        let (reason, subject) = (reason.to_owned(), String::new());
        Self {
            severity: Severity::Error,
            reason,
            cause: String::new(),
            subject,
            message: message.into(),
            remedy: remedy.into(),
        }
    }

    pub fn warning(reason: &str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::error(reason, message, remedy) }
    }

    /// Words a problem of one machine for a reader who is elsewhere.
    pub fn on(self, kind: &str, name: &str) -> Self {
        Self { message: format!("on {kind} {name}, {}", self.message), ..self }.about(kind, name)
    }

    pub(crate) fn about(self, kind: &str, name: &str) -> Self {
        Self { subject: format!("{kind}/{name}"), ..self }
    }
}
