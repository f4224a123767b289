//! Watchers: one at each server for its whole life, and some that move between servers.

use std::time::Duration;

use tokio::sync::oneshot;

use super::check::history::Item;
use super::net::{ServerHandle, SimNet};
use super::record::Record;
use super::rng::SimRng;
use skiff_base::service::Scope;
use skiff_object::{GroupResource, Revision};
use skiff_store::{KeyRange, Store, Watch, WatchError};

/// Watches everything at one server from outside its process, so that events delivered before a crash count.
pub struct Tap(Scope);

impl Tap {
    pub fn new(place: usize, store: &Store, record: &Record) -> Self {
        let scope = Scope::root("tap");
        let first = match store.watch(KeyRange::all(), Revision::ZERO) {
            Err(WatchError::Compacted { oldest }) => store.watch(KeyRange::all(), oldest).map(|watch| (watch, oldest)),
            watch => watch.map(|watch| (watch, Revision::ZERO)),
        };
        let Ok((watch, from)) = first else { return Self(scope) };
        let session = record.session(1_000 + place, place, "", from.0, false);
        let (record, store, outer) = (record.clone(), store.clone(), scope.clone());
        scope.spawn("tap", async move {
            tokio::select! {
                biased;
                () = tap(watch, session, store, place, record) => (),
                () = outer.stopping() => (),
            }
        });
        Self(scope)
    }

    pub fn end(&self) {
        self.0.cancel();
    }
}

async fn tap(mut watch: Watch, mut session: usize, store: Store, place: usize, record: Record) {
    loop {
        match watch.next().await {
            Ok(event) => record.item(session, Item::Event(record.observed(&event))),
            Err(_) => {
                // A snapshot was installed, or the store was closed.
                let from = store.state().revision();
                let Ok(again) = store.watch(KeyRange::all(), from) else { return };
                watch = again;
                session = record.session(1_000 + place, place, "", from.0, false);
            }
        }
        if let Some(at) = watch.progress() {
            record.item(session, Item::Bookmark(at.0));
        }
    }
}

/// Watches some keys at changing servers, resuming from the last revision.
pub async fn wander(watcher: usize, net: SimNet, ids: impl Fn() -> Vec<u64>, rng: SimRng, record: Record) {
    let (prefix, range) = match rng.below(4) {
        0 => ("", KeyRange::all()),
        1 => ("pods/", KeyRange::resource(&GroupResource::new("", "pods"))),
        2 => ("pods/a/", KeyRange::namespace(&GroupResource::new("", "pods"), "a")),
        _ => ("pods/b/k1", KeyRange::key(&super::record::key("pods/b/k1"))),
    };
    let mut from: Option<u64> = None;
    loop {
        tokio::time::sleep(Duration::from_millis(rng.within(10..2_000))).await;
        let Some(home) = rng.pick(&ids()).and_then(|id| net.home(*id)) else { continue };
        let stay = Duration::from_millis(rng.within(100..30_000));
        let (mut sender, observed) = oneshot::channel();
        let visit = Visit { watcher, prefix, range: range.clone(), from, rng: rng.fork(), record: record.clone() };
        let ServerHandle { store, scope, place } = home;
        scope.spawn("watch", async move {
            let next = visit.run(place, store, stay, &mut sender).await;
            let _ = sender.send(next); // the watcher may be gone
        });
        let limit = stay + Duration::from_secs(10);
        match tokio::time::timeout(limit, observed).await {
            Ok(Ok(next)) => from = next,
            // The server is gone: the watcher resumes elsewhere.
            _ => from = from.max(record.last_bookmark(watcher)),
        }
    }
}

/// A watcher waits here for the revision from which to resume.
type ResumeSender = oneshot::Sender<Option<u64>>;

/// A watch at one server.
struct Visit {
    watcher: usize,
    prefix: &'static str,
    range: KeyRange,
    from: Option<u64>,
    rng: SimRng,
    record: Record,
}

impl Visit {
    /// The revision from which to resume; `None` to start over.
    async fn run(self, place: usize, store: Store, stay: Duration, sender: &mut ResumeSender) -> Option<u64> {
        if sender.is_closed() {
            return None; // the server was paused, and the watcher has moved on
        }
        let from = self.from.unwrap_or_else(|| store.state().revision().0);
        let mut watch = match store.watch(self.range, Revision(from)) {
            Ok(watch) => watch,
            Err(WatchError::Compacted { .. }) => return None,
            Err(WatchError::Future { .. } | WatchError::Closed) => return self.from,
        };
        let session = self.record.session(self.watcher, place, self.prefix, from, self.from.is_some());
        let end = tokio::time::Instant::now() + stay;
        while tokio::time::Instant::now() < end {
            let patience = Duration::from_millis(self.rng.within(1..3_000));
            let next = tokio::time::timeout(patience, watch.next()).await;
            let ended = match next {
                Ok(Ok(event)) if !sender.is_closed() => {
                    self.record.item(session, Item::Event(self.record.observed(&event)));
                    false
                }
                Ok(Err(_)) => true,
                Ok(Ok(_)) | Err(_) => false,
            };
            if ended {
                break;
            }
            if sender.is_closed() {
                return None; // nobody receives further events
            }
            if self.rng.percent(40)
                && let Some(at) = watch.progress()
            {
                self.record.item(session, Item::Bookmark(at.0));
            }
            if self.rng.percent(2) {
                tokio::time::sleep(Duration::from_millis(self.rng.within(1..5_000))).await; // a slow reader
            }
        }
        Some(self.record.session_end(session))
    }
}
