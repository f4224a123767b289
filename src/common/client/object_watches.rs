//! Watches Secrets and ConfigMaps one by one, on nodes that may not list them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::select_all;

use crate::{Cache, Client, Subscription, WatchSelector};
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_object::kind::{CONFIG_MAP, SECRET};
use skiff_object::{Key, ObjectRef};

/// Each watch takes one of the streams of the node's connection, which the tunnel needs too.
const WATCHES_MAX: usize = 500;

pub struct ObjectWatches {
    scope: Scope,
    client: Client,
    clock: ClockRef,
    watches: BTreeMap<Key, Watch>,
}

struct Watch {
    scope: Scope,
    cache: Arc<Cache>,
    changes: Subscription,
}

impl ObjectWatches {
    pub fn new(scope: Scope, client: Client, clock: ClockRef) -> Self {
        Self { scope, client, clock, watches: BTreeMap::new() }
    }

    /// Those that exist and have been read.
    pub fn objects(&self) -> BTreeMap<Key, ObjectRef> {
        let current = |(key, watch): (&Key, &Watch)| Some((key.clone(), watch.cache.snapshot().object(key)?.clone()));
        self.watches.iter().filter_map(current).collect()
    }

    /// Watches these Secrets and no others. Fails if there are too many, of which it then watches a fair share.
    pub fn watch(&mut self, all: &BTreeSet<Key>) -> Result<(), String> {
        let keys = fair_share(all, WATCHES_MAX);
        self.watches.retain(|key, _| keys.contains(key));
        for &key in &keys {
            if self.watches.contains_key(key) {
                continue;
            }
            let selector = WatchSelector {
                namespace: key.namespace().into(),
                field_selector: format!("metadata.name={}", key.name()),
                ..WatchSelector::all(if SECRET.is(key.resource()) { &SECRET } else { &CONFIG_MAP })
            };
            let scope = self.scope.child("secret");
            let cache = Cache::start(&scope, self.client.clone(), self.clock.clone(), vec![selector]);
            self.watches.insert(key.clone(), Watch { scope, changes: cache.subscribe_all(), cache });
        }

        if keys.len() < all.len() {
            return Err(format!(
                "an agent watches at most {WATCHES_MAX} Secrets and ConfigMaps; there are {}",
                all.len()
            ));
        }
        Ok(())
    }

    /// Waits until every Secret has been read or found missing.
    pub async fn synced(&self) {
        for watch in self.watches.values() {
            watch.cache.synced().await;
        }
    }

    /// Waits for changes, and returns their keys. Cancel-safe.
    pub async fn changed(&mut self) -> Vec<Key> {
        if self.watches.is_empty() {
            return std::future::pending().await;
        }
        let first = select_all(self.watches.values_mut().map(|watch| Box::pin(watch.changes.next()))).await.0;
        let others = self.watches.values_mut().flat_map(|watch| watch.changes.take());
        first.into_iter().chain(others).map(|(key, _)| key).collect()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.scope.cancel();
    }
}

/// Up to `limit` keys, taken from the namespaces in turn, so that one namespace cannot displace the others.
fn fair_share(keys: &BTreeSet<Key>, limit: usize) -> BTreeSet<&Key> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for key in keys {
        let count = counts.entry(key.namespace()).or_default();
        ranked.push((*count, key));
        *count += 1;
    }
    ranked.sort_unstable();
    ranked.into_iter().take(limit).map(|(_, key)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_with_many_secrets_leaves_room_for_others() {
        let keys =
            [("a", "1"), ("a", "2"), ("a", "3"), ("b", "1")].map(|(namespace, name)| SECRET.key(namespace, name));
        assert_eq!(fair_share(&keys.clone().into(), 3), BTreeSet::from([&keys[0], &keys[1], &keys[3]]));
    }
}
