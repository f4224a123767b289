//! Keeps one object from crashing a component again and again.
//!
//! A component says which object it works on. If it panics there three times, or the process dies there three times, the
//! component skips that object until it changes or skiff is upgraded. Neither the store nor the cache ever skips one: to
//! others, a missing object would look deleted.

mod journal;
mod suspects;

use std::future::poll_fn;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::journal::{Entry, Journal};
use self::suspects::{Suspects, Work};
use super::{Cache, EventRecorder, ObjectEvent};
use skiff_base::health::Fault;
use skiff_base::metrics::metrics;
use skiff_base::service::{Scope, faults};
use skiff_object::ObjectRef;
use skiff_object::view::{Reference, gateway};

/// A process that has run for this long is not in a crash loop, and stops recording its work.
const STABLE: Duration = Duration::from_secs(600);
/// After so many crashes in a row without a culprit, the log suggests safe mode.
const UNEXPLAINED_CRASHES_MIN: u32 = 5;
/// How often skiff looks whether a skipped object has changed.
const SKIPPED_INTERVAL: Duration = Duration::from_secs(10);

static SKIPS_OBJECT: Fault = Fault::warning(
    "ObjectSkipped",
    "skiff skips an object on which it has crashed repeatedly",
    "Change or delete the object, and please report this bug.",
);

metrics! { Both:
    SKIPPED: Counter = "skiff_skipped_objects_total" ["component"] "Number of objects that are skipped after crashes.";
}

/// Whether there are suspects or work is recorded. Otherwise [`enter`] takes no lock.
static IS_ACTIVE: AtomicBool = AtomicBool::new(false);
static STATE: Mutex<State> = Mutex::new(State { suspects: Suspects::new(), recording: None, unreported: Vec::new() });
static HAS_UNREPORTED: Notify = Notify::const_new();

