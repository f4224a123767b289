//! A shared informer cache: one copy of the cluster's state for all components of a process.
//!
//! The cache lists and watches the selected resources, publishes a new [`Snapshot`] after every batch of changes, and
//! then notifies its subscribers of the changed keys. It reconnects and lists again by itself. Its state may be stale,
//! and goes back only when the cluster is restored.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::assumed::AssumedReadiness;
use super::list_watch_update::{ListWatchUpdate, gone_change};
use super::snapshot::{Snapshot, State};
use super::subscription::{Change, Mailbox, Subscription};
use super::{Client, Indexer, custom, reflector};
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_object::kind::ENDPOINT_SLICE;
use skiff_object::{GroupResource, Key, Kind, Revision, Timestamp};

/// Selects the objects of a resource to watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchSelector {
    pub kind: Kind,
    pub namespace: String,
    pub label_selector: String,
    pub field_selector: String,
}

impl WatchSelector {
    pub fn all(kind: &Kind) -> Self {
        Self {
            kind: kind.clone(),
            namespace: String::new(),
            label_selector: String::new(),
            field_selector: String::new(),
        }
    }

    /// All built-in resources except events.
    pub fn built_in() -> Vec<Self> {
        use skiff_object::kind::{BUILT_IN, EVENT};
        BUILT_IN.iter().filter(|kind| **kind != &EVENT).map(|kind| Self::all(kind)).collect()
    }
}

pub struct Cache {
    client: Client,
    scope: Scope,
    clock: ClockRef,
    shared: Mutex<Shared>,
    published: ArcSwap<State>,
    /// Number of publications, to wait for the next one.
    published_count: watch::Sender<u64>,
}

#[derive(Default)]
struct Shared {
    state: State,
    assumed: AssumedReadiness,
    listeners: Vec<Weak<Mailbox>>,
    followers: HashMap<GroupResource, (WatchSelector, Scope)>,
}

impl Cache {
    /// Starts a reflector for each of `follows` in `scope`.
    pub fn start(scope: &Scope, client: Client, clock: ClockRef, follows: Vec<WatchSelector>) -> Arc<Self> {
        let cache = Arc::new(Self {
            client,
            scope: scope.child("cache"),
            clock,
            shared: Mutex::default(),
            published: ArcSwap::default(),
            published_count: watch::Sender::new(0),
        });
        for follow in follows {
            cache.follow(follow);
        }
        cache
    }

    /// Starts another cache with the same client.
    pub fn start_another(&self, scope: &Scope, follows: Vec<WatchSelector>) -> Arc<Self> {
        Self::start(scope, self.client.clone(), self.clock.clone(), follows)
    }

    /// Maintains an index for [`Snapshot::index`]. Has no effect if it is already maintained.
    pub fn add_indexer(&self, indexer: &'static Indexer) {
        let mut shared = self.lock();
        shared.state.add_indexer(indexer);
        self.publish(&mut shared, &[]);
    }

    /// Watches custom resources as their definitions come and go.
    pub fn follow_custom_resources(self: &Arc<Self>) {
        self.scope
            .supervise_with("cache of custom resources", self.clone(), |cache| Box::pin(custom::run(cache.clone())));
    }

    /// Starts a reflector for one more resource. Has no effect if it is already watched with the same selector.
    pub fn follow(self: &Arc<Self>, follow: WatchSelector) {
        let resource = follow.kind.resource();
        let scope = {
            let mut shared = self.lock();
            if shared.followers.get(&resource).is_some_and(|(known, _)| *known == follow) {
                return;
            }
            let scope = self.scope.child("follow");
            shared.state.reach(&follow.kind, Revision::ZERO);
            if let Some((_, old)) = shared.followers.insert(resource, (follow.clone(), scope.clone())) {
                old.cancel();
            }
            self.publish(&mut shared, &[]);
            scope
        };
        scope.supervise_with("cache watch", (self.clone(), follow), |(cache, follow)| {
            Box::pin(reflector::run(cache, follow))
        });
    }

