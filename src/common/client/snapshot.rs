//! An immutable snapshot of the cached objects, with indexes.
//!
//! The maps are persistent data structures, so taking a snapshot copies only a few pointers. Each resource is complete
//! up to a revision of its own; resources may be some milliseconds apart.

use std::sync::Arc;

use imbl::{HashMap, OrdMap, OrdSet};

use super::indexer::{Index, Indexer};
use super::label_index::{LabelIndex, SERVICE_NAME_LABEL};
use super::object_view::ObjectView;
use super::volumes::index::{self, SizeIndex};
use skiff_object::view::{EndpointSlice, LabelSelector, Lease, Pod};
use skiff_object::{GroupResource, Key, Kind, ObjectRef, Revision, StringMap, Timestamp, View};

/// The cache has the same or a newer state of an object.
#[derive(Debug)]
pub struct Stale;

/// The cached objects and their indexes.
#[derive(Clone, Default)]
pub struct State {
    objects: OrdMap<Key, ObjectRef>,
    /// By the UIDs of owners. Other relations have names that begin with a slash.
    by_owner: HashMap<Arc<str>, OrdSet<Key>>,
    by_size: SizeIndex,
    by_node: HashMap<Arc<str>, OrdSet<Key>>,
    by_label: LabelIndex,
    indexes: Vec<(&'static Indexer, Index)>,
    followed: OrdMap<GroupResource, WatchedKinds>,
    /// When each lease was last updated, according to this machine's clock.
    arrived: HashMap<Key, Timestamp>,
}

/// Sync state of one resource.
#[derive(Clone)]
struct WatchedKinds {
    kind: Kind,
    revision: Revision,
    synced: bool,
    /// Whether the server had the resource at the last list.
    served: bool,
}

/// An immutable state of the cache.
#[derive(Clone)]
pub struct Snapshot {
    state: Arc<State>,
    now: Timestamp,
}

impl State {
    pub fn get(&self, key: &Key) -> Option<&ObjectRef> {
        self.objects.get(key)
    }

    /// Stores an object and returns the previous one. Fails if the known state is the same or newer, because lists and
    /// watches may overlap.
    pub fn put(&mut self, object: ObjectRef, now: Timestamp) -> Result<Option<ObjectRef>, Stale> {
        if self.get(object.key()).is_some_and(|before| before.revision() >= object.revision()) {
            return Err(Stale);
        }
        Ok(self.replace(object, now))
    }

    /// Stores an object whatever its revision, and returns the previous one.
    pub fn replace(&mut self, object: ObjectRef, now: Timestamp) -> Option<ObjectRef> {
        let before = self.objects.insert(object.key().clone(), object.clone());
        self.reindex(object.key(), before.as_ref(), Some(&object));
        if object.key().resource() == Lease::RESOURCE {
            self.arrived.insert(object.key().clone(), now);
        }
        before
    }

    pub fn remove(&mut self, key: &Key) -> Option<ObjectRef> {
        let before = self.objects.remove(key)?;
        self.arrived.remove(key);
        self.reindex(key, Some(&before), None);
        Some(before)
    }

    /// Records that `kind` is known up to `revision`.
    pub fn reach(&mut self, kind: &Kind, revision: Revision) {
        let watched = self.watched(kind);
        watched.revision = watched.revision.max(revision);
    }

    /// Records that `kind` is complete as of `revision`.
    pub fn listed_at(&mut self, kind: &Kind, revision: Revision) {
        let watched = self.watched(kind);
        watched.synced = true;
        // A resource that is no longer served has none.
        watched.served = revision != Revision::ZERO;
        if watched.served {
            watched.revision = revision;
        }
    }

    fn watched(&mut self, kind: &Kind) -> &mut WatchedKinds {
        let new = || WatchedKinds { kind: kind.clone(), revision: Revision::ZERO, synced: false, served: false };
        self.followed.entry(kind.resource()).or_insert_with(new)
    }

    /// Removes a resource. Returns its objects.
    pub fn forget(&mut self, resource: &GroupResource) -> Vec<ObjectRef> {
        self.followed.remove(resource);
        let keys: Vec<Key> = self.range(&resource.prefix()).map(|object| object.key().clone()).collect();
        keys.iter().filter_map(|key| self.remove(key)).collect()
    }

    pub fn revision(&self, resource: &GroupResource) -> Option<Revision> {
        self.followed.get(resource).map(|followed| followed.revision)
    }

    /// Whether all built-in resources have been listed. Custom resources may depend on a conversion webhook that does
    /// not respond, so controllers do not wait for them.
    pub(crate) fn all_synced(&self) -> bool {
        self.followed.values().all(|followed| followed.synced || followed.kind.is_custom())
    }

    /// Objects whose key starts with `prefix`, in order.
    pub fn range<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a ObjectRef> + 'a {
        self.objects
            .range::<_, str>((std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded))
            .take_while(move |(key, _)| key.as_str().starts_with(prefix))
            .map(|(_, object)| object)
    }

