//! A node's collections in memory, and when they are written and dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::collection::Collection;
use super::journal::{Journal, Record, Storage};
use super::link::Link;
use super::needs::{Needs, own_pods};
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_object::kind::{NODE, SECRET};
use skiff_object::node_sync::differs_for_others;
use skiff_object::view::Pod;
use skiff_object::{Key, ObjectRef, Revision};

/// Changes within this time are written together.
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// For a renewed token, since the saved one is valid for a while, and after a failed write.
const LONG_WRITE_DELAY: Duration = Duration::from_secs(300);
/// A collection without a watch is kept so long, which is more than a reflector pauses.
const UNWATCHED_MAX: Duration = Duration::from_secs(15);

static NOT_WRITTEN: Fault = Fault::warning(
    "OfflineCopyNotWritten",
    "the offline copy cannot be written, so pods need a server to start",
    "Check the disk of the data directory.",
);

pub struct Copy {
    own_pods: String,
    content: Mutex<Content>,
    /// `None` if the copy is only in memory. Locked from taking changes until they are written, which keeps their order.
    journal: Option<Arc<tokio::sync::Mutex<Journal>>>,
    changed: Notify,
    needs_changed: Notify,
}

#[derive(Default)]
struct Content {
    collections: BTreeMap<String, Collection>,
    watches: BTreeMap<String, usize>,
    /// When the last watch of a collection ended, or the link returned.
    unwatched_at: BTreeMap<String, Instant>,
    /// The keys to write, by collection.
    unsaved: BTreeMap<String, BTreeSet<Key>>,
    /// The file has a Secret that was replaced or is no longer needed.
    has_leftovers: bool,
    write_at: Option<Instant>,
    /// Pods, watches or names have changed since the last look for unneeded collections.
    needs_sweep: bool,
    has_failed: bool,
}

/// Keeps a collection in the copy.
pub struct Watching {
    copy: Arc<Copy>,
    pub name: String,
}

impl Copy {
    pub fn open(node: &str, storage: Option<Storage>) -> Arc<Self> {
        let (journal, collections) = storage.map(Journal::open).unzip();
        Arc::new(Self {
            own_pods: own_pods(node),
            content: Mutex::new(Content { collections: collections.unwrap_or_default(), ..Content::default() }),
            journal: journal.map(|journal| Arc::new(journal.into())),
            changed: Notify::new(),
            needs_changed: Notify::new(),
        })
    }

    pub(crate) fn is_of_own_pods(&self, name: &str) -> bool {
        name == self.own_pods
    }

    pub fn get(&self, name: &str) -> Option<Collection> {
        self.lock().collections.get(name).cloned()
    }

    pub fn has(&self, name: &str) -> bool {
        self.lock().collections.contains_key(name)
    }

    pub fn object(&self, name: &str, key: &Key) -> Option<ObjectRef> {
        self.lock().collections.get(name)?.objects.get(key).cloned()
    }

    /// The objects that pods need to start again, and of which the copy knows nothing.
    pub(crate) fn missing(&self) -> Vec<Key> {
        let content = self.lock();
        let pods = content.collections.get(&self.own_pods).into_iter().flat_map(|pods| pods.objects.values());
        let pods = pods.filter(|pod| !pod.meta().is_deleting() && !pod.view::<Pod>().is_terminal());
        let needs = Needs::of(pods, |key| content.collections.get(key.as_str())?.objects.get(key));
        needs.into_keys().filter(|key| !content.collections.contains_key(key.as_str())).collect()
    }

    /// Waits for a change of the node's pods.
    pub(crate) async fn needs_changed(&self) {
        self.needs_changed.notified().await;
    }

    pub fn watch(self: &Arc<Self>, name: String) -> Watching {
        *self.lock().watches.entry(name.clone()).or_default() += 1;
        Watching { copy: self.clone(), name }
    }

    pub fn replace(&self, name: &str, new: Collection) {
        self.replace_within(name, new, WRITE_DELAY);
    }

    pub(crate) fn replace_token(&self, name: &str, new: Collection) {
        let is_renewal = self.lock().collections.contains_key(name);
        self.replace_within(name, new, if is_renewal { LONG_WRITE_DELAY } else { WRITE_DELAY });
    }

    fn replace_within(&self, name: &str, new: Collection, delay: Duration) {
        let mut content = self.lock();
        let old = content.collections.insert(name.to_owned(), new.clone());
        let is_served = |collection: &Collection| collection.revision != Revision::ZERO;
        if old.as_ref().is_none_or(|old| is_served(old) != is_served(&new)) {
            content.unsaved.entry(name.to_owned()).or_default();
            content.needs_sweep = true;
            content.write_within(delay);
        }

        let old = old.unwrap_or_default();
        for key in old.objects.keys().chain(new.objects.keys()).collect::<BTreeSet<_>>() {
            content.note(name, key, old.objects.get(key), new.objects.get(key), delay);
        }
        content.needs_sweep |= self.is_of_own_pods(name);
        self.notify(name);
    }

    /// Applies an event; `None` removes the object.
    pub fn set(&self, name: &str, key: &Key, object: Option<&ObjectRef>, revision: Revision) {
        let mut content = self.lock();
        let Some(collection) = content.collections.get_mut(name) else { return };
        collection.revision = collection.revision.max(revision);
        let old = match object {
            Some(object) => collection.objects.insert(key.clone(), object.clone()),
            None => collection.objects.remove(key),
        };
        content.note(name, key, old.as_ref(), object, WRITE_DELAY);
        content.needs_sweep |= object.is_none() && self.is_of_own_pods(name);
        self.notify(name);
    }

    fn notify(&self, name: &str) {
        self.changed.notify_one();
        if self.is_of_own_pods(name) {
            self.needs_changed.notify_one();
        }
    }

