//! Watches the pods of the namespaces that this node's policies name, on a node without a cache of all pods.
//!
//! Pods that are not listed yet are no peers, so their traffic is dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::select_all;

use super::model::{PeerNamespaces, PeerPods};
use skiff_base::service::{OwnedScope, Scope};
use skiff_client::{Cache, Subscription, WatchSelector};
use skiff_object::kind::POD;

/// Each watch takes a stream of the node's connection. More namespaces share one watch of all pods.
const WATCHES_MAX: usize = 64;

pub struct PeerWatches {
    scope: Scope,
    /// Lends its client.
    cluster: Arc<Cache>,
    /// By namespace; the empty one stands for all.
    watches: BTreeMap<String, Watch>,
}

struct Watch {
    _scope: OwnedScope,
    cache: Arc<Cache>,
    changes: Subscription,
}

impl PeerWatches {
    pub fn new(scope: Scope, cluster: Arc<Cache>) -> Self {
        Self { scope, cluster, watches: BTreeMap::new() }
    }

    /// Returns whether it started a watch.
    pub fn follow(&mut self, needed: &PeerNamespaces) -> bool {
        let wanted: Vec<&str> = match needed {
            PeerNamespaces::Only(names) if names.len() <= WATCHES_MAX => names.iter().map(String::as_str).collect(),
            _ => vec![""],
        };

        let count = self.watches.len();
        for namespace in &wanted {
            self.watches.entry((*namespace).to_owned()).or_insert_with(|| {
                let scope = self.scope.owned_child("peers");
                let selector = WatchSelector { namespace: (*namespace).to_owned(), ..WatchSelector::all(&POD) };
                let cache = self.cluster.start_another(&scope, vec![selector]);
                Watch { _scope: scope, changes: cache.subscribe_all(), cache }
            });
        }
        let has_started = self.watches.len() > count;

        // A watch of all pods and those of single namespaces stand in for each other until the new ones have listed.
        let is_listed = |name: &&str| self.watches.get(*name).is_some_and(|it| it.cache.snapshot().is_synced());
        let is_complete = wanted.iter().all(is_listed);
        let stands_in = |name: &str| !is_complete && (name.is_empty() || wanted == [""]);
        self.watches.retain(|name, _| wanted.contains(&name.as_str()) || stands_in(name));
        has_started
    }

    pub async fn synced(&self) {
        for watch in self.watches.values() {
            watch.cache.synced().await;
        }
    }

    /// The current pods. Only later changes end [`PeerWatches::changed`].
    pub fn pods(&mut self) -> PeerPods {
        let mut pods = PeerPods::new();
        for (namespace, watch) in &mut self.watches {
            // The first call returns only the objects that existed before.
            watch.changes.take();
            watch.changes.take();
            pods.insert(namespace.clone(), watch.cache.snapshot());
        }
        pods
    }

    /// Waits for a change of a pod. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.watches.is_empty() {
            return std::future::pending().await;
        }
        select_all(self.watches.values_mut().map(|watch| Box::pin(watch.changes.next()))).await;
    }
}
