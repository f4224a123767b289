//! Inputs of the work estimate: stored objects and open watches.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::width::{self, ListRequest, StorageStats, Width};
use crate::authz::ResourceRef;
use crate::request::RequestLine;
use skiff_base::clock::ClockRef;
use skiff_object::node_sync::SYNC;
use skiff_object::{GroupResource, Target};
use skiff_store::{KeyRange, Store};

/// Cache TTL of storage statistics.
const STORED_FOR: Duration = Duration::from_secs(30);
/// Maximum number of cached resources.
const RESOURCES_MAX: usize = 10_000;

pub struct WorkEstimator {
    store: Store,
    clock: ClockRef,
    hasher: RandomState,
    stored: Mutex<HashMap<u64, (Duration, StorageStats)>>,
    watches: Arc<RwLock<HashMap<u64, u32>>>,
}

/// One open watch; it counts until it is dropped.
pub struct WatchGuard {
    key: u64,
    watches: Arc<RwLock<HashMap<u64, u32>>>,
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        let mut watches = self.watches.write();
        if let Some(count) = watches.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                watches.remove(&self.key);
            }
        }
    }
}

impl WorkEstimator {
    pub fn new(store: Store, clock: ClockRef) -> Self {
        Self { store, clock, hasher: RandomState::new(), stored: Mutex::default(), watches: Arc::default() }
    }

    /// Estimates a request's width. `level_max` is its level's limit.
    pub fn width(&self, line: &RequestLine, level_max: u32) -> Width {
        let Some(target) = &line.target else { return Width::ONE };
        match line.verb {
            "watch" if !has_initial_events(line) => Width::ONE,
            "list" | "watch" if is_of_one_node(line, target) && !listing(line, target).is_old => Width::ONE,
            "list" | "watch" => width::of_list(listing(line, target), self.stored(target), level_max),
            "create" | "update" | "patch" | "delete" => match (target.resource.as_str(), target.subresource.as_str()) {
                // A token request causes no watch event.
                ("serviceaccounts", "token") => Width::ONE,
                _ => width::of_write(self.watchers(target), level_max),
            },
            _ => Width::ONE,
        }
    }

    /// Counts a watch.
    pub fn watching(&self, line: &RequestLine) -> Option<WatchGuard> {
        let target = line.target.as_ref()?;
        let fields = line.param("fieldSelector").unwrap_or_default();
        let at = ResourceRef::from(target).selecting(line.verb, fields, "");
        // Most writes of a Node are heartbeats, which wake only its own agent.
        let skips_heartbeats = target.resource == "nodes" && line.param(SYNC.0) == Some(SYNC.1);
        if skips_heartbeats || is_of_one_node(line, target) {
            return None;
        }
        let key = self.key(target, at.namespace, at.name);
        let mut watches = self.watches.write();
        *watches.entry(key).or_default() += 1;
        Some(WatchGuard { key, watches: self.watches.clone() })
    }

    /// The number of watches that a write notifies: cluster-wide, on its namespace and on the object.
    fn watchers(&self, target: &Target) -> u32 {
        let watches = self.watches.read();
        if watches.is_empty() {
            return 0;
        }
        let count =
            |namespace: &str, name: &str| watches.get(&self.key(target, namespace, name)).copied().unwrap_or_default();
        let mut sum = count("", "");
        if !target.namespace.is_empty() {
            sum += count(&target.namespace, "");
        }
        if !target.name.is_empty() {
            sum += count(&target.namespace, &target.name);
        }
        sum
    }

    /// The storage statistics of a resource, computed on demand and cached.
    fn stored(&self, target: &Target) -> Option<StorageStats> {
        let key = self.key(target, "", "");
        let now = self.clock.elapsed();
        let lock = || self.stored.lock();
        if let Some((since, stored)) = lock().get(&key)
            && now.saturating_sub(*since) < STORED_FOR
        {
            return Some(*stored);
        }
        let (mut count, mut bytes) = (0, 0);
        for object in
            self.store.state().range(&KeyRange::resource(&GroupResource::new(&target.group, &target.resource)))
        {
            count += 1;
            bytes += object.bytes_len() as u64;
        }
        let stored = StorageStats { count, bytes_each: bytes / count.max(1) };
        let mut all = lock();
        // Only before the map would grow. The entries of deleted resources are never replaced.
        if all.len() == all.capacity() {
            all.retain(|_, (since, _)| now.saturating_sub(*since) < STORED_FOR);
        }
        // Anybody can ask for resources that do not exist, and would crowd out the real ones.
        if (count > 0 && all.len() < RESOURCES_MAX) || all.contains_key(&key) {
            all.insert(key, (now, stored));
        }
        Some(stored)
    }

    fn key(&self, target: &Target, namespace: &str, name: &str) -> u64 {
        self.hasher.hash_one((&target.group, &target.resource, namespace, name))
    }
}

/// Whether the request selects the pods of one node, which the store has an index for.
fn is_of_one_node(line: &RequestLine, target: &Target) -> bool {
    let mut terms = line.param("fieldSelector").unwrap_or_default().split(',');
    target.resource == "pods"
        && terms.any(|term| term.strip_prefix("spec.nodeName=").is_some_and(|node| !node.is_empty()))
}

fn listing(line: &RequestLine, target: &Target) -> ListRequest {
    let param = |name| line.param(name).unwrap_or_default();
    let fields = param("fieldSelector");
    let version = param("resourceVersion");
    let limit: u64 = param("limit").parse().unwrap_or_default();
    let is_exact = param("resourceVersionMatch") == "Exact" || limit > 0 && !matches!(version, "" | "0");
    ListRequest {
        limit,
        is_old: !param("continue").is_empty() || is_exact,
        selects: !fields.is_empty() || !param("labelSelector").is_empty(),
        of_one: !ResourceRef::from(target).selecting(line.verb, fields, "").name.is_empty(),
    }
}

/// Whether a watch sends initial events.
fn has_initial_events(line: &RequestLine) -> bool {
    let version = line.param("resourceVersion").unwrap_or_default();
    line.flag("sendInitialEvents") || matches!(version, "" | "0")
}
