//! A node's watches. Only events of its pods are parsed; of the others it keeps the last revision.

use std::collections::HashSet;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::task::JoinSet;

use crate::Watches;
use crate::connection::{Connection, Response};
use crate::node::{Login, Node, RETRY_PAUSE};

const SERVICES: &str = "/api/v1/services?";
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices?";
/// As in `src/cmd/agent.rs` and `src/addons/ingress/node.rs`.
const OF_AGENT: &[&str] = &[
    SERVICES,
    SLICES,
    "/api/v1/nodes?",
    "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3Dcoredns-custom&",
    "/apis/networking.k8s.io/v1/ingresses?",
    "/apis/networking.k8s.io/v1/ingressclasses?",
];
const OF_AGENT_PROXY: &[&str] = &["/apis/networking.k8s.io/v1/networkpolicies?", "/api/v1/namespaces?"];
const ERROR: &[u8] = br#"{"type":"ERROR""#;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const HEAD_BYTES: u64 = 100;

pub struct Watch {
    /// Ready for another parameter.
    path: String,
    is_of_pods: bool,
    /// These outlive connections.
    revision: AtomicU64,
    can_resume: AtomicBool,
}

/// A pod, a delta of one, or a list of them.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Object<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    status: Status<'a>,
    items: Vec<Object<'a>>,
    key: &'a str,
    revision: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata<'a> {
    name: &'a str,
    namespace: &'a str,
    resource_version: &'a str,
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status<'a> {
    phase: &'a str,
}

#[derive(Deserialize)]
struct Event<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow)]
    object: Object<'a>,
}

/// Starts and ends the pods of a node.
struct Kubelet {
    node: Arc<Node>,
    connection: Connection,
    ending: HashSet<String>,
    writes: JoinSet<()>,
}

impl Watch {
    pub fn all_of(node: &Node, login: Login) -> Vec<Arc<Self>> {
        let watches = node.fleet.config.watches;
        let own_node = format!("/api/v1/nodes?fieldSelector=metadata.name%3D{}&", node.name);
        let own_pods = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}&", node.name);
        let others = match (watches, login) {
            (Watches::Pods, _) => &[],
            (Watches::Agent, Login::Kubelet) => OF_AGENT,
            (Watches::Agent, Login::Proxy) => OF_AGENT_PROXY,
            (Watches::Upstream, Login::Kubelet) => &[SERVICES, &own_node],
            (Watches::Upstream, Login::Proxy) => &[SERVICES, SLICES, &own_node],
        };

