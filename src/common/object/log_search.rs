//! The messages of a log search, between clients, servers and kubelets.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Timestamp;
use super::view::Requirement;

/// The kubelet's endpoint.
pub const KUBELET_PATH: &str = "/logSearch";
/// Stands for all pods in the path of `pods/log`. No pod can have this name.
pub const ALL_PODS: &str = "-";
/// Maximum memory of the lines of a page.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// What a kubelet searches for. Empty fields match everything.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Query {
    pub namespace: String,
    /// Excludes earlier namespaces of the same name.
    pub namespace_uid: String,
    pub pod_prefix: String,
    pub container: String,
    pub labels: Vec<Requirement>,
    /// In lower case. A line must contain all.
    pub texts: Vec<String>,
    pub since_nanos: Option<i64>,
    /// Inclusive.
    pub until: Option<Position>,
    pub limit: usize,
}

/// Orders all lines of a cluster, also those with equal times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Position {
    pub nanos: i64,
    pub inode: u64,
    pub offset: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Line {
    /// RFC 3339, in UTC.
    pub time: String,
    pub node: String,
    pub namespace: String,
    pub pod: String,
    pub container: String,
    /// The container's restart count.
    pub restart: u32,
    pub stream: String,
    pub text: String,
    pub position: Position,
}

/// The newest matching lines, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    pub lines: Vec<Line>,
    /// The newest matching line that was left out.
    #[serde(rename = "continue")]
    pub older: Option<Position>,
    /// Nodes whose lines are missing or incomplete, with the reason.
    pub failures: BTreeMap<String, String>,
}

/// Collects the newest lines, without gaps between them.
pub struct PageBuilder {
    lines: BTreeMap<Position, Line>,
    limit: usize,
    bytes: usize,
    older: Option<Position>,
    pub failures: BTreeMap<String, String>,
}

/// Nanoseconds since 1970, clamped.
pub fn nanos(time: Timestamp) -> i64 {
    time.as_nanos().clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.nanos, self.inode, self.offset)
    }
}

impl From<Position> for String {
    fn from(position: Position) -> Self {
        position.to_string()
    }
}

impl TryFrom<String> for Position {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let parse = || {
            let (nanos, rest) = text.split_once('.')?;
            let (inode, offset) = rest.split_once('.')?;
            Some(Self { nanos: nanos.parse().ok()?, inode: inode.parse().ok()?, offset: offset.parse().ok()? })
        };
        parse().ok_or("invalid position")
    }
}

impl Line {
    fn bytes(&self) -> usize {
        let texts = [&self.time, &self.node, &self.namespace, &self.pod, &self.container, &self.stream, &self.text];
        size_of::<Self>() + texts.iter().map(|text| text.len()).sum::<usize>()
    }
}

impl PageBuilder {
    pub fn new(limit: usize) -> Self {
        Self { lines: BTreeMap::new(), limit, bytes: 0, older: None, failures: BTreeMap::new() }
    }

    /// Lines up to this position no longer fit.
    pub fn older(&self) -> Option<Position> {
        self.older
    }

    pub fn add(&mut self, line: Line) {
        self.bytes += line.bytes();
        self.bytes -= self.lines.insert(line.position, line).map_or(0, |same| same.bytes());
        self.trim();
    }

    /// Adds a page. If it is full, older lines of other pages are left out too.
    pub fn merge(&mut self, page: Page) {
        self.older = self.older.max(page.older);
        self.trim();
        self.failures.extend(page.failures);
        page.lines.into_iter().for_each(|line| self.add(line));
    }

    pub fn finish(self) -> Page {
        Page { lines: self.lines.into_values().collect(), older: self.older, failures: self.failures }
    }

    fn trim(&mut self) {
        while let Some(oldest) = self.lines.keys().next().copied()
            && (self.lines.len() > self.limit || self.bytes > PAGE_BYTES_MAX || Some(oldest) <= self.older)
        {
            self.bytes -= self.lines.remove(&oldest).map_or(0, |line| line.bytes());
            self.older = self.older.max(Some(oldest));
        }
    }
}