    /// Stops watching a resource and removes its objects.
    pub(crate) fn unfollow(&self, resource: &GroupResource) {
        let mut shared = self.lock();
        if let Some((_, scope)) = shared.followers.remove(resource) {
            scope.cancel();
        }
        let gone = shared.state.forget(resource);
        let changes: Vec<_> = gone.into_iter().map(gone_change).collect();
        self.publish(&mut shared, &changes);
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The current state.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(self.published.load_full(), self.now())
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }

    /// Monotonic time.
    pub fn elapsed(&self) -> Duration {
        self.clock.elapsed()
    }

    /// Subscribes to changes of these kinds. Existing objects are delivered first.
    pub fn subscribe(&self, kinds: &[&Kind]) -> Subscription {
        self.listen(Some(kinds.iter().map(|kind| kind.resource()).collect()))
    }

    /// As [`Cache::subscribe`], for all watched resources.
    pub fn subscribe_all(&self) -> Subscription {
        self.listen(None)
    }

    fn listen(&self, wanted: Option<Vec<GroupResource>>) -> Subscription {
        let mut shared = self.lock();
        let subscription = Subscription::new(wanted, shared.state.clone());
        shared.listeners.push(Arc::downgrade(&subscription.mailbox));
        subscription
    }

    /// Waits until `look` returns a value for a snapshot.
    pub async fn until<T>(&self, mut look: impl FnMut(&Snapshot) -> Option<T>) -> T {
        let mut published = self.published_count.subscribe();
        loop {
            published.mark_unchanged();
            if let Some(found) = look(&self.snapshot()) {
                return found;
            }
            // The sender lives as long as `self`.
            let _ = published.changed().await;
        }
    }

    /// Waits until every watched resource has been listed.
    pub async fn synced(&self) {
        self.until(|snap| snap.is_synced().then_some(())).await;
    }

    /// Waits until `resource` is known up to `revision`. Returns at once if it is not watched.
    pub async fn reached(&self, resource: &GroupResource, revision: Revision) {
        if self.lock().followers.contains_key(resource) {
            self.until(|snap| snap.has_reached(resource, revision).then_some(())).await;
        }
    }

    pub(super) fn revision(&self, kind: &Kind) -> Revision {
        self.lock().state.revision(&kind.resource()).unwrap_or_default()
    }

    /// Applies an update of a reflector, unless it was replaced or stopped.
    pub(super) fn take_in(&self, follow: &WatchSelector, update: ListWatchUpdate) {
        let mut shared = self.lock();
        if !shared.followers.get(&follow.kind.resource()).is_some_and(|(current, _)| current == follow) {
            return;
        }
        let Shared { state, assumed, .. } = &mut *shared;
        let now = self.now();
        let mut changes = update.apply(state, &follow.kind, now);
        if !changes.is_empty() && follow.kind == ENDPOINT_SLICE {
            changes.extend(assumed.apply(state, now));
        }
        self.publish(&mut shared, &changes);
    }

    /// Makes EndpointSlices show a readiness of `pod` that the kubelet cannot report; `None` ends that.
    pub fn assume_readiness(&self, pod: &Key, is_ready: Option<bool>) {
        let mut shared = self.lock();
        let Shared { state, assumed, .. } = &mut *shared;
        if assumed.set(pod, is_ready) {
            let changes = assumed.apply(state, self.now());
            self.publish(&mut shared, &changes);
        }
    }

    fn publish(&self, shared: &mut Shared, changes: &[(Key, Change)]) {
        self.published.store(Arc::new(shared.state.clone()));
        self.published_count.send_modify(|count| *count += 1);
        shared.listeners.retain(|listener| match listener.upgrade() {
            Some(mailbox) => {
                mailbox.deliver(changes);
                true
            }
            None => false,
        });
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Shared> {
        self.shared.lock()
    }
}
