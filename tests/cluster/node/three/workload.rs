//! Clients that read and write through the API of any server, one request at a time, and record the responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use skiff_base::rand::RandRef;
use skiff_base::service::Scope;
use skiff_client::remote::{RemoteBackend, read};
use skiff_object::tree::json;
use skiff_object::{Tree, TreePath};
use skiff_sim::check::history::{Answer, Call, Change, Name, Seen, Want};

use super::history::Record;
use crate::admin::ADMIN;

/// Request timeout.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Request timeout while failures are forbidden: a starting server can saturate a small machine.
const STRICT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an unresponsive server is mostly avoided.
const AVOID_FOR: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);
const NAMES: u64 = 6;
pub const NAMESPACE: &str = "trial";
/// The collection of the test objects.
pub const PATH: &str = "/api/v1/namespaces/trial/configmaps";
/// Page size of lists.
const LIMIT: usize = 3;

/// The client of each server, by index. Replacing a server replaces its entry.
pub type Servers = Arc<std::sync::RwLock<Vec<Arc<RemoteBackend>>>>;

/// The outcome of a request.
#[derive(Debug)]
pub enum Outcome {
    Answer(u16, Tree),
    /// The request was never sent.
    Unsent,
    /// The request may have taken effect.
    Lost,
}

pub async fn send(remote: &RemoteBackend, method: &str, path: &str, body: Option<Tree>) -> Outcome {
    send_within(TIMEOUT, remote, method, path, body).await
}

async fn send_within(limit: Duration, remote: &RemoteBackend, method: &str, path: &str, body: Option<Tree>) -> Outcome {
    let body = body.map_or_else(Bytes::new, |tree| tree.to_string().into());
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    let request = request.header("accept", "application/json").body(body.into()).expect("a request");
    let sending = async {
        match remote.deliver(ADMIN, request).await {
            Err(failure) if !failure.was_sent => Outcome::Unsent,
            Err(_) => Outcome::Lost,
            // A server without a quorum answers an administrator's reads. All without its warning must be current.
            Ok(response) if is_marked_stale(response.headers()) => Outcome::Lost,
            Ok(response) => {
                let code = response.status().as_u16();
                match read(response.into_body()).await {
                    Ok(body) => Outcome::Answer(code, serde_json::from_slice(&body).unwrap_or_default()),
                    Err(_) => Outcome::Lost,
                }
            }
        }
    };
    tokio::time::timeout(limit, sending).await.unwrap_or(Outcome::Lost)
}

fn is_marked_stale(headers: &http::HeaderMap) -> bool {
    headers.get_all("warning").iter().any(|warning| warning.to_str().is_ok_and(|text| text.contains("may be stale")))
}

pub struct Worker {
    pub number: usize,
    pub servers: Servers,
    pub rand: RandRef,
    pub record: Record,
    /// The last observed state of each object.
    pub known: BTreeMap<Name, Option<Seen>>,
    pub avoided: Option<(usize, Instant)>,
}

impl Worker {
    pub async fn run(mut self, stop: Scope) {
        while !stop.is_stopping() {
            tokio::time::sleep(PAUSE).await;
            match self.below(100) {
                0..50 => self.write().await,
                50..65 => self.delete().await,
                65..80 => self.get().await,
                80..88 => self.list().await,
                88..94 => self.list_past().await,
                _ => self.list_in_pages().await,
            }
        }
    }

    fn below(&self, sides: u64) -> u64 {
        self.rand.next_u64() % sides
    }

    /// Sends a request to a random server.
    async fn send(&mut self, method: &str, path: &str, body: Option<Tree>) -> Outcome {
        let server_index = self.pick();
        let remote = self.servers.read().expect("the servers")[server_index].clone();
        let forbidden = self.record.strict_begins();
        let limit = if forbidden { STRICT_TIMEOUT } else { TIMEOUT };
        let outcome = send_within(limit, &remote, method, path, body).await;
        if forbidden {
            self.record.strict_ended();
        }
        if let (true, Outcome::Lost | Outcome::Answer(500.., _)) = (forbidden, &outcome) {
            self.record.failed(format!("{method} {path} at server {server_index}: {outcome:?}"));
        }
        if !matches!(outcome, Outcome::Answer(..500, _)) {
            self.avoided = Some((server_index, Instant::now()));
        }
        outcome
    }

    /// Picks a random server, but rarely one that recently failed to respond.
    fn pick(&self) -> usize {
        let any = self.below(self.servers.read().expect("the servers").len() as u64) as usize;
        match self.avoided {
            Some((server_index, when)) if server_index == any && when.elapsed() < AVOID_FOR && self.below(8) != 0 => {
                self.pick()
            }
            _ => any,
        }
    }

    fn name(&self) -> Name {
        format!("k{}", self.below(NAMES)).into()
    }