struct State {
    suspects: Suspects,
    recording: Option<Arc<Journal>>,
    /// Skipped objects without an Event yet, with their components.
    unreported: Vec<(&'static str, ObjectRef)>,
}

/// Ends the work on an object when it is dropped. It must not be held across an await. The default tracks nothing.
#[derive(Default)]
pub struct Working {
    subject: Option<(&'static str, ObjectRef)>,
    _entry: Option<Entry>,
}

/// Marks the end of the process as orderly when it is dropped.
pub struct Running(Option<Arc<Journal>>);

/// Finds out whether the last process with this directory has crashed, and on what.
pub fn open(scope: &Scope, dir: &Path) -> Running {
    let mut suspects = journal::read_suspects(dir);
    let opened = Journal::open(dir).inspect_err(|error| tracing::warn!(%error, "cannot keep a record of crashes"));
    let (journal, unfinished) = opened.map_or((None, None), |(journal, last)| (Some(Arc::new(journal)), last));

    let has_crashed = unfinished.is_some();
    if let Some(unfinished) = unfinished {
        let objects: Vec<String> = unfinished.iter().map(Work::to_string).collect();
        tracing::warn!(?objects, "skiff did not stop in order last time");
        suspects.count_crash(unfinished);
        journal::write_suspects(dir, &suspects);
    }
    if has_crashed && suspects.unexplained_crashes() >= UNEXPLAINED_CRASHES_MIN {
        tracing::error!(
            "skiff keeps crashing. If an object may be the cause, start a server with --safe-mode and delete it"
        );
    }

    IS_ACTIVE.store(has_crashed || !suspects.is_empty(), Relaxed);
    let mut state = lock();
    (state.suspects, state.recording) = (suspects, journal.clone().filter(|_| has_crashed));
    scope.supervise_with("crash record", dir.to_owned(), |dir| Box::pin(settle(dir)));
    Running(journal)
}

/// Records an Event for each object that is skipped. `cache` knows their kinds.
pub fn start_reporting(scope: &Scope, cache: Arc<Cache>, recorder: EventRecorder) {
    scope.supervise_with("skipped objects", (cache, recorder), |(cache, recorder)| Box::pin(report(cache, recorder)));
}

/// Begins the work of `component` on `object`. `None` if it has to skip the object.
pub fn enter(component: &'static str, object: &ObjectRef) -> Option<Working> {
    let mut entry = None;
    if IS_ACTIVE.load(Relaxed) {
        let work = Work::on(component, object);
        let mut state = lock();
        if state.suspects.is_skipped(&work) {
            if state.suspects.mark_reported(&work) {
                state.unreported.push((component, object.clone()));
                HAS_UNREPORTED.notify_one();
            }
            return None;
        }
        let journal = state.recording.clone();
        drop(state);
        entry = journal.and_then(|journal| journal.begin(&work));
    }

    faults::abort_if_requested(component, object.key().as_str());
    Some(Working { subject: Some((component, object.clone())), _entry: entry })
}

/// As [`enter`], for each poll of `work`, with what `object` returns then. `None` as soon as that has to be skipped.
pub async fn guard<T>(
    component: &'static str,
    object: impl Fn() -> Option<ObjectRef>,
    mut work: Pin<&mut impl Future<Output = T>>,
) -> Option<T> {
    poll_fn(|context| match object().map_or_else(|| Some(Working::default()), |object| enter(component, &object)) {
        Some(_working) => work.as_mut().poll(context).map(Some),
        None => Poll::Ready(None),
    })
    .await
}

impl Drop for Working {
    fn drop(&mut self) {
        if let Some((component, object)) = self.subject.as_ref().filter(|_| std::thread::panicking()) {
            tracing::error!(component, object = %object.key(), "panicked while working on an object");
            lock().suspects.count_panic(Work::on(component, object));
            IS_ACTIVE.store(true, Relaxed);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.iter().filter(|_| !std::thread::panicking()).for_each(|journal| journal.close());
    }
}

async fn settle(dir: &Path) {
    tokio::time::sleep(STABLE).await;
    let mut state = lock();
    state.recording = None;
    if state.suspects.acquit() {
        journal::write_suspects(dir, &state.suspects);
    }
    IS_ACTIVE.store(!state.suspects.is_empty(), Relaxed);
}

async fn report(cache: &Cache, recorder: &EventRecorder) {
    let mut skipped = Vec::new();
    loop {
        let unreported = std::mem::take(&mut lock().unreported);
        for (component, object) in unreported {
            let message = format!(
                "skipped by {component}, which has crashed repeatedly while working on it. Change or delete it, and please report this bug"
            );
            tracing::error!(object = %object.key(), "{message}");
            SKIPPED.with(&[component]).add(1);
            skipped.push((component, object.key().clone()));

            // Agents watch routes and policies in other caches.
            let snap = cache.snapshot();
            let resource = object.key().resource();
            let of_gateways = || gateway::KINDS.into_iter().find(|kind| kind.is(resource));
            if let Some(kind) =
                snap.kind_of(object.key()).or(skiff_object::Kind::built_in(resource).or_else(of_gateways))
            {
                recorder.record(ObjectEvent::warning(Reference::to(kind, &object), "SkippedAfterCrashes", message));
            }
        }

        skipped.retain(|(component, key)| {
            let work = cache.snapshot().object(key).map(|object| Work::on(component, object));
            work.is_some_and(|work| lock().suspects.is_skipped(&work))
        });
        SKIPS_OBJECT.set_parts(&Vec::from_iter(skipped.iter().map(|(_, key)| key.as_str().to_owned())));
        tokio::select! {
            () = HAS_UNREPORTED.notified() => (),
            () = tokio::time::sleep(SKIPPED_INTERVAL), if !skipped.is_empty() => (),
        }
    }
}

fn lock() -> MutexGuard<'static, State> {
    STATE.lock()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::{Key, Object, Revision};

    #[test]
    fn after_three_panics_one_component_skips_one_version_of_an_object() {
        let version = |revision| Object::new(Key::of("services", "a", "bad"), Revision(revision), "{}".into());
        let panics = || {
            let work = || enter("panics", &version(1)).map(|_working| panic!("intentional panic"));
            std::panic::catch_unwind(work).is_err()
        };

        assert_eq!([(); 4].map(|()| panics()), [true, true, true, false]);
        assert!(enter("other", &version(1)).is_some());
        assert!(enter("panics", &version(2)).is_some());
    }
}