    /// Maintains the index from now on.
    pub fn add_indexer(&mut self, indexer: &'static Indexer) {
        if self.maintained(indexer).is_none() {
            self.indexes.push((indexer, self.build(indexer)));
        }
    }

    fn maintained(&self, indexer: &Indexer) -> Option<&Index> {
        self.indexes.iter().find(|(known, _)| std::ptr::eq(*known, indexer)).map(|(_, index)| index)
    }

    fn build(&self, indexer: &Indexer) -> Index {
        Index::of(indexer, self.range(&format!("{}/", indexer.resource)))
    }

    /// Most writes change no entry. They must leave the indexes alone: each edit copies nodes that snapshots share.
    fn reindex(&mut self, key: &Key, before: Option<&ObjectRef>, after: Option<&ObjectRef>) {
        let [old, new] = [before, after].map(|object| object.map(relations).unwrap_or_default());
        if old != new {
            old.iter().for_each(|name| take(&mut self.by_owner, name, key));
            new.iter().for_each(|name| add(&mut self.by_owner, name, key));
        }

        let [old, new] = [before, after].map(|object| object.and_then(node_of));
        if old != new {
            old.iter().for_each(|node| take(&mut self.by_node, node, key));
            new.iter().for_each(|node| add(&mut self.by_node, node, key));
        }

        before.into_iter().for_each(|object| self.by_size.remove(object));
        after.into_iter().for_each(|object| self.by_size.add(object));
        self.by_label.update(key, before, after);
        for (indexer, index) in self.indexes.iter_mut().filter(|(indexer, _)| indexer.resource == key.resource()) {
            index.update(indexer, key, before, after);
        }
    }
}

/// The names under which `by_owner` has the object.
fn relations(object: &ObjectRef) -> Vec<String> {
    let owners = object.meta().owner_references.iter().map(|owner| owner.uid.clone());
    let volumes = index::relations(object).into_iter().map(|relation| relation.name());
    owners.chain(orphans_of(object)).chain(volumes).chain(super::devices::relations(object)).collect()
}

fn node_of(object: &ObjectRef) -> Option<String> {
    let pod = (object.key().resource() == Pod::RESOURCE).then(|| object.view::<Pod>())?;
    pod.is_scheduled().then(|| pod.spec.node_name.clone())
}

/// Resources that workload controllers adopt.
const ADOPTABLE: &[&str] = &["pods", "replicasets.apps", "controllerrevisions.apps"];

/// Index key of an adoptable object without a controller.
fn orphans_of(object: &ObjectRef) -> Option<String> {
    let adoptable = ADOPTABLE.contains(&object.key().resource()) && object.meta().controller().is_none();
    adoptable.then(|| orphans_name(object.key().resource(), object.key().namespace()))
}

fn orphans_name(resource: &str, namespace: &str) -> String {
    format!("/{resource}/{namespace}")
}

fn add(index: &mut HashMap<Arc<str>, OrdSet<Key>>, name: &str, key: &Key) {
    match index.get_mut(name) {
        Some(keys) => drop(keys.insert(key.clone())),
        None => drop(index.insert(name.into(), OrdSet::unit(key.clone()))),
    }
}

fn take(index: &mut HashMap<Arc<str>, OrdSet<Key>>, name: &str, key: &Key) {
    if let Some(keys) = index.get_mut(name) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(name);
        }
    }
}

impl Snapshot {
    pub fn new(state: Arc<State>, now: Timestamp) -> Self {
        Self { state, now }
    }

    /// A snapshot of these objects. Every built-in resource counts as synced.
    pub fn of(objects: impl IntoIterator<Item = ObjectRef>, now: Timestamp) -> Self {
        let mut state = State::default();
        for kind in skiff_object::kind::BUILT_IN {
            state.listed_at(kind, Revision::ZERO);
        }
        for object in objects {
            let renewed = ObjectView::<Lease>::new(&object).and_then(|lease| lease.spec.renew_time);
            // Of several objects with the same name, the newest is kept.
            let _ = state.put(object, renewed.unwrap_or(now));
        }
        Self { state: Arc::new(state), now }
    }

    /// When the snapshot was taken. Reconcilers must not read another clock.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The object with this key.
    pub fn get<V: View>(&self, key: &Key) -> Option<ObjectView<V>> {
        self.state.get(key).and_then(ObjectView::new)
    }

    /// The object with this name; `namespace` is empty for cluster-scoped resources.
    pub fn find<V: View>(&self, namespace: &str, name: &str) -> Option<ObjectView<V>> {
        self.get(&Key::of(V::RESOURCE, namespace, name))
    }

    pub fn object(&self, key: &Key) -> Option<&ObjectRef> {
        self.state.get(key)
    }

    /// All objects of the resource in `namespace`, sorted by name. An empty namespace selects all namespaces.
    pub fn list<V: View>(&self, namespace: &str) -> Vec<ObjectView<V>> {
        let prefix =
            if namespace.is_empty() { format!("{}/", V::RESOURCE) } else { format!("{}/{namespace}/", V::RESOURCE) };
        self.state.range(&prefix).filter_map(ObjectView::new).collect()
    }