    async fn write(&mut self) {
        let (key, value) = (self.name(), self.record.now());
        let known = self.known.get(&key).copied().flatten();
        let filling = if self.below(30) == 0 { 20_000 } else { self.below(200) as usize };
        let mut object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": &*key, "namespace": NAMESPACE},
            "data": {"v": value.to_string(), "filling": "x".repeat(filling)},
        });
        let (want, method, path) = match known {
            None => (Want::Nothing, "POST", PATH.to_owned()),
            Some(seen) => {
                object.set("metadata.resourceVersion", seen.revision.to_string());
                (Want::Revision(seen.revision), "PUT", format!("{PATH}/{key}"))
            }
        };
        let call = Call::Write(vec![Change { key: key.clone(), want, value: Some(value) }]);
        let invoked = self.record.now();
        let outcome = self.send(method, &path, Some(object)).await;
        self.known.remove(&key);
        let answer = match outcome {
            Outcome::Unsent => return,
            Outcome::Answer(200 | 201, tree) => {
                let seen = seen(&tree);
                if seen.value != value {
                    self.record.fault(format!("{call:?} was answered with {seen:?}"));
                }
                self.known.insert(key, Some(seen));
                Answer::Written { revision: seen.revision }
            }
            Outcome::Answer(404, _) => {
                self.known.insert(key, None);
                Answer::Failed { index: 0, current: None }
            }
            Outcome::Answer(409, _) => {
                self.refresh(key).await;
                Answer::Refused
            }
            Outcome::Answer(..) | Outcome::Lost => Answer::Lost,
        };
        self.record.op(self.number, call, invoked, answer);
    }

    async fn delete(&mut self) {
        let key = self.name();
        let known = self.known.get(&key).copied().flatten().filter(|_| self.below(4) != 0);
        let want = known.map_or(Want::Anything, |seen| Want::Revision(seen.revision));
        let body = known.map(|seen| {
            let version = seen.revision.to_string();
            json!({"kind": "DeleteOptions", "apiVersion": "v1", "preconditions": {"resourceVersion": version}})
        });
        let call = Call::Write(vec![Change { key: key.clone(), want, value: None }]);
        let invoked = self.record.now();
        let outcome = self.send("DELETE", &format!("{PATH}/{key}"), body).await;
        self.known.remove(&key);
        let answer = match outcome {
            Outcome::Unsent => return,
            Outcome::Answer(200, tree) => {
                let uid = tree.text("details.uid").to_owned();
                return self.record.deleted(self.number, call, invoked, uid);
            }
            Outcome::Answer(404, _) => Answer::Failed { index: 0, current: None },
            Outcome::Answer(409, _) => Answer::Refused,
            Outcome::Answer(..) | Outcome::Lost => Answer::Lost,
        };
        self.record.op(self.number, call, invoked, answer);
    }

    async fn get(&mut self) {
        let key = self.name();
        self.refresh(key).await;
    }

    async fn refresh(&mut self, key: Name) {
        let invoked = self.record.now();
        let object = match self.send("GET", &format!("{PATH}/{key}"), None).await {
            Outcome::Answer(200, tree) => Some(seen(&tree)),
            Outcome::Answer(404, _) => None,
            _ => return,
        };
        self.known.insert(key.clone(), object);
        self.record.op(self.number, Call::Get(key), invoked, Answer::Read { object });
    }

    async fn list(&mut self) {
        let invoked = self.record.now();
        let Outcome::Answer(200, list) = self.send("GET", PATH, None).await else { return };
        let answer = self.listed(&[list]);
        self.record.op(self.number, Call::List { at: None }, invoked, answer);
    }

    async fn list_past(&mut self) {
        let at = self.record.newest().saturating_sub(self.below(40));
        let path = format!("{PATH}?resourceVersion={at}&resourceVersionMatch=Exact");
        let invoked = self.record.now();
        // The revision may be compacted, or not yet reached.
        let Outcome::Answer(200, list) = self.send("GET", &path, None).await else { return };
        let answer = self.listed(&[list]);
        self.record.op(self.number, Call::List { at: Some(at) }, invoked, answer);
    }

    /// Fetches each page from a random server while others write: all pages must have the first one's revision.
    async fn list_in_pages(&mut self) {
        let (invoked, mut pages) = (self.record.now(), Vec::new());
        let mut next = String::new();
        loop {
            let path = format!("{PATH}?limit={LIMIT}&continue={next}");
            let Outcome::Answer(200, page) = self.send("GET", &path, None).await else { return };
            next = page.text("metadata.continue").to_owned();
            pages.push(page);
            if next.is_empty() {
                break;
            }
            tokio::time::sleep(PAUSE * 3).await;
        }
        let answer = self.listed(&pages);
        let Answer::Listed { at, .. } = answer else { return };
        self.record.op(self.number, Call::List { at: Some(at) }, invoked, answer);
    }

    fn listed(&self, pages: &[Tree]) -> Answer {
        let mut objects = BTreeMap::new();
        for item in pages.iter().flat_map(|page| page["items"].as_array().into_iter().flatten()) {
            let name = item.text("metadata.name");
            if is_ours(name) && objects.insert(Name::from(name), seen(item)).is_some() {
                self.record.fault(format!("{name} appears twice in a list"));
            }
        }
        let revisions: Vec<u64> = pages.iter().map(|page| number(page, "metadata.resourceVersion")).collect();
        if revisions.iter().any(|other| *other != revisions[0]) {
            self.record.fault(format!("pages of one list have different revisions: {revisions:?}"));
        }
        Answer::Listed { at: revisions[0], objects }
    }
}

pub fn seen(tree: &Tree) -> Seen {
    Seen { value: number(tree, "data.v"), revision: number(tree, "metadata.resourceVersion") }
}

/// The namespace also contains an object that the test did not create.
pub fn is_ours(name: &str) -> bool {
    name.starts_with('k') && name != "kube-root-ca.crt"
}

pub fn number(tree: &Tree, path: &str) -> u64 {
    tree.text(path).parse().unwrap_or_else(|_| panic!("no {path} in {tree:?}"))
}
