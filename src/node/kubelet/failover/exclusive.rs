//! Finds the pods that the node's lease should list. It is a task of its own, so that slow reads delay no renewal.

use std::collections::HashMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::{Gate, remains};
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, ObjectView};
use skiff_cri::paths::Paths;
use skiff_failover::lease::{Lease, Pods};
use skiff_failover::mobility::{self, Mobility, Storage};
use skiff_object::Options;
use skiff_object::kind::{NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use skiff_object::view::{Node, Pod};

/// A server's cache announces the pods of all nodes.
const PAUSE: Duration = Duration::from_millis(500);
/// Nothing tells an agent that another node has got a label or a taint.
const LABELS_LIFETIME: Duration = Duration::from_secs(300);
const LISTED_NODES_MAX: u16 = 500;

/// The node whose pods are followed.
pub struct Finder<'a> {
    pub node: &'a str,
    pub paths: Paths,
    pub cache: &'a Cache,
    pub client: &'a Client,
    pub gate: &'a Gate,
}

/// The result of one look.
#[derive(Default)]
struct Found {
    pods: Pods,
    /// The volumes of a pod never change, so they are read once.
    storage: HashMap<String, Storage>,
    whole_nodes: Option<WholeNodes>,
    /// No event announces the end of what this look has waited for.
    is_provisional: bool,
}

/// The Nodes with their labels and taints, which an agent's cache has only for its own Node.
#[derive(Clone)]
struct WholeNodes {
    nodes: Vec<ObjectView<Node>>,
    read_at: Instant,
    cached_count: usize,
}

impl Finder<'_> {
    pub async fn run(self, wanted: &watch::Sender<Option<Pods>>) {
        let key = NODE.key("", self.node);
        self.cache.synced().await;
        // Without fail-over, no change of a pod wakes this task.
        let mut nodes = self.cache.subscribe(&[&NODE]);
        while self.cache.snapshot().object(&key).and_then(Lease::of).is_none() {
            nodes.next().await;
        }
        drop(nodes);

        let mut changes = self.cache.subscribe(&[&NODE, &POD]);
        let mut found = Found::default();
        loop {
            changes.take();
            let listed = self.cache.snapshot().object(&key).and_then(Lease::of).map(|lease| lease.pods);
            found = self.look(listed.unwrap_or_default(), &found).await;
            wanted.send_if_modified(|known| known.replace(found.pods.clone()) != *known);
            let classified = found.storage.keys().filter(|uid| !found.pods.contains_key(*uid));
            self.gate.set_unguarded(classified.cloned().collect());

            tokio::time::sleep(PAUSE).await;
            if !found.is_provisional {
                let _ = tokio::time::timeout(LABELS_LIFETIME, changes.next()).await;
            }
        }
    }

    async fn look(&self, mut listed: Pods, previous: &Found) -> Found {
        let pods = self.cache.snapshot().pods_on_node(self.node);
        let mut nodes = self.cache.snapshot().list::<Node>("");
        let mut found = Found::default();

        for pod in pods.iter().filter(|pod| !pod.is_terminal()) {
            let mut storage = match previous.storage.get(pod.uid()) {
                Some(storage) => Some(storage.clone()),
                None => self.read_storage(pod).await,
            };
            found.storage.extend(storage.clone().map(|storage| (pod.uid().to_owned(), storage)));
            let needs_whole_nodes =
                storage.as_ref().is_some_and(|storage| mobility::needs_whole_nodes(pod, storage, nodes.len()));
            if found.whole_nodes.is_none() && needs_whole_nodes {
                found.whole_nodes = self.complete(&mut nodes, previous.whole_nodes.clone()).await;
                storage = storage.filter(|_| found.whole_nodes.is_some());
            }
            found.is_provisional |= storage.is_none();

            let is_listed = listed.remove(pod.uid()).is_some();
            if storage.map_or(is_listed, |storage| mobility::of_pod(pod, &storage, &nodes) == Mobility::Exclusive) {
                found.pods.insert(pod.uid().to_owned(), format!("{}/{}", pod.namespace(), pod.name()));
            }
        }

        // A pod that has ended in the API may still have its disk mounted, which fencing lets another node attach.
        if !listed.is_empty() {
            let paths = self.paths.clone();
            let lingering: Pods =
                Scope::blocking(move || listed.into_iter().filter(|(uid, _)| !remains::is_gone(&paths, uid)).collect())
                    .await;
            found.is_provisional |= !lingering.is_empty();
            found.pods.extend(lingering);
        }
        found
    }

    /// Replaces the other nodes in `nodes` with their whole objects.
    async fn complete(&self, nodes: &mut Vec<ObjectView<Node>>, known: Option<WholeNodes>) -> Option<WholeNodes> {
        let whole = match known.filter(|it| it.cached_count == nodes.len() && it.read_at.elapsed() < LABELS_LIFETIME) {
            Some(known) => known,
            None => {
                // A list with a limit is not reduced, and does not come from the offline copy.
                let options = Options { limit: Some(LISTED_NODES_MAX.into()), ..Options::default() };
                let items = self.client.list(&NODE, "", options).await.ok()?.items;
                WholeNodes {
                    nodes: items.iter().filter_map(ObjectView::new).collect(),
                    read_at: Instant::now(),
                    cached_count: nodes.len(),
                }
            }
        };
        nodes.retain(|node| node.name() == self.node);
        nodes.extend(whole.nodes.iter().filter(|node| node.name() != self.node).cloned());
        Some(whole)
    }

    async fn read_storage(&self, pod: &ObjectView<Pod>) -> Option<Storage> {
        let mut objects = Vec::new();
        for key in mobility::claim_keys(pod) {
            let claim = self.client.get(&PERSISTENT_VOLUME_CLAIM, key.namespace(), key.name()).await.ok()?;
            let volume = self.client.get(&PERSISTENT_VOLUME, "", mobility::volume_key(&claim)?.name()).await.ok()?;
            objects.extend([claim, volume]);
        }
        mobility::of_storage(pod, &|key| objects.iter().find(|object| object.key() == key).cloned())
    }
}