        let protocol = if watches == Watches::Agent { "skiffSync=1" } else { "allowWatchBookmarks=true" };
        let watch = |path: &str, is_of_pods| {
            let path = format!("{path}{protocol}&");
            Arc::new(Self { path, is_of_pods, revision: AtomicU64::new(0), can_resume: AtomicBool::new(false) })
        };
        let pods = (login == Login::Kubelet).then(|| watch(&own_pods, true));
        pods.into_iter().chain(others.iter().map(|path| watch(path, false))).collect()
    }

    pub async fn follow(self: Arc<Self>, node: Arc<Node>, connection: Connection) {
        node.until_watches_start().await;
        let mut kubelet = Kubelet { node, connection, ending: HashSet::new(), writes: JoinSet::new() };
        loop {
            if let Err(error) = self.list_and_watch(&mut kubelet).await {
                kubelet.node.fleet.failed(&error);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn list_and_watch(&self, kubelet: &mut Kubelet) -> Result<()> {
        let fleet = kubelet.node.fleet.clone();
        if !self.can_resume.load(Ordering::Relaxed) {
            fleet.counters.lists.add(1);
            self.list(kubelet).await?;
            self.can_resume.store(true, Ordering::Relaxed);
        }

        let from = self.revision.load(Ordering::Relaxed);
        let path = format!("{}watch=1&timeoutSeconds=21600&resourceVersion={from}", self.path);
        let events = kubelet.connection.send(Method::GET, &path, "").await?;
        let _watching = fleet.counters.watching.hold();
        let can_resume = match events.status {
            StatusCode::OK if self.is_of_pods => self.read_pods(events, kubelet).await?,
            StatusCode::OK => self.skim(events).await?,
            StatusCode::GONE => false,
            status => bail!("GET {path}: {status}"),
        };
        self.can_resume.store(can_resume, Ordering::Relaxed);
        Ok(())
    }

    async fn list(&self, kubelet: &mut Kubelet) -> Result<()> {
        // Without a digest, the server takes the copy for outdated: the most that a real agent's list can cost.
        let wanted = match kubelet.node.fleet.config.watches {
            _ if self.is_of_pods => "resourceVersion=0".to_owned(),
            Watches::Agent => format!("skiffSince={}", self.revision.load(Ordering::Relaxed)),
            Watches::Pods | Watches::Upstream => "limit=1".to_owned(),
        };
        let path = format!("{}{wanted}", self.path);
        let bytes = kubelet.connection.call(Method::GET, &path, "").await?.context(path)?;

        let revision = if self.is_of_pods {
            let json = plain(bytes, u64::MAX)?;
            let list: Object = serde_json::from_slice(&json)?;
            list.items.iter().for_each(|pod| kubelet.found(pod));
            list.metadata.resource_version.parse()?
        } else {
            // The list's metadata precedes its items.
            let head = plain(bytes, HEAD_BYTES)?;
            (0..head.len()).find_map(|at| revision_at(&head[at..])).context("a list without a revision")?
        };
        self.revision.store(revision, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether the watch can be resumed.
    async fn skim(&self, mut events: Response) -> Result<bool> {
        while let Some(chunk) = events.chunk().await? {
            // An error that follows other events in a chunk is missed, and comes first in the next watch.
            if chunk.starts_with(ERROR) {
                return Ok(false);
            }
            if let Some(revision) = (0..chunk.len()).rev().find_map(|at| revision_at(&chunk[at..])) {
                self.revision.fetch_max(revision, Ordering::Relaxed);
            }
        }
        Ok(true)
    }

    /// Returns whether the watch can be resumed.
    async fn read_pods(&self, mut events: Response, kubelet: &mut Kubelet) -> Result<bool> {
        let mut unread = Vec::new();
        while let Some(chunk) = events.chunk().await? {
            unread.extend_from_slice(&chunk);
            let complete = unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            let rest = unread.split_off(complete);
            for line in std::str::from_utf8(&std::mem::replace(&mut unread, rest))?.lines() {
                if line.as_bytes().starts_with(ERROR) {
                    return Ok(false);
                }
                self.revision.store(kubelet.handle(line)?, Ordering::Relaxed);
            }
        }
        Ok(true)
    }
}

impl Kubelet {
    /// Acts on an event, and returns its revision.
    fn handle(&mut self, line: &str) -> Result<u64> {
        while self.writes.try_join_next().is_some() {}

        let Event { kind, object } = serde_json::from_str(line)?;
        let path = || pod_path(object.metadata.namespace, object.metadata.name);
        match kind {
            "PATCHED" => {
                // A delta has a new field as text.
                if line.contains("deletionTimestamp") {
                    let name = object.key.strip_prefix("pods/").and_then(|name| name.split_once('/'));
                    let (namespace, name) = name.context("a delta without a pod's key")?;
                    self.end(pod_path(namespace, name));
                }
                return Ok(object.revision);
            }
            "ADDED" => self.found(&object),
            "MODIFIED" if object.metadata.deletion_timestamp.is_some() => self.end(path()),
            "DELETED" => drop(self.ending.remove(&path())),
            _ => (),
        }
        Ok(object.metadata.resource_version.parse()?)
    }

    fn found(&mut self, pod: &Object<'_>) {
        let path = pod_path(pod.metadata.namespace, pod.metadata.name);
        if pod.metadata.deletion_timestamp.is_some() {
            self.end(path);
        } else if pod.status.phase == "Pending" {
            self.writes.spawn(self.node.clone().start_pod(self.connection.clone(), path));
        }
    }

    fn end(&mut self, path: String) {
        if self.ending.insert(path.clone()) {
            self.writes.spawn(self.node.clone().end_pod(self.connection.clone(), path));
        }
    }
}

/// Decompresses at most `len_max` bytes of a body that may be gzip.
fn plain(body: Vec<u8>, len_max: u64) -> Result<Vec<u8>> {
    if !body.starts_with(GZIP_MAGIC) {
        return Ok(body);
    }
    let mut json = Vec::new();
    flate2::read::MultiGzDecoder::new(&body[..]).take(len_max).read_to_end(&mut json)?;
    Ok(json)
}

fn pod_path(namespace: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods/{name}")
}

/// The revision of an object or a delta, if `bytes` start with that field and contain all of it.
fn revision_at(bytes: &[u8]) -> Option<u64> {
    let field = bytes.strip_prefix(br#""re"#)?;
    let value = field.strip_prefix(br#"sourceVersion":""#).or_else(|| field.strip_prefix(br#"vision":"#))?;
    let digits = value.iter().position(|byte| !byte.is_ascii_digit())?;
    std::str::from_utf8(&value[..digits]).ok()?.parse().ok()
}