    /// As [`Snapshot::list`], those that `selector` matches. Within one namespace, pods are found by index if the
    /// selector requires the value of a label.
    pub fn select<V: View>(&self, namespace: &str, selector: &LabelSelector) -> Vec<ObjectView<V>> {
        let keys = (!namespace.is_empty()).then(|| self.state.by_label.selected(V::RESOURCE, namespace, selector));
        let mut found: Vec<ObjectView<V>> = match keys.flatten() {
            Some(keys) => keys.into_iter().filter_map(|key| self.get(key)).collect(),
            None => self.list(namespace),
        };
        found.retain(|object| object.namespace() == namespace || namespace.is_empty());
        found.retain(|object| selector.matches(&object.meta().labels));
        found
    }

    /// The Services, disruption budgets or workloads (except Jobs) in `namespace` whose selector may match `labels`.
    /// The caller has to match each: the meaning of an empty selector differs between resources.
    pub fn maybe_selecting<V: View>(&self, namespace: &str, labels: &StringMap) -> Vec<ObjectView<V>> {
        let keys = self.state.by_label.selecting(V::RESOURCE, namespace, labels);
        keys.into_iter().filter(|key| key.namespace() == namespace).filter_map(|key| self.get(key)).collect()
    }

    /// The EndpointSlices of a Service, whoever manages them.
    pub fn slices_of_service(&self, namespace: &str, name: &str) -> Vec<ObjectView<EndpointSlice>> {
        self.select(namespace, &LabelSelector::of([(SERVICE_NAME_LABEL, name)].into()))
    }

    /// The index that `indexer` defines. If the cache does not maintain it, this reads all objects of the resource.
    pub fn index(&self, indexer: &Indexer) -> Index {
        self.state.maintained(indexer).cloned().unwrap_or_else(|| self.state.build(indexer))
    }

    /// Objects of any resource whose key starts with `prefix`.
    pub fn range<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a ObjectRef> + 'a {
        self.state.range(prefix)
    }

    /// All objects that have `uid` among their owners.
    pub fn dependents<'a>(&'a self, uid: &str) -> impl Iterator<Item = &'a ObjectRef> + 'a {
        self.state.by_owner.get(uid).into_iter().flatten().filter_map(|key| self.state.get(key))
    }

    /// Objects of the resource whose controller is `uid`.
    pub fn owned_by<V: View>(&self, uid: &str) -> Vec<ObjectView<V>> {
        let mine = self.dependents(uid).filter(|object| object.meta().is_controlled_by(uid));
        mine.filter_map(ObjectView::new).collect()
    }

    pub(super) fn by_size(&self) -> &SizeIndex {
        &self.state.by_size
    }

    /// When a lease was last updated, according to this machine's clock: other clocks may be wrong.
    pub fn renewed_at(&self, lease: &Key) -> Option<Timestamp> {
        self.state.arrived.get(lease).copied()
    }

    /// Objects of an adoptable resource without a controller, in one namespace.
    pub fn orphans<V: View>(&self, namespace: &str) -> impl Iterator<Item = ObjectView<V>> + use<'_, V> {
        let keys = self.state.by_owner.get(orphans_name(V::RESOURCE, namespace).as_str());
        keys.into_iter().flatten().filter_map(|key| self.get(key))
    }

    pub fn pods_on_node(&self, node: &str) -> Vec<ObjectView<Pod>> {
        let keys = self.state.by_node.get(node);
        keys.into_iter().flatten().filter_map(|key| self.get(key)).collect()
    }

    /// The watched kinds.
    pub fn kinds(&self) -> impl Iterator<Item = &Kind> {
        self.state.followed.values().map(|followed| &followed.kind)
    }

    /// The watched kind of a key's resource.
    pub fn kind_of(&self, key: &Key) -> Option<&Kind> {
        self.state.followed.get(&key.group_resource()).map(|followed| &followed.kind)
    }

    /// The watched kind in an owner reference. The version is ignored.
    pub fn kind_named(&self, api_version: &str, kind: &str) -> Option<&Kind> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        self.kinds().find(|known| known.kind == kind && known.group == group)
    }

    /// Whether `resource` is watched and known up to `revision`.
    pub fn has_reached(&self, resource: &GroupResource, revision: Revision) -> bool {
        self.state.revision(resource).is_some_and(|known| known >= revision)
    }

    /// Whether `resource` is watched, and the server has it. Otherwise its absent objects may still be stored.
    pub fn is_served(&self, resource: &GroupResource) -> bool {
        self.state.followed.get(resource).is_some_and(|watched| watched.served)
    }

    /// Whether `resource` is watched, but has not been listed yet.
    pub(crate) fn is_pending(&self, resource: &GroupResource) -> bool {
        self.state.followed.get(resource).is_some_and(|watched| !watched.synced)
    }

    /// Whether every built-in resource has been listed.
    pub fn is_synced(&self) -> bool {
        self.state.all_synced()
    }
}