    /// Writes and drops collections until the scope stops.
    pub async fn run(&self, link: &Link, scope: &Scope) {
        let mut sweep_at = None;
        let mut outages = None;
        loop {
            // Offline, a collection without a watch is one whose reader has not started yet.
            if !link.is_down() {
                let mut content = self.lock();
                if outages.replace(link.outages()) != outages {
                    content.unwatched_at =
                        content.collections.keys().map(|name| (name.clone(), Instant::now())).collect();
                    content.needs_sweep = true;
                }
                if content.needs_sweep || sweep_at.is_some_and(|at| at <= Instant::now()) {
                    sweep_at = content.sweep(&self.own_pods);
                }
            }
            let write_at = self.lock().write_at;
            if write_at.is_some_and(|at| at <= Instant::now()) {
                self.save().await;
                continue;
            }

            let due = write_at.into_iter().chain(sweep_at.filter(|_| !link.is_down())).min();
            tokio::select! {
                () = scope.stopping() => return self.save().await,
                () = self.changed.notified() => sleep(WRITE_DELAY / 10).await,
                () = link.until_up(), if link.is_down() => (),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => (),
            }
        }
    }

    /// Returns when all changes are durable, or the file is gone.
    pub(crate) async fn save(&self) {
        let Some(journal) = self.journal.clone() else { return self.lock().forget_unsaved() };
        let mut journal = journal.lock_owned().await;
        let Some((records, is_whole)) = self.lock().take_unsaved(journal.needs_rewrite()) else { return };
        let written = Scope::blocking(move || {
            let written = if is_whole { journal.rewrite(&records) } else { journal.append(&records) };
            written.inspect_err(|_| journal.discard())
        });
        let written = written.await;
        NOT_WRITTEN.set("", written.as_ref().err().map(ToString::to_string).as_deref());

        let mut content = self.lock();
        let had_failed = std::mem::replace(&mut content.has_failed, written.is_err());
        if let Err(error) = written {
            content.write_within(LONG_WRITE_DELAY);
            if !had_failed {
                tracing::warn!(%error, "cannot write the offline copy: until there is space, pods need a server to start");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Content> {
        self.content.lock()
    }
}

impl Content {
    fn write_within(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.write_at = Some(self.write_at.map_or(at, |earlier| earlier.min(at)));
    }

    fn note(&mut self, name: &str, key: &Key, old: Option<&ObjectRef>, new: Option<&ObjectRef>, delay: Duration) {
        if old.map(|it| it.bytes()) == new.map(|it| it.bytes()) {
            return;
        }
        self.unsaved.entry(name.to_owned()).or_default().insert(key.clone());
        self.has_leftovers |= old.is_some() && holds_secret(name);
        // A heartbeat is written with the next real change.
        if !old.zip(new).is_some_and(|(old, new)| is_heartbeat(old, new)) {
            self.write_within(delay);
        }
    }

    /// Drops the collections that nothing needs. Returns when to look again.
    fn sweep(&mut self, own_pods: &str) -> Option<Instant> {
        self.needs_sweep = false;
        let pods = self.collections.get(own_pods).into_iter().flat_map(|pods| pods.objects.values());
        let needs = Needs::of(pods, |key| self.collections.get(key.as_str())?.objects.get(key));
        let now = Instant::now();
        self.unwatched_at.retain(|_, at| *at + UNWATCHED_MAX > now);

        // That a resource is not served is asked only once.
        let is_needed = |name: &String, collection: &Collection| {
            let is_watched = self.watches.contains_key(name) || self.unwatched_at.contains_key(name);
            is_watched || name == own_pods || needs.contains(name) || collection.revision == Revision::ZERO
        };
        let unneeded = self.collections.iter().filter(|(name, collection)| !is_needed(name, collection));
        for name in unneeded.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.collections.remove(&name);
            self.has_leftovers |= holds_secret(&name);
            self.unsaved.insert(name, BTreeSet::new());
            self.write_within(WRITE_DELAY);
        }
        self.unwatched_at.values().min().map(|at| *at + UNWATCHED_MAX)
    }

    fn forget_unsaved(&mut self) {
        self.unsaved.clear();
        self.write_at = None;
    }

    /// The records to write, and whether they are the whole copy.
    fn take_unsaved(&mut self, needs_rewrite: bool) -> Option<(Vec<Record>, bool)> {
        self.write_at.take()?;
        let unsaved = std::mem::take(&mut self.unsaved);
        if std::mem::take(&mut self.has_leftovers) || needs_rewrite {
            let all = self.collections.iter().map(|(name, it)| Record::of(name, it, it.objects.keys()));
            return Some((all.collect(), true));
        }
        let record = |(name, keys): (&String, &BTreeSet<Key>)| match self.collections.get(name) {
            Some(collection) => Record::of(name, collection, keys),
            None => Record::removal(name),
        };
        Some((unsaved.iter().map(record).collect(), false))
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let mut content = self.copy.lock();
        let Some(count) = content.watches.get_mut(&self.name) else { return };
        *count -= 1;
        if *count == 0 {
            content.watches.remove(&self.name);
            content.unwatched_at.insert(self.name.clone(), Instant::now());
            content.needs_sweep = true;
            self.copy.changed.notify_one();
        }
    }
}

fn holds_secret(name: &str) -> bool {
    name.starts_with(&SECRET.resource().prefix())
}

fn is_heartbeat(old: &ObjectRef, new: &ObjectRef) -> bool {
    let has_same_settings = || old.meta().labels == new.meta().labels && old.tree()["spec"] == new.tree()["spec"];
    NODE.is(new.key().resource()) && !differs_for_others(old, new) && has_same_settings()
}
