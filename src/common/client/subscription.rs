//! Delivers changes to one subscriber, coalesced by object.
//!
//! A slow subscriber receives fewer, larger changes. The queue has at most one entry for each object.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::snapshot::State;
use skiff_object::{GroupResource, Key, ObjectRef};

/// The start of the keys of the nodes' leases.
pub(super) const NODE_LEASES: &str = "leases.coordination.k8s.io/kube-node-lease/";

/// The change of one object since the subscriber last received it.
#[derive(Clone, Debug)]
pub struct Change {
    pub before: Option<ObjectRef>,
    pub after: Option<ObjectRef>,
}

impl Change {
    /// The current state, or the last one before the deletion.
    pub fn latest(&self) -> Option<&ObjectRef> {
        self.after.as_ref().or(self.before.as_ref())
    }

    /// The previous and the current state, where they exist.
    pub fn states(&self) -> impl Iterator<Item = &ObjectRef> {
        self.before.iter().chain(&self.after)
    }

    /// Whether the object was updated and kept its UID, generation, labels, annotations, owners, finalizers and
    /// deletion time.
    pub fn keeps_metadata(&self) -> bool {
        self.before.as_ref().zip(self.after.as_ref()).is_some_and(|(before, after)| before.meta() == after.meta())
    }
}

/// Receives changes until it is dropped.
pub struct Subscription {
    pub(super) mailbox: Arc<Mailbox>,
    /// Objects that existed before the first change. They are delivered first.
    existing: Option<State>,
}

pub(super) struct Mailbox {
    /// `None` for all resources.
    wanted: Option<Vec<GroupResource>>,
    skips_heartbeats: AtomicBool,
    waiting: Mutex<HashMap<Key, Change>>,
    bell: Notify,
}

impl Subscription {
    /// A subscription to the `wanted` resources, or to all. `existing` objects are delivered first.
    pub(super) fn new(wanted: Option<Vec<GroupResource>>, existing: State) -> Self {
        let mailbox = Arc::new(Mailbox {
            wanted,
            skips_heartbeats: AtomicBool::new(false),
            waiting: Mutex::default(),
            bell: Notify::new(),
        });
        Self { mailbox, existing: Some(existing) }
    }

    /// Leaves out renewals of the nodes' leases, which are nearly all changes of a large idle cluster.
    pub fn without_heartbeats(self) -> Self {
        self.mailbox.skips_heartbeats.store(true, Ordering::Relaxed);
        self
    }

    /// Waits for changes and returns all pending ones. The first call returns all existing objects. Cancel-safe.
    pub async fn next(&mut self) -> Vec<(Key, Change)> {
        loop {
            let taken = self.take();
            if !taken.is_empty() {
                return taken;
            }
            self.mailbox.bell.notified().await;
        }
    }

    /// The pending changes.
    pub fn take(&mut self) -> Vec<(Key, Change)> {
        let existing = self.existing.take().map(|state| self.mailbox.pick(&state)).unwrap_or_default();
        if !existing.is_empty() {
            return existing;
        }
        let mut waiting = self.mailbox.waiting.lock();
        std::mem::take(&mut *waiting).into_iter().collect()
    }
}

impl Mailbox {
    fn wants(&self, key: &Key) -> bool {
        let resource = key.resource();
        self.wanted.as_ref().is_none_or(|wanted| wanted.iter().any(|one| one.as_str() == resource))
    }

    fn pick(&self, state: &State) -> Vec<(Key, Change)> {
        let prefixes = match &self.wanted {
            Some(wanted) => wanted.iter().map(GroupResource::prefix).collect(),
            None => vec![String::new()],
        };
        let objects = prefixes.iter().flat_map(|prefix| state.range(prefix));
        objects.map(|object| (object.key().clone(), Change { before: None, after: Some(object.clone()) })).collect()
    }

    pub(super) fn deliver<'a>(&self, changes: impl IntoIterator<Item = &'a (Key, Change)>) {
        let skips_heartbeats = self.skips_heartbeats.load(Ordering::Relaxed);
        let is_skipped = |key: &Key, change: &Change| {
            skips_heartbeats && key.as_str().starts_with(NODE_LEASES) && change.keeps_metadata()
        };
        let mut changes =
            changes.into_iter().filter(|(key, change)| self.wants(key) && !is_skipped(key, change)).peekable();
        if changes.peek().is_none() {
            return;
        }

        let mut waiting = self.waiting.lock();
        for (key, change) in changes {
            match waiting.get_mut(key) {
                Some(earlier) => earlier.after = change.after.clone(),
                None => drop(waiting.insert(key.clone(), change.clone())),
            }
        }
        drop(waiting);
        self.bell.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::{Object, Revision, Timestamp};

    #[test]
    fn pending_changes_of_an_object_are_merged() {
        let key = Key::of("pods", "default", "web");
        let object = |revision| Object::new(key.clone(), Revision(revision), "{}".into());
        let mut subscription = Subscription::new(None, State::default());
        let change = |before, after| (key.clone(), Change { before, after });
        subscription.mailbox.deliver(&[change(None, Some(object(1)))]);
        subscription.mailbox.deliver(&[change(Some(object(1)), Some(object(2)))]);
        let taken = subscription.take();
        assert_eq!(taken.len(), 1);
        assert!(taken[0].1.before.is_none());
        assert_eq!(taken[0].1.after.as_ref().unwrap().revision(), Revision(2));
        assert!(subscription.take().is_empty());
    }

    #[test]
    fn existing_objects_precede_their_updates() {
        let object = |key: &str, revision| Object::new(Key::parse(key).unwrap(), Revision(revision), "{}".into());
        let mut state = State::default();
        for (key, revision) in [("pods/default/web", 1), ("podtemplates/default/web", 2), ("nodes//n1", 3)] {
            state.put(object(key, revision), Timestamp::UNIX_EPOCH).unwrap();
        }
        let mut subscription = Subscription::new(Some(vec![GroupResource::new("", "pods")]), state);
        let (old, new) = (object("pods/default/web", 1), object("pods/default/web", 4));
        let change = Change { before: Some(old), after: Some(new.clone()) };
        subscription.mailbox.deliver(&[(new.key().clone(), change)]);
        let revisions = |changes: Vec<(Key, Change)>| {
            changes.iter().map(|(_, change)| change.latest().unwrap().revision().0).collect::<Vec<_>>()
        };
        assert_eq!(revisions(subscription.take()), [1]);
        assert_eq!(revisions(subscription.take()), [4]);
    }

    #[test]
    fn only_renewals_of_node_leases_are_heartbeats() {
        let is_delivered = |namespace: &str, before: Option<&'static str>, after: Option<&'static str>| {
            let key = skiff_object::kind::LEASE.key(namespace, "n1");
            let lease = |json: &'static str| Object::new(key.clone(), Revision(1), json.into());
            let mut subscription = Subscription::new(None, State::default()).without_heartbeats();
            subscription
                .mailbox
                .deliver(&[(key.clone(), Change { before: before.map(lease), after: after.map(lease) })]);
            !subscription.take().is_empty()
        };
        let renewed = Some(r#"{"spec":{"renewTime":"2030-01-01T00:00:00.000000Z"}}"#);
        assert!(!is_delivered("kube-node-lease", Some("{}"), renewed));
        assert!(is_delivered("kube-system", Some("{}"), renewed));
        assert!(is_delivered("kube-node-lease", None, renewed));
        assert!(is_delivered("kube-node-lease", renewed, None));
        assert!(is_delivered("kube-node-lease", renewed, Some(r#"{"metadata":{"finalizers":["a"]}}"#)));
    }
}
